//! The error of a call to another member.

use super::frames::FrameError;
use super::hello::Refusal;
use tonic::Status;

/// Why a call to another member failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The member returned an error, which must be passed on to the caller.
    #[error("the member returned an error: {0}")]
    Status(Status),
    /// The member refuses this member.
    #[error("the member refused the connection: {0}")]
    Refused(Refusal),
    /// The member's revocation list contains this member's certificate.
    #[error("the member refused the connection: this member's certificate is revoked")]
    Revoked,
    /// The host responds, but no process listens on the port.
    #[error("no process listens at {0}")]
    ConnectionRefused(String),
    /// The member does not exist or cannot be reached.
    #[error("the member cannot be reached: {0}")]
    Unreachable(String),
    /// The call timed out.
    #[error("the member did not answer in time")]
    Deadline,
    /// The response is invalid or exceeds a limit.
    #[error("the member sent an invalid response: {0}")]
    Malformed(String),
}

impl CallError {
    /// Converts the status that the member returned.
    pub(super) fn of(status: Status) -> CallError {
        match Refusal::of(&status) {
            Some(refusal) => Self::Refused(refusal),
            None => Self::Status(status),
        }
    }
}

impl From<FrameError> for CallError {
    fn from(error: FrameError) -> CallError {
        match error {
            FrameError::Broken(_) | FrameError::Truncated => Self::Unreachable(error.to_string()),
            _ => Self::Malformed(error.to_string()),
        }
    }
}
