//! The phases of a tenant's move between clusters, on both sides (`docs/internals/moves.md`).
//!
//! Each [`MoveStep`] is a command in the log of the source or of the target. The source stops
//! serving (the *fence*) before the target begins (it *opens*), so that at most one of them accepts
//! writes.

use super::{Registry, TenantError, TenantRecord, TenantUid, check_name, record};
use crate::serving::state::ServingState;
use crate::tenant_registry::move_state::{Move, MovePhase};
use crate::tenant_registry::{AppliedChange, KEPT_FOR_EVER, TenantEffect, TenantMode};
use MovePhase::{Aborted, Aborting, Copying, Fenced, Following, Moved, Received, Receiving};
use holdfast_storage::TenantId;
use holdfast_storage::planted::{Defect, is_planted};
use std::sync::Arc;

/// A change of a move. One that does not fit the phase has no effect, so each can be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveStep {
    /// Begin to send the tenant.
    Start(Box<Move>),
    /// Begin a new copy with the next id, because the present one cannot be continued.
    Restart,
    /// Set [`Move::message`].
    Report(String),
    /// The target has the history.
    Follow,
    /// End [`Move::hold`].
    Finish,
    /// Stop serving.
    Fence,
    /// The target has opened. The copy here is removed at this Unix time.
    Complete(u64),
    /// Give up, for this reason. A fenced source stays fenced.
    Abort(String),
    /// Serve again, because the target can no longer open.
    Reopen,
    /// On the target: create an empty copy of the tenant with this record.
    Receive(Box<TenantRecord>),
    /// On the target: serve the copy, with the source's final record.
    Open(Box<TenantRecord>),
    /// On the target: never open the copy, and remove it at this Unix time.
    Discard(u64),
    /// Add to [`Move::accepted_risks`].
    Accept(u32),
    /// Serve again with a higher revision, although the target may have opened. It has an effect
    /// only in this phase, which is the one that the administrator has seen. The second field is
    /// the time of [`crate::ImportStep::RaiseRevision`].
    ForceOpen(MovePhase, Option<u64>),
    /// Change when the moved copy is removed, unless an administrator has changed that meanwhile.
    Keep {
        /// The present Unix time of the removal.
        from: u64,
        /// The new one.
        until: u64,
    },
}

impl MoveStep {
    /// Whether a platform administrator may request it. All other steps are the leader's.
    pub(crate) fn is_for_administrator(&self) -> bool {
        matches!(
            self,
            MoveStep::Start(_)
                | MoveStep::Finish
                | MoveStep::Abort(_)
                | MoveStep::Reopen
                | MoveStep::Accept(_)
                | MoveStep::ForceOpen(..)
        )
    }
}

impl TenantRecord {
    /// The phase of its current or latest move.
    pub fn move_phase(&self) -> Option<MovePhase> {
        self.last_move.as_ref().map(|last| last.phase)
    }

    /// The platform's half of the tenant's serving state.
    pub fn serving_state(&self) -> ServingState {
        match self.move_phase() {
            Some(Fenced | Aborting) => ServingState::FencedForMove,
            Some(Moved | Receiving) => ServingState::Elsewhere,
            Some(Copying | Following | Aborted | Received) | None => match self.mode {
                _ if self.is_deleted() => ServingState::Suspended,
                TenantMode::Active => ServingState::Active,
                TenantMode::ReadOnly => ServingState::ReadOnly,
                TenantMode::Frozen => ServingState::Suspended,
            },
        }
    }

    /// Whether another cluster has the tenant's present data. Backups and restores then omit it.
    pub fn is_elsewhere(&self) -> bool {
        self.serving_state() == ServingState::Elsewhere
    }

    /// Whether this is a copy that has not opened.
    pub fn is_receiving(&self) -> bool {
        self.move_phase() == Some(Receiving)
    }

    /// Checks that a move can begin.
    ///
    /// # Errors
    /// [`TenantError::Deleted`], [`TenantError::Moving`].
    pub fn check_startable(&self) -> Result<(), TenantError> {
        match self.move_phase() {
            _ if self.is_deleted() => Err(TenantError::Deleted),
            None | Some(Aborted | Received) => Ok(()),
            Some(_) => Err(TenantError::Moving),
        }
    }

