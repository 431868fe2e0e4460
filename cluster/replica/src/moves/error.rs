//! The error of all steps of a move.

use holdfast_state::{InvalidContents, Refusal, TenantError};

/// Why a step of a move has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MoveError {
    /// The move cannot succeed, and is aborted.
    #[error("{0}")]
    Refused(String),
    /// The step is repeated. It may have had its effect.
    #[error("{0}")]
    Unavailable(String),
}

pub(crate) fn refused(text: impl Into<String>) -> MoveError {
    MoveError::Refused(text.into())
}

pub(crate) fn unavailable(text: impl Into<String>) -> MoveError {
    MoveError::Unavailable(text.into())
}

impl From<Refusal> for MoveError {
    fn from(refusal: Refusal) -> MoveError {
        let text = refusal.to_string().replacen("etcdserver: ", "", 1);
        match refusal {
            // An earlier move of this tenant is about to end, or this one has changed.
            Refusal::Tenant(TenantError::Away | TenantError::OtherMove) => unavailable(text),
            // A repair replaces this member's copy, or another member becomes the leader.
            Refusal::Quarantined | Refusal::Damaged(_) => unavailable(text),
            _ => refused(text),
        }
    }
}

impl From<InvalidContents> for MoveError {
    fn from(error: InvalidContents) -> MoveError {
        refused(format!("the tenant is invalid: {error}"))
    }
}

impl From<std::io::Error> for MoveError {
    fn from(error: std::io::Error) -> MoveError {
        refused(format!("cannot read the backup again: {error}"))
    }
}
