//! The end of a run: all faults end, and the cluster must become stable, with the same state on all
//! members.

use crate::node::{ApplyObserver, Input};
use crate::plan::{MILLISECOND, Micros, SECOND};
use crate::upkeep::instance_of;
use crate::world::World;
use holdfast_storage::Revision;
use std::collections::HashSet;

/// Virtual time within which the cluster must become stable.
const SETTLE_TIMEOUT: Micros = 90 * SECOND;
/// Longer than any lease can last, including late renewals and slow clocks.
const LEASE_EXPIRY_TIMEOUT: Micros = 40 * SECOND;

impl World {
    /// Ends all faults and waits until all members have the same state.
    pub(crate) fn settle(&mut self) {
        self.faults_ended = true;
        self.network.heal();
        for slot in 0..self.nodes.len() {
            self.empty_disk(slot);
            let node = &mut self.nodes[slot];
            (node.disk_delay, node.sync_delay) = (0, 0);
            node.busy_until = node.busy_until.min(self.now);
            node.store.set_full(false);
            if node.incarnation > 0 && !node.retired {
                self.start(slot);
            }
            if self.nodes[slot].retired {
                self.end_process(slot, false);
            }
        }
        let deadline = self.now + SETTLE_TIMEOUT;
        let mut next_check_at = self.now;
        loop {
            if !self.step() {
                return;
            }
            if self.now < next_check_at {
                continue;
            }
            next_check_at = self.now + 200 * MILLISECOND;
            self.restart_members();
            if self.is_settled() {
                break;
            }
            if self.now > deadline {
                let report = self.describe();
                return self.report_violation(|| {
                    format!("the mended cluster does not come to rest: {report}")
                });
            }
        }
        self.compare();
        if self.plan.leases && self.oracle().violation.is_none() {
            self.check_leases_expire();
        }
        self.finish_watchers();
        self.check_succession();
    }

    /// Starts all members of the cluster, and stops removed ones.
    fn restart_members(&mut self) {
        // Start every member that is in any member list, since the leader's list may be outdated.
        for slot in 0..self.nodes.len() {
            let id = self.nodes[slot].id;
            let added = self.nodes.iter().any(|node| {
                let process = node.process.as_ref();
                process.is_some_and(|p| p.replica.tenants.members().get(id).is_some())
            });
            if added {
                self.start(slot);
            }
        }
        let Some(members) = self.leader().and_then(|leader| {
            let process = self.nodes[leader].process.as_ref()?;
            Some(process.replica.tenants.members())
        }) else {
            return;
        };
        for slot in 0..self.nodes.len() {
            let node = &self.nodes[slot];
            let unaware = node.process.as_ref();
            if unaware.is_some_and(|p| p.replica.tenants.members().get(node.id).is_some())
                && members.is_removed(node.id)
            {
                // The member would never learn of its removal.
                self.nodes[slot].retired = true;
                self.end_process(slot, false);
            }
        }
        // A member with a lost disk counts for the quorum until it is removed.
        if !self.plan.members_change {
            return;
        }
        let lost = members.iter().any(|member| {
            self.slot_of(member.id)
                .is_some_and(|slot| self.nodes[slot].retired)
        });
        if lost {
            self.administrate();
        }
    }

    /// Whether all members have applied all entries, and no backlog, repair or request is pending.
    fn is_settled(&self) -> bool {
        let Some(leader) = self.leader() else {
            return false;
        };
        let Some(process) = &self.nodes[leader].process else {
            return false;
        };
        let members = process.replica.tenants.members();
        let applied = process.replica.core.status().applied();
        let last = self.oracle().last();
        members.iter().all(|member| {
            let slot = self.slot_of(member.id);
            let process = slot.and_then(|slot| self.nodes[slot].process.as_ref());
            process.is_some_and(|process| {
                let status = process.replica.core.status();
                status.applied() == applied
                    && applied == last
                    && status.leader() != 0
                    && process.replica.backlogs.tenant_count() == 0
                    && !self.awaits_repair(process)
                    && (self.has_damage() || process.replica.tenants.quarantined().is_empty())
            })
        }) && self.requests.is_empty()
            && self.clients.iter().all(|client| client.waiting.is_none())
    }

