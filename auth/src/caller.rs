//! The caller of a request.

use crate::{CertificateIds, UserId};
use aws_lc_rs::digest;
use bytes::Bytes;
use std::sync::Arc;

/// The caller of a request, as the receiving member identified it and as it is recorded in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// The server itself; never a client.
    Server,
    /// Not authenticated. Sufficient for public requests, and while authentication is off.
    Anonymous,
    /// A user with a user record.
    User {
        /// ID of the user.
        id: UserId,
        /// Epochs from the token; `None` if authenticated by a certificate.
        token: Option<TokenEpochs>,
    },
    /// A caller without a user record, authenticated by a certificate; it then has no roles.
    /// Log entries of format level 2 also have this caller with roles, and must keep their results.
    External {
        /// Name of the caller, as the issuer or certificate has it.
        subject: Arc<str>,
        /// Names of the caller's roles. Their permissions are looked up for each decision.
        roles: Arc<[Arc<str>]>,
    },
    /// A caller with a token of one of the tenant's issuers.
    Oidc(Arc<OidcCaller>),
    /// Wraps one of the other variants if the client's connection has a certificate, so that a
    /// revocation of the certificate can be checked. [`Caller::principal`] unwraps it.
    Certified(Arc<CertifiedCaller>),
}

/// A caller that loses all access when its connection's certificate is revoked.
#[derive(Debug, PartialEq, Eq)]
pub struct CertifiedCaller {
    /// Never [`Caller::Certified`].
    pub(crate) principal: Caller,
    certificate: CertificateIds,
}

/// A caller with a verified token of one of the tenant's OpenID Connect issuers. The roles that are
/// bound to its subject and groups are looked up again for each decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OidcCaller {
    /// `<name of the issuer>:<subject>`.
    pub name: Arc<str>,
    /// The issuer's epoch when the token was verified: the auth revision at which its settings or
    /// declared keys last changed. If the issuer has another epoch now, the caller is refused.
    pub epoch: u64,
    /// The token's groups that had roles when it was verified.
    pub groups: Vec<Arc<str>>,
}

impl OidcCaller {
    /// The name of the caller whom a [`Caller::owner`] identifies; `None` for other kinds of
    /// callers.
    pub(crate) fn name_of_owner(owner: &[u8]) -> Option<&str> {
        str::from_utf8(owner.strip_prefix(b"o")?).ok()
    }
}

/// The state of a user when its token was issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenEpochs {
    /// [`User::epoch`](crate::User::epoch).
    pub epoch: u64,
    /// [`User::credential`](crate::User::credential).
    pub credential: u64,
}

/// Set in the [`Caller::writer`] of callers without a user record.
const EXTERNAL_WRITER: u64 = 1 << 63;

impl UserId {
    /// The user whom a [`Caller::writer`] identifies; `None` for callers without a user record.
    pub fn of_writer(writer: u64) -> Option<UserId> {
        (1..EXTERNAL_WRITER)
            .contains(&writer)
            .then_some(UserId(writer))
    }

    /// The user whom a [`Caller::owner`] identifies; `None` for callers without a user record.
    pub fn of_owner(owner: &[u8]) -> Option<UserId> {
        let id = owner.strip_prefix(b"u")?.try_into().ok()?;
        Some(UserId(u64::from_le_bytes(id)))
    }
}

impl Caller {
    /// The same client, on a connection with this certificate or without one.
    #[must_use]
    pub fn with_certificate(&self, certificate: Option<&CertificateIds>) -> Caller {
        let principal = self.principal().clone();
        match certificate.cloned() {
            Some(certificate) => Caller::Certified(Arc::new(CertifiedCaller {
                principal,
                certificate,
            })),
            None => principal,
        }
    }

    /// The caller without its certificate.
    pub fn principal(&self) -> &Caller {
        match self {
            Caller::Certified(certified) => &certified.principal,
            other => other,
        }
    }

    /// The certificate of its connection.
    pub fn certificate(&self) -> Option<&CertificateIds> {
        match self {
            Caller::Certified(certified) => Some(&certified.certificate),
            _ => None,
        }
    }

    /// The number by which stored rows name this caller as their writer; 0 for the server and for
    /// anonymous callers. For an external caller it is a hash of the subject with the highest bit
    /// set, which no user's ID has.
    pub fn writer(&self) -> u64 {
        let subject = match self {
            Caller::Server | Caller::Anonymous => return 0,
            Caller::Certified(_) => return self.principal().writer(),
            Caller::User { id, .. } => return id.0,
            Caller::External { subject, .. } => subject,
            Caller::Oidc(caller) => &caller.name,
        };
        let hash = digest::digest(&digest::SHA256, subject.as_bytes());
        let first = hash.as_ref().first_chunk().copied().unwrap_or_default();
        u64::from_be_bytes(first) | EXTERNAL_WRITER
    }

    /// An identifier for the owner of what this caller creates. It is the same for all of the
    /// caller's tokens and certificates. `None` for the server and for anonymous callers.
    pub fn owner(&self) -> Option<Bytes> {
        // The first byte tells the kind of caller, so that equal names of different kinds differ.
        let (kind, identifier): (u8, &[u8]) = match self {
            Caller::Server | Caller::Anonymous => return None,
            Caller::Certified(_) => return self.principal().owner(),
            Caller::User { id, .. } => (b'u', &id.0.to_le_bytes()),
            Caller::External { subject, .. } => (b'x', subject.as_bytes()),
            Caller::Oidc(caller) => (b'o', caller.name.as_bytes()),
        };
        let mut owner = Vec::with_capacity(1 + identifier.len());
        owner.push(kind);
        owner.extend_from_slice(identifier);
        Some(Bytes::from(owner))
    }
}
