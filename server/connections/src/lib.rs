//! Client connections: listeners, handshakes, connection limits and memory accounting.
//!
//! Terms (docs/internals/admission-control.md):
//!
//! * A *worker* is a thread with its own runtime. A connection stays on one worker.
//! * An *account* is the user, certificate or address that is charged for a connection. Its *share*
//!   is how much of a resource it may hold at present.
//! * A *source* is a client's IPv4 address, or its /64 of IPv6.
//! * A *turn* is the time slice that the [`scheduler`] gives to a connection.
//!
//! This crate must not know RPCs, tenants or raft.

pub mod connection_memory;
pub mod framing;
pub mod gate;
pub mod hang_up;
pub mod header_timer;
pub mod headers;
pub mod http2;
mod large_buffer;
pub mod large_responses;
pub mod listen;
pub mod metered;
pub mod metrics;
pub mod request_body;
pub mod response_body;
pub mod scheduler;
mod unread;