    /// Refuses a change that would not reach the cluster that serves the tenant.
    pub(super) fn check_present(&self) -> Result<(), TenantError> {
        match self.is_elsewhere() || self.serving_state() == ServingState::FencedForMove {
            true => Err(TenantError::Away),
            false => Ok(()),
        }
    }
}

impl Registry {
    pub(super) fn step_move(
        &mut self,
        uid: TenantUid,
        move_id: u128,
        step: &MoveStep,
    ) -> Result<AppliedChange, TenantError> {
        if let MoveStep::Receive(sent) = step {
            return self.receive(uid, move_id, sent);
        }
        let (id, record) = self.with_uid(uid).ok_or(TenantError::NotFound)?;
        let is_current = record
            .last_move
            .as_ref()
            .is_some_and(|last| last.id == move_id);
        match step {
            _ if id == TenantId::DEFAULT => Err(TenantError::Default),
            MoveStep::Start(new) => self.change(id, |record| start(record, move_id, new)),
            _ if !is_current => Err(TenantError::OtherMove),
            MoveStep::Open(sent) if record.is_receiving() && !record.is_deleted() => {
                let record = self.adopt(Some(id), (uid, move_id), sent, Received)?;
                let changes = vec![record::put_last(self.last, self.last_sequence)];
                Ok(self.put(id, record, TenantEffect::None, changes))
            }
            _ => {
                let (before, mut record) = (record.move_phase(), TenantRecord::clone(record));
                advance(&mut record, step);
                let effect = match step {
                    MoveStep::ForceOpen(_, unix_ms) if record.move_phase() != before => {
                        TenantEffect::ForcedOpen(*unix_ms)
                    }
                    _ => TenantEffect::None,
                };
                Ok(self.put(id, record, effect, Vec::new()))
            }
        }
    }

    /// Creates the copy. It replaces what an earlier move has left of the same tenant.
    fn receive(
        &mut self,
        uid: TenantUid,
        move_id: u128,
        sent: &TenantRecord,
    ) -> Result<AppliedChange, TenantError> {
        let replaced = self.replaced_copy(uid, move_id)?;
        let id = self.next_id()?;
        let record = self.adopt(replaced, (uid, move_id), sent, Receiving)?;
        self.last = id;
        let mut changes = vec![record::put_last(id, self.last_sequence)];
        if let Some(replaced) = replaced {
            changes.push(record::drop_tenant(replaced));
            self.unlink(replaced);
            self.count_change(replaced);
        }
        Ok(self.put(id, record, TenantEffect::Receiving { replaced }, changes))
    }

    /// The leftover copy that a new move of this tenant replaces: one that has moved away, or the
    /// incomplete copy of an older move. Any other tenant with this UID is an error.
    fn replaced_copy(
        &self,
        uid: TenantUid,
        move_id: u128,
    ) -> Result<Option<TenantId>, TenantError> {
        let replaced = match self.with_uid(uid) {
            None => None,
            Some((id, record)) => match record.last_move.as_deref() {
                Some(last)
                    if last.phase == Moved || (last.phase == Receiving && last.id < move_id) =>
                {
                    Some(id)
                }
                _ => return record.check_present().and(Err(TenantError::Exists)),
            },
        };
        Ok(replaced)
    }

    fn check_sent(&self, own: Option<TenantId>, sent: &TenantRecord) -> Result<(), TenantError> {
        check_name(&sent.name)?;
        if self.named(&sent.name).map(|(id, _)| id) != own {
            self.check_name_is_free(&sent.name)?;
        }
        self.check_cas(own, &sent.client_cas)
    }

    /// Checks that a new move could create a copy with this record.
    ///
    /// # Errors
    /// [`TenantError`].
    pub fn check_receivable(&self, sent: &TenantRecord) -> Result<(), TenantError> {
        self.next_id()?;
        self.check_sent(self.replaced_copy(sent.uid, u128::MAX)?, sent)
    }

