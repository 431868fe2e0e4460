//! Shared code of the security tests: a CA and a server with its certificates, clients with any
//! certificate, forged tokens, audit records and metrics.

pub mod audit;
pub mod dial;
pub mod jwt;
pub mod search;
pub mod site;
mod vault;

pub use crate::binary::holdfastctl;
pub use audit::AuditFile;
pub use dial::{Answer, Dial, Io, ask, get, sample};
pub use jwt::{TokenKey, dies};
pub use search::{holds, snapshot};
pub use site::{Secured, Site};
pub use vault::Vault;
