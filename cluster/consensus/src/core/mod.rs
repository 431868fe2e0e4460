//! One member of a raft group: a synchronous value that one thread at a time drives.

mod apply;
mod conditions;
mod drive;
mod flow_control;
mod log_cut;
mod log_job;
mod log_writes;
mod peers;
mod propose;
mod replaced_history;
mod snapshot;
mod start;
mod state_repair;
mod succession;
mod succession_evidence;

pub use log_cut::LogAllowance;
pub use log_job::LogJob;
pub use start::founding_voters;

use crate::conf_state;
use crate::failure::{CoreError, Failure};
use crate::log_storage::LogStorage;
use crate::machine::{Completed, Done, Members, Observer, Outgoing, Progress, StateMachine};
use crate::message::StateRequest;
use crate::proposals::Proposals;
use crate::raft_logger::raft_logger;
use crate::reads::Reads;
use crate::snapshots::{PreparedSnapshot, SnapshotTransfers, StateRepair};
use crate::status::Status;
use crate::submission::Ticket;
use crate::waiters::Waiters;
use apply::ApplyProgress;
use bytes::Bytes;
use conditions::ConditionReports;
use holdfast_storage::LogPosition;
use holdfast_storage::disk::Disk;
use holdfast_storage::log::{HardState, LogBatch, LogError, RaftLog, SparePool};
use holdfast_storage::planted::{Defect, is_planted};
use log_job::LogWrites;
use raft::{Config, RawNode, ReadOnlyOption, StateRole};
use start::{check_log_covers_state, record_installed};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use succession_evidence::SuccessionEvidence;

/// The options of a member.
#[derive(Clone, Debug)]
pub struct CoreOptions {
    /// This member's id, not 0.
    pub member: u64,
    /// A different number at each start of the process, so that a response to an earlier process is
    /// never accepted by this one.
    pub incarnation: u64,
    /// Minimum ticks without a leader before an election.
    pub election_ticks: usize,
    /// Ticks between a leader's heartbeats.
    pub heartbeat_ticks: usize,
    /// Whether to ask the others before an election (PreVote), so that a returning member does not
    /// disturb a working group.
    pub pre_vote: bool,
    /// Whether the first election after a startup comes before the full election timeout. If there
    /// is a leader, its heartbeat arrives even sooner.
    pub advance_first_election: bool,
    /// Ticks that a command or read waits for a leader.
    pub request_timeout_ticks: u64,
    /// Entries after a checkpoint that the log keeps for slow members, if there are others.
    pub keep_entries: u64,
    /// Maximum bytes of these entries.
    pub keep_bytes: u64,
    /// The seed of the random election timeouts.
    pub seed: u64,
}

/// The outputs of driving a core.
pub struct Io<'a, M: StateMachine> {
    /// Completed commands and reads, with their tickets.
    pub done: &'a mut Completed<M>,
    /// Sends the messages in the list and empties it. Also called before entries are applied, so
    /// that the other members work meanwhile.
    pub send: &'a mut (dyn FnMut(&mut Outbox<M>) + 'a),
}

/// Messages to other members.
pub type Outbox<M> = Vec<Outgoing<<M as StateMachine>::View>>;

/// Elections that start before the election timeout.
struct FastElection {
    /// The first campaign that may start early.
    campaign: u64,
    /// How many more may start early.
    left: u8,
}

/// Maximum campaigns that start early after the leader's process has ended: enough if two campaigns
/// collide by chance. Without a limit, a group that lacks a quorum would campaign without pause.
const FAST_CAMPAIGNS_MAX: u8 = 3;

