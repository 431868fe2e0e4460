//! The history checker: checks what the clients of one tenant see, while they run. Black-box tests
//! use it through [`Load`]. The endurance suite has its own clients, which call [`Checker`].
//!
//! Revisions define the order of the calls, so linearizability needs no search. One watch of all
//! keys supplies the history, and everything else is compared with it:
//!
//! * A call is not ordered before a revision that any client had seen when the call began.
//! * A response is that of the model at its revision, and a write has exactly the model's events.
//! * Every other revision is the effect of a call without a response, or the end of a lease.
//! * Other watches get exactly the history's events.
//!
//! A *rewind* is a rollback or a restore. Both raise the revision and compact the history, so the
//! rules hold across them. Only a rewind may leave a gap in the history, or end leases early.
//! Responses from within a gap cannot be compared, and are counted as skipped.

mod calls;
mod history;
mod leases;
mod load;
mod model;
#[cfg(test)]
mod tests;
pub mod text;
mod watcher;

pub use calls::{Operation, Outcome, Request, send_request};
pub use load::{Load, Write};
pub use watcher::Watcher;

use crate::{
    history::{is_delete, mod_revision},
    wire::prefix_end,
};
use anyhow::{Error, Result, anyhow, ensure};
use bytes::Bytes;
use calls::without_headers;
use history::History;
use holdfast_proto::mvccpb::{Event, KeyValue};
use leases::Leases;
use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    time::{Duration, Instant},
};

/// The prefix of the keys of the tenant's lock.
pub const LOCK_PREFIX: &str = "/locks/leader/";
/// How long revisions are kept for stale reads and lagging watches.
const RETENTION: Duration = Duration::from_secs(180);
/// A write without a response can be applied at any later time, so this many of the latest are
/// kept. A client pauses after each failure, so they take longer than any fault lasts.
const UNKNOWN_WRITES_MAX: usize = 500;

/// The first number is the revision whose keys and values the tenant has got again.
#[derive(Clone, Copy)]
enum RewindPhase {
    Running,
    /// The command ended at this time.
    Ended(i64, Instant),
    /// A later call was at this revision, so any gap ends there or earlier.
    Bounded(i64, i64),
}

/// The start of a call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct CallStart {
    /// When the call began.
    pub time: Instant,
    /// The highest revision that any client had seen.
    floor: i64,
}

/// What a client has learnt about a revision.
pub enum Observation {
    /// A call has a response at this revision.
    Response(Box<Operation>),
    /// These are all events with `prefix` since the revision `after`, with their previous values.
    Watched {
        /// The prefix of the watched keys.
        prefix: &'static str,
        /// The revision that the watch had reached before.
        after: i64,
        /// The events of the response.
        events: Vec<Event>,
    },
    /// This key owns the lock.
    Locked(Bytes),
}

/// The checks of one tenant, with its history and the calls that are not yet explained.
#[derive(Default)]
pub struct Checker {
    /// The failed checks with their names. The caller takes them.
    pub violations: Vec<(&'static str, Error)>,
    /// How much of each kind was checked.
    pub counts: BTreeMap<&'static str, u64>,
    /// The highest revision that any client has seen.
    pub floor: i64,
    /// The highest revision at which the tenant may be compacted.
    pub compacted: i64,
    history: History,
    leases: Leases,
    in_flight: Vec<CallStart>,
    unknown_writes: VecDeque<(CallStart, Request)>,
    /// Observations of revisions that the history has not reached.
    pending: BTreeMap<i64, Vec<Observation>>,
    /// The cause of each revision up to this one is checked.
    explained: i64,
    rewind: Option<RewindPhase>,
    /// The revision after the last gap of the current rewind.
    rewound_at: Option<i64>,
    /// Calls that began below this revision may have overlapped a rewind.
    stable_from: i64,
}

impl Checker {
    /// Begins with all keys at `revision`.
    pub fn new(revision: i64, kvs: Vec<KeyValue>, now: Instant) -> Self {
        let mut history = History::default();
        history.replace(revision, kvs, now);
        Self {
            history,
            floor: revision,
            ..Self::default()
        }
    }

    /// The last revision of the history.
    pub fn revision(&self) -> i64 {
        self.history.last()
    }

