//! Checks whether the observations of all clients are consistent: strict serializability, watches
//! and leases.

mod effects;
mod linear;
mod order;
mod received_responses;
mod recorder;
mod registers;

pub use effects::Model;
pub use linear::{Call, linearizable};
pub use order::check_order;
pub use received_responses::{Observer, ReceivedResponse, check_watch_responses, first_seen};
pub use recorder::{Operation, Outcome, Recorder, Request};
pub use registers::check_registers;
