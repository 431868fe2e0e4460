//! Attacks that must fail. `docs/internals/security-cases.md` lists the tests.

#[cfg(feature = "all")]
mod audit;
#[cfg(feature = "all")]
mod audit_files;
mod damaged_secrets;
#[cfg(feature = "all")]
mod expiries;
#[cfg(feature = "all")]
mod http;
#[cfg(feature = "all")]
mod identity;
#[cfg(feature = "all")]
mod issuer;
#[cfg(feature = "all")]
mod login;
#[cfg(feature = "all")]
pub(crate) mod oidc;
mod ordinary_input;
#[cfg(feature = "all")]
mod peers;
#[cfg(feature = "all")]
mod races;
#[cfg(feature = "all")]
mod rotation;
#[cfg(feature = "all")]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod sandbox;
#[cfg(feature = "all")]
mod secrets;
#[cfg(feature = "all")]
mod state;
pub(crate) mod stolen_keys;
#[cfg(feature = "all")]
mod terminal;
mod tls;
#[cfg(feature = "all")]
mod tls_advice;
#[cfg(feature = "all")]
mod tokens;
