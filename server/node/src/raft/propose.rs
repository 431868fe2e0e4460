//! Results of proposals and reads.

use super::mailbox::Completion;
use holdfast_consensus::{Done, Failure};
use holdfast_shares::OverShare;
use holdfast_state::{Answer, Refusal};

/// Why a proposal failed.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// It was not accepted, or was lost.
    #[error(transparent)]
    Failure(Failure),
    /// There was no result in time; it may still be applied.
    #[error("request timed out")]
    TimedOut,
    /// The state machine refused it.
    #[error(transparent)]
    Refused(Refusal),
    /// It is longer than a request may be.
    #[error("request is larger than --max-request-bytes")]
    TooLarge,
    /// The values that it keeps exceed its account's share of the memory.
    #[error(transparent)]
    OverShare(Box<OverShare>),
}

impl From<OverShare> for ProposeError {
    fn from(over: OverShare) -> ProposeError {
        ProposeError::OverShare(Box::new(over))
    }
}

impl From<Refusal> for ProposeError {
    fn from(refusal: Refusal) -> ProposeError {
        ProposeError::Refused(refusal)
    }
}

impl ProposeError {
    /// Whether the proposal was not accepted, was lost or timed out. A refusal by the state machine
    /// does not count as a failure.
    pub fn is_failure(&self) -> bool {
        matches!(self, ProposeError::Failure(_) | ProposeError::TimedOut)
    }
}

/// Converts the result of a command.
pub fn applied(completion: Option<Completion>) -> Result<Answer, ProposeError> {
    match completion {
        Some(Ok(Done::Applied(applied))) => applied.outcome.map_err(ProposeError::Refused),
        Some(Err(failure)) => Err(ProposeError::Failure(failure)),
        // A command's slot never gets the result of a read.
        Some(Ok(Done::Readable)) | None => Err(ProposeError::TimedOut),
    }
}

/// Converts the result of a read.
pub fn readable(completion: Option<Completion>) -> Result<(), ProposeError> {
    match completion {
        Some(Ok(Done::Readable)) => Ok(()),
        Some(Err(failure)) => Err(ProposeError::Failure(failure)),
        // A read's slot never gets the result of a command.
        Some(Ok(Done::Applied(_))) | None => Err(ProposeError::TimedOut),
    }
}