    /// The keys of a range at [`Self::revision`].
    pub fn range(&self, start: &[u8], end: &[u8]) -> Vec<KeyValue> {
        self.history.range(start, end, self.revision())
    }

    /// Whether everything that was recorded is also checked.
    pub fn is_settled(&self) -> bool {
        self.explained == self.floor && self.rewind.is_none()
    }

    fn report(&mut self, check: &'static str, result: Result<()>) {
        self.violations
            .extend(result.err().map(|error| (check, error)));
    }

    fn count(&mut self, kind: &'static str) {
        *self.counts.entry(kind).or_default() += 1;
    }

    /// Call this before a request is sent. Each call must be ended.
    pub fn begin_call(&mut self, time: Instant) -> CallStart {
        let start = CallStart {
            time,
            floor: self.floor,
        };
        self.in_flight.push(start);
        start
    }

    /// Ends a call that may cause each of `writes` once, at a revision that it has not named.
    pub fn end_call_with(&mut self, start: CallStart, writes: Vec<Request>) {
        if let Some(at) = self.in_flight.iter().position(|other| *other == start) {
            self.in_flight.swap_remove(at);
        }
        for write in writes {
            self.unknown_writes.push_front((start, write));
        }
        self.advance();
    }

    /// Ends a call with its outcome.
    pub fn end_call(&mut self, start: CallStart, call: Operation) {
        if self.rewind.is_none() && start.floor >= self.stable_from {
            let result = self.leases.record(&call);
            self.report("lease", result);
        }
        let mut writes = Vec::new();
        if let Some((revision, wrote)) = call.position() {
            if !call.is_local() {
                if revision < start.floor + i64::from(wrote) {
                    let error = anyhow!("{} was seen before {}", start.floor, text::call(&call));
                    self.violations.push(("linearizability", error));
                }
                if let Some(RewindPhase::Ended(target, time)) = self.rewind
                    && time < start.time
                {
                    self.rewind = Some(RewindPhase::Bounded(target, revision));
                }
            }
            self.observe(revision, Observation::Response(Box::new(call)));
        } else if matches!(call.outcome, Outcome::Unknown)
            && matches!(
                call.request,
                Request::Put(_) | Request::Delete(_) | Request::Txn(_)
            )
        {
            writes.push(call.request);
        } else if let (Request::Range(range), Outcome::Refused(status)) =
            (&call.request, &call.outcome)
            && status.code() == tonic::Code::OutOfRange
            && self.rewind.is_none()
            && (range.revision == 0 || (self.compacted..=start.floor).contains(&range.revision))
        {
            let error = anyhow!("a revision is lost: {}", text::call(&call));
            self.violations.push(("linearizability", error));
        }
        self.end_call_with(start, writes);
    }

    /// Compares an observation with the history, as soon as that has reached `revision`.
    pub fn observe(&mut self, revision: i64, observation: Observation) {
        self.floor = self.floor.max(revision);
        self.pending.entry(revision).or_default().push(observation);
        self.advance();
    }

    /// Appends a response of the watch of all keys, which claims to be complete up to `through`.
    /// Returns whether it is. If not, the watch must resume after [`Self::revision`].
    pub fn extend(&mut self, events: &[Event], through: i64, now: Instant) -> bool {
        let after = self.revision();
        let mut revisions = events.chunk_by(|a, b| mod_revision(a) == mod_revision(b));
        let is_complete = revisions.all(|events| {
            let next = self.revision() + 1;
            let is_next = mod_revision(&events[0]) == next;
            if is_next {
                self.history.append(next, events, now);
            }
            is_next
        }) && through <= self.revision();
        if !is_complete {
            let error = anyhow!(
                "a watch went from {after} to {through} with {}",
                text::events(events)
            );
            self.violations.push(("watch", error));
        }
        self.floor = self.floor.max(through);
        self.advance();
        is_complete
    }

    /// Continues the history with all keys at the tenant's compacted revision.
    pub fn skip_to(&mut self, revision: i64, kvs: Vec<KeyValue>, now: Instant) {
        // Clients compact only revisions that the history has.
        if self.rewind.is_none() {
            let error = anyhow!(
                "revisions {} to {revision} are gone without a rewind",
                self.revision() + 1
            );
            self.violations.push(("linearizability", error));
        }
        self.history.replace(revision, kvs, now);
        self.floor = self.floor.max(revision);
        (self.compacted, self.stable_from) = (revision, revision);
        self.rewound_at = Some(revision);
        self.advance();
    }