    pub(crate) fn describe(&self) -> String {
        let mut text = format!(
            "last {}, requests {}",
            self.oracle().last(),
            self.requests.len()
        );
        for node in &self.nodes {
            let state = match &node.process {
                Some(process) => {
                    let status = process.replica.core.status();
                    format!(
                        "term {} leader {} applied {} committed {} members {:?}{}{}",
                        status.term(),
                        status.leader(),
                        status.applied(),
                        status.committed(),
                        process.replica.tenants.members().voters(),
                        if status.disk_full() { " full" } else { "" },
                        if node.busy_until > self.now {
                            " busy"
                        } else {
                            ""
                        },
                    )
                }
                None => "down".to_owned(),
            };
            text += &format!("; member {}: {state}", node.id);
            if node.retired {
                text += " (gone)";
            }
        }
        text
    }

    /// Checks that all members have the same state.
    fn compare(&mut self) {
        for node in &mut self.nodes {
            if let Some(process) = &mut node.process {
                process
                    .replica
                    .core
                    .machine()
                    .observe(ApplyObserver::compare);
            }
        }
    }

    /// Waits until all leases expire, and checks that their keys are deleted. Clients no longer
    /// renew them.
    fn check_leases_expire(&mut self) {
        let deadline = self.now + LEASE_EXPIRY_TIMEOUT;
        while !self.oracle().model.leases.is_empty() {
            if !self.step() {
                return;
            }
            if self.now > deadline {
                let left: Vec<i64> = self.oracle().model.leases.keys().copied().collect();
                let state = self.describe();
                return self.report_violation(|| format!("leases {left:?} never end: {state}"));
            }
        }
    }

    /// Lets watchers receive all remaining events.
    fn finish_watchers(&mut self) {
        let until = self.now + 2 * SECOND;
        while self.now < until {
            if !self.step() {
                return;
            }
        }
        // Wait until all members have applied the latest entries.
        let deadline = self.now + 10 * SECOND;
        while !self.is_settled() && self.now < deadline {
            if !self.step() {
                return;
            }
        }
        self.make_room();
        for slot in 0..self.nodes.len() {
            self.push_input(slot, Input::Tick);
            let Some(process) = &mut self.nodes[slot].process else {
                continue;
            };
            let incarnation = process.incarnation;
            for _ in 0..50 {
                self.hub(slot, incarnation);
            }
        }
        self.compare();
        self.check_watchers();
        self.check_publications();
        self.check_compaction();
    }

    /// Checks that all members soon know each member's published information.
    fn check_publications(&mut self) {
        let deadline = self.now + SETTLE_TIMEOUT;
        while let Some((member, other)) = self.unpublished() {
            if !self.step() {
                return;
            }
            if self.now > deadline {
                return self.report_violation(|| {
                    format!("member {other} does not know who member {member} is")
                });
            }
        }
    }

    /// Finds a member whose published information is unknown to another one. Returns both IDs.
    fn unpublished(&self) -> Option<(u64, u64)> {
        let leader = self.nodes[self.leader()?].process.as_ref()?;
        let members = leader.replica.tenants.members();
        let running = self.nodes.iter();
        let running = running.filter(|node| node.runs() && members.get(node.id).is_some());
        running.clone().find_map(|node| {
            let other = running.clone().find(|other| {
                let process = other.process.as_ref();
                let members = process.map(|process| process.replica.tenants.members());
                let known = members.and_then(|members| Some(members.get(node.id)?.instance));
                known.is_some_and(|instance| instance != instance_of(node.id))
            })?;
            Some((node.id, other.id))
        })
    }

    /// Checks that the store has no compacted versions that can no longer be read.
    fn check_compaction(&mut self) {
        for slot in 0..self.nodes.len() {
            while !self.prune(slot) {}
            let Some(process) = &self.nodes[slot].process else {
                continue;
            };
            let (tenant, store) = (&process.tenant, process.replica.tenants.store());
            let compacted = tenant.compacted();
            let rows = store.scan(tenant.id, Revision::first(0), compacted);
            let mut keys = HashSet::new();
            let dead = rows.filter_map(Result::ok).find(|row| {
                // As in etcd, a deletion at the compacted revision itself is kept.
                let is_old_deletion = row.tombstone && row.revision.main < compacted;
                is_old_deletion || !keys.insert(row.key.clone())
            });
            if let Some(row) = dead {
                let id = self.nodes[slot].id;
                self.report_violation(|| {
                    format!("the store of member {id} keeps a dead row: {row:?}")
                });
            }
        }
    }
}
