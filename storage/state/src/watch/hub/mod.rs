//! The watch hub: delivers transactions to watches, and feeds watches that are behind from the
//! store.
//!
//! One user can create so many watches that a single write takes long to deliver. To isolate users,
//! the watches of each account form a *shard*, with its own queue of work, the *backlog*. The hub
//! distributes the inbox to the backlogs of tenants, and from there to those of their shards.
//! Tenants and shards then get short *turns* from a fair queue. So a user with many watches, or a
//! tenant with many users, delays only its own events.

mod backlog;
mod catch_up;
mod charges;
mod dispatch;
mod fan_out;
mod progress;
mod register;
mod revoke;
mod round;
mod shard;
mod slab;

pub use shard::HubLimits;

use super::intervals::Intervals;
use super::{EncodeEvent, History, Inbox, Message, StreamId, Wake};
use backlog::{Backlog, EventPosition};
use holdfast_auth::KeyRange;
use holdfast_runtime::shares::{Account, FairQueue, Flow};
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use shard::Shard;
use slab::Slab;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// Estimated nanoseconds of work after which the hub wakes the streams and looks at the inbox
/// again.
const TURN_NANOS: u64 = 100_000;
/// The length of a turn if only one account has watch streams.
const SINGLE_SHARD_TURN_NANOS: u64 = 4_000_000;

/// Minimum time between two turns on the thread that applies entries. At higher rates the hub's
/// thread runs in parallel, and a wake-up serves many transactions.
const INLINE_INTERVAL: Duration = Duration::from_micros(500);

/// The shards of one tenant, and the work that is not yet distributed to them.
#[derive(Default)]
struct TenantShards {
    /// The keys in [`Hub::slots`], by the number of the shard's account.
    shards: BTreeMap<u64, u32>,
    /// The [`ShardSlot::hull`] of each shard, so that a change costs nothing for users who watch
    /// other keys.
    hulls: Intervals,
    /// How far the inbox has come.
    position: EventPosition,
    /// What was not distributed to the shards yet.
    backlog: Backlog,
    /// Whether it is in [`Hub::ready`].
    is_ready: bool,
    /// The shards that need [`backlog::Work::Upkeep`].
    pending_upkeep: BTreeSet<u32>,
    /// The number of watches in all these shards.
    watches: Arc<AtomicUsize>,
}

/// A shard with its backlog and its scheduling state.
struct ShardSlot {
    tenant: TenantId,
    account: Option<Arc<Account>>,
    /// `None` while it waits for the [`SlowLane`], or is there.
    shard: Option<Box<Shard>>,
    backlog: Backlog,
    /// A range with all keys that were ever watched in the shard.
    hull: Option<KeyRange>,
    open_streams: usize,
    /// Whether it is in [`Hub::ready`].
    is_ready: bool,
    /// Its part of [`Hub::load`].
    load: (usize, usize),
}

impl ShardSlot {
    fn flow(&self) -> Flow {
        match &self.account {
            Some(account) => account.flow(),
            None => Flow::new(self.tenant.0.into(), 0),
        }
    }
}

/// An item of the fair queue: a tenant or a shard that has work.
enum Turn {
    Tenant(TenantId),
    Shard(u32),
}

/// A shard and its number, on the way between two threads.
type NumberedShard = (u32, Box<Shard>);

/// Does the work that reads much from the store, and so cannot be divided into short turns.
pub struct SlowLane {
    work: mpsc::Receiver<NumberedShard>,
    done: mpsc::Sender<NumberedShard>,
    inbox: Arc<Inbox>,
}

impl SlowLane {
    /// Runs until the hub is dropped.
    pub fn run(self) {
        for (id, mut shard) in self.work {
            shard.continue_job(10 * TURN_NANOS);
            if self.done.send((id, shard)).is_err() {
                return;
            }
            self.inbox.push(Message::Continue);
        }
    }
}

