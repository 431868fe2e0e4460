//! Simulated clients: their requests, and checks of the responses.
//!
//! A parameter `at` is a position in `World::clients`, and `slot` one in `World::nodes`. The oracle
//! has all committed entries with their expected outcomes.

use crate::network::{Packet, SendOutcome};
use crate::node::{Input, Process, TicketOwner};
use crate::oracle::hash_of;
use crate::plan::{Micros, Plan, SECOND};
use crate::random::Random;
use crate::world::{Event, World};
use bytes::Bytes;
use holdfast_auth::{Caller, KeyRange, Policy, TokenEpochs};
use holdfast_consensus::{Done, Failure};

use holdfast_state::request::{Order, Range, RevisionFilter};
use holdfast_state::{Applied, Command, Outcome, Refusal};
use holdfast_storage::TenantId;
use std::collections::VecDeque;

/// A client. It has one request at a time, and sends several to the same member.
pub(crate) struct Client {
    slot: usize,
    pub(crate) user: &'static str,
    by_certificate: bool,
    /// The ID of the request in flight.
    pub(crate) waiting: Option<u64>,
    /// When the request times out, or the next one is due.
    until: Micros,
    pub(crate) sequence: u64,
    pub(crate) leases: Vec<i64>,
    /// Commands to send first.
    script: VecDeque<Command>,
}

/// A request without a response.
pub(crate) struct Request {
    client: usize,
    kind: RequestKind,
    /// The highest log index that any response had reflected when the request was sent. For
    /// linearizability, a read must see that entry, and a command must come after it.
    min_index: u64,
}

enum RequestKind {
    Command { hash: u64 },
    Read { range: Range, caller: Caller },
    KeepAlive,
}

pub(crate) const USERS: [&str; 4] = ["root", "ann", "ben", "cay"];

const REQUEST_TIMEOUT: Micros = 4 * SECOND;

impl Client {
    pub(crate) fn new(at: usize, node_count: usize, random: &mut Random, plan: &Plan) -> Client {
        let mut script = VecDeque::new();
        if at == 0 && plan.auth {
            script = crate::workload::founding_users(plan.keys);
        }
        Client {
            slot: random.below(node_count as u64) as usize,
            user: USERS[if plan.auth { at % USERS.len() } else { 0 }],
            by_certificate: random.percent(40),
            waiting: None,
            until: 0,
            sequence: 0,
            leases: Vec::new(),
            script,
        }
    }
}

impl World {
    /// Lets a client continue: sends the next request, or handles a timeout.
    pub(crate) fn client(&mut self, at: usize) {
        let client = &mut self.clients[at];
        if client.until > self.now {
            return;
        }
        if let Some(request) = client.waiting.take() {
            self.requests.remove(&request);
            self.oracle().counters.unknown += 1;
            return self.pause_client(at, true);
        }
        if self.faults_ended {
            return;
        }
        let slot = self.clients[at].slot;
        if !self.nodes[slot].runs() || self.nodes[slot].retired {
            return self.pause_client(at, true);
        }
        let scripted = self.clients[at].script.pop_front();
        match scripted {
            Some(command) => self.send_command(at, &command),
            None => self.send_random_request(at),
        }
        if self.clients[at].waiting.is_none() {
            self.pause_client(at, false);
        }
    }

    /// Pauses before the next request, which may go to another member.
    fn pause_client(&mut self, at: usize, moves: bool) {
        if moves || self.random.percent(10) {
            self.clients[at].slot = self.random.below(self.nodes.len() as u64) as usize;
        }
        let delay = self.random.around(self.plan.think_time);
        self.clients[at].until = self.now + delay;
        self.schedule(delay, Event::Client(at));
    }

    /// Returns the caller that a member would determine for a user.
    pub(crate) fn log_in(&self, slot: usize, user: &str, by_certificate: bool) -> Caller {
        let Some(process) = &self.nodes[slot].process else {
            return Caller::Anonymous;
        };
        let auth = process.tenant.auth();
        match auth.user(user) {
            Some(user) => {
                let TokenEpochs { epoch, credential } = auth.epochs(user);
                let token = TokenEpochs { epoch, credential };
                Caller::User {
                    id: user.id,
                    token: (!by_certificate).then_some(token),
                }
            }
            None => Caller::Anonymous,
        }
    }

    pub(crate) fn random_caller(&mut self, slot: usize) -> Caller {
        let user = *self.random.pick(&USERS);
        let by_certificate = self.random.percent(50);
        self.log_in(slot, user, by_certificate)
    }

    pub(crate) fn slot_and_caller(&self, at: usize) -> (usize, Caller) {
        let client = &self.clients[at];
        let caller = self.log_in(client.slot, client.user, client.by_certificate);
        (client.slot, caller)
    }

