//! The invariants of moves between two clusters. A *side* is one of these clusters, 0 or 1.
//!
//! 1. At most one side serves, except after a forced abort that has warned, or a restore from a
//!    backup that cannot know of a move.
//! 2. A target opens with exactly what its source had.
//! 3. A moved copy stays until the target's continuous backup has the tenant.
//! 4. Clusters that learn of a second copy both report it, and no other cluster does.
//! 5. While a copy or a backup exists, documented commands lead to one side that accepts writes.
//! 6. Without faults the tenant can move, whatever its root has done.

use super::cluster::Cluster;
use super::world::{FencedState, World};
use holdfast_replica::moves::{MoveProblem, Risk};
use holdfast_state::{KEPT_FOR_EVER, Move, MovePhase, MoveStep};

impl World {
    pub(super) fn check_one_side_serves(&self) {
        // Lineages differ only after one of the exceptions of invariant 1.
        let is_excused = self.side(0).lineage != self.side(1).lineage;
        self.require(
            !self.serves(0) || !self.serves(1) || is_excused,
            "both sides accept writes",
        );
    }

    /// Whether backup `number` of a side legitimately lacks a move for which the side was fenced
    /// later. A restore from such a backup may create a second writable copy. The newest continuous
    /// backup may lack the move only if an administrator has accepted that risk.
    pub(super) fn cannot_know_of_a_move(&self, side: usize, number: usize) -> bool {
        let own = self.side(side);
        let saved = &own.backups[number];
        let must_know = own.has_continuous_backup && number + 1 == own.backups.len();
        let is_unknown = |fence: &&Move| {
            saved
                .tenant
                .as_ref()
                .is_none_or(|(_, last)| last.id != fence.id)
        };
        let mut unknown = own.fences[saved.fences..].iter().filter(is_unknown);
        unknown
            .any(|fence| !must_know || Risk::SourceBackup.is_in(fence.accepted_risks.unwrap_or(0)))
    }

    /// Checks the change of the move's phase after each command. `before` is the previous phase.
    pub(super) fn check_transition(
        &self,
        side: usize,
        cluster: &Cluster,
        before: Option<MovePhase>,
    ) {
        let Some(((tenant, record), last)) = self.tenant(side).zip(self.last_move(side)) else {
            return;
        };
        let (is_new, sent) = (before != Some(last.phase), &mut *self.sent.borrow_mut());
        match last.phase {
            MovePhase::Fenced => {
                // Record what the target must receive. The record is replaced after each command,
                // because a running rollback still changes a fenced tenant.
                let lineage = self.side(side).lineage;
                sent.insert(
                    last.id,
                    FencedState {
                        lineage,
                        contents: cluster.describe(&tenant),
                        is_kept: false,
                    },
                );
                self.side(side).fences.extend(is_new.then_some(last));
            }
            MovePhase::Received if is_new => {
                let Some(sent) = sent.get(&last.id) else {
                    return self.require(false, "a target has opened without a fence");
                };
                let found = cluster.describe(&tenant);
                self.require(
                    found == sent.contents,
                    &format!("{found} has arrived instead of {}", sent.contents),
                );
                self.side(side).lineage = sent.lineage;
                self.counters.borrow_mut().moves += 1;
            }
            MovePhase::Moved if is_new => {
                sent.entry(last.id)
                    .and_modify(|sent| sent.is_kept = record.purged_at == Some(KEPT_FOR_EVER));
            }
            MovePhase::Aborted if is_new => self.counters.borrow_mut().aborts += 1,
            _ => {}
        }
        self.check_one_side_serves();
    }

    /// Checks that a source may remove its copy of a moved tenant, when the removal time has come.
    pub(super) fn check_removal(&self, side: usize) {
        let Some(last) = self
            .last_move(side)
            .filter(|last| last.phase == MovePhase::Moved)
        else {
            return;
        };
        let is_kept = self
            .sent
            .borrow()
            .get(&last.id)
            .is_some_and(|sent| sent.is_kept);
        let target = self.side(1 - side);
        // A target that has sent the tenant on keeps a later copy itself.
        let saved = target
            .backups
            .iter()
            .filter_map(|saved| Some(&saved.tenant.as_ref()?.1));
        let is_safe = saved
            .chain(&target.fences)
            .any(|later| later.arrived_by == last.id);
        self.require(
            is_safe || !is_kept || !target.has_continuous_backup,
            "a moved copy is removed before the target's backup has the tenant",
        );
    }

    /// Lets both leaders work until nothing is left to do.
    fn quiesce(&self) {
        for side in [0, 1].repeat(4) {
            self.upkeep(side);
            self.order(side, MoveStep::Finish);
            self.save(side);
            self.send(side);
            self.follow_up(side);
        }
    }

    /// Runs `tenant move --abort --force` for each waiting move, and also on a moved copy if
    /// neither side serves the tenant.
    fn force_all(&self) {
        self.quiesce();
        for side in 0..2 {
            if !self.serves(0) && !self.serves(1) {
                self.force(side);
            }
        }
        // Abort the remaining moves: a restored target has another cluster id, so a move to the old
        // one cannot finish.
        (0..2).for_each(|side| self.order(side, MoveStep::Abort("ordered".to_owned())));
        self.quiesce();
    }

    /// Ends the faults, and checks that the documented recovery steps leave one writable side.
    pub(super) fn settle(&self) {
        self.has_faults.set(false);
        self.is_cut.set(false);
        for side in (0..2).filter(|side| self.cluster(*side).is_none()) {
            let newest = self.side(side).backups.len() - 1;
            self.restore(side, newest);
        }
        self.force_all();
        // Invariant 5: if no side serves, no copy may be left, and a restore must help.
        if !self.serves(0) && !self.serves(1) {
            let has_copy = |side| {
                self.tenant(side)
                    .is_some_and(|(_, record)| !record.is_receiving())
            };
            self.require(
                !has_copy(0) && !has_copy(1),
                "a copy exists, but no command opens it",
            );
            let newest = self
                .side(0)
                .backups
                .iter()
                .rposition(|saved| saved.tenant.is_some());
            self.restore(0, newest.unwrap_or(0));
            self.force_all();
        }
        // Invariant 4: two serving copies must be reported on both sides. Then one is deleted.
        if self.serves(0) && self.serves(1) {
            // A cluster that was restored without its move learns it when it tries another one.
            self.start(0, false, false);
            self.side(1).knows_of_second_copy = false;
            self.send(0);
            let is_reported = self.follow_up(0) == Some(MoveProblem::SecondCopy);
            self.require(
                is_reported && self.side(1).knows_of_second_copy,
                "a second copy is not reported",
            );
            self.counters.borrow_mut().second_copies += 1;
            self.delete(0);
        }
        let source = usize::from(self.serves(1));
        self.require(
            self.serves(source),
            "a backup exists, but no command opens it",
        );
        self.require(
            self.follow_up(source).is_none(),
            "a second copy is reported, but there is none",
        );
        // Invariant 6: the tenant can move to the other side.
        if self
            .last_move(1 - source)
            .is_some_and(|last| last.phase == MovePhase::Aborting)
        {
            self.delete(1 - source);
        }
        self.start(source, false, false);
        self.quiesce();
        self.require(
            !self.can_write(source) && self.can_write(1 - source),
            "the tenant does not move without faults",
        );
    }
}
