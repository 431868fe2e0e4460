//! Authentication of clients: certificates, passwords, tokens, and the keys that sign tokens.
//!
//! `holdfast-auth` decides what an authenticated client may do. This crate must not know listeners,
//! HTTP services or the raft driver.
//!
//! The caller is determined for each request. The key that signs tokens never leaves its member's
//! data directory. Passwords are never hashed on a thread that serves requests, and the limit on
//! attempts also covers cached passwords.

mod identity;
mod key_in_use;
pub mod login;
pub mod metrics;
pub mod oidc;
pub mod seed_file;
pub mod tenant_identity;
mod token_uses;
mod tokens;

pub use identity::{AuthenticatedBy, ConnectionIdentity, Identified, token_of, unix_now};
pub use token_uses::{PasswordProof, TokenId, TokenInUse, TokenUses};
pub use tokens::{TokenScope, Tokens, TokensError};
