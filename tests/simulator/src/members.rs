//! The administrator, who adds, promotes and removes members.

use crate::node::{Input, TicketOwner};
use crate::plan::SECOND;
use crate::world::{Event, World, server_command};
use holdfast_replica::{ChangeValidator, member_change};
use holdfast_state::Command;

/// The administrator, who adds, promotes and removes members.
pub(crate) struct Admin {
    next_id: u64,
    /// Time of the last requested change.
    pub(crate) changed_at: u64,
}

impl Admin {
    pub(crate) fn new(next_id: u64) -> Admin {
        Admin {
            next_id,
            changed_at: 0,
        }
    }
}

/// Maximum members at a time.
const MEMBERS_MAX: usize = 6;
/// Maximum members in a whole run, including removed ones.
const NODES_MAX: usize = 20;

impl World {
    /// Proposes at most one membership change. In order of priority: removes a member that will
    /// never run again, promotes a learner, or removes or adds a member at random.
    pub(crate) fn administrate(&mut self) {
        let delay = self.random.around(SECOND);
        self.schedule(delay, Event::Admin);
        let Some(leader) = self.leader() else {
            return;
        };
        let Some(process) = &self.nodes[leader].process else {
            return;
        };
        let members = process.replica.tenants.members();
        let mut active = process.replica.core.progress();
        active.retain(|progress| progress.active);
        let validator = ChangeValidator {
            me: self.nodes[leader].id,
            members: &members,
            active,
            is_strict: true,
        };
        // Start members that were added.
        let absent: Vec<u64> = members
            .iter()
            .map(|member| member.id)
            .filter(|id| {
                self.slot_of(*id)
                    .is_some_and(|slot| self.nodes[slot].incarnation == 0)
            })
            .collect();
        let lost = members.iter().map(|member| member.id).find(|id| {
            self.slot_of(*id)
                .is_some_and(|slot| self.nodes[slot].retired)
        });
        let learners = members.learners();
        let ready = learners.iter().copied().find(|id| {
            let promotion = Command::MemberPromote { id: *id };
            validator.check(&promotion).is_ok()
        });
        for id in absent {
            if let Some(slot) = self.slot_of(id) {
                self.start(slot);
            }
        }
        let command = if let Some(id) = lost {
            Command::MemberRemove { id }
        } else if let Some(id) = ready
            && self.random.percent(70)
        {
            Command::MemberPromote { id }
        } else if self.faults_ended {
            return;
        } else if members.len() > 1 && self.random.percent(40) {
            let all: Vec<u64> = members.iter().map(|member| member.id).collect();
            let id = *self.random.pick(&all);
            if members.voters() == [id] || self.nodes.iter().any(|node| node.is_store_lost) {
                return;
            }
            Command::MemberRemove { id }
        } else if members.len() < MEMBERS_MAX && self.nodes.len() < NODES_MAX {
            let id = self.admin.next_id;
            Command::MemberAdd {
                id,
                peer_urls: vec![format!("http://m{id}")],
                is_learner: self.random.percent(80) || !members.may_add_voter(),
                max_learners: 2,
                wants_vote: false,
            }
        } else {
            return;
        };
        let (Ok(()), Some(change)) = (validator.check(&command), member_change(&command)) else {
            return;
        };
        if let Command::MemberAdd { id, .. } = command {
            self.admin.next_id += 1;
            self.add_node(id, Vec::new());
        }
        self.admin.changed_at = self.now;
        self.trace(|_| format!("the operator wants {change:?}"));
        let Some(process) = &mut self.nodes[leader].process else {
            return;
        };
        let ticket = process.ticket(TicketOwner::Internal);
        let data = server_command(&command);
        self.push_input(
            leader,
            Input::Change {
                change,
                data,
                ticket,
            },
        );
    }

    /// The leader according to its own state. If several members consider themselves leader, the
    /// one with the latest term.
    pub(crate) fn leader(&self) -> Option<usize> {
        let term = |slot: usize| {
            let status = self.nodes[slot].process.as_ref()?.replica.core.status();
            status.leads().then(|| status.term())
        };
        let leaders = (0..self.nodes.len()).filter_map(|slot| Some((term(slot)?, slot)));
        leaders.max().map(|(_, slot)| slot)
    }
}
