//! Attacks that must fail. `docs/internals/security-cases.md` lists the tests.

mod audit;
mod audit_files;
mod http;
mod identity;
mod issuer;
mod login;
pub(crate) mod oidc;
mod peers;
mod races;
mod rotation;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod sandbox;
mod secrets;
mod state;
pub(crate) mod stolen_keys;
mod terminal;
mod tls;
mod tls_advice;
mod tokens;
