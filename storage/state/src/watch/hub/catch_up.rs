//! Catch-up: feeds watches that are behind from the store.
//!
//! A watch is behind if it starts in the past, if its stream was full, or if its events were
//! dropped from a queue. Each *round* reads a bounded part of the history once, for all watches
//! that need it. When a watch has reached the events in the inbox, fan-out serves it again.

use super::fan_out::{deliver, encoded_bytes, passes_filters, previous_row};
use super::shard::{CHANGE_NANOS, ROW_NANOS, Shard, VISIT_NANOS, Watch, WatchState};
use crate::request::response::Refusal;
use crate::watch::permission::UNREADABLE;
use crate::watch::{CancelReason, EncodeEvent, History};
use bytes::Bytes;
use holdfast_storage::{Row, TenantId};
use std::collections::hash_map::{Entry, HashMap};

/// Maximum distinct revisions in one catch-up response (etcd's limit).
const CATCH_UP_REVISIONS: usize = 1000;
/// Maximum bytes of rows read in one catch-up round: limits its memory and the size of its
/// responses.
const CATCH_UP_BYTES: usize = 2 << 20;
/// Maximum bytes of events encoded in one catch-up round, for all its watches: with previous rows,
/// events are longer than their own rows.
const ROUND_BYTES: usize = 8 * CATCH_UP_BYTES;
/// Maximum comparisons of a row with a watch in one round: some milliseconds.
const ROUND_VISITS: u64 = 1 << 19;
/// Maximum watches served by one catch-up round (etcd's limit).
const CATCH_UP_WATCHES: usize = 512;

impl Shard {
    /// One round: serves the watch that has waited longest, and those that need the same part of
    /// the history.
    pub(super) fn catch_up(&mut self) {
        let (tenant, readable) = (self.tenant, self.readable);
        let (from, chosen) = self.choose_watches();
        let read = read_history(&*self.history, tenant, from, readable);
        let compacted = self.history.compacted(tenant);
        let (rows, through) = match read {
            Ok(read) => read,
            Err(error) => {
                // Clients reconnect and miss no events.
                tracing::error!(%error, "cannot read history for watches");
                for index in chosen {
                    self.end(index, 0, 0, UNREADABLE);
                }
                return;
            }
        };
        // Events after this revision come from the inbox, so a watch that passes it has caught up.
        let fed_after = self.fanned_out.max(self.gap_end);
        self.rows_read += rows.len() as u64;
        self.cost += rows.len() as u64 * ROW_NANOS;
        let mut round = CatchUpRound {
            rows: &rows,
            tenant,
            encoded: HashMap::new(),
            bytes: 0,
            visits: 0,
            delivery_bytes_max: self.delivery_bytes_max(),
        };
        for index in chosen {
            let Some(watch) = self.watches.get_mut(index) else {
                continue;
            };
            if watch.next < compacted {
                self.end(index, 0, compacted, CancelReason::Final(String::new()));
                continue;
            }
            if !watch.sink.has_room() {
                watch.state = WatchState::Stalled;
                continue;
            }
            let is_beyond = through < watch.next && watch.next <= fed_after;
            if is_beyond || round.bytes >= ROUND_BYTES || round.visits >= ROUND_VISITS {
                // The rows that were read end before the watch's position, or other watches have
                // used up the limit of this round. The watch keeps its turn.
                self.behind.insert((watch.next, index));
                self.turns.insert((watch.turn, index));
                continue;
            }
            // Do not encode a response again for which the stream still has no room.
            if watch.blocked_bytes > 0 && !watch.sink.has_room_for(watch.blocked_bytes) {
                watch.state = WatchState::Stalled;
                continue;
            }
            let Ok((events, through)) = round.events(watch, through, &*self.history, self.encode)
            else {
                self.end(index, 0, 0, UNREADABLE);
                continue;
            };
            self.cost += CHANGE_NANOS + events.len() as u64 * VISIT_NANOS;
            let bytes = encoded_bytes(&events);
            if bytes > round.delivery_bytes_max {
                self.end_too_long(index, through);
                continue;
            }
            if !watch.sink.has_room_for(bytes) {
                watch.state = WatchState::Stalled;
                watch.blocked_bytes = bytes;
                continue;
            }
            watch.blocked_bytes = 0;
            watch.next = watch.next.max(through + 1);
            if !events.is_empty() {
                deliver(watch, events, readable, self.limits.fragment_bytes);
            }
            // Later events are still in the inbox.
            if watch.next > fed_after {
                watch.state = WatchState::Current;
            } else {
                let next = watch.next;
                self.fall_behind(index, next);
            }
        }
        self.cost += round.visits * VISIT_NANOS / 4;
    }

