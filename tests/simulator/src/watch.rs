//! Simulated watches, which check each event against the written rows.

use crate::oracle::{AuthVersion, Oracle};
use bytes::{BufMut, Bytes};
use holdfast_auth::{Caller, KeyRange};
use holdfast_state::watch::{
    Delivery, DeliveryKind, Inbox, Message, StreamId, WatchRequest, WatchSink,
};
use holdfast_storage::Row;
use parking_lot::Mutex;
use std::sync::Arc;

/// Encodes an event: the row, followed by revision and value of the replaced row.
pub(crate) fn encode(row: &Row, replaced: Option<&Row>) -> Bytes {
    let mut out = Vec::with_capacity(64 + row.key.len() + row.value.len());
    out.put_i64(row.revision.main);
    out.put_u32(row.revision.sub);
    out.put_u8(u8::from(row.tombstone));
    out.put_i64(row.create_revision);
    out.put_i64(row.version);
    out.put_i64(row.lease);
    out.put_u32(row.key.len() as u32);
    out.put_slice(&row.key);
    out.put_u32(row.value.len() as u32);
    out.put_slice(&row.value);
    if let Some(replaced) = replaced {
        out.put_i64(replaced.revision.main);
        out.put_u32(replaced.revision.sub);
        out.put_slice(&replaced.value);
    }
    out.into()
}

fn main_revision(event: &[u8]) -> i64 {
    event
        .first_chunk::<8>()
        .map_or(0, |bytes| i64::from_be_bytes(*bytes))
}

/// Maximum responses that a slow client can buffer.
const SLOW_CLIENT_CAPACITY: usize = 3;

/// Receiving end of a watch stream on a member.
pub(crate) struct Sink {
    pub(crate) stream: StreamId,
    pub(crate) inbox: Arc<Inbox>,
    state: Mutex<SinkState>,
}

struct SinkState {
    deliveries: Vec<Delivery>,
    /// How many more responses with events the client can buffer.
    room: usize,
    /// Whether the server found no room, and must be notified when there is room again.
    starved: bool,
    /// The current response was refused once, to simulate a lack of memory.
    waited: bool,
}

impl Sink {
    pub(crate) fn new(stream: StreamId, inbox: Arc<Inbox>) -> Sink {
        Sink {
            stream,
            inbox,
            state: Mutex::new(SinkState {
                deliveries: Vec::new(),
                room: usize::MAX,
                starved: false,
                waited: false,
            }),
        }
    }

    /// Returns the received deliveries.
    pub(crate) fn take(&self) -> Vec<Delivery> {
        std::mem::take(&mut self.state.lock().deliveries)
    }

    /// Sets how many responses with events the client can buffer.
    pub(crate) fn set_capacity(&self, room: usize) {
        let mut state = self.state.lock();
        state.room = room;
        if room > 0 && std::mem::take(&mut state.starved) {
            drop(state);
            self.inbox.push(Message::Room {
                stream: self.stream,
            });
        }
    }
}

impl WatchSink for Sink {
    fn push(&self, delivery: Delivery) {
        let mut state = self.state.lock();
        if matches!(
            delivery.kind,
            DeliveryKind::Events {
                fragment: false,
                ..
            }
        ) {
            state.room = state.room.saturating_sub(1);
        }
        state.deliveries.push(delivery);
    }

    fn has_room(&self) -> bool {
        let mut state = self.state.lock();
        let room = state.room > 0;
        state.starved |= !room;
        room
    }

    /// For a slow client, refuses each response once before accepting it.
    fn has_room_for(&self, _bytes: usize) -> bool {
        let mut state = self.state.lock();
        state.waited = state.room <= SLOW_CLIENT_CAPACITY && !state.waited;
        state.starved |= state.waited;
        !state.waited
    }
}

/// A watch from the client's perspective.
pub(crate) struct Watch {
    pub(crate) request: WatchRequest,
    pub(crate) caller: Caller,
    /// The member's last applied entry when the watch was requested.
    requested_at: u64,
    pub(crate) id: Option<i64>,
    /// The next expected revision.
    pub(crate) next: i64,
    /// Index of the first row in `Oracle` that was not examined.
    cursor: usize,
    /// Number of received fragments of an incomplete response.
    open_parts: usize,
    pub(crate) ended: Option<WatchEnd>,
}