    /// Announces a rollback or a restore.
    pub fn begin_rewind(&mut self) {
        (self.rewind, self.rewound_at) = (Some(RewindPhase::Running), None);
        self.leases = Leases::default();
    }

    /// Says that the tenant has the keys of the revision `target` again.
    pub fn end_rewind(&mut self, target: i64, now: Instant) {
        self.rewind = Some(RewindPhase::Ended(target, now));
    }

    /// Forgets what is checked and older than three minutes, and the oldest unanswered writes.
    pub fn prune(&mut self, now: Instant) {
        self.unknown_writes.truncate(UNKNOWN_WRITES_MAX);
        let mut checked = self.history.revisions.range(..=self.explained);
        if let Some((&first, old)) = checked.rfind(|(_, old)| old.seen_at + RETENTION < now) {
            self.leases.prune(old.seen_at);
            self.history.prune(first);
        }
    }

    /// Runs the checks whose inputs are complete.
    fn advance(&mut self) {
        let last = self.revision();
        while let Some(entry) = self.pending.first_entry()
            && *entry.key() <= last
        {
            let (revision, observations) = entry.remove_entry();
            for observation in observations {
                self.compare(revision, observation);
            }
        }
        // A call in flight can still claim any revision above its floor.
        let unclaimable = self
            .in_flight
            .iter()
            .map(|start| start.floor)
            .fold(last, i64::min);
        while let Some((&revision, next)) =
            self.history.revisions.range(self.explained + 1..).next()
            && revision <= unclaimable
        {
            self.explained = revision;
            if !next.is_acknowledged && !next.events.is_empty() {
                self.explain(revision);
            }
        }
        if let Some(RewindPhase::Bounded(target, bound)) = self.rewind
            && bound <= last
        {
            self.rewind = None;

            let result = self.check_rewind(target);
            self.report("rewind", result);
        }
    }

    fn compare(&mut self, revision: i64, observation: Observation) {
        match observation {
            Observation::Response(call) => {
                let wrote = call.position().is_some_and(|(_, wrote)| wrote);
                let read_at = match &call.request {
                    Request::Range(range) if range.revision > 0 => range.revision,
                    _ => revision - i64::from(wrote),
                };
                if !self.history.has(read_at) || (wrote && !self.history.has(revision)) {
                    return self.count("skipped");
                }
                self.count(if wrote { "writes" } else { "reads" });
                let result = self.check_guard(&call, read_at, wrote);
                self.report("lock", result);
                let result = self.check_response(&call, read_at, wrote);
                self.report("linearizability", result);
            }
            Observation::Watched {
                prefix,
                after,
                events,
            } => {
                let result = self.check_watch(prefix, after, revision, &events);
                self.report("watch", result);
            }
            Observation::Locked(key) if self.history.has(revision) => {
                self.count("locks");
                let prefix = LOCK_PREFIX.as_bytes();
                let queue = self.history.range(prefix, &prefix_end(prefix), revision);
                if queue
                    .iter()
                    .min_by_key(|kv| kv.create_revision)
                    .is_none_or(|kv| kv.key != key)
                {
                    let (key, queue) = (key.escape_ascii(), text::keys(&queue));
                    let error = anyhow!("{key} got the lock at {revision}, whose queue is {queue}");
                    self.violations.push(("lock", error));
                }
            }
            Observation::Locked(_) => self.count("skipped"),
        }
    }

    fn check_response(&mut self, call: &Operation, read_at: i64, wrote: bool) -> Result<()> {
        let effect = self
            .history
            .model(&call.request, read_at)
            .effect(&call.request, read_at + 1);
        if wrote && let Some(written) = self.history.revisions.get_mut(&(read_at + 1)) {
            let is_second = mem::replace(&mut written.is_acknowledged, true);
            ensure!(
                !is_second,
                "another write has the revision of {}",
                text::call(call)
            );
            ensure!(
                written.events == effect.events,
                "the history has {} for {}",
                text::events(&written.events),
                text::call(call)
            );
        }
        ensure!(
            without_headers(&call.outcome) == effect.response,
            "expected {} for {}",
            effect
                .response
                .as_ref()
                .map(text::response)
                .unwrap_or_default(),
            text::call(call)
        );
        Ok(())
    }

