//! Tracks the client certificates that one tenant uses on this member, to warn before they expire.
//! The table is only in memory.
//!
//! A certificate's *notice period* is the last part of its lifetime ([`expiry_notice`]). It needs
//! renewal if a client has connected with it during that period. An older connection proves
//! nothing, because its client may have a new certificate by now. So the listener drains such a
//! connection when the period begins.

use holdfast_certs::{CaKey, CertificateIdentity, expiry_notice};
use holdfast_proto::admin::{CertificateInUse, IssuingCa};
use holdfast_proto::peer::CertificatesResponse;
use parking_lot::Mutex;
use prost::Message;
use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How many certificates without a connection are remembered. Certificates with a connection are
/// never dropped: the connection limits bound their number.
const IDLE_MAX: usize = 128;
/// The part of [`IDLE_MAX`] for one user, so that its renewals do not evict the certificates of
/// other users.
const IDLE_PER_USER_MAX: usize = 8;
/// After its last connection, a certificate counts as in use for `notice period /
/// IDLE_NOTICE_DIVISOR`. For a lifetime of a year that is 33 hours, which covers a daily job. For
/// an hour it is 72 s.
const IDLE_NOTICE_DIVISOR: u32 = 10;
/// The most certificates in one list. With the length limits below, a full list takes half of the
/// largest response between members.
const LISTED_MAX: usize = 5_000;
/// The most intermediate CAs in one list. A key has at most about 1 KiB.
const LISTED_CAS_MAX: usize = 256;
const USER_BYTES_MAX: usize = 256;
/// RFC 5280 permits 40 digits.
const SERIAL_BYTES_MAX: usize = 64;

/// The certificates of a tenant's open connections, and of its latest closed ones.
#[derive(Default)]
pub struct ClientCertificates {
    /// Randomly keyed, so that collisions of [`CertificateUsage::id`] cannot be constructed.
    hasher: RandomState,
    table: Mutex<CertificateTable>,
}

#[derive(Default)]
struct CertificateTable {
    connected: HashMap<u64, CertificateUsage>,
    /// The certificates without a connection, the least recently used first.
    idle: Vec<CertificateUsage>,
}

/// A certificate and its connections.
#[derive(Clone)]
struct CertificateUsage {
    id: u64,
    user: Arc<str>,
    serial: Arc<str>,
    issuer_sha256: [u8; 32],
    /// The intermediate CAs that its client presents. Only they can verify a revocation list.
    presented_cas: Arc<[CaKey]>,
    not_after: SystemTime,
    notice: Duration,
    connections: u64,
    /// When the latest connection was opened, and when one was last closed.
    opened_at: SystemTime,
    closed_at: SystemTime,
}

/// How much a certificate's expiry matters, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    NeedsRenewal,
    Current,
    /// The certificate has no connection, and was last used long ago or its user has a newer one.
    Unused,
}

/// Counts a connection for its certificate until it is dropped.
pub struct CertificateGuard {
    certificates: Arc<ClientCertificates>,
    id: u64,
}

impl Drop for CertificateGuard {
    fn drop(&mut self) {
        self.certificates
            .table
            .lock()
            .close(self.id, SystemTime::now());
    }
}

impl ClientCertificates {
    /// Counts a connection with the certificate of `user`, which is empty if it names none.
    pub fn connect(
        self: &Arc<Self>,
        certificate: &CertificateIdentity,
        user: &str,
        now: SystemTime,
    ) -> CertificateGuard {
        // The renewal of a CA can change the expiry of an unchanged certificate.
        let id = self
            .hasher
            .hash_one((&certificate.fingerprint_sha256, certificate.not_after));
        let usage = CertificateUsage {
            id,
            user: truncated(user, USER_BYTES_MAX).into(),
            serial: truncated(&certificate.serial_hex, SERIAL_BYTES_MAX).into(),
            issuer_sha256: certificate
                .serials
                .first()
                .map_or([0; 32], |own| own.issuer_sha256),
            presented_cas: certificate.presented_cas().collect(),
            not_after: certificate.not_after,
            notice: expiry_notice(certificate.issued_at, certificate.not_after),
            connections: 1,
            opened_at: now,
            closed_at: now,
        };
        self.table.lock().open(usage);
        CertificateGuard {
            certificates: self.clone(),
            id,
        }
    }