    /// Turns the registry of a backup into that of a restored cluster.
    ///
    /// Deleted tenants stay until they are deleted again, because their grace periods may be over.
    /// Each running move is fenced, because its target may have opened after the backup.
    pub fn prepare_restore(&mut self) {
        for record in self.records.values_mut().map(Arc::make_mut) {
            record.purged_at = record.purged_at.and(Some(KEPT_FOR_EVER));
            if let Some(last) = &mut record.last_move
                && last.phase.is_sending()
                && !is_planted(Defect::RestoredSourceServes)
            {
                (last.phase, last.message) = (Aborting, String::new());
                "the source was restored from a backup".clone_into(&mut last.reason);
            }
        }
    }

    /// The source's record as this cluster has it. Only tenant `own` may have its name and CAs.
    fn adopt(
        &mut self,
        own: Option<TenantId>,
        (uid, move_id): (TenantUid, u128),
        sent: &TenantRecord,
        phase: MovePhase,
    ) -> Result<TenantRecord, TenantError> {
        self.check_sent(own, sent)?;
        let of_source = sent.last_move.clone().unwrap_or_default();
        let last_move = Move {
            id: move_id,
            phase,
            source_cluster: of_source.source_cluster,
            arrived_by: if phase == Received { move_id } else { 0 },
            reference: of_source.reference,
            ..Move::default()
        };
        let mut record = TenantRecord {
            uid,
            purged_at: None,
            last_move: Some(Box::new(last_move)),
            ..sent.clone()
        };
        self.last_sequence = self.last_sequence.saturating_add(1);
        for ca in &mut record.client_cas {
            ca.sequence = self.last_sequence;
        }
        Ok(record)
    }
}

fn start(record: &mut TenantRecord, id: u128, new: &Move) -> Result<(), TenantError> {
    match record.last_move.as_deref() {
        // A start with the same reference is a retry, and has no effect.
        Some(last) if !new.reference.is_empty() && last.reference == new.reference => {}
        last => {
            record.check_startable()?;
            // Ids begin with the time and must rise, even if the previous proposer's clock was
            // ahead.
            let id = id.max(last.map_or(0, |last| last.id.saturating_add(1)));
            record.last_move = Some(Box::new(Move {
                id,
                phase: Copying,
                arrived_by: last.map_or(0, |last| last.arrived_by),
                ..new.clone()
            }));
        }
    }
    Ok(())
}

/// The state machine of a move: applies `step` if it fits the current phase.
fn advance(record: &mut TenantRecord, step: &MoveStep) {
    let Some(last) = &mut record.last_move else {
        return;
    };
    let (before, purged_at) = (last.phase, record.purged_at);
    let mut delete =
        |at: u64| record.purged_at = Some(record.purged_at.unwrap_or(u64::MAX).min(at.max(1)));
    match (step, before) {
        (MoveStep::Restart, Copying | Following) => last.id = last.id.saturating_add(1),
        (MoveStep::Report(message), _) if before.is_sending() => last.message.clone_from(message),
        (MoveStep::Follow, Copying) => last.phase = Following,
        (MoveStep::Finish, Copying | Following) => last.hold = false,
        (MoveStep::Fence, Following) if !last.hold => last.phase = Fenced,
        // A source that was forced to go on with a lagging member may have lost its fence.
        (MoveStep::Complete(at), _) if before.is_sending() => {
            (last.phase, last.reason) = (Moved, String::new());
            delete(*at);
        }
        (MoveStep::Abort(reason), Copying | Following) => {
            (last.phase, last.reason) = (Aborted, reason.clone())
        }
        (MoveStep::Abort(reason), Fenced) => (last.phase, last.reason) = (Aborting, reason.clone()),
        (MoveStep::Reopen | MoveStep::ForceOpen(Aborting, _), Aborting) => last.phase = Aborted,
        (MoveStep::ForceOpen(Moved, _), Moved) if !is_planted(Defect::MovedCopyStaysClosed) => {
            (last.phase, record.purged_at) = (Aborted, None);
            "an administrator has opened the moved copy".clone_into(&mut last.reason);
        }
        (MoveStep::Keep { from, until }, Moved) if purged_at == Some(*from) => {
            record.purged_at = Some(*until.max(&1))
        }
        (MoveStep::Accept(risks), Copying | Following) => {
            *last.accepted_risks.get_or_insert(0) |= risks
        }
        (MoveStep::Discard(at), Receiving) => delete(*at),
        _ => {}
    }
    if last.phase != before {
        last.message.clear();
    }
}
