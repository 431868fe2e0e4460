//! Fan-out: delivers a transaction to the watches that are up to date.
//!
//! Fan-out is a job that serves one watch at a time, so that the hub can switch to another account
//! in between. A transaction that is expensive even for one watch goes to the *slow lane*, a second
//! thread. Each event is encoded once for all watches of the shard.

use super::shard::{
    CHANGE_NANOS, FanOut, FanOutTargets, Job, ROW_NANOS, Shard, VISIT_NANOS, Watch, WatchState,
};
use crate::request::response::Refusal;
use crate::watch::permission::UNREADABLE;
use crate::watch::{
    Delivery, DeliveryKind, EncodeEvent, Event, History, Transaction, WatchRequest, memory_of_event,
};
use bytes::Bytes;
use holdfast_storage::planted::{Defect, is_planted};
use holdfast_storage::{Row, TenantId};
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

/// Maximum pairs of watch and event that are looked up at once. With more, each watch of the shard
/// looks for its own events, which can be interrupted and needs no memory.
const MATCHES_MAX: usize = 16_384;
/// Maximum events of a transaction that are looked up on the hub's own thread.
const QUICK_EVENTS_MAX: usize = 512;
/// Maximum previous values that are read for a transaction on the hub's own thread.
const QUICK_ROWS_MAX: usize = 4;

impl Shard {
    pub(super) fn begin_fan_out(&mut self, transaction: Arc<Transaction>) {
        self.fanned_out = self.fanned_out.max(transaction.main);
        let events = &transaction.events;
        let is_concerned = |event: &Event| {
            let key = &event.row.key;
            let stop = &mut |_| ControlFlow::Break(());
            self.points.contains_key(key) || self.ranges.stab(key, stop).is_break()
        };
        let targets = match events.len() {
            ..=QUICK_EVENTS_MAX => self.find_targets(events),
            // A large transaction that no watch of this shard matches must not make the shard wait
            // for the slow lane.
            count if !events.iter().any(is_concerned) => {
                self.cost += count as u64 * VISIT_NANOS;
                return;
            }
            _ => FanOutTargets::Unknown,
        };
        let reads_row = |(index, _): &(u32, u32)| {
            let watch = self.watches.get(*index);
            watch.is_some_and(|watch| watch.request.previous)
        };
        let is_slow = match &targets {
            FanOutTargets::Matches(matches, _) if matches.is_empty() => return,
            _ if events.len() <= QUICK_ROWS_MAX => false,
            FanOutTargets::Matches(matches, _) => matches.iter().any(reads_row),
            FanOutTargets::Unknown | FanOutTargets::All(..) => true,
        };
        self.jobs.push_back(Job::FanOut(FanOut {
            encoded: vec![[None, None]; events.len()],
            transaction,
            is_slow,
            targets,
        }));
    }