    /// Takes the watches for a round out of the queue. Also returns the first revision they need.
    fn choose_watches(&mut self) -> (i64, Vec<u32>) {
        let Some((_, first)) = self.turns.first() else {
            return (i64::MAX, Vec::new());
        };
        let from = self
            .watches
            .get(*first)
            .map_or(i64::MIN, |watch| watch.next);
        let taken: Vec<(i64, u32)> = self
            .behind
            .range((from, *first)..)
            .take(CATCH_UP_WATCHES)
            .copied()
            .collect();
        let mut chosen: Vec<u32> = Vec::with_capacity(taken.len());
        for behind in taken {
            let index = behind.1;
            self.behind.remove(&behind);
            if let Some(watch) = self.watches.get(index) {
                self.turns.remove(&(watch.turn, index));
            }
            chosen.push(index);
        }
        (from, chosen)
    }
}

/// The rows that one round has read, and their encoded events.
struct CatchUpRound<'a> {
    rows: &'a [Row],
    tenant: TenantId,
    /// By the row's position, and whether with the previous row.
    encoded: HashMap<(usize, bool), Bytes>,
    bytes: usize,
    visits: u64,
    delivery_bytes_max: usize,
}

impl CatchUpRound<'_> {
    /// The events that a watch lacks, and the last revision up to which they are complete. That is
    /// at most `through`, and lower if previous rows make the response long.
    fn events(
        &mut self,
        watch: &Watch,
        through: i64,
        history: &dyn History,
        encode: EncodeEvent,
    ) -> Result<(Vec<Bytes>, i64), Refusal> {
        let (previous, max_bytes) = (watch.request.previous, self.delivery_bytes_max);
        let first = self
            .rows
            .partition_point(|row| row.revision.main < watch.next);
        let mut events = Vec::new();
        // `earlier` counts the events whose revision is below `last`.
        let (mut bytes, mut last, mut earlier) = (0, watch.next, 0);
        for (at, row) in self.rows.iter().enumerate().skip(first) {
            self.visits += 1;
            if row.revision.main > last {
                if bytes >= CATCH_UP_BYTES {
                    return Ok((events, last));
                }
                (last, earlier) = (row.revision.main, events.len());
            }
            if !watch.request.keys.contains(&row.key) || !passes_filters(&watch.request, row) {
                continue;
            }
            let event = match self.encoded.entry((at, previous)) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => {
                    let replaced = previous.then(|| previous_row(history, self.tenant, row));
                    let event = encode(row, replaced.transpose()?.flatten().as_ref());
                    self.bytes += event.len();
                    unknown.insert(event)
                }
            };
            bytes += event.len();
            events.push(event.clone());
            // The response is too long. Leave the last revision for the next round. If it is the
            // only one, the caller ends the watch.
            if bytes > max_bytes && earlier > 0 {
                events.truncate(earlier);
                return Ok((events, last - 1));
            } else if bytes > max_bytes {
                return Ok((events, last));
            }
        }
        Ok((events, through))
    }
}

/// Reads whole transactions from `from` on. Returns them, and the last revision up to which they
/// are complete.
fn read_history(
    history: &dyn History,
    tenant: TenantId,
    from: i64,
    readable: i64,
) -> Result<(Vec<Row>, i64), String> {
    if from > readable {
        return Ok((Vec::new(), readable));
    }
    // A scan begins by sorting all staged rows of its range, however few of them are read.
    let near = readable.min(from.saturating_add(CATCH_UP_REVISIONS as i64 - 1));
    match scan(history, tenant, from, near)? {
        // After an import, any number of revisions may have no rows.
        (rows, _) if rows.is_empty() && near < readable => scan(history, tenant, from, readable),
        read => Ok(read),
    }
}

/// Like [`read_history`], but scans the whole range of revisions, however long that takes.
fn scan(
    history: &dyn History,
    tenant: TenantId,
    from: i64,
    readable: i64,
) -> Result<(Vec<Row>, i64), String> {
    let mut rows: Vec<Row> = Vec::new();
    let (mut bytes, mut revisions, mut cut) = (0usize, 0usize, false);
    history.scan(tenant, from, readable, &mut |row| {
        let is_new = rows
            .last()
            .is_none_or(|last| last.revision.main != row.revision.main);
        if is_new {
            if revisions >= CATCH_UP_REVISIONS || bytes >= CATCH_UP_BYTES {
                cut = true;
                return false;
            }
            revisions += 1;
        }
        bytes += size_of::<Row>() + row.key.len() + row.value.len();
        rows.push(row);
        true
    })?;
    let through = match rows.last() {
        Some(last) if cut => last.revision.main,
        _ => readable,
    };
    Ok((rows, through))
}
