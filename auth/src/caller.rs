//! The caller of a request.

use crate::UserId;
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
    /// A caller without a user record, authenticated by a certificate or by a token of an external
    /// issuer.
    External {
        /// Name of the caller, as the issuer or certificate has it.
        subject: Arc<str>,
        /// Names of the caller's roles. Their permissions are looked up for each decision.
        roles: Arc<[Arc<str>]>,
    },
    /// A caller with a token of one of the tenant's issuers.
    Oidc(Arc<OidcCaller>),
}

/// What a token of a tenant's issuer has proven. Its bindings are looked up for each decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OidcCaller {
    /// `<name of the issuer>:<subject>`.
    pub name: Arc<str>,
    /// The auth revision at which the issuer got the URL, audience and claims that were checked.
    pub epoch: u64,
    /// The token's groups that had roles then.
    pub groups: Vec<Arc<str>>,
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
    /// The number by which stored rows name this caller as their writer; 0 for the server and for
    /// anonymous callers. For an external caller it is a hash of the subject with the highest bit
    /// set, which no user's ID has.
    pub fn writer(&self) -> u64 {
        let subject = match self {
            Caller::Server | Caller::Anonymous => return 0,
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
        let (kind, who): (u8, &[u8]) = match self {
            Caller::Server | Caller::Anonymous => return None,
            Caller::User { id, .. } => (b'u', &id.0.to_le_bytes()),
            Caller::External { subject, .. } => (b'x', subject.as_bytes()),
            Caller::Oidc(caller) => (b'o', caller.name.as_bytes()),
        };
        let mut owner = Vec::with_capacity(1 + who.len());
        owner.push(kind);
        owner.extend_from_slice(who);
        Some(Bytes::from(owner))
    }
}
