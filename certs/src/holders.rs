//! The certificates of this member and of the members that are connected with it. They are checked
//! before new files are loaded, and some time before they expire.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Weak},
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;

use crate::error::{Invalid, Whose};
use crate::identity::{CertificateIdentity, Issuers, LeafNames};
use crate::key_material::{parse, system_time};
use crate::trust::Trust;
use rustls_pki_types::{CertificateDer, ServerName};

/// Warnings about a certificate start this long before it expires, or in the last fifth of its
/// lifetime if that is shorter. Automatic renewals happen earlier.
const EXPIRY_NOTICE: Duration = Duration::from_secs(14 * 24 * 3600);
const NOTICE_PART_OF_LIFE: u32 = 5;
/// Warnings about a revocation list start this long before it expires and all certificates are
/// refused. Most lists are replaced every day or week.
const LIST_NOTICE: Duration = Duration::from_secs(24 * 3600);

/// Minimum time between two reconnections because new files would refuse the certificate. Requests
/// in flight on a connection may be lost.
const ASK_AGAIN: Duration = Duration::from_secs(30);

/// A certificate that is refused, or will be soon.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ending {
    /// The owner of the certificate.
    whose: Whose,
    /// Whether it is refused already. Open connections continue until they are checked again.
    is_refused: bool,
    reason: String,
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let when = if self.is_refused { "is" } else { "will be" };
        write!(f, "{} {when} refused: {}", self.whose, self.reason)
    }
}

/// The connected members, as long as their connections exist.
#[derive(Default)]
pub(crate) struct Holders {
    /// By name, and whether this side opened the connection.
    members: Mutex<BTreeMap<(String, bool), Weak<CertificateIdentity>>>,
    /// Fingerprints of certificates whose connections must be reopened, and since when.
    outdated: Mutex<BTreeMap<String, Instant>>,
}

impl Holders {
    pub(crate) fn add(&self, name: &str, identity: &Arc<CertificateIdentity>) {
        let mut members = self.members.lock();
        members.retain(|_, identity| identity.strong_count() > 0);
        let key = (name.to_owned(), identity.dialled.is_some());
        members.insert(key, Arc::downgrade(identity));
    }

    fn alive(&self) -> Vec<(Whose, Arc<CertificateIdentity>)> {
        let members = self.members.lock();
        let alive = members.iter().filter_map(|((name, _), identity)| {
            Some((Whose::Member(name.clone()), identity.upgrade()?))
        });
        alive.collect()
    }

    /// Whether a connection opened at `since` must be reopened: its holder may have a new
    /// certificate by now, which only a new connection shows.
    pub(crate) fn is_outdated(&self, identity: &CertificateIdentity, since: Instant) -> bool {
        let outdated = self.outdated.lock();
        let asked = outdated.get(&identity.fingerprint_sha256);
        asked.is_some_and(|at| since < *at)
    }

    /// The first certificate that `before` accepts and `after` would refuse. Revoked certificates
    /// do not count, because `before` refuses them, too. The connections of all such members will
    /// be reopened.
    pub(crate) fn cut_off(
        &self,
        before: (&Trust, &[CertificateIdentity]),
        after: (&Trust, &[CertificateIdentity]),
        now: SystemTime,
    ) -> Option<(Whose, Invalid)> {
        let is_refused = |trust: &Trust, own: &[CertificateIdentity]| {
            let mut own = own.iter();
            own.find_map(|identity| trust.verify_again(identity, now).err())
        };
        if is_refused(before.0, before.1).is_none()
            && let Some(reason) = is_refused(after.0, after.1)
        {
            return Some((Whose::Own, reason));
        }
        let refused = self.alive().into_iter().filter_map(|(whose, identity)| {
            before.0.verify_again(&identity, now).ok()?;
            let reason = after.0.verify_again(&identity, now).err()?;
            Some((whose, identity, reason))
        });
        let refused: Vec<_> = refused.collect();
        let mut outdated = self.outdated.lock();
        outdated.retain(|known, _| {
            let mut refused = refused.iter();
            refused.any(|(_, identity, _)| identity.fingerprint_sha256 == *known)
        });
        for (_, identity, _) in &refused {
            let fingerprint = identity.fingerprint_sha256.clone();
            let asked = outdated.entry(fingerprint).or_insert_with(Instant::now);
            // A member that returned with the same certificate may have another one by now.
            if asked.elapsed() > ASK_AGAIN {
                *asked = Instant::now();
            }
        }
        let first = refused.into_iter().next();
        first.map(|(whose, _, reason)| (whose, reason))
    }

    /// The certificates that `trust` refuses, or will refuse soon.
    pub(crate) fn ending(
        &self,
        trust: &Trust,
        own: &[CertificateIdentity],
        now: SystemTime,
    ) -> Vec<Ending> {
        let own = own.iter().map(|own| (Whose::Own, Arc::new(own.clone())));
        let mut ending: Vec<_> = own
            .chain(self.alive())
            .filter_map(|(whose, identity)| {
                let judge = |at| trust.verify_again(&identity, at).err();
                let is_of_list = |reason: &Invalid| matches!(reason, Invalid::CrlExpired { .. });
                let now_refused = judge(now);
                let is_refused = now_refused.is_some();
                let reason = now_refused
                    .or_else(|| judge(now + LIST_NOTICE).filter(is_of_list))
                    .or_else(|| judge(now + notice(&identity)).filter(|r| !is_of_list(r)))?;
                Some(Ending {
                    whose,
                    is_refused,
                    reason: reason.to_string(),
                })
            })
            .collect();
        // A member has a certificate on each side of its connections, often the same.
        ending.sort();
        ending.dedup();
        ending
    }
}

fn notice(identity: &CertificateIdentity) -> Duration {
    let leaf = identity.chain.first();
    leaf.map_or(EXPIRY_NOTICE, |leaf| notice_of(leaf))
}

/// How long before its expiry the warnings about a certificate start.
pub(crate) fn notice_of(leaf: &[u8]) -> Duration {
    let life = parse(leaf).ok().and_then(|leaf| {
        let validity = leaf.validity();
        let from = system_time(validity.not_before);
        system_time(validity.not_after).duration_since(from).ok()
    });
    let part = life.map(|life| life / NOTICE_PART_OF_LIFE);
    part.map_or(EXPIRY_NOTICE, |part| part.min(EXPIRY_NOTICE))
}

/// One of this member's own chains, as other members see it: as a server certificate if `serves`,
/// otherwise as a client certificate. `None` if it cannot be checked that way; the warnings say
/// why.
pub(crate) fn own(chain: &[CertificateDer<'_>], serves: bool) -> Option<CertificateIdentity> {
    let names = LeafNames::parse(chain.first()?).ok()?;
    let host = if serves {
        let dns = names.dns_sans.iter().find(|name| !name.contains('*'));
        let address = names.ip_sans.first().map(ToString::to_string);
        let name = dns.cloned().or(address)?;
        Some(ServerName::try_from(name).ok()?)
    } else {
        None
    };
    let not_after = names.not_after;
    let mut identity = names.into_identity(chain, Issuers::unknown(not_after));
    identity.dialled = host;
    Some(identity)
}