    /// All certificates, or those of one user.
    pub fn list(&self, user: Option<&str>) -> CertificatesResponse {
        let now = SystemTime::now();
        let mut usages = self.by_urgency(now);
        usages.retain(|(_, usage)| {
            user.is_none_or(|user| *usage.user == *truncated(user, USER_BYTES_MAX))
        });
        let encode = |(urgency, usage): &(Urgency, CertificateUsage)| {
            usage.to_wire(*urgency, now).encode_to_vec().into()
        };
        let cas = BTreeSet::from_iter(usages.iter().flat_map(|(_, usage)| &*usage.presented_cas));
        let cas = cas.into_iter().take(LISTED_CAS_MAX);
        CertificatesResponse {
            cas: cas
                .map(|ca| ca_to_wire(ca).encode_to_vec().into())
                .collect(),
            certificates: usages.iter().take(LISTED_MAX).map(encode).collect(),
            more: usages.len() > LISTED_MAX,
        }
    }

    /// The most urgent of the certificates that clients depend on.
    pub fn most_urgent(&self, count: usize) -> Vec<CertificateInUse> {
        let now = SystemTime::now();
        let first = self.by_urgency(now).into_iter().take(count);
        first
            .filter(|(urgency, _)| *urgency != Urgency::Unused)
            .map(|(urgency, usage)| usage.to_wire(urgency, now))
            .collect()
    }

    /// The first expiry among the certificates that need renewal, in seconds since 1970.
    pub fn first_overdue_expiry(&self) -> Option<u64> {
        let now = SystemTime::now();
        // Avoid the sort if possible: each scrape calls this for all tenants, and few have such a
        // certificate.
        if !self
            .table
            .lock()
            .all()
            .any(|usage| usage.urgency(now) == Urgency::NeedsRenewal)
        {
            return None;
        }
        let first = self.most_urgent(1).pop()?;
        first.needs_renewal.then_some(first.expires_at_unix)
    }

    /// The certificates that are valid or need renewal, the most urgent first.
    fn by_urgency(&self, now: SystemTime) -> Vec<(Urgency, CertificateUsage)> {
        let mut usages = Vec::from_iter(
            self.table
                .lock()
                .all()
                .map(|usage| (usage.urgency(now), usage.clone())),
        );
        // The latest expiry among the certificates of each user.
        let mut last_expiries = HashMap::new();
        for (_, usage) in &usages {
            let last = last_expiries
                .entry(usage.user.clone())
                .or_insert(usage.not_after);
            *last = usage.not_after.max(*last);
        }
        for (urgency, usage) in &mut usages {
            // A user's newer certificate supersedes an idle one. If the old one still has a
            // connection, an instance of the application has missed the renewal.
            if usage.connections == 0 && last_expiries.get(&usage.user) != Some(&usage.not_after) {
                *urgency = Urgency::Unused;
            }
        }
        usages
            .retain(|(urgency, usage)| *urgency == Urgency::NeedsRenewal || now < usage.not_after);
        usages.sort_unstable_by_key(|(urgency, usage)| (*urgency, usage.not_after, usage.id));
        usages
    }
}

impl CertificateTable {
    fn all(&self) -> impl Iterator<Item = &CertificateUsage> {
        self.connected.values().chain(&self.idle)
    }

    fn open(&mut self, mut usage: CertificateUsage) {
        match self.connected.get(&usage.id) {
            Some(known) => usage.connections += known.connections,
            None => self.idle.retain(|idle| idle.id != usage.id),
        }
        self.connected.insert(usage.id, usage);
    }

    /// Counts a closed connection. After the last one, the certificate becomes idle, and may evict
    /// another.
    fn close(&mut self, id: u64, now: SystemTime) {
        let Entry::Occupied(mut entry) = self.connected.entry(id) else {
            return;
        };
        entry.get_mut().connections -= 1;
        entry.get_mut().closed_at = now;
        if entry.get().connections > 0 {
            return;
        }
        let closed = entry.remove();
        let is_same_user = |idle: &CertificateUsage| idle.user == closed.user;
        let is_user_at_limit =
            self.idle.iter().filter(|idle| is_same_user(idle)).count() >= IDLE_PER_USER_MAX;
        // A user at its limit loses its own oldest certificate. A full list loses the oldest one
        // that needs no renewal, so that no warning disappears, or else the oldest of all.
        let evicted = if is_user_at_limit {
            self.idle.iter().position(is_same_user)
        } else if self.idle.len() >= IDLE_MAX {
            let has_no_warning =
                |idle: &CertificateUsage| idle.urgency(now) != Urgency::NeedsRenewal;
            self.idle.iter().position(has_no_warning).or(Some(0))
        } else {
            None
        };
        if let Some(position) = evicted {
            self.idle.remove(position);
        }
        self.idle.push(closed);
    }
}