    /// Finds the watches that match each event. With more than [`MATCHES_MAX`] pairs, sorts the
    /// events by key instead, so that each watch can search them.
    fn find_targets(&mut self, events: &[Event]) -> FanOutTargets {
        let mut matches = Vec::new();
        let found = (0..).zip(events).try_for_each(|(at, event)| {
            let mut matched = |index: u32| {
                matches.push((index, at));
                match matches.len() > MATCHES_MAX {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            };
            if let Some(points) = self.points.get(&event.row.key) {
                points.iter().copied().try_for_each(&mut matched)?;
            }
            self.ranges.stab(&event.row.key, &mut matched)
        });
        self.cost += (2 * events.len() + matches.len()) as u64 * VISIT_NANOS;
        if found.is_continue() {
            // Ranges are found in random order, which must not decide who gets a stream's last
            // room.
            matches.sort_unstable();
            return FanOutTargets::Matches(matches, 0);
        }
        let mut by_key: Vec<u32> = (0..events.len() as u32).collect();
        by_key.sort_unstable_by_key(|at| &events[*at as usize].row.key);
        FanOutTargets::All(0, by_key)
    }

    /// Serves the next watch. `None` after the last.
    pub(super) fn fan_out(&mut self, job: &mut FanOut) -> Option<()> {
        let transaction = &job.transaction;
        match &mut job.targets {
            FanOutTargets::Unknown => job.targets = self.find_targets(&transaction.events),
            FanOutTargets::Matches(matches, done) => {
                let own = matches[*done..].chunk_by(|a, b| a.0 == b.0).next()?;
                *done += own.len();
                let events = own.iter().map(|(_, at)| *at);
                self.feed(own[0].0, events, transaction, &mut job.encoded);
            }
            FanOutTargets::All(next, by_key) => {
                let index = self.next_watch(next)?;
                let watch = self.watches.get(index);
                let Some(watch) = watch.filter(|watch| watch.state == WatchState::Current) else {
                    return Some(());
                };
                let key = |at: &u32| &transaction.events[*at as usize].row.key[..];
                let first = match watch.request.keys.bounds().0 {
                    Bound::Included(start) => by_key.partition_point(|at| key(at) < start),
                    Bound::Excluded(start) => by_key.partition_point(|at| key(at) <= start),
                    Bound::Unbounded => 0,
                };
                let rest = &by_key[first..];
                let count = rest.partition_point(|at| watch.request.keys.contains(key(at)));
                let mut own = rest[..count].to_vec();
                own.sort_unstable();
                self.feed(index, own.into_iter(), transaction, &mut job.encoded);
            }
        }
        Some(())
    }

    /// Delivers the events at these positions to a watch, as far as it wants them.
    fn feed(
        &mut self,
        index: u32,
        positions: impl ExactSizeIterator<Item = u32>,
        transaction: &Transaction,
        encoded: &mut [[Option<Bytes>; 2]],
    ) {
        let (main, count) = (transaction.main, positions.len());
        let max_bytes = self.delivery_bytes_max();
        self.cost += count as u64 * VISIT_NANOS;
        let Some(watch) = self.watches.get_mut(index) else {
            return;
        };
        let mut wanted = positions
            .map(|at| (at as usize, &transaction.events[at as usize]))
            .filter(|(_, event)| passes_filters(&watch.request, &event.row))
            .peekable();
        if watch.state != WatchState::Current || watch.next > main || wanted.peek().is_none() {
            return;
        }
        self.cost += CHANGE_NANOS;
        // Nothing is queued for a full stream. The watch later reads this revision from the store.
        if !watch.sink.has_room() {
            watch.next = main + i64::from(is_planted(Defect::EventWithoutRoomLost));
            watch.state = WatchState::Stalled;
            return;
        }
        let previous = watch.request.previous;
        let (mut events, mut bytes) = (Vec::with_capacity(count), 0);
        while bytes <= max_bytes
            && let Some((at, event)) = wanted.next()
        {
            let event = match &mut encoded[at][usize::from(previous)] {
                Some(known) => known,
                unknown => {
                    let Ok(new) =
                        encode_applied(&*self.history, self.encode, self.tenant, event, previous)
                    else {
                        drop(wanted);
                        return self.end(index, 0, 0, UNREADABLE);
                    };
                    self.cost += new.len() as u64 / 4 + if previous { ROW_NANOS } else { 0 };
                    unknown.insert(new)
                }
            };
            bytes += memory_of_event(event);
            events.push(event.clone());
        }
        if bytes > max_bytes {
            self.end_too_long(index, main);
        } else if watch.sink.has_room_for(bytes) {
            watch.next = main + 1;
            deliver(watch, events, main, self.limits.fragment_bytes);
        } else {
            watch.next = main;
            watch.state = WatchState::Stalled;
            watch.blocked_bytes = bytes;
        }
    }
}

pub(super) fn passes_filters(request: &WatchRequest, row: &Row) -> bool {
    if row.tombstone {
        !request.no_delete
    } else {
        !request.no_put
    }
}

fn encode_applied(
    history: &dyn History,
    encode: EncodeEvent,
    tenant: TenantId,
    event: &Event,
    previous: bool,
) -> Result<Bytes, Refusal> {
    let row = &event.row;
    let replaced = match event.replaced.filter(|_| previous) {
        // The transaction has a put, and a delete without an upper bound, of the same key.
        Some(revision) if revision.main == row.revision.main => previous_row(history, tenant, row)?,
        Some(revision) => history.row(tenant, revision)?,
        None => None,
    };
    Ok(encode(row, replaced.as_ref()))
}

/// The length of events in a response, in bytes.
fn encoded_bytes(events: &[Bytes]) -> usize {
    events.iter().map(Bytes::len).sum()
}

/// Sends events to a watch's stream, in fragments if the watch has requested that.
pub(super) fn deliver(watch: &mut Watch, events: Vec<Bytes>, revision: i64, fragment_bytes: usize) {
    watch.active = true;
    let id = watch.request.id;
    let push = |events: Vec<Bytes>, fragment: bool| {
        watch.sink.push(Delivery {
            watch_id: id,
            revision,
            kind: DeliveryKind::Events { events, fragment },
        });
    };
    if !watch.request.fragment || encoded_bytes(&events) < fragment_bytes {
        push(events, false);
        return;
    }
    let mut part = Vec::new();
    let mut size = 0;
    for event in events {
        if !part.is_empty() && size + event.len() >= fragment_bytes {
            push(std::mem::take(&mut part), true);
            size = 0;
        }
        size += event.len();
        part.push(event);
    }
    push(part, false);
}

/// The row of a key before the transaction of `row`; `None` for a creation
/// (docs/internals/etcd-behaviour.md §3.7).
pub(super) fn previous_row(
    history: &dyn History,
    tenant: TenantId,
    row: &Row,
) -> Result<Option<Row>, Refusal> {
    if !row.tombstone && row.create_revision == row.revision.main {
        return Ok(None);
    }
    history.before(tenant, &row.key, row.revision.main)
}