/// One member of a raft group, driven by one thread at a time.
pub struct Core<M: StateMachine, D: Disk> {
    node: RawNode<LogStorage<D>>,
    machine: M,
    admission: M::Admission,
    applying: ApplyProgress,
    writes: LogWrites,
    members: Members,
    proposals: Proposals,
    waiters: Waiters,
    reads: Reads,
    prepared: Option<PreparedSnapshot<M::View>>,
    transfers: SnapshotTransfers,
    conditions: ConditionReports,
    succession: SuccessionEvidence,
    /// A snapshot whose message raft has not accepted yet.
    incoming: Option<(LogPosition, M::Incoming)>,
    /// Set while this member needs another member's state.
    repair: Option<StateRepair<M::Incoming>>,
    /// The last request for this member's state, with its sender, until the next round.
    state_requested: Option<(u64, StateRequest)>,
    /// The tick from which such a request may be answered again.
    next_state_offer_at: u64,
    outbox: Vec<Outgoing<M::View>>,
    last_appends: BTreeMap<u64, flow_control::LastAppend>,
    options: CoreOptions,
    status: Arc<Status>,
    observer: Arc<dyn Observer>,
    /// Ticks since the start.
    now: u64,
    campaigns: u64,
    /// Set while the leader's process is known to have ended: elections then start earlier.
    fast_election: Option<FastElection>,
    /// The term in which the state machine was last told that this member leads.
    led_term: u64,
    /// The index that the leader says this member has acknowledged, if the log lacks it.
    lost_data: Option<u64>,
    /// Sent to the others when the leader has another entry than the one committed here.
    committed_term_query: Option<replaced_history::CommittedTermQuery>,
    outcomes: Vec<M::Outcome>,
}

/// Maximum bytes of uncommitted entries. Above it, proposals are refused.
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;
/// Maximum bytes of committed entries handed over at once: limits the memory of a long replay.
const COMMITTED_BYTES_MAX: u64 = 16 << 20;
/// Maximum bytes of entries in one message to a follower. 0, the default, would mean one entry
/// each.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Maximum messages with entries to one follower that it has not acknowledged yet.
const IN_FLIGHT_MESSAGES_MAX: usize = 256;

impl<M: StateMachine, D: Disk> Core<M, D> {
    /// Starts a member with its log. `applied` is the position that `machine` has applied. The only
    /// voter of a group leads immediately.
    ///
    /// `installed` means that the machine's state is a snapshot that the log may not have recorded,
    /// because the process ended in between.
    ///
    /// An empty state beside a used log was lost. The member then asks the others for a snapshot.
    ///
    /// # Errors
    /// [`CoreError`] when log and state do not fit together.
    pub fn new(
        mut log: RaftLog<D>,
        mut machine: M,
        applied: LogPosition,
        installed: bool,
        options: CoreOptions,
        observer: Arc<dyn Observer>,
    ) -> Result<Core<M, D>, CoreError> {
        let members = machine.members();
        let is_new = log.conf_state().is_empty();
        if installed {
            record_installed(&mut log, &members, applied)?;
            machine
                .mark_snapshot_recorded()
                .map_err(|reason| snapshot_fault(applied, reason))?;
        } else if is_new && members.len() > 0 {
            // The first start of an initial member. A store with applied entries cannot belong to
            // an empty log.
            if applied.index > 1 {
                return Err(CoreError::Ahead {
                    applied: applied.index,
                    last: 0,
                });
            }
            // Raft counts the first configuration as applied with entry 1, so no member ever has to
            // send that entry.
            let position = LogPosition { index: 1, term: 1 };
            let state = HardState {
                term: 1,
                vote: 0,
                commit: 1,
            };
            log.install_snapshot(position, encoded(&members), state)?;
        }
        let mark = log.mark();
        let is_state_lost = !is_new && members.len() == 0 && applied.index == 0;
        if applied.index < mark.index && mark.index > 1 && !is_state_lost {
            return Err(CoreError::Gap {
                applied: applied.index,
                mark: mark.index,
            });
        }
        check_log_covers_state(&log, applied)?;
        let applied_index = applied.index.max(mark.index);
        let writes = LogWrites::new(log.hard_state());
        let store = LogStorage::new(log, applied_index, members.clone());
        let config = raft_config(&options, applied_index);
        let node = RawNode::new(&config, store, &raft_logger())?;
        let mut core = Core {
            proposals: Proposals::new(options.incarnation),
            waiters: Waiters::default(),
            reads: Reads::new(options.member, options.incarnation),
            node,
            admission: machine.admission(),
            machine,
            applying: ApplyProgress::new(applied_index),
            writes,
            members,
            prepared: None,
            transfers: SnapshotTransfers::default(),
            conditions: ConditionReports::default(),
            succession: SuccessionEvidence::default(),
            incoming: None,
            repair: is_state_lost.then(StateRepair::new),
            state_requested: None,
            next_state_offer_at: 0,
            outbox: Vec::new(),
            last_appends: BTreeMap::new(),
            options,
            status: Arc::new(Status::default()),
            observer,
            now: 0,
            campaigns: 0,
            fast_election: None,
            led_term: 0,
            lost_data: None,
            committed_term_query: None,
            outcomes: Vec::new(),
        };
        if core.is_sole_voter() {
            core.node.campaign()?;
        } else if core.options.advance_first_election {
            // Move the election timer forward, so that the minimum timeout ends in three
            // heartbeats.
            let left = (3 * core.options.heartbeat_ticks).min(core.options.election_ticks);
            core.node.raft.election_elapsed = core.options.election_ticks - left;
        }
        match is_state_lost {
            true => core.status.is_state_lost.store(true, Ordering::Release),
            false => core.status.applied.store(applied_index, Ordering::Release),
        }
        core.publish();
        Ok(core)
    }

