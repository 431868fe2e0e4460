//! The main loop of a member: it processes inputs, runs the core, sends messages and completes
//! requests.

use crate::network::Packet;
use crate::node::{
    CLUSTER, Delayed, Input, PendingRenewal, Process, RenewalStep, Replicated, TicketOwner,
};
use crate::plan::{MILLISECOND, Micros, SECOND};
use crate::world::{Event, World, server_command};
use bytes::Bytes;
use holdfast_auth::Caller;
use holdfast_consensus::{Completed, Done, Failure, Ticket};
use holdfast_replica::Renewal;
use holdfast_state::{Applied, Dispatched, IncomingState, MachineOptions, Tenants};
use holdfast_storage::TenantId;
use holdfast_storage::lease::Millis;

/// Typical duration of a long command.
const LONG_APPLY: Micros = 400 * MILLISECOND;

impl World {
    /// Runs one iteration for the member at position `slot` of `World::nodes`.
    pub(crate) fn run(&mut self, slot: usize) {
        let node = &mut self.nodes[slot];
        if node.busy_until > self.now {
            return self.wake(slot);
        }
        let Some(mut process) = node.process.take() else {
            node.inbox.clear();
            return;
        };
        process.set_clock(node.clock(self.now));
        let inputs: Vec<Input> = node.inbox.drain(..).collect();
        let (id, applied_before) = (node.id, process.dispatched());
        let (mut done, mut sent) = (Vec::new(), Vec::new());
        for input in inputs {
            if process.log_error.is_some() {
                break;
            }
            self.process_input(slot, &mut process, input, &mut done, &mut sent);
        }
        let result = process.advance(&mut done, &mut sent);
        let result = result.and_then(|()| self.begin_log_write(slot, &mut process));
        self.schedule_backlogs(slot, &mut process);
        let applied = process.dispatched();
        if result.is_ok() {
            self.check_invariants(slot, &mut process);
        }
        for (to, packet) in sent {
            self.send(slot, to, packet);
        }
        // Pass each result to the request or renewal that waits for it. A ticket's `turn` is the
        // incarnation of the process that issued it.
        for (ticket, result) in after_backlogs(&mut process, done) {
            if ticket.turn != process.incarnation as u32 {
                self.report_violation(|| {
                    format!("member {id}: a ticket of an earlier process was completed")
                });
                continue;
            }
            match process.waiting.remove(&ticket.slot) {
                Some(TicketOwner::Request(request)) => {
                    self.complete_request(slot, &mut process, request, result);
                }
                Some(TicketOwner::Renewal(renewal)) => {
                    // The waiting task continues later.
                    let (ok, turn) = (result.is_ok(), ticket.turn);
                    self.schedule_input(slot, Input::RenewalStep { renewal, ok, turn });
                }
                Some(TicketOwner::Probe) => process.has_served_probe |= result.is_ok(),
                Some(TicketOwner::Internal) => {}
                None => self.report_violation(|| {
                    format!("member {id}: ticket {} was completed twice", ticket.slot)
                }),
            }
        }
        let delay = self.nodes[slot].disk_delay;
        if delay > 0 {
            self.nodes[slot].busy_until = self.now + self.random.around(delay);
        }
        self.nodes[slot].process = Some(process);
        if let Err(error) = result {
            return self.fail_process(slot, &error);
        }
        if applied != applied_before {
            self.wake_hub(slot);
        }
        // A member that has applied its own removal stops soon.
        if self.nodes[slot].last_term.is_some() && !self.nodes[slot].leaving {
            self.nodes[slot].leaving = true;
            let delay = self.random.around(SECOND);
            self.schedule(delay, Event::Leave(slot));
        }
    }

