//! Tracks the certificates of connected members, so that a certificate problem does not split the
//! cluster without warning.
//!
//! New TLS files are not loaded if they would refuse this member or a connected one, as when the
//! old CA is removed too early in a rotation. A connection only shows the certificate with which it
//! was opened, so the affected connections are reopened to see whether the member has a new one.
//! The same certificates are also checked for upcoming expiry.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Weak},
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;

use crate::error::{CertRejection, CertificateHolder};
use crate::identity::CertificateIdentity;
use crate::key_material::{parse, system_time};
use crate::trust::TrustStore;
use rustls_pki_types::{CertificateDer, ServerName};

/// Warnings about a certificate start this long before it expires, or in the last fifth of its
/// lifetime if that is shorter. Automatic renewals happen earlier.
pub const EXPIRY_NOTICE: Duration = Duration::from_secs(14 * 24 * 3600);
const NOTICE_LIFETIME_DIVISOR: u32 = 5;
/// Warnings about a revocation list start this long before it expires and all certificates are
/// refused. Most lists are replaced every day or week.
const CRL_EXPIRY_NOTICE: Duration = Duration::from_secs(24 * 3600);

/// Minimum time between two reconnections because new files would refuse the certificate. Requests
/// in flight on a connection may be lost.
const RECONNECT_INTERVAL_MIN: Duration = Duration::from_secs(30);

/// A certificate that is refused, or will be soon.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ExpiryWarning {
    /// The owner of the certificate.
    holder: CertificateHolder,
    /// Whether it is refused already. Open connections continue until they are checked again.
    is_refused: bool,
    reason: String,
}

impl fmt::Display for ExpiryWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let when = if self.is_refused { "is" } else { "will be" };
        write!(f, "{} {when} refused: {}", self.holder, self.reason)
    }
}

/// The certificates of the members that are connected now.
#[derive(Default)]
pub(crate) struct PeerCertificates {
    /// Keyed by the member's name and by whether this side opened the connection.
    members: Mutex<BTreeMap<(String, bool), Weak<CertificateIdentity>>>,
    /// By certificate fingerprint: connections that were opened before this time must be reopened.
    outdated: Mutex<BTreeMap<String, Instant>>,
}

impl PeerCertificates {
    pub(crate) fn add(&self, name: &str, identity: &Arc<CertificateIdentity>) {
        let mut members = self.members.lock();
        members.retain(|_, identity| identity.strong_count() > 0);
        let key = (name.to_owned(), identity.dialled_host.is_some());
        members.insert(key, Arc::downgrade(identity));
    }

    fn connected(&self) -> Vec<(CertificateHolder, Arc<CertificateIdentity>)> {
        let members = self.members.lock();
        let connected = members.iter().filter_map(|((name, _), identity)| {
            Some((CertificateHolder::Member(name.clone()), identity.upgrade()?))
        });
        connected.collect()
    }

    /// Whether a connection opened at `opened_at` must be reopened: its holder may have a new
    /// certificate by now, which only a new connection shows.
    pub(crate) fn is_outdated(&self, identity: &CertificateIdentity, opened_at: Instant) -> bool {
        let outdated = self.outdated.lock();
        let requested_at = outdated.get(&identity.fingerprint_sha256);
        requested_at.is_some_and(|at| opened_at < *at)
    }