impl CertificateUsage {
    /// The urgency, regardless of the user's other certificates.
    fn urgency(&self, now: SystemTime) -> Urgency {
        if self.connections == 0 && now > self.closed_at + self.notice / IDLE_NOTICE_DIVISOR {
            Urgency::Unused
        } else if self.opened_at + self.notice >= self.not_after {
            Urgency::NeedsRenewal
        } else {
            Urgency::Current
        }
    }

    fn to_wire(&self, urgency: Urgency, now: SystemTime) -> CertificateInUse {
        let unix = |time: SystemTime| {
            time.duration_since(UNIX_EPOCH)
                .unwrap_or_default()
                .as_secs()
        };
        CertificateInUse {
            user: self.user.to_string(),
            serial: self.serial.to_string(),
            ca_name_sha256: self.issuer_sha256.to_vec().into(),
            expires_at_unix: unix(self.not_after),
            needs_renewal: urgency == Urgency::NeedsRenewal,
            connections: self.connections,
            last_used_at_unix: unix(if self.connections > 0 {
                now
            } else {
                self.closed_at
            }),
        }
    }
}

/// A CA as the API shows it.
pub fn ca_to_wire(ca: &CaKey) -> IssuingCa {
    IssuingCa {
        name_sha256: ca.name_sha256.to_vec().into(),
        public_key: ca.public_key.clone().into(),
    }
}

fn truncated(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}

#[cfg(test)]
mod tests {
    use super::Urgency::{Current, NeedsRenewal, Unused};
    use super::*;

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    /// Connects with a certificate whose id is its expiry, and whose notice period is 200 s.
    fn open(usages: &ClientCertificates, user: &str, expiry: u64, now: u64) {
        usages.table.lock().open(CertificateUsage {
            id: expiry,
            user: user.into(),
            serial: "1".into(),
            issuer_sha256: [0; 32],
            presented_cas: Arc::default(),
            not_after: at(expiry),
            notice: Duration::from_secs(200),
            connections: 1,
            opened_at: at(now),
            closed_at: at(now),
        });
    }

    fn close(usages: &ClientCertificates, expiry: u64, now: u64) {
        usages.table.lock().close(expiry, at(now));
    }

    fn urgencies(usages: &ClientCertificates, now: u64) -> Vec<(Urgency, u64)> {
        let sorted = usages.by_urgency(at(now)).into_iter();
        sorted.map(|(urgency, usage)| (urgency, usage.id)).collect()
    }

    #[test]
    fn only_a_handshake_in_the_notice_period_warns_and_the_warning_outlasts_the_expiry() {
        let usages = ClientCertificates::default();
        // The notice period begins at 800, so only the second handshake is within it.
        open(&usages, "app", 1_000, 799);
        assert_eq!(urgencies(&usages, 999), [(Current, 1_000)]);
        open(&usages, "app", 1_000, 800);
        close(&usages, 1_000, 800);
        assert_eq!(urgencies(&usages, 999), [(NeedsRenewal, 1_000)]);
        // The warning lasts for a tenth of the notice period after the last connection.
        close(&usages, 1_000, 1_000);
        assert_eq!(urgencies(&usages, 1_020), [(NeedsRenewal, 1_000)]);
        assert_eq!(urgencies(&usages, 1_021), []);
    }

    #[test]
    fn a_renewal_ends_the_warning_once_no_replica_has_the_old_certificate() {
        let usages = ClientCertificates::default();
        open(&usages, "app", 1_000, 900);
        open(&usages, "app", 2_000, 900);
        assert_eq!(
            urgencies(&usages, 900),
            [(NeedsRenewal, 1_000), (Current, 2_000)]
        );
        close(&usages, 1_000, 900);
        assert_eq!(urgencies(&usages, 900), [(Current, 2_000), (Unused, 1_000)]);
    }

    #[test]
    fn floods_of_certificates_are_bounded_and_displace_no_warning() {
        for (users, expected) in [(1, IDLE_PER_USER_MAX + 1), (1_000, IDLE_MAX)] {
            let usages = ClientCertificates::default();
            open(&usages, "job", 1_000, 900);
            close(&usages, 1_000, 900);
            for expiry in 2_000..3_000 {
                open(&usages, &(expiry % users).to_string(), expiry, 900);
                close(&usages, expiry, 900);
            }
            let found = urgencies(&usages, 900);
            assert_eq!((found.len(), found[0]), (expected, (NeedsRenewal, 1_000)));
        }
    }
}