    /// Gives each tenant with a backlog a random delay of its own, and sometimes a much longer one.
    fn schedule_backlogs(&mut self, slot: usize, process: &mut Process) {
        let incarnation = process.incarnation;
        for tenant in process
            .replica
            .backlogs
            .tenant_ids()
            .into_iter()
            .filter(|id| process.scheduled_backlogs.insert(*id))
        {
            let mean = if self.faults_ended {
                MILLISECOND
            } else {
                LONG_APPLY * *self.random.pick(&[1, 1, 1, 4, 4, 4, 20]) / 4
            };
            let delay = self.random.around(mean);
            self.schedule(
                delay,
                Event::Backlog {
                    tenant,
                    slot,
                    incarnation,
                },
            );
        }
    }

    /// Applies some commands of a tenant's backlog.
    pub(crate) fn run_backlog(&mut self, slot: usize, incarnation: u64, tenant: TenantId) {
        let node = &mut self.nodes[slot];
        let (id, now, millis) = (node.id, self.now, node.clock(self.now));
        let Some(process) = node
            .process
            .as_mut()
            .filter(|process| process.incarnation == incarnation)
        else {
            return;
        };
        if node.busy_until > now {
            let delay = (node.busy_until - now).min(SECOND);
            return self.schedule(
                delay,
                Event::Backlog {
                    tenant,
                    slot,
                    incarnation,
                },
            );
        }
        process.scheduled_backlogs.remove(&tenant);
        let is_removed = process.replica.tenants.get(tenant).is_none();
        for _ in 0..*self.random.pick(&[1, 3, 100]) {
            let ran = process.replica.backlogs.run_next(
                |id| id == tenant,
                || Millis(millis),
                |at, applied| {
                    let mut oracle = self.oracle.lock();
                    oracle.counters.queued_commands += 1;
                    oracle.counters.queued_of_removed += u64::from(is_removed);
                    if at.effect == 0 {
                        oracle.check_outcome(id, at.index, at.offset, &applied.outcome);
                    }
                },
            );
            match ran {
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(error) => return self.fail_process(slot, &error.to_string()),
            }
        }
        self.wake_hub(slot);
        self.wake(slot);
    }

    /// Processes one input of a member.
    fn process_input(
        &mut self,
        slot: usize,
        process: &mut Process,
        input: Input,
        done: &mut Completed<Replicated>,
        sent: &mut Vec<(u64, Packet)>,
    ) {
        let now = process.clock();
        let core = &mut process.replica.core;
        match input {
            Input::Tick => core.tick(done),
            Input::LogSynced => {
                let result = process
                    .log_job
                    .take()
                    .map(|job| core.finish_write(job, done));
                process.log_error = result.and_then(Result::err).map(|it| it.to_string());
            }
            Input::Packet { from, packet } => match packet {
                Packet::Message(bytes) => {
                    if let Err(fault) = core.receive(from, bytes, done) {
                        self.refused(slot, from, &fault.to_string());
                    }
                }
                Packet::Snapshot { message, chunks } => {
                    let state = receive(
                        &process.replica.tenants,
                        &process.machine_options,
                        now,
                        &chunks,
                    );
                    let ok = match state {
                        Ok(incoming) => match core.receive_snapshot(from, message, incoming) {
                            Ok(_) => true,
                            Err(fault) => {
                                self.refused(slot, from, &fault.to_string());
                                false
                            }
                        },
                        Err(_) => {
                            self.oracle().counters.snapshots_broken += 1;
                            false
                        }
                    };
                    let id = self.nodes[slot].id;
                    self.trace(|_| format!("member {id} received a snapshot of {from}: {ok}"));
                    sent.push((from, Packet::SnapshotSent { ok }));
                }
                Packet::SnapshotSent { ok } => core.snapshot_sent(from, ok),
                Packet::KeepAlive { lease, request } => {
                    self.keep_alive(process, lease, request);
                }
            },
            Input::Propose { data, tickets } => {
                if !core.status().leads() {
                    self.oracle().counters.forwards += 1;
                }
                core.propose(data, tickets, done);
            }
            Input::RenewalStep {
                renewal, ok, turn, ..
            } => {
                if turn == process.incarnation as u32 {
                    self.renewal_step(process, renewal, ok, done);
                }
            }
            // The queue was lost with its process.
            Input::ProposeInTerm { tickets, .. }
                if tickets
                    .iter()
                    .any(|ticket| ticket.turn != process.incarnation as u32) => {}
            Input::ProposeInTerm {
                term,
                data,
                tickets,
            } => {
                core.propose_in_term(term, data, tickets, done);
            }
            Input::Read(ticket) => core.read(vec![ticket]),
            Input::Change {
                change,
                data,
                ticket,
            } => {
                let before = process.members();
                process
                    .replica
                    .core
                    .propose_change(change, &before, &data, ticket, done);
            }
            Input::Transfer(to) => {
                if core.transfer_leader(to).is_ok() {
                    self.oracle().counters.transfers += 1;
                }
            }
            Input::HandOver => self.hand_over(slot, process),
            Input::Unreachable(member) => core.report_unreachable(member),
            Input::Gone(member) => core.report_process_ended(member),
        }
    }