    /// The first certificate that `before` accepts and `after` would refuse. Each argument has the
    /// trust store and this member's own certificates. Revoked certificates do not count, because
    /// `before` refuses them too. Marks the connections of all affected members for reopening.
    pub(crate) fn find_newly_refused(
        &self,
        before: (&TrustStore, &[CertificateIdentity]),
        after: (&TrustStore, &[CertificateIdentity]),
        now: SystemTime,
    ) -> Option<(CertificateHolder, CertRejection)> {
        let is_refused = |trust: &TrustStore, own: &[CertificateIdentity]| {
            let mut own = own.iter();
            own.find_map(|identity| trust.verify_again(identity, now).err())
        };
        if is_refused(before.0, before.1).is_none()
            && let Some(reason) = is_refused(after.0, after.1)
        {
            return Some((CertificateHolder::Own, reason));
        }
        let refused = self
            .connected()
            .into_iter()
            .filter_map(|(holder, identity)| {
                before.0.verify_again(&identity, now).ok()?;
                let reason = after.0.verify_again(&identity, now).err()?;
                Some((holder, identity, reason))
            });
        let refused: Vec<_> = refused.collect();
        // Forget certificates that are no longer affected, and ask for a reconnection for the rest.
        let mut outdated = self.outdated.lock();
        outdated.retain(|known, _| {
            let mut refused = refused.iter();
            refused.any(|(_, identity, _)| identity.fingerprint_sha256 == *known)
        });
        for (_, identity, _) in &refused {
            let fingerprint = identity.fingerprint_sha256.clone();
            let requested_at = outdated.entry(fingerprint).or_insert_with(Instant::now);
            // The member reconnected with the same certificate, but may have a new one by now.
            if requested_at.elapsed() > RECONNECT_INTERVAL_MIN {
                *requested_at = Instant::now();
            }
        }
        let first = refused.into_iter().next();
        first.map(|(holder, _, reason)| (holder, reason))
    }

    /// The certificates that `trust` refuses, or will refuse soon.
    pub(crate) fn expiry_warnings(
        &self,
        trust: &TrustStore,
        own: &[CertificateIdentity],
        now: SystemTime,
    ) -> Vec<ExpiryWarning> {
        let own = own
            .iter()
            .map(|own| (CertificateHolder::Own, Arc::new(own.clone())));
        let mut warnings: Vec<_> = own
            .chain(self.connected())
            .filter_map(|(holder, identity)| {
                // Verify at three times: now, after the notice period for revocation lists, and
                // after the notice period for this certificate.
                let refusal_at = |at| trust.verify_again(&identity, at).err();
                let is_crl_expiry =
                    |reason: &CertRejection| matches!(reason, CertRejection::CrlExpired { .. });
                let now_refused = refusal_at(now);
                let is_refused = now_refused.is_some();
                let reason = now_refused
                    .or_else(|| refusal_at(now + CRL_EXPIRY_NOTICE).filter(is_crl_expiry))
                    .or_else(|| {
                        refusal_at(now + identity_notice(&identity)).filter(|r| !is_crl_expiry(r))
                    })?;
                Some(ExpiryWarning {
                    holder,
                    is_refused,
                    reason: reason.to_string(),
                })
            })
            .collect();
        // A member has a certificate on each side of its connections, often the same.
        warnings.sort();
        warnings.dedup();
        warnings
    }
}

fn identity_notice(identity: &CertificateIdentity) -> Duration {
    let leaf = identity.chain.first();
    leaf.map_or(EXPIRY_NOTICE, |leaf| expiry_notice_of(leaf))
}

/// How long before its expiry the warnings about a certificate start.
pub(crate) fn expiry_notice_of(leaf: &[u8]) -> Duration {
    parse(leaf).map_or(EXPIRY_NOTICE, |leaf| {
        let validity = leaf.validity();
        expiry_notice(
            system_time(validity.not_before),
            system_time(validity.not_after),
        )
    })
}

/// How long before `not_after` the warnings about a certificate with this validity start: a fifth
/// of its lifetime, and at most 14 days.
pub fn expiry_notice(not_before: SystemTime, not_after: SystemTime) -> Duration {
    let life = not_after.duration_since(not_before);
    life.map_or(EXPIRY_NOTICE, |life| {
        EXPIRY_NOTICE.min(life / NOTICE_LIFETIME_DIVISOR)
    })
}

/// One of this member's own chains, as other members see it: as a server certificate if
/// `as_server`, otherwise as a client certificate. `None` if it cannot be checked that way; the
/// warnings say why.
pub(crate) fn own_identity(
    chain: &[CertificateDer<'_>],
    as_server: bool,
) -> Option<CertificateIdentity> {
    let mut identity = CertificateIdentity::unverified(chain).ok()?;
    identity.dialled_host = if as_server {
        let dns = identity.dns_sans.iter().find(|name| !name.contains('*'));
        let address = identity.ip_sans.first().map(ToString::to_string);
        let name = dns.cloned().or(address)?;
        Some(ServerName::try_from(name).ok()?)
    } else {
        None
    };
    Some(identity)
}
