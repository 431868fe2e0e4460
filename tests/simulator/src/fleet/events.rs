//! Random events: steps of the leaders, commands of administrators, and the loss of a cluster.
//!
//! `side` is the number of a cluster, 0 or 1. A side's *lineage* identifies the history of its copy
//! of the tenant. Two sides with the same lineage must never both accept writes.

use super::cluster::Cluster;
use super::member::Member;
use super::world::{NAME, SavedBackup, UID, World};
use holdfast_auth::Caller;
use holdfast_replica::moves::{FollowUp, MoveProblem, Risk, forced_step, inquiry};
use holdfast_state::{Command, Move, MovePhase, MoveStep, TenantChange};
use holdfast_storage::TenantId;
use std::error::Error;
use std::rc::Rc;

impl World {
    /// Runs one random event. The width of each range below is the event's weight.
    pub(super) fn event(&self) {
        self.counters.borrow_mut().steps += 1;
        let side = self.below(2) as usize;
        match self.below(200) {
            0..50 => self.client_event(side),
            50..85 => self.send(side),
            85..105 => self.start(side, self.below(3) == 0, self.below(8) == 0),
            105..113 => self.order(side, MoveStep::Finish),
            113..117 => self.order(side, MoveStep::Abort("ordered".to_owned())),
            117..121 => self.force(side),
            121..131 => drop(self.follow_up(side)),
            131..153 => self.save(side),
            153..167 => self.upkeep(side),
            // About an hour or a day passes.
            167..171 => self
                .now
                .set(self.now.get() + [4_000, 90_000][self.below(2) as usize]),
            // The link between the clusters is cut or repaired.
            171..176 => self.is_cut.set(!self.is_cut.get() && self.below(3) == 0),
            // A delayed request arrives.
            176..182 => {
                let delayed = self.side(side).delayed.pop();
                drop(delayed.map(|request| self.call(side, request)));
            }
            182..188 => {
                if let Some(old) = self.cluster(side) {
                    self.replace(side, old.restarted());
                }
            }
            188 | 189 => {
                self.trace(side, || "is lost".to_owned());
                self.side(side).leader = None;
            }
            190 | 191 if self.serves(0) && self.serves(1) => self.delete(side),
            // A restore, usually from the newest backup.
            draw if draw == 192 || self.cluster(side).is_none() => {
                let count = self.side(side).backups.len() as u64;
                self.restore(
                    side,
                    if self.below(4) == 0 {
                        self.below(count)
                    } else {
                        count - 1
                    } as usize,
                );
            }
            _ => {}
        }
    }

    /// Gives a side a new leader. The old leader's uncommitted proposals are lost.
    fn replace(&self, side: usize, leader: Result<Cluster, Box<dyn Error>>) {
        self.trace(side, || "gets another leader".to_owned());
        let leader = leader.inspect_err(|error| {
            self.require(false, &format!("a cluster does not start: {error}"))
        });
        let mut own = self.side(side);
        (own.leader, own.is_sending) = (leader.ok().map(Rc::new), false);
        own.uncommitted.clear();
    }

    /// Takes a backup of a side.
    pub(super) fn save(&self, side: usize) {
        let Some(cluster) = self.cluster(side) else {
            return;
        };
        self.trace(side, || {
            format!("saves backup {}", self.side(side).backups.len())
        });
        let tenant = cluster
            .find(UID)
            .filter(|(_, record)| !record.is_elsewhere());
        let tenant =
            tenant.map(|(tenant, _)| (tenant.id, self.last_move(side).unwrap_or_default()));
        let own = &mut *self.side(side);
        own.backups.push(Rc::new(SavedBackup {
            view: cluster.tenants.store().view(),
            cluster_id: cluster.id,
            tenant,
            lineage: own.lineage,
            fences: own.fences.len(),
        }));
    }

    pub(super) fn restore(&self, side: usize, number: usize) {
        let saved = self.side(side).backups[number].clone();
        let is_unaware = self.cannot_know_of_a_move(side, number);
        self.replace(side, Cluster::restored(self.unique_number(), &saved.view));
        self.trace(side, || {
            format!("is restored from backup {number}; unaware: {is_unaware}")
        });
        self.side(side).lineage = if is_unaware {
            self.unique_number()
        } else {
            saved.lineage
        };
        self.counters.borrow_mut().restores += 1;
        self.check_one_side_serves();
    }

    /// Runs the source's task of the latest move, unless that task is already running.
    pub(super) fn send(&self, side: usize) {
        let Some((cluster, last)) = self.cluster(side).zip(self.last_move(side)) else {
            return;
        };
        if !std::mem::replace(&mut self.side(side).is_sending, true) {
            let member = Member::new(self, side, &cluster);
            holdfast_replica::moves::send(&member, &member, UID, last.id);
            self.side(side).is_sending = false;
        }
    }

