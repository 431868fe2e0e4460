//! A move sends commands and records as they are, so the target needs the source's format level.
//!
//! Both sides check this, because each can run an older release than the other.

use crate::moves::error::{MoveError, refused};
use holdfast_proto::fleet::transfer_request::Step;
use holdfast_proto::fleet::{Protections, TransferRequest, TransferResponse};
use holdfast_storage::level::{OLDEST_LEVEL, first_release};

/// Refuses a side whose level this release does not support, and a target whose level is below the
/// source's.
pub fn check_levels(source: u32, target: u32) -> Result<(), MoveError> {
    if source < OLDEST_LEVEL {
        return Err(unsupported_level("source"));
    }
    if target < OLDEST_LEVEL {
        return Err(unsupported_level("target"));
    }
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

/// The protections in the target's response to a request with `wants_protections`.
///
/// # Errors
/// The target's release is too old to report them.
pub fn target_protections(response: &TransferResponse) -> Result<&Protections, MoveError> {
    let protections = response.protections.as_ref();
    protections.ok_or_else(|| unsupported_level("target"))
}

fn unsupported_level(side: &str) -> MoveError {
    refused(format!(
        "the {side} has a format level below {OLDEST_LEVEL}, which this release does not support: \
         upgrade the {side} to Holdfast {}, and run `holdfastctl upgrade finalize` there",
        first_release(OLDEST_LEVEL)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_side_at_an_old_level_is_refused_with_the_remedy() {
        for old in 0..OLDEST_LEVEL {
            for (source, target, side) in [(old, 3, "source"), (3, old, "target")] {
                let error = check_levels(source, target).unwrap_err().to_string();
                let remedy = format!("upgrade the {side} to Holdfast {}", first_release(3));
                assert!(error.contains(&remedy), "{error}");
            }
        }
        let response = TransferResponse::default();
        assert_eq!(
            target_protections(&response),
            Err(unsupported_level("target"))
        );
    }

    #[test]
    fn a_target_needs_at_least_the_level_of_the_source() {
        assert_eq!(check_levels(3, 3).and(check_levels(3, 4)), Ok(()));
        let error = check_levels(4, 3).unwrap_err().to_string();
        assert!(error.contains("but the target only 3"), "{error}");
    }

    #[test]
    fn a_source_at_level_1_can_still_abort_its_move() {
        let check = |step| {
            let request = TransferRequest {
                level: 1,
                step: Some(step),
                ..TransferRequest::default()
            };
            check_request(&request, 3)
        };
        assert_eq!(check(Step::DiscardSeconds(0)), Ok(()));
        assert_eq!(
            check(Step::HashState(true)),
            Err(unsupported_level("source"))
        );
    }
}