    fn request(&mut self, at: usize, kind: RequestKind) -> u64 {
        let id = self.next_request;
        self.next_request += 1;
        let request = Request {
            client: at,
            kind,
            min_index: self.min_index,
        };
        self.requests.insert(id, request);
        let client = &mut self.clients[at];
        client.waiting = Some(id);
        client.until = self.now + REQUEST_TIMEOUT;
        self.schedule(REQUEST_TIMEOUT, Event::Client(at));
        id
    }

    /// Sends a command. Like the server, authorizes it first.
    pub(crate) fn send_command(&mut self, at: usize, command: &Command) {
        let (slot, caller) = self.slot_and_caller(at);
        let Some(process) = &self.nodes[slot].process else {
            return;
        };
        let authorized =
            process
                .tenant
                .auth()
                .authorize(&caller, Policy::Authenticated, command.clone());
        // Sometimes propose a refused command, as if permissions had changed after the check. The
        // state machine must then refuse it.
        if authorized.is_err() && !self.random.percent(25) {
            self.oracle().counters.denied_at_edge += 1;
            return;
        }
        let mut data = Vec::new();
        command.encode(TenantId::DEFAULT, &caller, &mut data);
        let hash = hash_of(&data);
        if is_unique(command) {
            self.oracle().expect_once(hash);
        }
        let request = self.request(at, RequestKind::Command { hash });
        self.trace(|world| {
            format!(
                "client {at} asks member {} for {command:?}, request {request}",
                world.nodes[slot].id
            )
        });
        self.propose(slot, data, TicketOwner::Request(request));
    }

    pub(crate) fn propose(&mut self, slot: usize, data: Vec<u8>, waiting: TicketOwner) {
        let Some(process) = &mut self.nodes[slot].process else {
            return;
        };
        let tickets = vec![process.ticket(waiting)];
        self.push_input(slot, Input::Propose { data, tickets });
    }

    /// Sends a linearizable read to the client's member.
    pub(crate) fn send_range(&mut self, at: usize, range: Range) {
        let (slot, caller) = self.slot_and_caller(at);
        let request = self.request(at, RequestKind::Read { range, caller });
        self.trace(|world| {
            format!(
                "client {at} reads on member {}, request {request}",
                world.nodes[slot].id
            )
        });
        let Some(process) = &mut self.nodes[slot].process else {
            return;
        };
        let ticket = process.ticket(TicketOwner::Request(request));
        self.push_input(slot, Input::Read(ticket));
    }

    /// Does a serializable read, which may return stale data.
    pub(crate) fn read_serializable(&mut self, at: usize, range: &Range) {
        let (slot, caller) = self.slot_and_caller(at);
        if self.nodes[slot].busy_until > self.now {
            return;
        }
        let Some(mut process) = self.nodes[slot].process.take() else {
            return;
        };
        self.read(slot, &mut process, range, &caller);
        self.oracle().counters.serializable_reads += 1;
        self.nodes[slot].process = Some(process);
    }

    /// Sends a keep-alive for a lease to the leader.
    pub(crate) fn send_keep_alive(&mut self, at: usize, lease: i64) {
        let slot = self.clients[at].slot;
        let request = self.request(at, RequestKind::KeepAlive);
        let node = &self.nodes[slot];
        let leader = node
            .process
            .as_ref()
            .map_or(0, |p| p.replica.core.status().leader());
        let Some(to) = self.slot_of(leader) else {
            return;
        };
        let packet = Packet::KeepAlive { lease, request };
        if to == slot {
            let from = leader;
            return self.push_input(slot, Input::Packet { from, packet });
        }
        let fate = self
            .network
            .send(slot, to, packet, self.now, &mut self.random);
        if let SendOutcome::Arrives(at, in_transit) = fate {
            self.schedule(at - self.now, Event::Arrive(in_transit));
        }
    }

    /// Handles the result of a request on a member.
    pub(crate) fn complete_request(
        &mut self,
        slot: usize,
        process: &mut Process,
        id: u64,
        result: Result<Done<Applied>, Failure>,
    ) {
        let member = self.nodes[slot].id;
        // The client has timed out and no longer waits.
        let Some(request) = self.requests.remove(&id) else {
            return;
        };
        self.trace(|_| {
            format!(
                "member {member} answers request {id}: {}",
                describe_result(&result)
            )
        });
        let ok = result.is_ok();
        match (request.kind, result) {
            (RequestKind::Command { hash }, Ok(Done::Applied(Applied { outcome, .. }))) => {
                self.check_acknowledged(member, hash, request.min_index, &outcome);
            }
            (RequestKind::Read { range, caller }, Ok(Done::Readable)) => {
                let applied = process.applied();
                if applied < request.min_index {
                    let min_index = request.min_index;
                    self.report_violation(|| {
                        format!(
                            "a linearizable read on member {member} saw entry {applied}, when {min_index} was answered before"
                        )
                    });
                }
                self.read(slot, process, &range, &caller);
                self.min_index = self.min_index.max(applied);
                self.oracle().counters.linearizable_reads += 1;
            }
            (_, Ok(_)) => {
                self.report_violation(|| format!("request {id} got the wrong kind of response"));
            }
            (_, Err(_)) => self.oracle().counters.unknown += 1,
        }
        self.oracle().counters.answered += u64::from(ok);
        self.clients[request.client].waiting = None;
        self.pause_client(request.client, !ok);
    }

