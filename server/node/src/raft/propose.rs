//! Results of proposals and reads.

use super::mailbox::Completion;
use holdfast_consensus::{Done, Failure};
use holdfast_runtime::shares::OverShare;
use holdfast_state::{CommandResponse, Dispatched, Refusal};

/// Why a proposal failed.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// Raft did not accept the command, or has lost it.
    #[error(transparent)]
    Failure(Failure),
    /// There was no result in time; the command may still be applied.
    #[error("request timed out")]
    TimedOut,
    /// The command is committed and waits in its tenant's backlog, for which the proposer chose not
    /// to wait.
    #[error("the command is queued")]
    Queued,
    /// The store's disk is full, and no more rows can wait in memory.
    #[error(
        "etcdserver: no space left on the store's disk: only compactions and the removal of tenants are accepted"
    )]
    StoreFull,
    /// The state machine refused the command.
    #[error(transparent)]
    Refused(Refusal),
    /// The command is longer than a request may be.
    #[error("request is larger than --max-request-bytes")]
    TooLarge,
    /// The stored values that the command keeps (`ignore_value`) exceed its account's share of the
    /// memory.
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
pub fn command_result(completion: Option<Completion>) -> Result<CommandResponse, ProposeError> {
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
pub fn read_result(completion: Option<Completion>) -> Result<(), ProposeError> {
    match completion {
        Some(Ok(Done::Readable)) => Ok(()),
        Some(Err(failure)) => Err(ProposeError::Failure(failure)),
        // A read's slot never gets the result of a command.
        Some(Ok(Done::Applied(_))) | None => Err(ProposeError::TimedOut),
    }
}