/// The hub. [`Hub::run`] drives it on a thread; [`Hub::step`] does one round, for tests and
/// simulation.
pub struct Hub {
    inbox: Arc<Inbox>,
    history: Arc<dyn History>,
    wake: Arc<dyn Wake>,
    encode: EncodeEvent,
    limits: HubLimits,
    slots: Slab<ShardSlot>,
    /// The slots of the open streams.
    streams: HashMap<StreamId, u32>,
    /// The tenants that have a shard.
    tenants: HashMap<TenantId, TenantShards>,
    /// The tenants whose published revision may have changed since it was read, or that have
    /// watches behind. Only these are polled, because most of thousands of tenants are idle.
    active: BTreeSet<TenantId>,
    ready: FairQueue<Turn>,
    /// The tenants that need [`backlog::Work::Upkeep`] in this round or the next.
    pending_upkeep: BTreeSet<TenantId>,
    /// Bytes of the transactions in all backlogs.
    backlog_bytes: usize,
    /// All watches, and those that are behind.
    load: (usize, usize),
    slow_lane: Option<(mpsc::Sender<NumberedShard>, mpsc::Receiver<NumberedShard>)>,
    /// The shards that wait for the slow lane, and whether it has one.
    slow: FairQueue<NumberedShard>,
    is_lane_busy: bool,
    next_tick: Instant,
    next_inline_turn: Instant,
    stopped: bool,
}

/// What a tenant had published before the inbox was taken.
struct PublishedRevision {
    tenant: TenantId,
    /// Events up to here are in the inbox, or were.
    through: i64,
    /// The current revision. Events up to there arrive within microseconds.
    revision: i64,
}

impl Hub {
    /// A hub without watches.
    pub fn new(
        inbox: Arc<Inbox>,
        history: Arc<dyn History>,
        wake: Arc<dyn Wake>,
        encode: EncodeEvent,
        limits: HubLimits,
        now: Instant,
    ) -> Hub {
        Hub {
            inbox,
            history,
            wake,
            encode,
            limits,
            slots: Slab::default(),
            streams: HashMap::new(),
            tenants: HashMap::new(),
            active: BTreeSet::new(),
            ready: FairQueue::default(),
            pending_upkeep: BTreeSet::new(),
            backlog_bytes: 0,
            load: (0, 0),
            slow_lane: None,
            slow: FairQueue::default(),
            is_lane_busy: false,
            next_tick: now + limits.progress_interval,
            next_inline_turn: now,
            stopped: false,
        }
    }

    /// Separates the slow work, which another thread must then run. Otherwise the hub does it
    /// itself.
    pub fn slow_lane(&mut self) -> SlowLane {
        let ((sender, work), (done, returned)) = (mpsc::channel(), mpsc::channel());
        self.slow_lane = Some((sender, returned));
        let inbox = self.inbox.clone();
        SlowLane { work, done, inbox }
    }

    /// Runs until [`Message::Stop`].
    pub fn run(self) {
        let inbox = self.inbox.clone();
        let shared = Arc::new(Mutex::new(self));
        let weak = Arc::downgrade(&shared);
        // Lets the thread that applies entries deliver small changes itself, if the hub is not
        // busy.
        let inline_turn = move || {
            let shared = weak.upgrade();
            let hub = shared.as_ref().and_then(|shared| shared.try_lock());
            hub.is_some_and(|mut hub| hub.inline_turn(Instant::now()))
        };
        // An inbox has only one hub.
        let _ = inbox.inline_turn.set(Box::new(inline_turn));
        loop {
            let mut hub = shared.lock();
            let more = hub.step(Instant::now());
            let (stopped, next_tick) = (hub.stopped, hub.next_tick);
            let is_shared = hub.slots.len() > 1;
            drop(hub);
            if stopped {
                return;
            } else if !more {
                inbox.wait(next_tick);
            } else if is_shared {
                // Otherwise the workers that were just woken may wait for this CPU.
                std::thread::yield_now();
            }
        }
    }

    /// Works for a short turn on the thread that applies entries, unless it did so just before.
    /// Returns whether all work is done.
    fn inline_turn(&mut self, now: Instant) -> bool {
        if now < self.next_inline_turn || now >= self.next_tick || self.slow_lane.is_none() {
            return false;
        }
        self.next_inline_turn = now + INLINE_INTERVAL;
        !self.turn(now, false) && !self.stopped
    }

    /// Distributes the inbox, and works for one turn. Returns whether there is more work.
    pub fn step(&mut self, now: Instant) -> bool {
        self.turn(now, true)
    }