/// Why a watch ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchEnd {
    Compacted(i64),
    Denied,
    /// The member could not tell whether the watch was permitted all the time. The client must
    /// create it again.
    Unsure,
}

impl Watch {
    pub(crate) fn new(request: WatchRequest, caller: Caller, requested_at: u64) -> Watch {
        Watch {
            next: request.start,
            request,
            caller,
            requested_at,
            id: None,
            cursor: 0,
            open_parts: 0,
            ended: None,
        }
    }

    fn wants(&self, row: &Row) -> bool {
        self.request.keys.contains(&row.key)
            && !(if row.tombstone {
                self.request.no_delete
            } else {
                self.request.no_put
            })
    }

    fn is_permitted(&self, point: &AuthVersion) -> bool {
        point
            .auth
            .may_watch(&self.caller, &self.request.keys)
            .is_ok()
    }

    /// Finds the next row that the watch must receive.
    fn next_expected_row(&mut self, oracle: &Oracle) -> Option<usize> {
        let rows = &oracle.model.rows;
        while let Some(row) = rows.get(self.cursor) {
            if row.revision.main >= self.next && self.wants(row) {
                return Some(self.cursor);
            }
            self.cursor += 1;
        }
        None
    }

    /// The revision after which the watch must end, because the caller lost the permission.
    fn revoked(&self, oracle: &Oracle, member: u64) -> Option<i64> {
        let after = oracle
            .auth_log
            .partition_point(|p| p.index <= self.requested_at);
        let points = &oracle.auth_log[after..];
        // A permission that was granted after the request and revoked again before the watch was
        // created does not count.
        let mut before = self.is_permitted(oracle.auth_at(self.requested_at));
        points.iter().enumerate().find_map(|(at, point)| {
            let now = self.is_permitted(point);
            // Only a change from permitted to denied is a revocation.
            if std::mem::replace(&mut before, now) <= now {
                return None;
            }
            // A snapshot can skip both the revocation and the next grant. Then the member notices
            // neither.
            let passed = oracle.snapshot_skips.iter().any(|(who, from, to)| {
                let next = points.get(at + 1);
                *who == member
                    && (*from + 1..=*to).contains(&point.index)
                    && next.is_some_and(|next| next.index <= *to)
            });
            (!passed).then_some(point.revision)
        })
    }

    /// Checks a delivery. `member` has applied all entries up to `applied`, and is compacted at
    /// `compacted`.
    pub(crate) fn take(
        &mut self,
        delivery: &Delivery,
        oracle: &mut Oracle,
        member: u64,
        applied: u64,
        compacted: i64,
    ) -> Result<(), String> {
        match &delivery.kind {
            DeliveryKind::Created => {
                self.id = Some(delivery.watch_id);
                if self.request.start == 0 {
                    self.next = delivery.revision + 1;
                }
                oracle.counters.watches += 1;
                Ok(())
            }
            DeliveryKind::Rejected { reason } => {
                let denied = oracle
                    .auth_log
                    .iter()
                    .any(|point| point.index <= applied && !self.is_permitted(point));
                if !denied || !reason.starts_with("rpc error") {
                    return Err(format!("was rejected: {reason}"));
                }
                self.ended = Some(WatchEnd::Denied);
                Ok(())
            }
            DeliveryKind::Canceled {
                compacted: mark,
                reason,
            } => self.canceled(*mark, &reason.to_string(), oracle, member, compacted),
            DeliveryKind::Events { events, fragment } => self.events(
                delivery.revision,
                events,
                *fragment,
                oracle,
                member,
                compacted,
            ),
            DeliveryKind::Progress => self.progress(delivery.revision, oracle),
        }
    }

