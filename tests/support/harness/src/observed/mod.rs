//! Checks whether the observations of all clients are consistent: strict serializability, watches
//! and leases.

mod effects;
mod linear;
mod order;
mod received_responses;
mod recorder;
mod registers;

pub use effects::{Effect, Model, covers};
pub use linear::{Call, linearizable};
pub use order::{check_order, without_headers};
pub use received_responses::{Observer, ReceivedResponse, check_watch_responses, first_seen};
pub use recorder::{Operation, Outcome, Recorder, Request, is_refusal, send_request};
pub use registers::check_registers;