    /// Checks the response to a command: the log must have the command after `min_index`, with the
    /// same outcome.
    fn check_acknowledged(&mut self, member: u64, hash: u64, min_index: u64, outcome: &Outcome) {
        let mut oracle = self.oracle.lock();
        let position = oracle.positions(hash).iter().copied().find(|(index, at)| {
            let entry = oracle.entry(*index);
            *index > min_index
                && entry.is_some_and(|f| f.outcomes[*at as usize].1.as_ref() == Some(outcome))
        });
        let Some((index, _)) = position else {
            let positions = format!("{:?}", oracle.positions(hash));
            return oracle.report_violation(|| {
                format!(
                    "member {member} answered {outcome:?} to a command that is in the log at {positions}, asked for after entry {min_index}"
                )
            });
        };
        drop(oracle);
        self.min_index = self.min_index.max(index);
    }

    /// Reads a range from a member's state and checks the result.
    fn read(&self, slot: usize, process: &mut Process, range: &Range, caller: &Caller) {
        let member = self.nodes[slot].id;
        let applied = process.applied();
        let auth = process.tenant.auth().clone();
        let authorized = auth.authorize(caller, Policy::KeyScoped, range.clone());
        let response = match authorized {
            Ok(authorized) => process
                .replica
                .tenants
                .range(&process.tenant, authorized.request()),
            Err(denied) => Err(Refusal::Denied(denied)),
        };
        let mut oracle = self.oracle.lock();
        let Some(entry) = oracle.entry(applied.max(1)) else {
            return;
        };
        // With a backlog, the entry of the first queued command may be partly applied. So the
        // revision may lie between those of the last complete entry and of that entry.
        let partial = process
            .tenant
            .lag
            .oldest_index()
            .and_then(|index| oracle.entry(index));
        let revision = process
            .tenant
            .revision()
            .clamp(entry.revision, partial.unwrap_or(entry).revision);
        let compacted = entry.compacted;
        let who = oracle.auth_at(applied).auth.who(caller, false);
        let expected = match who.and_then(|who| who.permit_read(&range.keys)) {
            Err(denied) => Err(Refusal::Denied(denied)),
            Ok(()) if range.revision > revision => Err(Refusal::FutureRevision),
            Ok(()) if range.revision > 0 && range.revision < compacted => Err(Refusal::Compacted),
            Ok(()) => Ok(oracle.model.read_at(range, revision)),
        };
        oracle.counters.old_reads += u64::from(range.revision > 0);
        if response != expected {
            oracle.report_violation(|| {
                format!(
                    "member {member} at entry {applied} reads {response:?} for {range:?}, and should read {expected:?}"
                )
            });
        }
    }

    /// Ends a request that will never get a response.
    pub(crate) fn lost_request(&mut self, id: u64) {
        if let Some(request) = self.requests.remove(&id) {
            self.oracle().counters.unknown += 1;
            self.clients[request.client].waiting = None;
            self.pause_client(request.client, true);
        }
    }

    /// Ends a request whose response needs no check.
    pub(crate) fn end_request(&mut self, id: u64) {
        if let Some(request) = self.requests.remove(&id) {
            self.oracle().counters.answered += 1;
            self.clients[request.client].waiting = None;
            self.pause_client(request.client, false);
        }
    }
}

fn describe_result(result: &Result<Done<Applied>, Failure>) -> String {
    match result {
        Ok(Done::Applied(Applied { outcome, .. })) => format!("{outcome:?}"),
        Ok(Done::Readable) => "may read".to_owned(),
        Err(failure) => failure.to_string(),
    }
}

/// Whether each such command is unique. If it is in the log twice, one proposal was duplicated.
fn is_unique(command: &Command) -> bool {
    matches!(
        command,
        Command::Put(_) | Command::Txn(_) | Command::LeaseGrant { .. }
    )
}

/// A range request without options.
pub(crate) fn range(keys: KeyRange) -> Range {
    Range {
        keys,
        limit: 0,
        revision: 0,
        order: Order::Natural,
        keys_only: false,
        count_only: false,
        filter: RevisionFilter::default(),
    }
}

pub(crate) fn key(number: u64) -> Bytes {
    format!("k{number:02}").into()
}
