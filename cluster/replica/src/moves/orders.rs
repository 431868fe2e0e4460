//! Checks an administrator's requests to start, confirm or force-abort a move. Any member can
//! receive these, so nothing here needs the leader.

use crate::moves::error::{MoveError, refused, unavailable};
use holdfast_proto::fleet::transfer_request::Step;
use holdfast_proto::fleet::{CopyState, TransferRequest, TransferResponse};
use holdfast_state::{Move, MovePhase, MoveStep, ServingState, Tenant, TenantUid};
use holdfast_storage::planted::{Defect, is_planted};

/// How long the target remembers a discarded copy. During this time it can confirm the abort again,
/// in case the source fails before it has reopened the tenant.
pub(crate) const DISCARDED_KEPT_SECS: u32 = 7 * 86_400;

/// What an administrator must know after a forced abort.
pub const FORCED_WARNING: &str = "the tenant was opened without the target's confirmation. All \
                                  writes that the target has accepted are missing here, also \
                                  revocations and changes of users and CAs, so the tenant must \
                                  repeat those. If the target returns or is restored, both accept \
                                  writes until you delete the tenant on one of them";

/// Lets a move wait while this member has no good copy of the tenant.
pub fn check_quarantine(tenant: &Tenant) -> Result<(), MoveError> {
    match tenant.quarantine.is_active() {
        true => Err(unavailable(
            "the tenant is in quarantine, and must be repaired first: see `holdfastctl status`",
        )),
        false => Ok(()),
    }
}

/// Refuses a tenant that is damaged, or was reset after damage.
pub fn check_movable(tenant: &Tenant) -> Result<(), MoveError> {
    check_quarantine(tenant)?;
    if tenant.serving.is(ServingState::AwaitingRollback) {
        return Err(refused(
            "the tenant was reset, and must be rolled back first",
        ));
    }
    Ok(())
}

/// Builds the request that asks the target for the state of its copy. Any cluster at the target's
/// URLs may respond. If the move is aborted, the request also discards the copy, so that it cannot
/// open after the response.
pub fn inquiry(uid: TenantUid, last_move: &Move) -> TransferRequest {
    TransferRequest {
        tenant_uid: uid.0.to_be_bytes().to_vec().into(),
        move_id: last_move.id.to_be_bytes().to_vec().into(),
        step: match last_move.phase {
            MovePhase::Aborting => Some(Step::DiscardSeconds(DISCARDED_KEPT_SECS)),
            MovePhase::Aborted => Some(Step::DiscardSeconds(0)),
            _ => None,
        },
        ..TransferRequest::default()
    }
}

/// For a forced abort: returns the step that lets a source in the phase `Aborting` or `Moved` serve
/// again, and whether to show [`FORCED_WARNING`]. `response` is the target's response to the
/// [`inquiry`], if any. `unix_ms` is the present time.
///
/// # Errors
/// The target has the tenant.
pub fn forced_step(
    last_move: &Move,
    response: Option<&TransferResponse>,
    unix_ms: u64,
) -> Result<(MoveStep, bool), MoveError> {
    let is_aborting = last_move.phase == MovePhase::Aborting;
    match response {
        Some(copy)
            if (copy.serves() || copy.state() == CopyState::Open)
                && !is_planted(Defect::ForcedOpenIgnoresTarget) =>
        {
            Err(refused(
                "the target answers, and has the tenant: move it back, or first remove it there \
                 with `holdfastctl tenant delete --force --grace 0s`",
            ))
        }
        // The target confirms that it has discarded its copy, so the source can reopen safely.
        Some(copy)
            if is_aborting
                && copy.state() == CopyState::Discarded
                && copy.cluster_id == last_move.target_cluster =>
        {
            Ok((MoveStep::Reopen, false))
        }
        _ => Ok((MoveStep::ForceOpen(last_move.phase, Some(unix_ms)), true)),
    }
}

/// Checks the response to the [`inquiry`] of a completed move, before that is reported as done
/// again.
pub fn confirm_moved(response: &TransferResponse) -> Result<(), MoveError> {
    match response.state() {
        CopyState::Open => Ok(()),
        _ => Err(refused(
            "the tenant has moved, but the target no longer has it. If it was deleted there or \
             has moved on, delete the copy here. Only if it was lost, open the copy with \
             `holdfastctl tenant move --abort --force`",
        )),
    }
}