    /// Checks a transaction that compares a key of the lock.
    fn check_guard(&mut self, call: &Operation, read_at: i64, wrote: bool) -> Result<()> {
        if let Request::Txn(txn) = &call.request
            && let [guard] = &txn.compare[..]
            && guard.key.starts_with(LOCK_PREFIX.as_bytes())
        {
            // A holder makes one call at a time, so its earlier revocation has also returned.
            let key = self.history.get(&guard.key, read_at);
            if key.is_none_or(|kv| self.leases.was_revoked_before(kv.lease, call.called)) {
                self.count("writes with a lost lock");
                ensure!(!wrote, "the lock was lost before {}", text::call(call));
            }
        }
        Ok(())
    }

    fn check_watch(
        &mut self,
        prefix: &str,
        after: i64,
        through: i64,
        events: &[Event],
    ) -> Result<()> {
        ensure!(
            after < through,
            "a watch at {after} repeated {}",
            text::events(events)
        );
        if self.history.revisions.range(..=after).next().is_none() {
            self.count("skipped");
            return Ok(());
        }
        let mut expected = Vec::new();
        for (revision, known) in self.history.revisions.range(after + 1..=through) {
            // A watch may start at the compacted revision itself.
            ensure!(
                !known.events.is_empty() || *revision == after + 1,
                "a watch went from {after} to {through}, and missed the rewind at {revision}"
            );
            for event in &known.events {
                let Some(kv) = event
                    .kv
                    .as_ref()
                    .filter(|kv| kv.key.starts_with(prefix.as_bytes()))
                else {
                    continue;
                };
                // As in etcd, an event lacks a previous value that is compacted.
                let is_omitted = (*revision <= self.compacted || self.rewind.is_some())
                    && events
                        .get(expected.len())
                        .is_some_and(|got| got.prev_kv.is_none());
                let prev_kv = self
                    .history
                    .get(&kv.key, revision - 1)
                    .filter(|_| !is_omitted)
                    .cloned();
                expected.push(Event {
                    prev_kv,
                    ..event.clone()
                });
            }
        }
        if !self.history.has(through) {
            self.count("skipped");
            return Ok(());
        }
        self.count("watch responses");
        ensure!(
            events == expected,
            "a watch went from {after} to {through} with {}, but the history has {}",
            text::events(events),
            text::events(&expected)
        );
        Ok(())
    }

    /// Finds the cause of a revision that no response has claimed.
    fn explain(&mut self, revision: i64) {
        let (history, before) = (&self.history, revision - 1);
        let known = &history.revisions[&revision];
        let key = known.events[0]
            .kv
            .as_ref()
            .filter(|_| is_delete(&known.events[0]));
        let lease = key
            .and_then(|kv| history.get(&kv.key, before))
            .map_or(0, |kv| kv.lease);
        let cause = self.unknown_writes.iter().position(|(start, request)| {
            start.floor < revision
                && history
                    .model(request, before)
                    .effect(request, revision)
                    .events
                    == known.events
        });
        if let Some(at) = cause {
            self.unknown_writes.remove(at);
        } else if lease != 0 && history.lease_end(lease, revision) == known.events {
            let result = self.leases.record_end(lease, known.seen_at);
            self.report("lease", result);
            self.count("ends of leases");
        } else {
            let error = anyhow!("no call explains {}", text::events(&known.events));
            self.violations.push(("linearizability", error));
        }
    }

    fn check_rewind(&mut self, target: i64) -> Result<()> {
        let revision = self
            .rewound_at
            .ok_or_else(|| anyhow!("the rewind to {target} had no effect"))?;
        let [expected, found] = [target, revision].map(|at| self.history.digests.get(&at).copied());
        // The backup can have a revision that the watch did not get before the rewind.
        if expected.is_none() {
            self.count("skipped rewinds");
            return Ok(());
        }
        self.count("rewinds");
        ensure!(
            found == expected,
            "the keys and values at {revision} are not those of {target}"
        );
        Ok(())
    }
}
