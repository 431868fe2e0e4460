//! Revoked certificates and subjects.
//!
//! A command is authorized again when it is applied, but only the member that received it has the
//! client's certificate. So each revocation has a 64-bit [`RevocationId`], a hash of its target,
//! and a certificate is reduced to the few ids that would revoke it ([`CertificateIds`]). These ids
//! go into the log with each command, so that all members refuse the same commands. A hash
//! collision could only revoke too much, never too little.

use crate::{AuthError, check_name};
use aws_lc_rs::digest;
use std::fmt;
use std::sync::Arc;

/// RFC 5280 permits 40 digits, but some CAs issue longer serial numbers.
const SERIAL_DIGITS_MAX: usize = 64;
/// The maximum length of an issuer's URL and of a subject.
const TEXT_BYTES_MAX: usize = 512;

/// A hash that identifies the target of a revocation, from [`RevocationTarget::id`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RevocationId(pub u64);

impl RevocationId {
    /// Ids are in the log and in the store, so this function is part of the format.
    fn of(kind: u8, first: &[u8], second: &[u8]) -> RevocationId {
        let mut hash = digest::Context::new(&digest::SHA256);
        for part in [
            &[kind],
            &(first.len() as u64).to_le_bytes()[..],
            first,
            second,
        ] {
            hash.update(part);
        }
        let start = hash.finish().as_ref().first_chunk().copied();
        RevocationId(u64::from_be_bytes(start.unwrap_or_default()))
    }

    fn of_certificate(serial: &str, issuer: Option<&[u8; 32]>) -> RevocationId {
        Self::of(b'c', serial.as_bytes(), issuer.map_or(&[], |hash| hash))
    }

    fn of_user(name: &str) -> RevocationId {
        Self::of(b'u', name.as_bytes(), &[])
    }

    pub(crate) fn of_subject(issuer_url: &str, subject: &str) -> RevocationId {
        Self::of(b's', issuer_url.as_bytes(), subject.as_bytes())
    }
}

/// What a tenant no longer accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RevocationTarget {
    /// One certificate. For an intermediate CA, also all certificates below it.
    Certificate {
        /// In lower-case hexadecimal, without leading zeros.
        serial: Box<str>,
        /// SHA-256 of the issuer's name in DER. `None` means the client certificates of any issuer.
        issuer: Option<[u8; 32]>,
    },
    /// All certificates of a user that were issued before a time. The revocation stays in force if
    /// the user is deleted and created again.
    User {
        /// The name of the user.
        name: Box<str>,
        /// In seconds since 1970.
        issued_before: u64,
    },
    /// All tokens for one subject of an OpenID Connect issuer.
    Subject {
        /// The issuer's URL. Its name would not do: a tenant can rename an issuer, and its tokens
        /// stay valid.
        issuer_url: Box<str>,
        /// The value of the issuer's subject claim.
        subject: Box<str>,
    },
}

impl RevocationTarget {
    /// The target's key in a tenant's list of revocations. It excludes `issued_before`, so the list
    /// has at most one entry for each user.
    pub fn id(&self) -> RevocationId {
        match self {
            Self::Certificate { serial, issuer } => {
                RevocationId::of_certificate(serial, issuer.as_ref())
            }
            Self::User { name, .. } => RevocationId::of_user(name),
            Self::Subject {
                issuer_url,
                subject,
            } => RevocationId::of_subject(issuer_url, subject),
        }
    }

    /// Credentials that match this target are revoked if they were issued before this time.
    pub fn issued_before(&self) -> u64 {
        match self {
            Self::User { issued_before, .. } => *issued_before,
            Self::Certificate { .. } | Self::Subject { .. } => u64::MAX,
        }
    }

    /// Checks lengths and alphabets. Only a valid target may be encoded.
    ///
    /// # Errors
    /// [`AuthError`] for the first invalid field.
    pub fn check(&self) -> Result<(), AuthError> {
        let is_text = |text: &str| {
            (1..=TEXT_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control)
        };
        let (is_valid, rule) = match self {
            Self::Certificate { serial, .. } => (
                (1..=SERIAL_DIGITS_MAX).contains(&serial.len())
                    && serial
                        .bytes()
                        .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
                    && (serial.len() == 1 || !serial.starts_with('0')),
                "a serial number must have 1 to 64 lower-case hexadecimal digits, without leading zeros; revoke a longer one with --all-of",
            ),
            Self::User { name, .. } => (
                !name.is_empty() && check_name(name).is_ok(),
                "a user's name must have 1 to 256 printable bytes",
            ),
            Self::Subject {
                issuer_url,
                subject,
            } => (
                is_text(issuer_url) && is_text(subject),
                "issuer and subject must have 1 to 512 printable bytes",
            ),
        };
        is_valid
            .then_some(())
            .ok_or(AuthError::InvalidRevocation(rule))
    }
}

impl fmt::Display for RevocationTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Certificate { serial, .. } => write!(f, "certificate {serial}"),
            Self::User {
                name,
                issued_before,
            } => write!(
                f,
                "certificates of user {name:?} issued before Unix time {issued_before}"
            ),
            Self::Subject {
                issuer_url,
                subject,
            } => write!(f, "subject {subject:?} of {issuer_url}"),
        }
    }
}

/// An entry of a tenant's list of revocations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revocation {
    /// What is revoked.
    pub target: RevocationTarget,
    /// In seconds since 1970, by the clock of the member that proposed it.
    pub revoked_at: u64,
    /// The name of the revoking administrator. Empty if there was none, as for entries that were
    /// taken from a member's CRL file.
    pub revoked_by: Arc<str>,
}

/// The CA by which a client certificate belongs to a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IssuingCa {
    /// A CA of the listeners.
    Platform,
    /// A CA of the tenant, with the first bytes of the SHA-256 of its public key.
    Tenant([u8; 16]),
}

/// What decides whether a client certificate is still accepted: the ids of all revocations that
/// would apply to it, its time of issue, and its CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateIds {
    /// At most [`CertificateIds::IDS_MAX`].
    pub ids: Arc<[RevocationId]>,
    /// In seconds since 1970.
    pub issued_at: u64,
    /// `None` in `default`, and if only a host name has selected the tenant.
    pub ca: Option<IssuingCa>,
}

impl CertificateIds {
    /// A chain has at most nine certificates, and the first has up to three ids.
    pub const IDS_MAX: usize = 16;

    /// `chain` has serial numbers and issuers as in [`RevocationTarget::Certificate`], starting
    /// with the client's own certificate. `user` is the user that this certificate names.
    pub fn new<'a>(
        chain: impl Iterator<Item = (&'a str, &'a [u8; 32])> + Clone,
        user: Option<&str>,
        issued_at: u64,
        ca: Option<IssuingCa>,
    ) -> CertificateIds {
        // Three kinds of revocations apply: the client's serial number without an issuer, the
        // user's name, and the serial number with the issuer of any certificate in the chain.
        let of_any_issuer = chain
            .clone()
            .take(1)
            .map(|(serial, _)| RevocationId::of_certificate(serial, None));
        let exact =
            chain.map(|(serial, issuer)| RevocationId::of_certificate(serial, Some(issuer)));
        let ids = of_any_issuer
            .chain(user.map(RevocationId::of_user))
            .chain(exact);
        CertificateIds {
            ids: ids.take(Self::IDS_MAX).collect(),
            issued_at,
            ca,
        }
    }
}
