//! Shared code of the security tests: a CA and a server with its certificates, clients with any
//! certificate, forged tokens, audit records and metrics.

pub mod audit;
pub mod dial;
pub mod jwt;
pub mod provider;
pub mod search;
pub mod site;
mod vault;

pub use crate::binary::holdfastctl;
pub use audit::AuditFile;
pub use dial::{Dial, Io, PageResponse, ask, get, sample};
pub use jwt::{TokenKey, wait_until_rejected};
pub use search::{holds, snapshot};
pub use site::{Site, TlsServer};
pub use vault::Vault;