    /// Lets a side ask the other about its ended move, and returns the problem found. Asks twice,
    /// because the second inquiry tells the target what the first has found.
    pub(super) fn follow_up(&self, side: usize) -> Option<MoveProblem> {
        let (cluster, (_, record)) = self.cluster(side).zip(self.tenant(side))?;
        let (member, mut follow_up) = (Member::new(self, side, &cluster), FollowUp::default());
        for _ in 0..2 {
            let _ = follow_up.check(&member, &member, UID, FollowUp::ended_move(&record)?);
        }
        follow_up.problem
    }

    /// Removes what is deleted or compacted, and continues a rollback.
    pub(super) fn upkeep(&self, side: usize) {
        self.commit_pending(side);
        while self.continue_rollback(side) && !self.is_faulty(20) {}
        let Some((cluster, (tenant, record))) = self.cluster(side).zip(self.tenant(side)) else {
            return;
        };
        holdfast_replica::prune(&cluster.tenants, &tenant, 100, |rows, bytes| {
            cluster.machine().drop_rows(&tenant, rows, bytes)
        });
        let now = self.now.get();
        if record.purged_at.is_some_and(|at| at <= now) {
            self.check_removal(side);
            self.change(
                side,
                &Caller::Server,
                TenantChange::Purge { id: tenant.id, now },
            );
        }
    }

    fn change(&self, side: usize, caller: &Caller, change: TenantChange) {
        drop(self.apply(side, TenantId::DEFAULT, caller, &Command::Tenant(change)));
    }

    fn order_for(&self, side: usize, id: u128, step: MoveStep) {
        self.change(
            side,
            &Caller::Anonymous,
            TenantChange::Move { uid: UID, id, step },
        );
    }

    /// Applies an administrator's command to the latest move of a side.
    pub(super) fn order(&self, side: usize, step: MoveStep) {
        if let Some(last) = self.last_move(side) {
            self.order_for(side, last.id, step);
        }
    }

    /// `tenant delete --force --grace 0s`.
    pub(super) fn delete(&self, side: usize) {
        self.order(side, MoveStep::Abort("ordered".to_owned()));
        self.change(
            side,
            &Caller::Anonymous,
            TenantChange::Delete {
                name: NAME.to_owned(),
                purged_at: 1,
            },
        );
        if let Some((tenant, _)) = self.tenant(side) {
            self.change(
                side,
                &Caller::Server,
                TenantChange::Purge {
                    id: tenant.id,
                    now: 1,
                },
            );
        }
    }

    /// Starts a move to the other side. `skips_backup` accepts the risk that the source's backup
    /// lacks the move.
    pub(super) fn start(&self, side: usize, hold: bool, skips_backup: bool) {
        let Some((source, target)) = self.cluster(side).zip(self.cluster(1 - side)) else {
            return;
        };
        let risks = u32::from(skips_backup) * Risk::SourceBackup.bit();
        let new = Move {
            source_cluster: source.id,
            target_cluster: target.id,
            hold,
            accepted_risks: Some(risks),
            ..Move::default()
        };
        self.order_for(
            side,
            u128::from(self.unique_number()) << 64,
            MoveStep::Start(Box::new(new)),
        );
    }

    /// `tenant move --abort --force`.
    pub(super) fn force(&self, side: usize) {
        self.order(side, MoveStep::Abort("forced".to_owned()));
        let is_closed = |last: &Move| matches!(last.phase, MovePhase::Aborting | MovePhase::Moved);
        let Some(last) = self.last_move(side).filter(is_closed) else {
            return;
        };
        let response = self.call(1 - side, inquiry(UID, &last)).ok();
        // Forced aborts are a minute apart, from the start of 2027.
        let unix_ms = 1_798_761_600_000 + 60_000 * self.counters.borrow().forced_aborts;
        let Ok((step, warns)) = forced_step(&last, response.as_ref(), unix_ms) else {
            return;
        };
        self.require(
            !response.is_some_and(|it| it.serves()),
            "a source is forced open although its target answers that it serves",
        );
        self.commit_pending(side);
        let Some((tenant, _)) = self.tenant(side).filter(|_| !self.serves(side)) else {
            return;
        };
        let (revision, lineage) = (tenant.revision(), self.side(side).lineage);
        // After a warning, both sides may serve, so a new lineage begins. That is undone below if
        // the side did not open.
        if warns {
            self.side(side).lineage = self.unique_number();
        }
        self.order_for(side, last.id, step);
        if !self.serves(side) {
            self.side(side).lineage = lineage;
        } else if warns {
            self.counters.borrow_mut().forced_aborts += 1;
            let is_exempt = tenant.serving.transfers().import.is_some();
            self.require(
                is_exempt || tenant.compacted() > revision + 1_000_000,
                "a forced abort repeats revisions that the target may have used",
            );
        }
    }
}