    fn refused(&self, slot: usize, from: u64, fault: &str) {
        let id = self.nodes[slot].id;
        self.oracle().counters.refused_messages += 1;
        self.trace(|_| format!("member {id} refuses a message of {from}: {fault}"));
        // Senders follow the protocol, so refusals are violations. Only with datagrams can a
        // message arrive after a leader change.
        if !self.plan.datagrams {
            self.report_violation(|| {
                format!("member {id} refused a message of member {from}: {fault}")
            });
        }
    }

    /// Checks invariants that must always hold for a member.
    fn check_invariants(&mut self, slot: usize, process: &mut Process) {
        let id = self.nodes[slot].id;
        let applied = process.dispatched();
        let status = process.replica.core.status();
        let (term, leader) = (status.term(), status.leader());
        let mut oracle = self.oracle.lock();
        if leader != 0 {
            oracle.leads(id, term, leader);
        }
        if !status.is_state_lost() && std::mem::take(&mut self.nodes[slot].is_store_lost) {
            oracle.counters.stores_repaired += 1;
        }
        if status.is_state_lost() && leader == id {
            oracle.report_violation(|| format!("member {id} leads without a state"));
        }
        if status.applied() != applied && status.applied() > 1 {
            let reported = status.applied();
            oracle.report_violation(|| {
                format!("member {id} has applied {applied} and says {reported}")
            });
        }
        // A removed member must not lead any later term.
        if oracle.removed.get(&id).is_some_and(|at| *at <= applied) {
            let last = *self.nodes[slot].last_term.get_or_insert(term);
            if leader == id && term > last {
                oracle.report_violation(|| {
                    format!("member {id} leads term {term} after it was removed")
                });
            }
        }
    }

    /// Starts the renewal of a lease on the leader.
    fn keep_alive(&self, process: &mut Process, lease: i64, request: u64) {
        let key = request as u32;
        let (status, now) = (process.replica.core.status(), process.clock());
        let earlier = Renewal::begin(status, &process.tenant, &Caller::Server, &[lease], || now);
        let step = RenewalStep::Begin(earlier.ok(), self.now);
        let renewing = PendingRenewal {
            lease,
            request,
            step,
        };
        process.renewals.insert(key, renewing);
        let ticket = process.ticket(TicketOwner::Renewal(key));
        process.replica.core.read(vec![ticket]);
    }

    fn finish_renewal(
        &mut self,
        process: &Process,
        renewal: Renewal,
        (lease, request): (i64, u64),
        started_at: Micros,
    ) {
        let ttls = renewal.finish(process.replica.core.status(), &process.tenant);
        if ttls.is_ok_and(|ttls| ttls[0] > 0) {
            let mut oracle = self.oracle();
            oracle.renewed(lease, started_at);
            oracle.counters.keep_alives += 1;
            drop(oracle);
            self.end_request(request);
        }
    }

