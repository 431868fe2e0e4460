//! A *shard*: the watches of one account, and the unit that the hub schedules fairly.
//!
//! Work that visits many watches is a [`Job`], which advances one watch at a time and adds its
//! estimated time to [`Shard::cost`]. When the shard's turn is used up, the job pauses until the
//! next one.

use super::backlog::{Backlog, Work};
use super::charges::WatchCharges;
use super::slab::Slab;
use crate::watch::intervals::Intervals;
use crate::watch::{
    AuthNotice, EncodeEvent, History, Message, SharedSink, StreamId, Transaction, WatchRequest,
};
use bytes::Bytes;
use holdfast_auth::{Caller, UserId};
use holdfast_runtime::shares::Account;
use holdfast_storage::TenantId;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

/// Estimated nanoseconds to look at a watch or an event. The hub has no clock, so that the same
/// messages always lead to the same deliveries.
pub(super) const VISIT_NANOS: u64 = 30;
/// Estimated nanoseconds for a delivery, or for a change of a watch's state.
pub(super) const CHANGE_NANOS: u64 = 300;
/// Estimated nanoseconds to read a row from the store, or to handle a request of a stream.
pub(super) const ROW_NANOS: u64 = 1_500;

/// The hub's limits.
#[derive(Clone, Copy, Debug)]
pub struct HubLimits {
    /// Maximum watches on one stream.
    pub watches_per_stream: usize,
    /// Larger responses are split for watches that request it. etcd: `max-request-bytes` + 512 KiB.
    pub fragment_bytes: usize,
    /// How often idle watches that request it receive the current revision.
    pub progress_interval: Duration,
}

/// A transaction on its way to the watches of a shard.
pub(super) struct FanOut {
    pub(super) transaction: Arc<Transaction>,
    /// Whether the work for one watch may take long.
    pub(super) is_slow: bool,
    pub(super) targets: FanOutTargets,
    /// Each event without and with the previous row.
    pub(super) encoded: Vec<[Option<Bytes>; 2]>,
}

/// The watches that a fan-out has to visit.
pub(super) enum FanOutTargets {
    /// The watches are not looked up yet, because the transaction is large.
    Unknown,
    /// Pairs of watch and event in ascending order, and how many are done.
    Matches(Vec<(u32, u32)>, usize),
    /// All watches from this one on, with the events in the order of their keys.
    All(u32, Vec<u32>),
}

/// The owner of a watch, by which the affected watches are found when users or roles change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WatchOwner {
    /// A caller without an identity.
    Anonymous,
    /// A caller that another issuer authenticates.
    External,
    User(UserId),
}