    /// Checks that a cancellation has a cause: a compaction, a snapshot or a lost permission.
    /// `mark` is the compacted revision in the response, or 0.
    fn canceled(
        &mut self,
        mark: i64,
        reason: &str,
        oracle: &mut Oracle,
        member: u64,
        compacted: i64,
    ) -> Result<(), String> {
        if mark != 0 {
            if mark != compacted || self.next >= mark {
                return Err(format!(
                    "ended as compacted at {mark}, when it owed {} and the mark was {compacted}",
                    self.next
                ));
            }
            oracle.counters.watches_compacted += 1;
            self.ended = Some(WatchEnd::Compacted(mark));
            return Ok(());
        }
        if reason.contains("code = Unavailable") {
            // Expected only if a snapshot skipped changes of users and roles.
            let passed = oracle.snapshot_skips.iter().any(|(who, from, to)| {
                let changed = |point: &AuthVersion| (*from + 1..=*to).contains(&point.index);
                *who == member && *to > self.requested_at && oracle.auth_log.iter().any(changed)
            });
            if !passed {
                return Err(format!(
                    "ended though no snapshot passed over a change: {reason}"
                ));
            }
            self.ended = Some(WatchEnd::Unsure);
            return Ok(());
        }
        let denies =
            |point: &AuthVersion| point.index > self.requested_at && !self.is_permitted(point);
        if !oracle.auth_log.iter().any(denies) {
            return Err(format!("ended though nobody revoked it: {reason}"));
        }
        oracle.counters.watches_revoked += 1;
        self.ended = Some(WatchEnd::Denied);
        Ok(())
    }

    /// Checks that the events are exactly the next expected rows, and that the caller may see them.
    fn events(
        &mut self,
        revision: i64,
        events: &[Bytes],
        fragment: bool,
        oracle: &mut Oracle,
        member: u64,
        compacted: i64,
    ) -> Result<(), String> {
        let last = events.last().map_or(0, |event| main_revision(event));
        if events.is_empty() || revision < last {
            return Err(format!(
                "{} events up to {last} at {revision}",
                events.len()
            ));
        }
        if let Some(end) = self.revoked(oracle, member)
            && last > end
        {
            return Err(format!(
                "of {:?}, asked for at entry {}, got revision {last} after its end at {end}, jumps {:?}",
                self.caller, self.requested_at, oracle.snapshot_skips
            ));
        }
        for event in events {
            let main = main_revision(event);
            let Some(at) = self.next_expected_row(oracle) else {
                return Err(format!(
                    "got an event of revision {main} that was never written"
                ));
            };
            let row = &oracle.model.rows[at];
            let before = oracle
                .model
                .replaced_by(row)
                .filter(|_| self.request.previous);
            // The previous value may be missing if it was compacted.
            let plain = encode(row, None);
            if *event != encode(row, before) && !(*event == plain && main <= compacted) {
                let (main, sub) = (row.revision.main, row.revision.sub);
                let text = String::from_utf8_lossy(event).into_owned();
                let expected = String::from_utf8_lossy(&encode(row, before)).into_owned();
                return Err(format!(
                    "got {text:?} where {main}.{sub} was due: {expected:?}"
                ));
            }
            self.cursor += 1;
            oracle.counters.watch_events += 1;
        }
        self.open_parts = if fragment { self.open_parts + 1 } else { 0 };
        // Only a fragment may end in the middle of a revision.
        if !fragment {
            if let Some(at) = self.next_expected_row(oracle)
                && oracle.model.rows[at].revision.main == last
            {
                return Err(format!("got a part of revision {last}"));
            }
            self.next = last + 1;
        }
        Ok(())
    }

    /// Checks that no event up to the revision of a progress notification is outstanding.
    fn progress(&mut self, revision: i64, oracle: &Oracle) -> Result<(), String> {
        if let Some(at) = self.next_expected_row(oracle)
            && oracle.model.rows[at].revision.main <= revision
        {
            let expected = oracle.model.rows[at].revision.main;
            return Err(format!(
                "was told that {revision} is reached, but is owed {expected}"
            ));
        }
        Ok(())
    }

    /// Checks that the watch has received everything, when the cluster is stable.
    pub(crate) fn check_complete(&mut self, oracle: &Oracle, member: u64) -> Result<(), String> {
        if let Some(at) = self.next_expected_row(oracle) {
            return Err(format!("never got {:?}", oracle.model.rows[at].revision));
        }
        if let Some(end) = self.revoked(oracle, member) {
            return Err(format!(
                "of {:?}, asked for at entry {}, goes on after its end at {end}, jumps {:?}",
                self.caller, self.requested_at, oracle.snapshot_skips
            ));
        }
        Ok(())
    }
}

/// A watch request for a key range.
pub(crate) fn request(keys: KeyRange, start: i64) -> WatchRequest {
    WatchRequest {
        id: 0,
        keys,
        start,
        progress: false,
        no_put: false,
        no_delete: false,
        previous: false,
        fragment: false,
    }
}
