//! Results of proposals and reads.

use super::mailbox::Completion;
use holdfast_consensus::{Done, Failure};
use holdfast_shares::OverShare;
use holdfast_state::{Answer, Dispatched, Refusal};

/// Why a proposal failed.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// It was not accepted, or was lost.
    #[error(transparent)]
    Failure(Failure),
    /// There was no result in time; it may still be applied.
    #[error("request timed out")]
    TimedOut,
    /// It is committed, and its proposer does not wait for the tenant's backlog.
    #[error("the command is queued")]
    Queued,
    /// The store's disk is full, and no more rows can wait in memory.
    #[error(
        "etcdserver: no space left on the store's disk: only compactions and the removal of tenants are accepted"
    )]
    StoreFull,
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
        matches!(
            self,
            ProposeError::Failure(_) | ProposeError::TimedOut | ProposeError::StoreFull
        )
    }
}

/// Converts the result of a command.
pub fn applied(completion: Option<Completion>) -> Result<Answer, ProposeError> {
    match completion {
        Some(Ok(Done::Applied(Dispatched::Applied(applied)))) => {
            applied.outcome.map_err(ProposeError::Refused)
        }
        Some(Ok(Done::Applied(Dispatched::Queued(_)))) => Err(ProposeError::Queued),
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
