//! The main loop of a member: it processes inputs, runs the core, sends messages and completes
//! requests.

use crate::network::Packet;
use crate::node::{CLUSTER, Input, Process, RenewalStep, Renewing, Replicated, Waiting};
use crate::plan::{MILLISECOND, Micros, SECOND};
use crate::world::{Event, World, server_command};
use bytes::Bytes;
use holdfast_auth::Caller;
use holdfast_consensus::Completed;
use holdfast_replica::Renewal;
use holdfast_state::{IncomingState, MachineOptions, Tenants};
use holdfast_storage::lease::Millis;

/// Typical duration of a background apply.
const LONG_APPLY: Micros = 400 * MILLISECOND;

impl World {
    pub(crate) fn run(&mut self, place: usize) {
        let node = &mut self.nodes[place];
        if node.busy_until > self.now {
            return self.wake(place);
        }
        let Some(mut process) = node.process.take() else {
            node.inbox.clear();
            return;
        };
        process.set_clock(node.clock(self.now));
        let inputs: Vec<Input> = node.inbox.drain(..).collect();
        let (id, applied_before) = (node.id, process.applied());
        let (mut done, mut sent) = (Vec::new(), Vec::new());
        let mut result = Ok(());
        if let Some(long) = process.long.take_if(|long| long.has_run) {
            let finished = process.replica.core.finish_long_apply(long.work, &mut done);
            result = finished.map_err(|error| error.to_string());
        }
        for input in inputs {
            self.feed(place, &mut process, input, &mut done, &mut sent);
        }
        let was_out = process.replica.core.is_machine_out();
        if result.is_ok() {
            result = process.advance(&mut done, &mut sent);
        }
        if process.replica.core.is_machine_out() && !was_out {
            let incarnation = process.incarnation;
            let delay = self.random.around(LONG_APPLY);
            self.schedule(delay, Event::LongApply { place, incarnation });
        }
        let applied = process.applied();
        if result.is_ok() {
            self.look(place, &mut process);
        }
        for (to, packet) in sent {
            self.send(place, to, packet);
        }
        for (ticket, result) in done {
            if ticket.turn != process.incarnation as u32 {
                self.violated(|| {
                    format!("member {id}: a ticket of an earlier process was completed")
                });
                continue;
            }
            match process.waiting.remove(&ticket.slot) {
                Some(Waiting::Request(request)) => {
                    self.completed(place, &mut process, request, result);
                }
                Some(Waiting::Renewal(renewal)) => {
                    // The waiting task continues later.
                    let (ok, turn) = (result.is_ok(), ticket.turn);
                    self.tell(place, Input::RenewalStep { renewal, ok, turn });
                }
                Some(Waiting::Internal) => {}
                None => self.violated(|| {
                    format!("member {id}: ticket {} was completed twice", ticket.slot)
                }),
            }
        }
        let delay = self.nodes[place].disk_delay;
        if delay > 0 {
            self.nodes[place].busy_until = self.now + self.random.around(delay);
        }
        self.nodes[place].process = Some(process);
        if let Err(error) = result {
            return self.failed(place, &error);
        }
        if applied != applied_before {
            self.wake_hub(place);
        }
        if self.nodes[place].last_term.is_some() && !self.nodes[place].leaving {
            self.nodes[place].leaving = true;
            let delay = self.random.around(SECOND);
            self.schedule(delay, Event::Leave(place));
        }
    }

    /// Applies a slow entry in the background. The core gets the state machine back some time
    /// later.
    pub(crate) fn long_apply(&mut self, place: usize, incarnation: u64) {
        let node = &mut self.nodes[place];
        let (now, millis) = (self.now, node.clock(self.now));
        let Some(process) = node
            .process
            .as_mut()
            .filter(|process| process.incarnation == incarnation)
        else {
            return;
        };
        if node.busy_until > now {
            let delay = (node.busy_until - now).min(SECOND);
            return self.schedule(delay, Event::LongApply { place, incarnation });
        }
        process.set_clock(millis);
        let Some(long) = &mut process.long else {
            return;
        };
        long.work.run();
        long.has_run = true;
        self.truth().counters.long_applies += 1;
        self.wake_hub(place);
        let delay = self.random.around(LONG_APPLY / 4);
        self.schedule(delay, Event::Run(place));
    }