impl WatchOwner {
    pub(super) fn of(caller: &Caller) -> WatchOwner {
        match caller {
            Caller::Server | Caller::Anonymous => WatchOwner::Anonymous,
            Caller::External { .. } | Caller::Oidc(_) => WatchOwner::External,
            Caller::User { id, .. } => WatchOwner::User(*id),
            Caller::Certified(_) => WatchOwner::of(caller.principal()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatchState {
    /// Fed by the inbox.
    Current,
    /// Waits for a catch-up round.
    Behind,
    /// Behind, and its stream has no room.
    Stalled,
}

pub(super) struct Watch {
    pub(super) stream: StreamId,
    pub(super) request: WatchRequest,
    pub(super) caller: Caller,
    /// The next revision to deliver: everything before it was delivered, or does not match the
    /// watch.
    pub(super) next: i64,
    pub(super) state: WatchState,
    /// The length of a response for which the sink had no memory; 0 if there is none. Avoids
    /// encoding it again and again.
    pub(super) blocked_bytes: usize,
    /// Whether something was delivered since the last progress tick.
    pub(super) active: bool,
    pub(super) sink: SharedSink,
    /// See [`Shard::turns`].
    pub(super) turn: u64,
    /// Its position among the watches of its key, if it watches a single one.
    pub(super) position_in_key: u32,
}

pub(super) struct Stream {
    pub(super) sink: SharedSink,
    /// Ordered by id, so that the same requests lead to the same responses in the same order.
    pub(super) watches: BTreeMap<i64, u32>,
    pub(super) next_id: i64,
    /// A progress request that waits until everything up to this revision was fanned out.
    pub(super) progress_at: Option<i64>,
}

/// Work that has begun. The last field is the number or id of the watch with which it continues.
pub(super) enum Job {
    FanOut(FanOut),
    CatchUp,
    /// Ends the watches that have lost their permission. Has the affected owners; `None` for all.
    Revoke(Arc<AuthNotice>, Option<BTreeSet<WatchOwner>>, u32),
    /// Queues the watches for catch-up whose events were dropped.
    FallBehind(u32),
    /// Sends the periodic progress notifications.
    Tick(u32),
    /// Resumes the stalled watches of a stream that has room again.
    Unstall(StreamId, i64),
    /// Responds to a progress request if all watches of the stream are up to date.
    Progress(StreamId, i64),
    Close(StreamId),
}

pub(super) struct Shard {
    pub(super) tenant: TenantId,
    pub(super) history: Arc<dyn History>,
    pub(super) encode: EncodeEvent,
    pub(super) limits: HubLimits,
    /// The number of watches in all shards of the tenant.
    pub(super) tenant_watches: Arc<AtomicUsize>,
    /// `None` without an account.
    pub(super) charges: Option<WatchCharges>,
    pub(super) watches: Slab<Watch>,
    pub(super) streams: HashMap<StreamId, Stream>,
    /// The watches of single keys, by key. A tree, because a hash table would stop the hub for tens
    /// of milliseconds when it grows.
    pub(super) points: BTreeMap<Bytes, Vec<u32>>,
    pub(super) ranges: Intervals,
    /// The number of watches of each owner.
    pub(super) owners: BTreeMap<WatchOwner, usize>,
    /// See [`super::backlog::EventPosition`].
    pub(super) fanned_out: i64,
    pub(super) readable: i64,
    /// Up to this revision, only the store may have the events: they were dropped, or not collected
    /// because there were no watches.
    pub(super) gap_end: i64,
    /// The watches that wait for catch-up, by the next revision that each needs.
    pub(super) behind: BTreeSet<(i64, u32)>,
    /// The watches in `behind`, in round-robin order, so that a watch that is far behind cannot
    /// block the others.
    pub(super) turns: BTreeSet<(u64, u32)>,
    next_turn: u64,
    /// Streams with a waiting progress request.
    pub(super) progress_streams: Vec<StreamId>,
    /// The jobs in progress. All are finished before the next work of the backlog begins.
    pub(super) jobs: VecDeque<Job>,
    /// Estimated nanoseconds of work in this turn.
    pub(super) cost: u64,
    /// Rows that catch-up has read in this turn.
    pub(super) rows_read: u64,
}

impl Shard {
    pub(super) fn new(
        tenant: TenantId,
        history: Arc<dyn History>,
        encode: EncodeEvent,
        limits: HubLimits,
        tenant_watches: Arc<AtomicUsize>,
        account: Option<&Arc<Account>>,
    ) -> Shard {
        Shard {
            tenant,
            history,
            encode,
            limits,
            tenant_watches,
            charges: account.map(WatchCharges::new),
            watches: Slab::default(),
            streams: HashMap::new(),
            points: BTreeMap::new(),
            ranges: Intervals::default(),
            owners: BTreeMap::new(),
            fanned_out: 0,
            readable: 0,
            gap_end: 0,
            behind: BTreeSet::new(),
            turns: BTreeSet::new(),
            next_turn: 0,
            progress_streams: Vec::new(),
            jobs: VecDeque::new(),
            cost: 0,
            rows_read: 0,
        }
    }

    /// The number of its watches, and of those that are behind.
    pub(super) fn load(&self) -> (usize, usize) {
        (self.watches.len(), self.behind.len())
    }

    /// The maximum bytes that a stream can ever have room for.
    pub(super) fn delivery_bytes_max(&self) -> usize {
        let charges = self.charges.as_ref();
        charges.map_or(usize::MAX, WatchCharges::delivery_bytes_max)
    }

    pub(super) fn needs_upkeep(&self) -> bool {
        !self.behind.is_empty() || !self.progress_streams.is_empty()
    }

    /// Works until the cost reaches `max_cost`. With `stops_at_slow_job`, it stops before a job
    /// that may take long, and returns `true`.
    pub(super) fn work(
        &mut self,
        backlog: &mut Backlog,
        max_cost: u64,
        stops_at_slow_job: bool,
    ) -> bool {
        while self.cost < max_cost {
            match self.jobs.front() {
                Some(Job::CatchUp) if stops_at_slow_job => return true,
                Some(Job::FanOut(fan_out)) if stops_at_slow_job && fan_out.is_slow => return true,
                Some(_) => self.continue_job(max_cost),
                None => {
                    let Some((position, work)) = backlog.pop() else {
                        break;
                    };
                    self.fanned_out = self.fanned_out.max(position.fanned_out);
                    self.readable = position.readable;
                    self.begin(work);
                }
            }
        }
        false
    }

    fn begin(&mut self, work: Work) {
        self.cost += VISIT_NANOS;
        match work {
            Work::Applied(transaction, _) => self.begin_fan_out(transaction),
            Work::Auth(notice) => self.begin_revoke(notice),
            Work::Gap(revision) => {
                self.gap_end = self.gap_end.max(revision);
                self.jobs.push_back(Job::FallBehind(0));
            }
            Work::OfStream(_, message) => self.handle(*message),
            Work::Upkeep => {
                if !self.behind.is_empty() {
                    self.jobs.push_back(Job::CatchUp);
                }
                self.begin_progress();
            }
            Work::Tick => self.jobs.push_back(Job::Tick(0)),
        }
    }

    /// Continues the first job until it is done, or the cost reaches `max_cost`.
    pub(super) fn continue_job(&mut self, max_cost: u64) {
        let Some(mut job) = self.jobs.pop_front() else {
            return;
        };
        while self.advance(&mut job).is_some() {
            self.cost += VISIT_NANOS;
            if self.cost >= max_cost {
                return self.jobs.push_front(job);
            }
        }
    }

    /// Does a job for one watch. `None` if the job is done.
    fn advance(&mut self, job: &mut Job) -> Option<()> {
        match job {
            Job::FanOut(fan_out) => self.fan_out(fan_out)?,
            Job::CatchUp => {
                self.catch_up();
                return None;
            }
            Job::Revoke(notice, owners, next) => {
                self.revoke(self.next_watch(next)?, notice, owners.as_ref());
            }
            Job::FallBehind(next) => self.fall_behind_if_in_gap(self.next_watch(next)?),
            Job::Tick(next) => self.tick(self.next_watch(next)?),
            Job::Unstall(stream, last) => {
                let index = self.next_of_stream(*stream, last)?;
                if self.watches.get(index)?.state == WatchState::Stalled {
                    self.queue_for_catch_up(index);
                }
            }
            Job::Progress(stream, last) => self.check_progress(*stream, last)?,
            Job::Close(stream) => match self.streams.get_mut(stream)?.watches.pop_first() {
                Some((_, index)) => self.remove(index),
                None => drop(self.streams.remove(stream)),
            },
        }
        Some(())
    }

    /// Counts through the numbers that watches may have.
    pub(super) fn next_watch(&self, next: &mut u32) -> Option<u32> {
        *next += 1;
        Some(*next - 1).filter(|index| *index < self.watches.end())
    }

    /// The stream's watch after the one with the id `last`, which is -1 at first.
    pub(super) fn next_of_stream(&mut self, stream: StreamId, last: &mut i64) -> Option<u32> {
        self.cost += 2 * VISIT_NANOS;
        let watches = &self.streams.get(&stream)?.watches;
        let (id, index) = watches.range(last.checked_add(1)?..).next()?;
        *last = *id;
        Some(*index)
    }

    fn handle(&mut self, message: Message) {
        self.cost += ROW_NANOS;
        let asked = match message {
            Message::Open { stream, sink, .. } => {
                let opened = Stream {
                    sink,
                    watches: BTreeMap::new(),
                    next_id: 0,
                    progress_at: None,
                };
                self.streams.insert(stream, opened);
                return;
            }
            Message::Create {
                stream,
                request,
                caller,
            } => {
                self.create(stream, request, caller);
                stream
            }
            Message::Refuse {
                stream,
                revision,
                reason,
            } => {
                self.refuse(stream, revision, reason);
                stream
            }
            Message::Cancel { stream, watch_id } => {
                self.cancel(stream, watch_id);
                stream
            }
            Message::Progress { stream } => {
                self.request_progress(stream);
                stream
            }
            Message::Room { stream } => return self.jobs.push_back(Job::Unstall(stream, -1)),
            Message::Close { stream } => return self.jobs.push_back(Job::Close(stream)),
            // The hub handles these itself.
            Message::Applied(_)
            | Message::Auth(_)
            | Message::Installed { .. }
            | Message::Continue
            | Message::Stop => return,
        };
        if let Some(stream) = self.streams.get(&asked) {
            stream.sink.handled();
        }
    }

    /// Queues a watch for the catch-up rounds.
    fn queue_for_catch_up(&mut self, index: u32) {
        let Some(watch) = self.watches.get_mut(index) else {
            return;
        };
        self.cost += CHANGE_NANOS;
        watch.state = WatchState::Behind;
        watch.turn = self.next_turn;
        self.next_turn += 1;
        self.behind.insert((watch.next, index));
        self.turns.insert((watch.turn, index));
    }

    pub(super) fn fall_behind(&mut self, index: u32, next: i64) {
        let Some(watch) = self.watches.get_mut(index) else {
            return;
        };
        watch.next = next;
        match watch.sink.has_room() {
            true => self.queue_for_catch_up(index),
            false => watch.state = WatchState::Stalled,
        }
    }

    /// Handles a watch that is current, but lacks events that only the store has.
    fn fall_behind_if_in_gap(&mut self, index: u32) {
        if let Some(watch) = self.watches.get(index)
            && watch.state == WatchState::Current
        {
            let next = watch.next.max(self.fanned_out + 1);
            if next <= self.gap_end {
                self.fall_behind(index, next);
            }
        }
    }
}
