//! Client connections: listeners, handshakes, connection limits and memory accounting.
//!
//! This crate must not know RPCs, tenants or raft.

pub mod answer_body;
pub mod connection_memory;
pub mod framing;
pub mod hang_up;
pub mod header_timer;
pub mod headers;
pub mod http2;
mod large_buffer;
pub mod listen;
pub mod long_answers;
pub mod metered;
pub mod metrics;
pub mod request_body;
pub mod scheduler;
mod unread;
