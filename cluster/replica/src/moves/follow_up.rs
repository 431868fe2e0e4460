//! Monitors a move after it has completed or was aborted.
//!
//! Either cluster can later be lost, restored from a backup, or forced to serve the tenant. Then
//! both clusters may serve it, or neither. So the source's leader keeps polling the target, reports
//! a [`MoveProblem`], and keeps its old copy until the tenant is safe on the target.

use crate::moves::error::MoveError;
use crate::moves::leader::{Leader, Link, commit_step, find, serves};
use crate::moves::orders::inquiry;
use holdfast_proto::fleet::{BackupState, CopyState, TransferRequest, TransferResponse};
use holdfast_state::{KEPT_FOR_EVER, Move, MovePhase, MoveStep, TenantRecord, TenantUid};
use holdfast_storage::planted::{Defect, is_planted};

/// How long the source keeps its old copy once the target's backup has the tenant. Meanwhile the
/// source sends late clients away, and can report the result of the move.
const KEPT_AFTER_BACKUP_SECS: u64 = 3_600;
/// How long the source keeps its old copy if the target has no backup: the default grace period of
/// a deletion.
const KEPT_WITHOUT_BACKUP_SECS: u64 = 86_400;

/// What a source can find out about a move that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveProblem {
    /// Both clusters serve the tenant.
    SecondCopy,
    /// The target no longer has the tenant, so the source's copy may be the last one.
    LostOnTarget,
}

/// What a leader has found out about one move that has ended.
#[derive(Debug, Default)]
pub struct FollowUp {
    /// The result of the last response.
    pub problem: Option<MoveProblem>,
}

impl FollowUp {
    /// The move of a tenant, if this cluster was its source and it has ended.
    pub fn ended_move(record: &TenantRecord) -> Option<&Move> {
        let last_move = record.last_move.as_deref();
        last_move
            .filter(|last_move| matches!(last_move.phase, MovePhase::Aborted | MovePhase::Moved))
    }

    /// Asks the target once, and acts on its response. After an error, [`FollowUp::problem`] stays.
    pub fn check(
        &mut self,
        leader: &dyn Leader,
        link: &dyn Link,
        uid: TenantUid,
        last_move: &Move,
    ) -> Result<(), MoveError> {
        let response = link.send(TransferRequest {
            has_seen_second_copy: self.problem == Some(MoveProblem::SecondCopy),
            ..inquiry(uid, last_move)
        })()?;
        // The response can be compared with this cluster's state only if the move has not changed
        // here during the call.
        leader.linearize(uid)?;
        self.problem = None;
        let found = find(leader.tenants(), uid);
        let Some((_, record)) =
            found.filter(|(_, now)| now.last_move.as_deref() == Some(last_move))
        else {
            return Ok(());
        };
        let is_open = response.state() == CopyState::Open;
        // If the move was aborted, the only possible problem is that both clusters serve the
        // tenant.
        let (MovePhase::Moved, Some(from)) = (last_move.phase, record.purged_at) else {
            let both_serve = serves(&record)
                && response.serves.unwrap_or(is_open)
                && response.cluster_id != leader.cluster_id();
            self.problem = (both_serve && !is_planted(Defect::SecondCopyIgnored))
                .then_some(MoveProblem::SecondCopy);
            return Ok(());
        };
        // The move was completed: adjust how long the source keeps its old copy.
        let now = leader.unix_now();
        let until = kept_until(from, now, &response);
        self.problem = (!is_open).then_some(MoveProblem::LostOnTarget);
        // A removal time in the past was set by an administrator's `--grace 0s`, and is not
        // changed.
        if until != from && from > now {
            commit_step(leader, uid, last_move.id, MoveStep::Keep { from, until })?;
        }
        Ok(())
    }
}

/// The new time for removing the source's old copy, given the `planned` one. All times are Unix
/// times.
fn kept_until(planned: u64, now: u64, response: &TransferResponse) -> u64 {
    match (response.state(), response.backup()) {
        (CopyState::Open, BackupState::Pending) if !is_planted(Defect::MovedCopyErasedEarly) => {
            // An earlier response may have come from a leader without --backup-url.
            KEPT_FOR_EVER
        }
        (CopyState::Open, BackupState::Off) => planned.min(now + KEPT_WITHOUT_BACKUP_SECS),
        (CopyState::Open, _) => planned.min(now + KEPT_AFTER_BACKUP_SECS),
        // The target lacks the tenant. A deliberate deletion cannot be told from a loss, because a
        // cluster that is bootstrapped again has its old id.
        _ => KEPT_FOR_EVER,
    }
}
