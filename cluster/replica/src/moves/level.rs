//! A move sends commands and records as they are, so the target needs the source's format level.
//!
//! Both sides check this: 0.1.0 ignores the level in a request.

use crate::moves::error::{MoveError, refused};
use holdfast_proto::fleet::TransferRequest;
use holdfast_proto::fleet::transfer_request::Step;
use holdfast_storage::level::FIRST_LEVEL;

/// Refuses a target whose level is below the source's.
pub fn check_levels(source: u32, target: u32) -> Result<(), MoveError> {
    let target = target.max(FIRST_LEVEL);
    if source <= target {
        return Ok(());
    }
    Err(refused(format!(
        "the source has format level {source}, but the target only {target}: upgrade the target, \
         and run `holdfastctl upgrade finalize` there"
    )))
}

/// Like [`check_levels`], for each step, because the source can be finalized during a move. The
/// steps without data always pass, so that such a move can still be aborted or completed.
pub(crate) fn check_request(request: &TransferRequest, target: u32) -> Result<(), MoveError> {
    match request.step {
        None | Some(Step::DiscardSeconds(_)) => Ok(()),
        Some(_) => check_levels(request.level, target),
    }
}