    /// The status, which other threads may read.
    pub fn status(&self) -> &Arc<Status> {
        &self.status
    }

    /// The state machine.
    pub fn machine(&mut self) -> &mut M {
        &mut self.machine
    }

    /// See [`crate::Group::term_at`].
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        let log = &self.node.raft.raft_log;
        let index = index.max(log.first_index() - 1);
        log.term(index).ok().filter(|_| index <= log.last_index())
    }

    /// See [`crate::Group::last_index`].
    pub(crate) fn last_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    /// What this leader knows of the other members and of itself. Empty on any other member.
    pub fn progress(&self) -> Vec<Progress> {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return Vec::new();
        }
        let successors = self.successors();
        let mut all: Vec<Progress> = raft
            .prs()
            .iter()
            .map(|(id, progress)| Progress {
                id: *id,
                matched: progress.matched,
                active: *id == raft.id || progress.recent_active,
                is_learner: self.members.learners.contains(id),
                is_disk_low: self.is_disk_low(*id),
                can_take_over: successors.contains(id),
                needs_snapshot: progress.next_idx < raft.raft_log.first_index(),
            })
            .collect();
        all.sort_by_key(|progress| progress.id);
        all
    }

    /// Reports that ticks of length `tick` are overdue by `delay`. Like etcd, a leader counts its
    /// heartbeats as late after two intervals.
    pub(crate) fn report_tick_delay(&self, delay: Duration, tick: Duration) {
        let interval = tick * self.options.heartbeat_ticks as u32;
        if delay > interval * 2 && self.node.raft.state == StateRole::Leader {
            let others = self.members.len().saturating_sub(1);
            self.observer.heartbeats_late(others);
        }
    }

    /// Advances the time by one tick.
    pub fn tick(&mut self, done: &mut Completed<M>) {
        self.now += 1;
        self.status.ticks.store(self.now, Ordering::Relaxed);
        if self.is_suspended() {
            return self.expire_requests(done);
        }
        self.record_commit_index();
        self.leave_leadership_if_hung();
        let may_campaign = self.may_campaign();
        self.track_catch_up();
        self.broadcast_condition();
        self.send_state_request();
        if self.tick_without_campaign() {
            return self.expire_requests(done);
        }
        let raft = &mut self.node.raft;
        let (min_ticks, span) = (self.options.election_ticks, self.options.election_ticks);
        let random = mix(&[
            self.options.seed,
            self.options.member,
            raft.term,
            self.campaigns,
        ]);
        // Raft's own choice uses the thread's random numbers. With this one, a seed reproduces a
        // whole cluster.
        raft.set_randomized_election_timeout(min_ticks + (random % span as u64) as usize);
        if raft.leader_id != 0 {
            self.fast_election = None;
        } else if let Some(fast_election) = &mut self.fast_election
            && fast_election.campaign <= self.campaigns
            && fast_election.left > 0
        {
            // The leader's process has ended, so campaign early. The delay is long enough for one
            // election, and different for each member. If two campaigns collide, the next ones
            // start as early.
            fast_election.campaign = self.campaigns + 1;
            fast_election.left -= 1;
            let soon = 1 + (random % (span * 3 / 10).max(4) as u64) as usize;
            let elapsed = raft.randomized_election_timeout().saturating_sub(soon);
            raft.election_elapsed = raft.election_elapsed.max(elapsed);
        }
        if self.applying.is_far_behind() && raft.state != StateRole::Leader {
            // Raft would read all waiting entries before a campaign, and the new leader could not
            // serve clients before it has applied them.
            raft.election_elapsed = 0;
        }
        // Hold the election timer just before its end, until all entries are synced.
        if !may_campaign && raft.state != StateRole::Leader {
            let before_last_tick = raft.randomized_election_timeout().saturating_sub(2);
            raft.election_elapsed = raft.election_elapsed.min(before_last_tick);
        }
        let before = raft.election_elapsed;
        self.node.tick();
        // Raft resets the timer when it fires. Counting that gives the next campaign another
        // timeout.
        if self.node.raft.election_elapsed <= before {
            self.campaigns += 1;
        }
        self.expire_requests(done);
    }

    /// Gives up the commands, reads and snapshots that have waited for too long.
    fn expire_requests(&mut self, done: &mut Completed<M>) {
        let timeout = self.options.election_ticks as u64;
        let oldest = self.now.saturating_sub(self.options.request_timeout_ticks);
        let timed_out = self.proposals.take_before(oldest);
        fail(timed_out, Failure::NoLeader, done);
        let lost = self.now.saturating_sub(2 * timeout);
        fail(
            self.proposals.take_lost(lost),
            Failure::ConnectionLost,
            done,
        );
        fail(self.reads.take_before(oldest), Failure::NoLeader, done);
        if let Some(prepared) = self
            .prepared
            .take_if(|prepared| prepared.since + 4 * timeout < self.now)
        {
            // The member that needed it no longer asks.
            tracing::debug!(
                member = prepared.to,
                "dropped a prepared snapshot that no member asked for again"
            );
            self.node.store().snapshot_requests().offer = None;
        }
    }

    /// Sets the function that tells whether a client still waits for a ticket. Delayed commands for
    /// which it returns false are dropped before they are proposed.
    pub fn set_is_awaited(&mut self, wait: impl Fn(Ticket) -> bool + Send + Sync + 'static) {
        self.waiters = Waiters::new(wait);
    }

    /// Requests a linearizable read. When the applied state is at least as new as now, the tickets
    /// are completed with [`Done::Readable`].
    pub fn read(&mut self, tickets: Vec<Ticket>) {
        self.reads.add(tickets, self.now);
    }

    /// Transfers leadership to a voter. This succeeds or fails within an election timeout. See also
    /// [`Core::hand_over`].
    ///
    /// # Errors
    /// [`Failure::NotLeader`] on any other member; [`Failure::NoLeader`] if `to` cannot lead.
    pub fn transfer_leader(&mut self, to: u64) -> Result<(), Failure> {
        if self.node.raft.state != StateRole::Leader {
            return Err(Failure::NotLeader);
        }
        if !self.members.voters.contains(&to) {
            return Err(Failure::NoLeader);
        }
        if to != self.options.member {
            self.node.transfer_leader(to);
        }
        Ok(())
    }

    /// Fails all pending proposals and reads.
    pub fn fail_in_flight(&mut self, failure: Failure, done: &mut Completed<M>) {
        fail(self.proposals.take_all(), failure, done);
        fail(self.reads.take_all(), failure, done);
    }

    /// Called before shutdown: syncs everything, so that recovery recognises any later damage.
    ///
    /// # Errors
    /// [`LogError`]; the process must stop.
    pub fn seal_log(&mut self) -> Result<(), LogError> {
        if self.status.disk_full() {
            return Ok(());
        }
        let (hard_state, log) = (Some(self.stored_state()), &self.node.store().log);
        if !self.must_sync() && hard_state != Some(log.hard_state()) {
            match self.node.mut_store().log.append(LogBatch {
                entries: &[],
                hard_state,
            }) {
                // The commit index is only a hint.
                Ok(()) | Err(LogError::NoSpace { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        self.node.mut_store().log.seal()
    }

    /// The log's spare segments, for the thread that maintains them.
    pub fn spares(&self) -> Arc<SparePool<D>> {
        self.node.store().log.spares()
    }

    fn is_sole_voter(&self) -> bool {
        self.members.voters.as_slice() == [self.options.member]
    }

    /// Copies raft's state to the shared [`Status`].
    fn publish(&mut self) {
        let raft = &self.node.raft;
        let status = &self.status;
        status.term.store(raft.term, Ordering::Relaxed);
        if status.leader.swap(raft.leader_id, Ordering::AcqRel) != raft.leader_id
            && raft.leader_id != 0
        {
            status.leader_changes.fetch_add(1, Ordering::Relaxed);
        }
        status
            .committed
            .store(raft.raft_log.committed, Ordering::Relaxed);
        status
            .log_bytes
            .store(self.node.store().log.disk_bytes(), Ordering::Relaxed);
        let is_leader = raft.state == StateRole::Leader;
        if is_leader
            && self.led_term != raft.term
            // An entry of the leader's own term follows everything that was committed before.
            && raft.apply_to_current_term()
        {
            self.led_term = raft.term;
            self.machine.lead();
        }
        let leads = is_leader && self.led_term == raft.term;
        if !leads && status.leads() {
            self.machine.follow();
        }
        let status = &self.status;
        status.leads.store(leads, Ordering::Release);
        // A learner may have applied, and served, entries that still wait here. Without other
        // members, no client can have seen them.
        let is_latest = !self.applying.has_postponed() || self.members.len() == 1;
        let alone = leads && self.is_sole_voter() && is_latest;
        status.leads_alone.store(alone, Ordering::Release);
    }
}

fn raft_config(options: &CoreOptions, applied: u64) -> Config {
    Config {
        id: options.member,
        election_tick: options.election_ticks,
        heartbeat_tick: options.heartbeat_ticks,
        applied,
        max_size_per_msg: MESSAGE_BYTES_MAX,
        max_inflight_msgs: IN_FLIGHT_MESSAGES_MAX,
        check_quorum: true,
        pre_vote: options.pre_vote,
        read_only_option: if is_planted(Defect::ReadByLease) {
            ReadOnlyOption::LeaseBased
        } else {
            ReadOnlyOption::Safe
        },
        max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
        max_committed_size_per_ready: COMMITTED_BYTES_MAX,
        ..Config::default()
    }
}

fn fail<O>(
    tickets: Vec<Ticket>,
    failure: Failure,
    done: &mut Vec<(Ticket, Result<Done<O>, Failure>)>,
) {
    done.extend(tickets.into_iter().map(|ticket| (ticket, Err(failure))));
}

fn snapshot_fault(position: LogPosition, reason: String) -> CoreError {
    CoreError::Snapshot {
        index: position.index,
        reason,
    }
}

fn encoded(members: &Members) -> Bytes {
    conf_state::encode(&conf_state::of(members)).into()
}

/// Mixes several numbers into one that looks random (splitmix64).
fn mix(parts: &[u64]) -> u64 {
    parts.iter().fold(0, |hash, part| {
        let mut z = (hash ^ part).wrapping_add(0x9e37_79b9_7f4a_7c15);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    })
}