    /// Processes one input of a member.
    fn feed(
        &mut self,
        place: usize,
        process: &mut Process,
        input: Input,
        done: &mut Completed<Replicated>,
        sent: &mut Vec<(u64, Packet)>,
    ) {
        let now = process.clock();
        let core = &mut process.replica.core;
        match input {
            Input::Tick => core.tick(done),
            Input::Packet { from, packet } => match packet {
                Packet::Message(bytes) => {
                    if let Err(fault) = core.receive(from, bytes, done) {
                        self.refused(place, from, &fault.to_string());
                    }
                }
                Packet::Snapshot { .. } if core.is_machine_out() => {
                    // A snapshot can be installed only after the current entry is applied.
                    self.nodes[place]
                        .inbox
                        .push_back(Input::Packet { from, packet });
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
                                self.refused(place, from, &fault.to_string());
                                false
                            }
                        },
                        Err(_) => {
                            self.truth().counters.snapshots_broken += 1;
                            false
                        }
                    };
                    let id = self.nodes[place].id;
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
                    self.truth().counters.forwards += 1;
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
                    self.truth().counters.transfers += 1;
                }
            }
            Input::Unreachable(member) => core.unreachable(member),
            Input::Gone(member) => core.gone(member),
        }
    }

    fn refused(&self, place: usize, from: u64, fault: &str) {
        let id = self.nodes[place].id;
        self.truth().counters.refused_messages += 1;
        self.trace(|_| format!("member {id} refuses a message of {from}: {fault}"));
        // Senders follow the protocol, so refusals are violations. Only with datagrams can a
        // message arrive after a leader change.
        if !self.plan.datagrams {
            self.violated(|| format!("member {id} refused a message of member {from}: {fault}"));
        }
    }

    /// Checks invariants that must always hold for a member.
    fn look(&mut self, place: usize, process: &mut Process) {
        let id = self.nodes[place].id;
        let applied = process.applied();
        let status = process.replica.core.status();
        let (term, leader) = (status.term(), status.leader());
        let mut truth = self.truth.lock();
        if leader != 0 {
            truth.leads(id, term, leader);
        }
        // During a background apply, the core learns of the new state later.
        let may_lag = process.long.is_some();
        if status.applied() != applied && status.applied() > 1 && !may_lag {
            let told = status.applied();
            truth.violated(|| format!("member {id} has applied {applied} and says {told}"));
        }
        if truth.removed.get(&id).is_some_and(|at| *at <= applied) {
            let last = *self.nodes[place].last_term.get_or_insert(term);
            if leader == id && term > last {
                truth.violated(|| format!("member {id} leads term {term} after it was removed"));
            }
        }
    }

    /// Starts the renewal of a lease on the leader.
    fn keep_alive(&self, process: &mut Process, lease: i64, request: u64) {
        let key = request as u32;
        let step = RenewalStep::Begin;
        let renewing = Renewing {
            lease,
            request,
            step,
        };
        process.renewals.insert(key, renewing);
        let ticket = process.ticket(Waiting::Renewal(key));
        process.replica.core.read(vec![ticket]);
    }

    fn renewal_step(
        &mut self,
        process: &mut Process,
        key: u32,
        ok: bool,
        done: &mut Completed<Replicated>,
    ) {
        let Some(Renewing {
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
            process.ticket(Waiting::Renewal(key)),
        );
        let step = match step {
            RenewalStep::Begin => {
                let caller = Caller::Server;
                let renewal = Renewal::begin(&status, &process.tenant, &caller, &[lease], || now);
                let Ok(mut renewal) = renewal else {
                    return process.forget(ticket);
                };
                match renewal.record() {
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
            RenewalStep::Record(renewal, began) => {
                process.replica.core.read(vec![ticket]);
                RenewalStep::Finish(renewal, began)
            }
            RenewalStep::Finish(renewal, began) => {
                process.forget(ticket);
                if renewal.finish(&status).is_ok_and(|ttls| ttls[0] > 0) {
                    let mut truth = self.truth();
                    truth.renewed(lease, began);
                    truth.counters.keep_alives += 1;
                    drop(truth);
                    self.end_request(request);
                }
                return;
            }
        };
        let renewing = Renewing {
            lease,
            request,
            step,
        };
        process.renewals.insert(key, renewing);
    }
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