    fn turn(&mut self, now: Instant, is_own_thread: bool) -> bool {
        // Read before the inbox is taken, which then has everything published by now.
        let published: Vec<PublishedRevision> = std::mem::take(&mut self.active)
            .into_iter()
            .map(|tenant| PublishedRevision {
                tenant,
                through: self.history.published(tenant),
                revision: self.history.revision(tenant),
            })
            .collect();
        let (taken, load) = (self.inbox.take(), self.load);
        if taken.overflowed {
            self.all_fall_behind();
        }
        for message in taken.messages {
            self.dispatch(message);
        }
        // All events up to the published revisions are now queued, so catch-up may read that far.
        for published in published {
            if let Some(TenantShards { position, .. }) = self.tenants.get_mut(&published.tenant) {
                position.fanned_out = position.fanned_out.max(published.through);
                position.readable = published.through;
                if published.through < published.revision {
                    self.active.insert(published.tenant);
                }
            }
        }
        let is_tick = now >= self.next_tick;
        if is_tick {
            self.next_tick = now + self.limits.progress_interval;
        }
        self.queue_upkeep(is_tick);
        self.work(is_own_thread && self.slots.len() == 1);
        self.send_to_slow_lane();
        if self.load != load {
            self.inbox.report(self.load);
        }
        self.wake.wake();
        !self.ready.is_empty() || !self.pending_upkeep.is_empty()
    }

    /// Serves the fair queue for one turn. `is_alone` means that no other work waits for this
    /// thread, so the turn may be long.
    fn work(&mut self, is_alone: bool) {
        let mut nanos_left = if is_alone {
            SINGLE_SHARD_TURN_NANOS
        } else {
            TURN_NANOS
        };
        while nanos_left > 0
            && let Some((flow, turn)) = self.ready.pop()
        {
            let id = match turn {
                Turn::Shard(id) => id,
                Turn::Tenant(tenant) => {
                    nanos_left =
                        nanos_left.saturating_sub(self.tenant_turn(tenant, flow, nanos_left));
                    continue;
                }
            };
            let Some(slot) = self.slots.get_mut(id) else {
                continue;
            };
            slot.is_ready = false;
            let Some(mut shard) = slot.shard.take() else {
                continue;
            };
            let stops_at_slow_job = self.slow_lane.is_some() && !is_alone;
            self.backlog_bytes -= slot.backlog.bytes();
            let is_slow = shard.work(&mut slot.backlog, nanos_left, stops_at_slow_job);
            self.backlog_bytes += slot.backlog.bytes();
            nanos_left = nanos_left.saturating_sub(shard.cost.max(1));
            match is_slow {
                true => self.slow.push(flow, (id, shard)),
                false => self.end_turn((id, shard)),
            }
        }
    }

    /// Gives the slow lane its next shard.
    fn send_to_slow_lane(&mut self) {
        if !self.is_lane_busy
            && let Some((sender, _)) = &self.slow_lane
            && let Some((_, shard)) = self.slow.pop()
        {
            // The send cannot fail while the hub exists.
            self.is_lane_busy = sender.send(shard).is_ok();
        }
    }

    /// Takes back the shard that the slow lane had.
    fn receive_from_slow_lane(&mut self) {
        if let Some((_, returned)) = &self.slow_lane
            && let Ok((id, shard)) = returned.try_recv()
        {
            if let Some(slot) = self.slots.get(id) {
                self.slow.charge(slot.flow(), shard.cost);
            }
            self.is_lane_busy = false;
            self.end_turn((id, shard));
        }
    }

    /// Charges a shard for its work, and queues it again if it has more.
    fn end_turn(&mut self, (id, mut shard): NumberedShard) {
        let Some(slot) = self.slots.get_mut(id) else {
            return;
        };
        let (cost, rows) = (
            std::mem::take(&mut shard.cost),
            std::mem::take(&mut shard.rows_read),
        );
        self.ready.charge(slot.flow(), cost);
        if let Some(account) = &slot.account {
            account.spend(rows);
        }
        let before = std::mem::replace(&mut slot.load, shard.load());
        self.load.0 = self.load.0 - before.0 + slot.load.0;
        self.load.1 = self.load.1 - before.1 + slot.load.1;
        if shard.needs_upkeep()
            && let Some(shards) = self.tenants.get_mut(&slot.tenant)
        {
            shards.pending_upkeep.insert(id);
            self.pending_upkeep.insert(slot.tenant);
            self.active.insert(slot.tenant);
        }
        let has_work = !shard.jobs.is_empty() || !slot.backlog.is_empty();
        slot.shard = Some(shard);
        if has_work {
            slot.is_ready = true;
            self.ready.push(slot.flow(), Turn::Shard(id));
        } else if slot.open_streams == 0 {
            self.remove_slot(id);
        }
    }
}