    /// Continues a renewal after the read or proposal of its previous step. A failed renewal is
    /// dropped, and its client times out.
    fn renewal_step(
        &mut self,
        process: &mut Process,
        key: u32,
        ok: bool,
        done: &mut Completed<Replicated>,
    ) {
        let Some(PendingRenewal {
            lease,
            request,
            step,
        }) = process.renewals.remove(&key).filter(|_| ok)
        else {
            return;
        };
        let now = process.clock();
        let (status, ticket) = (
            process.replica.core.status().clone(),
            process.ticket(TicketOwner::Renewal(key)),
        );
        let step = match step {
            RenewalStep::Begin(earlier, started_at) => {
                let caller = Caller::Server;
                let renewal = Renewal::begin(&status, &process.tenant, &caller, &[lease], || now);
                let Ok(renewal) = renewal else {
                    return process.forget(ticket);
                };
                if earlier.is_some_and(|earlier| renewal.repeats(&earlier)) {
                    process.forget(ticket);
                    return self.finish_renewal(process, renewal, (lease, request), started_at);
                }
                match renewal.checkpoint_reset() {
                    Some(command) => {
                        let (term, data) = (renewal.term(), server_command(&command));
                        process
                            .replica
                            .core
                            .propose_in_term(term, data, vec![ticket], done);
                        RenewalStep::Record(renewal, self.now)
                    }
                    None => {
                        process.replica.core.read(vec![ticket]);
                        RenewalStep::Finish(renewal, self.now)
                    }
                }
            }
            RenewalStep::Record(renewal, started_at) => {
                process.replica.core.read(vec![ticket]);
                RenewalStep::Finish(renewal, started_at)
            }
            RenewalStep::Finish(renewal, started_at) => {
                process.forget(ticket);
                return self.finish_renewal(process, renewal, (lease, request), started_at);
            }
        };
        let renewing = PendingRenewal {
            lease,
            request,
            step,
        };
        process.renewals.insert(key, renewing);
    }
}

/// The results that need not wait for a backlog any more, as the server's handlers see them.
fn after_backlogs(
    process: &mut Process,
    done: Completed<Replicated>,
) -> Vec<(Ticket, Result<Done<Applied>, Failure>)> {
    let mut ready = Vec::new();
    for (ticket, result) in done {
        match result {
            Ok(Done::Applied(Dispatched::Applied(applied))) => {
                ready.push((ticket, Ok(Done::Applied(applied))))
            }
            Ok(Done::Applied(Dispatched::Queued(later))) => {
                process.delayed.push((ticket, Delayed::Command(later)))
            }
            Ok(Done::Readable) => match process.replica.backlogs.when_applied(&process.tenant) {
                Some(later) => process.delayed.push((ticket, Delayed::Read(later))),
                None => ready.push((ticket, Ok(Done::Readable))),
            },
            Err(failure) => ready.push((ticket, Err(failure))),
        }
    }
    process.delayed.retain_mut(|(ticket, delayed)| {
        let result = match delayed {
            Delayed::Command(later) => later.try_recv().transpose().map(|applied| {
                applied
                    .map(Done::Applied)
                    .map_err(|_| Failure::LeaderChanged)
            }),
            Delayed::Read(later) => (later.try_recv() != Ok(None)).then_some(Ok(Done::Readable)),
        };
        result.map(|result| ready.push((*ticket, result))).is_none()
    });
    ready
}

/// Writes the received snapshot into a new store next to the current one, and loads the state from
/// it.
fn receive(
    tenants: &Tenants,
    options: &MachineOptions,
    now: Millis,
    chunks: &[Bytes],
) -> Result<IncomingState, String> {
    let installer = tenants.store().incoming(Some(CLUSTER));
    let incoming = installer.and_then(|mut installer| {
        for chunk in chunks {
            installer.push(chunk)?;
        }
        installer.finish()
    });
    let incoming = incoming.map_err(|error| error.to_string())?;
    IncomingState::read(incoming, options, now).map_err(|error| error.to_string())
}
