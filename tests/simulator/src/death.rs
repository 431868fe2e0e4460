//! Ends simulated processes: after an error, a removal from the cluster, a kill or a power cut.

use crate::network::Packet;
use crate::node::{Input, TicketOwner};
use crate::plan::SECOND;
use crate::world::{Event, World};

impl World {
    /// Ends a process after an error.
    pub(crate) fn fail_process(&mut self, slot: usize, error: &str) {
        let node = &self.nodes[slot];
        let id = node.id;
        self.trace(|_| format!("member {id} ends: {error}"));
        // Only an injected disk error excuses the failure of a process.
        if node.faults == 0 {
            return self.report_violation(|| format!("member {id} ended: {error}"));
        }
        self.nodes[slot].faults -= 1;
        self.oracle().counters.disk_failures += 1;
        let power = self.random.percent(50);
        self.end_process(slot, power);
        let delay = self.random.around(SECOND);
        self.schedule(delay, Event::Start(slot));
    }

    /// Permanently stops a member that has applied its own removal, once all others know of it.
    /// Until then, they may need its vote.
    pub(crate) fn leave(&mut self, slot: usize) {
        let id = self.nodes[slot].id;
        let known = self.nodes.iter().all(|node| match &node.process {
            Some(process) => {
                // A member that has just started may have an old member list, without this member.
                let members = process.replica.tenants.members();
                members.is_removed(id) || members.is_empty()
            }
            None => node.retired || node.incarnation == 0,
        });
        if known {
            self.trace(|_| format!("member {id} has left"));
            self.end_process(slot, false);
            self.nodes[slot].retired = true;
        } else {
            self.schedule(SECOND, Event::Leave(slot));
        }
    }

    /// Ends a process by a kill or a power failure. Its disk remains.
    pub(crate) fn end_process(&mut self, slot: usize, power: bool) {
        let node = &mut self.nodes[slot];
        let Some(process) = node.process.take() else {
            return;
        };
        let unread = std::mem::take(&mut node.inbox);
        node.tick_generation += 1;
        node.busy_until = 0;
        let waiting: Vec<u64> = process
            .waiting
            .values()
            .filter_map(|waiting| match waiting {
                TicketOwner::Request(request) => Some(*request),
                _ => None,
            })
            .collect();
        drop(process);
        if power {
            let random = &mut self.random;
            node.disk.crash(&mut |n| random.below(n));
            node.store.crash(&mut |n| random.below(n));
            self.oracle().counters.power_cuts += 1;
        } else {
            self.oracle().counters.kills += 1;
        }
        // Report failed snapshot transfers: the sender notices that the connection is closed.
        let id = self.nodes[slot].id;
        for input in unread {
            if let Input::Packet {
                from,
                packet: Packet::Snapshot { .. },
            } = input
                && let Some(sender) = self.slot_of(from)
            {
                self.lost_snapshot(sender, id);
            }
        }
        // The outcome of these requests remains unknown.
        let mut waiting = waiting;
        waiting.sort_unstable();
        for request in waiting {
            self.lost_request(request);
        }
        // All its connections break. Some peers notice that, and after a kill some also learn that
        // the process has ended.
        for other in 0..self.nodes.len() {
            self.network.break_link(slot, other);
            self.network.break_link(other, slot);
            if other != slot && !self.network.is_blocked(other, slot) {
                if self.random.percent(70) {
                    self.schedule_input(other, Input::Unreachable(id));
                }
                if !power && self.random.percent(50) {
                    self.schedule_input(other, Input::Gone(id));
                }
            }
        }
    }
}
