//! The end of a run: all faults end, and the cluster must become stable, with the same state on all
//! members.

use crate::node::{Input, Witness};
use crate::plan::{MILLISECOND, Micros, SECOND};
use crate::upkeep::instance_of;
use crate::world::World;
use holdfast_storage::Revision;
use std::collections::HashSet;

/// Virtual time within which the cluster must become stable.
const SETTLED_WITHIN: Micros = 90 * SECOND;
/// Longer than any lease can last, including late renewals and slow clocks.
const LEASES_END_WITHIN: Micros = 40 * SECOND;

impl World {
    /// Ends all faults and waits until all members have the same state.
    pub(crate) fn settle(&mut self) {
        self.calm = true;
        self.network.heal();
        for place in 0..self.nodes.len() {
            self.empty_disk(place);
            let node = &mut self.nodes[place];
            (node.disk_delay, node.sync_delay) = (0, 0);
            node.busy_until = node.busy_until.min(self.now);
            node.store.set_full(false);
            if node.incarnation > 0 && !node.retired {
                self.start(place);
            }
            if self.nodes[place].retired {
                self.end_process(place, false);
            }
        }
        let deadline = self.now + SETTLED_WITHIN;
        let mut next_look = self.now;
        loop {
            if !self.step() {
                return;
            }
            if self.now < next_look {
                continue;
            }
            next_look = self.now + 200 * MILLISECOND;
            self.revive();
            if self.is_settled() {
                break;
            }
            if self.now > deadline {
                let report = self.describe();
                return self
                    .violated(|| format!("the mended cluster does not come to rest: {report}"));
            }
        }
        self.compare();
        if self.plan.leases && self.truth().violation.is_none() {
            self.outlive_leases();
        }
        self.finish_watchers();
    }

    /// Starts all members of the cluster, and stops removed ones.
    fn revive(&mut self) {
        // Start every member that is in any member list, since the leader's list may be outdated.
        for place in 0..self.nodes.len() {
            let id = self.nodes[place].id;
            let added = self.nodes.iter().any(|node| {
                let process = node.process.as_ref();
                process.is_some_and(|p| p.replica.tenants.members().get(id).is_some())
            });
            if added {
                self.start(place);
            }
        }
        let Some(members) = self.leader().and_then(|leader| {
            let process = self.nodes[leader].process.as_ref()?;
            Some(process.replica.tenants.members())
        }) else {
            return;
        };
        for place in 0..self.nodes.len() {
            let node = &self.nodes[place];
            let unaware = node.process.as_ref();
            if unaware.is_some_and(|p| p.replica.tenants.members().get(node.id).is_some())
                && members.is_removed(node.id)
            {
                // The member would never learn of its removal.
                self.nodes[place].retired = true;
                self.end_process(place, false);
            }
        }
        // A member with a lost disk counts for the quorum until it is removed.
        if !self.plan.members_change {
            return;
        }
        let lost = members.iter().any(|member| {
            self.place_of(member.id)
                .is_some_and(|place| self.nodes[place].retired)
        });
        if lost {
            self.administrate();
        }
    }

    fn is_settled(&self) -> bool {
        let Some(leader) = self.leader() else {
            return false;
        };
        let Some(process) = &self.nodes[leader].process else {
            return false;
        };
        let members = process.replica.tenants.members();
        let applied = process.replica.core.status().applied();
        let last = self.truth().last();
        members.iter().all(|member| {
            let place = self.place_of(member.id);
            let process = place.and_then(|place| self.nodes[place].process.as_ref());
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

    fn describe(&self) -> String {
        let mut text = format!(
            "last {}, requests {}",
            self.truth().last(),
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
                process.replica.core.machine().observe(Witness::compare);
            }
        }
    }

    /// Waits until all leases expire, and checks that their keys are deleted. Clients no longer
    /// renew them.
    fn outlive_leases(&mut self) {
        let deadline = self.now + LEASES_END_WITHIN;
        while !self.truth().model.leases.is_empty() {
            if !self.step() {
                return;
            }
            if self.now > deadline {
                let left: Vec<i64> = self.truth().model.leases.keys().copied().collect();
                let state = self.describe();
                return self.violated(|| format!("leases {left:?} never end: {state}"));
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
        for place in 0..self.nodes.len() {
            self.give(place, Input::Tick);
            let Some(process) = &mut self.nodes[place].process else {
                continue;
            };
            let incarnation = process.incarnation;
            for _ in 0..50 {
                self.hub(place, incarnation);
            }
        }
        self.compare();
        self.check_watchers();
        self.check_publications();
        self.check_compaction();
    }

    /// Checks that all members soon know each member's published information.
    fn check_publications(&mut self) {
        let deadline = self.now + SETTLED_WITHIN;
        while let Some((member, other)) = self.unpublished() {
            if !self.step() {
                return;
            }
            if self.now > deadline {
                return self
                    .violated(|| format!("member {other} does not know who member {member} is"));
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
        for place in 0..self.nodes.len() {
            while !self.prune(place) {}
            let Some(process) = &self.nodes[place].process else {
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
                let id = self.nodes[place].id;
                self.violated(|| format!("the store of member {id} keeps a dead row: {row:?}"));
            }
        }
    }
}
