//! Background work of a member: it writes rows to the store, truncates the log, removes compacted
//! versions, revokes expired leases and publishes its information.

use crate::node::{Disks, Input, TicketOwner};
use crate::plan::SECOND;
use crate::world::{Event, World, server_command};
use holdfast_auth::Caller;
use holdfast_replica::{Publication, PublicationStatus, Replica};
use holdfast_state::{MemberVersion, Tenant, Tenants};
use holdfast_storage::backend::ReadError;
use holdfast_storage::crc32c;
use holdfast_storage::level::newest_level;
use std::sync::Arc;

/// All tenants, in the same order in each run.
pub(crate) fn sorted(tenants: &Tenants) -> Vec<Arc<Tenant>> {
    let mut all = tenants.all();
    all.sort_by_key(|tenant| tenant.id);
    all
}

impl World {
    pub(crate) fn upkeep(&mut self, slot: usize, incarnation: u64) {
        let now = self.now;
        let node = &mut self.nodes[slot];
        let Some(process) = node
            .process
            .as_ref()
            .filter(|p| p.incarnation == incarnation)
        else {
            return;
        };
        if node.busy_until > now {
            // The pause may end earlier.
            let delay = (node.busy_until - now).min(SECOND);
            return self.schedule(delay, Event::Upkeep { slot, incarnation });
        }
        process.set_clock(node.clock(now));
        let delay = self.random.around(self.plan.upkeep_interval);
        self.schedule(delay, Event::Upkeep { slot, incarnation });
        if let Err(error) = self.persist(slot) {
            return self.fail_process(slot, &error);
        }
        self.prune(slot);
        self.damage_and_repair(slot);
        self.unload_indexes(slot);
        self.end_leases(slot);
        self.publish(slot);
    }

    /// Writes rows to the store. Sometimes also makes a checkpoint and truncates the log.
    fn persist(&mut self, slot: usize) -> Result<(), String> {
        let node = &mut self.nodes[slot];
        let disks = Disks {
            is_full: node.full_disk,
        };
        let Some(process) = &mut node.process else {
            return Ok(());
        };
        let now = process.clock();
        let Replica {
            core,
            tenants,
            checkpointer,
            ..
        } = &mut process.replica;
        let spares = core.spares();
        if spares.has_work() {
            match spares.work() {
                Ok(()) | Err(holdfast_storage::log::LogError::NoSpace { .. }) => {}
                Err(error) => return Err(error.to_string()),
            }
        }
        let (store, status) = (tenants.store(), core.status().clone());
        checkpointer
            .persist(store, now)
            .map_err(|error| error.to_string())?;
        let mut is_cut = false;
        checkpointer
            .checkpoint(store, &status, &disks, now, false, |log| {
                core.cut_log(log.position, log.allowance);
                is_cut = true;
                Ok(())
            })
            .map_err(|error| error.to_string())?;
        self.oracle().counters.log_cuts += u64::from(is_cut);
        Ok(())
    }

    /// Removes some compacted versions, and some data of removed tenants. Returns whether none are
    /// left.
    pub(crate) fn prune(&mut self, slot: usize) -> bool {
        let id = self.nodes[slot].id;
        let max_rows = 1 + self.random.below(20) as usize;
        let Some(process) = &mut self.nodes[slot].process else {
            return true;
        };
        let applier = process.replica.core.machine();
        let tenants = process.replica.tenants.clone();
        let mut is_done = true;
        match tenants.find_purged() {
            Ok(None) => {}
            Ok(Some(found)) => {
                applier.machine().drop_purged(found);
                is_done = false;
            }
            Err(error) => {
                self.report_violation(|| format!("member {id}: a removed tenant: {error}"));
                return true;
            }
        }
        let mut unknown = None;
        for tenant in sorted(&tenants)
            .into_iter()
            .filter(|it| !it.quarantine.is_active())
        {
            let pruned = holdfast_replica::prune(&tenants, &tenant, max_rows, |rows, bytes| {
                applier.machine().drop_rows(&tenant, rows, bytes);
            });
            is_done &= pruned.is_done;
            if !matches!(pruned.unsized_rows, Ok(0) | Err(ReadError::Damaged(_))) {
                unknown = Some(pruned);
            }
        }
        if let Some(pruned) = unknown {
            self.report_violation(|| {
                format!("member {id}: rows are not there to be removed: {pruned:?}")
            });
        }
        is_done
    }

    /// Unloads indexes at random, whether or not their tenants are idle.
    fn unload_indexes(&mut self, slot: usize) {
        let process = self.nodes[slot].process.as_mut();
        let Some(applier) = process.map(|process| process.replica.core.machine()) else {
            return;
        };
        let machine = applier.machine();
        let mut unloaded = 0;
        for tenant in sorted(machine.tenants()) {
            // Derived from the time, so that the other random choices of a seed stay the same.
            if crc32c(tenant.id.0, &self.now.to_le_bytes()).is_multiple_of(3) {
                unloaded += u64::from(machine.unload_index(&tenant).is_some());
            }
        }
        self.oracle().counters.indexes_unloaded += unloaded;
    }

    /// On the leader, revokes expired leases and records the remaining time of others.
    fn end_leases(&mut self, slot: usize) {
        let Some(process) = &mut self.nodes[slot].process else {
            return;
        };
        let now = process.clock();
        // Search and revocation are separate rounds, to simulate the delay on a busy member.
        let tenants = &process.replica.tenants;
        if process.expiry.is_done() {
            let status = process.replica.core.status();
            return process.expiry.find_due(status, tenants, now);
        }
        let term = process.expiry.term();
        let (mut data, mut tickets) = (Vec::new(), Vec::new());
        for (tenant, command) in process.expiry.next_entry(tenants, now) {
            command.encode(tenant, &Caller::Server, &mut data);
            tickets.push(process.ticket(TicketOwner::Internal));
        }
        if !tickets.is_empty() {
            // Deliver it later, as if it waited in a queue.
            self.schedule_input(
                slot,
                Input::ProposeInTerm {
                    term,
                    data,
                    tickets,
                },
            );
        }
    }

    /// Publishes this member's information, until it is in the member list.
    fn publish(&mut self, slot: usize) {
        let node = &mut self.nodes[slot];
        let id = node.id;
        let Some(process) = &mut node.process else {
            return;
        };
        if process.replica.core.status().leader() == 0 {
            return;
        }
        let publication = Publication {
            id,
            name: format!("m{id}"),
            client_urls: vec![format!("http://c{id}")],
            instance: instance_of(id),
            version: MemberVersion {
                level: newest_level(),
                text: "3.7.1".into(),
            },
            key: [id as u8; 32],
        };
        match publication.compare(&process.replica.tenants.members()) {
            PublicationStatus::Differs(command) => {
                let tickets = vec![process.ticket(TicketOwner::Internal)];
                let data = server_command(&command);
                self.push_input(slot, Input::Propose { data, tickets });
            }
            PublicationStatus::Wiped => {
                self.report_violation(|| format!("member {id} is taken for another"));
            }
            PublicationStatus::UpToDate
            | PublicationStatus::NotYetAdded
            | PublicationStatus::Removed => {}
        }
    }
}

/// ID of a member's data directory.
pub(crate) fn instance_of(member: u64) -> u64 {
    7_000 + member
}
