//! The source's leader goes on asking the target after a move has ended, because either side can
//! be lost, restored or forced open later.

use crate::error::MoveError;
use crate::leader::{Leader, Link, commit_step, find, serves};
use crate::orders::inquiry;
use holdfast_proto::fleet::{BackupState, CopyState, TransferRequest, TransferResponse};
use holdfast_state::{KEPT_FOR_EVER, Move, MovePhase, MoveStep, TenantRecord, TenantUid};
use holdfast_storage::level::SECOND_LEVEL;
use holdfast_storage::planted::{Defect, is_planted};

/// How long a moved copy stays when the target's backup has the tenant. It sends late clients away,
/// and reports the result.
const KEPT_AFTER_BACKUP_SECS: u64 = 3_600;
/// How long it stays if the target has no backup: the default grace period of a deletion.
pub(crate) const KEPT_WITHOUT_BACKUP_SECS: u64 = 86_400;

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
    /// The result of the last answer.
    pub problem: Option<MoveProblem>,
}

impl FollowUp {
    /// The move of a tenant, if this cluster was its source and it has ended.
    pub fn ended_move(record: &TenantRecord) -> Option<&Move> {
        let last = record.last_move.as_deref();
        last.filter(|last| matches!(last.phase, MovePhase::Aborted | MovePhase::Moved))
    }

    /// Asks the target once, and acts on its answer. After an error, [`FollowUp::problem`] stays.
    pub fn check(
        &mut self,
        leader: &dyn Leader,
        link: &dyn Link,
        uid: TenantUid,
        last: &Move,
    ) -> Result<(), MoveError> {
        let answer = link.send(TransferRequest {
            has_seen_second_copy: self.problem == Some(MoveProblem::SecondCopy),
            ..inquiry(uid, last)
        })()?;
        // The answer says something about this side only if that was the same before and after it.
        leader.linearize(uid)?;
        self.problem = None;
        let found = find(leader.tenants(), uid);
        let Some((_, record)) = found.filter(|(_, now)| now.last_move.as_deref() == Some(last))
        else {
            return Ok(());
        };
        let is_open = answer.state() == CopyState::Open;
        let (MovePhase::Moved, Some(from)) = (last.phase, record.purged_at) else {
            let is_second = serves(&record)
                && answer.serves.unwrap_or(is_open)
                && answer.cluster_id != leader.cluster_id();
            self.problem = (is_second && !is_planted(Defect::SecondCopyIgnored))
                .then_some(MoveProblem::SecondCopy);
            return Ok(());
        };
        let now = leader.unix_now();
        let until = kept_until(from, now, &answer);
        self.problem = (!is_open).then_some(MoveProblem::LostOnTarget);
        // A time that has come is an administrator's `--grace 0s`.
        if until != from && from > now && leader.tenants().members().level() >= SECOND_LEVEL {
            commit_step(leader, uid, last.id, MoveStep::Keep { from, until })?;
        }
        Ok(())
    }
}

/// When a moved copy is removed, which so far is at `planned`. All times are Unix times.
fn kept_until(planned: u64, now: u64, answer: &TransferResponse) -> u64 {
    match (answer.state(), answer.backup()) {
        (CopyState::Open, BackupState::Pending) if !is_planted(Defect::MovedCopyErasedEarly) => {
            planned
        }
        (CopyState::Open, BackupState::Off) => planned.min(now + KEPT_WITHOUT_BACKUP_SECS),
        (CopyState::Open, _) => planned.min(now + KEPT_AFTER_BACKUP_SECS),
        // A deletion there looks like a loss: a cluster that is founded again has its old id.
        _ => KEPT_FOR_EVER,
    }
}
