//! Signed tokens (RFC 7515, 7518, 7519): issuing tokens, and verifying those of this cluster and of
//! the tenants' issuers.
//!
//! `jsonwebtoken` signs tokens, validates their signature and audience, and parses key sets. It
//! always gets the algorithm that the key is bound to. This module adds what the library does not
//! check: length, duplicate members, `crit`, weak keys, and times by a given clock.
//!
//! This module reads no clock and no file. Randomness is passed in, except for the nonces of ECDSA
//! and PSS signatures: aws-lc generates them itself, since a predictable nonce reveals the key.

mod algorithm;
mod flag;
mod issuer_keys;
pub mod jwks;
mod key;
mod object;
mod oidc;
mod parsed;
mod signer;
mod verifier;

pub use algorithm::{Algorithm, AlgorithmError};
pub use flag::{DEFAULT_TTL, FlagError, MAX_TTL, TokenOptions, parse_auth_token_flag};
pub use issuer_keys::IssuerKeys;
pub use key::{KeyError, KeyIdentity, PublicKey};
pub use oidc::{OidcClaims, OidcToken};
pub use signer::Signer;
pub use verifier::{Clock, Verifier};

/// Maximum length of a token in bytes: about 450 group ids. It leaves a quarter of a request's
/// 32 KiB of headers for the others. This cluster's own tokens are below 1 KiB.
pub const MAX_TOKEN_BYTES: usize = 24 * 1024;

/// How far `iat` and `nbf` may be in the future, in seconds, to allow for clock skew. `exp` has no
/// leeway.
pub const CLOCK_LEEWAY_SECONDS: u64 = 60;

/// Claims of a token of this cluster. Times are in seconds since 1970 (UTC).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// User name (`sub`, and `username` as in etcd).
    pub user: String,
    /// User ID (`uid`). It differs if a user is deleted and created again.
    pub user_id: u64,
    /// Tenant of the user (`tenant`).
    pub tenant: String,
    /// Epoch of the user when the token was issued (`epoch`).
    pub epoch: u64,
    /// Credential epoch of the user when the token was issued (`credential`).
    pub credential: u64,
    /// [`PasswordHash::mark`](crate::PasswordHash::mark) of the user's password when the token was
    /// issued (`password`). After a restore from a backup, a new user can get the same numbers;
    /// this value still differs. `None` for a user without a password.
    pub password: Option<u64>,
    /// The member that issued the token (`member`), whose clock determined the times. Without it,
    /// the local clock applies.
    pub member: Option<u64>,
    /// When the token was issued (`iat`).
    pub issued_at: u64,
    /// The first second at which the token is expired (`exp`).
    pub expires_at: u64,
}

/// Why a token was refused, for the server's log and the audit log. Clients get `invalid auth
/// token`, and learn the reason only for tokens of a tenant's issuer. Contains no part of the
/// token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// Longer than [`MAX_TOKEN_BYTES`].
    #[error("the token is too long")]
    TooLong,
    /// Not three parts in canonical base64url, or not JSON objects with unique members.
    #[error("the token is malformed")]
    Malformed,
    /// The header requires an extension (`crit`); none is supported.
    #[error("the token requires an extension (crit), which is not supported")]
    Critical,
    /// The header's `alg` is missing, or differs from the key's algorithm.
    #[error("the token's algorithm differs from that of its key")]
    Algorithm,
    /// The header's `kid` is unknown. Without one, no key has signed the token.
    #[error("the token's key is not known")]
    UnknownKey,
    /// The key was retired.
    #[error("the token's key was retired")]
    RetiredKey,
    /// The signature is invalid.
    #[error("the token's signature is wrong")]
    Signature,
    /// `iss` is neither this cluster nor one of the tenant's issuers.
    #[error("the token's issuer is not trusted")]
    Issuer,
    /// `aud` does not name this cluster.
    #[error("the token is for another audience")]
    Audience,
    /// `tenant` is missing or invalid.
    #[error("the token names no tenant")]
    Tenant,
    /// `exp` has passed.
    #[error("the token has expired")]
    Expired,
    /// `exp` is later than the maximum lifetime allows.
    #[error("the token's lifetime exceeds the limit")]
    LivesTooLong,
    /// `iat` or `nbf` is more than [`CLOCK_LEEWAY_SECONDS`] in the future.
    #[error("the token is not valid yet")]
    NotYetValid,
    /// A claim is missing, or has an invalid type or value.
    #[error("the token's claim {0} is missing or invalid")]
    Claim(&'static str),
}
