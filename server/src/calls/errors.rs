//! The errors that all services return.

use holdfast_api::grpc::status;
use holdfast_state::Refusal;
use tonic::Status;

/// The error for a response of the wrong type, which is a bug in the server.
pub(crate) fn unexpected_result() -> Status {
    Status::internal("etcdserver: unexpected response from the state machine")
}

/// [`status::refused`], for `map_err`.
pub(crate) fn refuse(refusal: Refusal) -> Status {
    status::refused(&refusal)
}

/// The error for a task that has panicked, or has ended with the runtime.
pub(crate) fn background_failed() -> Status {
    Status::internal("etcdserver: a background computation failed")
}
