//! Byte streams shared by clients, servers and peers.
//!
//! This module must not know about TLS, HTTP, messages or metrics.

mod coalesce;
mod source;

pub use coalesce::Coalesce;
pub use source::SourceNetwork;
