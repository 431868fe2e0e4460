//! One round of catch-up: reads a part of the history once, and collects the events of each watch.
//!
//! No row is kept, because one revision can have millions. So a round's memory is that of its
//! responses: [`ROUND_BYTES`], and one response that may be as long as its account permits.

use super::fan_out::{passes_filters, previous_row};
use super::shard::{ROW_NANOS, Shard, VISIT_NANOS, Watch};
use crate::watch::intervals::Intervals;
use crate::watch::{WatchRequest, memory_of_event};
use bytes::Bytes;
use holdfast_storage::Row;
use holdfast_storage::mvcc::Changes;
use std::ops::ControlFlow;

/// Maximum distinct revisions in one response (etcd's limit).
const REVISIONS_MAX: i64 = 1000;
/// No further revision is read after this many bytes of rows, or added to so long a response.
const BYTES_MAX: usize = 2 << 20;
/// Maximum memory of the events of all watches: with previous rows, events are longer than their
/// own rows.
const ROUND_BYTES: usize = 8 * BYTES_MAX;
/// No further revision is read after this many matches of a row with a watch: some milliseconds.
const VISITS_MAX: u64 = 1 << 18;
/// What a search for changes in the index counts for.
const SEARCH_VISITS: u64 = 1 << 12;

/// What a round has found for a watch.
pub(super) enum Outcome {
    /// All its events up to a revision, which may be below its position.
    Events(Vec<Bytes>, i64),
    /// The events of this revision exceed the memory that its account can ever have.
    TooLong(i64),
    /// A row cannot be read.
    Unreadable,
}

/// What a round has read and found.
pub(super) struct Round {
    /// One for each watch, in their order.
    pub(super) outcomes: Vec<Outcome>,
    pub(super) rows: u64,
    /// Estimated nanoseconds.
    pub(super) cost: u64,
}

impl Shard {
    /// Reads from the lowest position of these watches. If their events take too much memory, the
    /// first ones are preferred.
    pub(super) fn read_round(&self, watches: &[&Watch]) -> Round {
        let mut reader = Reader::new(self, watches);
        let from = watches.iter().map(|watch| watch.next).min();
        let through = match reader.read(from.unwrap_or(i64::MAX)) {
            Ok(through) => Some(through),
            Err(error) => {
                // Clients reconnect and miss no events.
                tracing::error!(%error, "cannot read history for watches");
                None
            }
        };
        let outcome = |response: Response| match (response.outcome, through) {
            (Some(outcome), _) => outcome,
            (None, Some(through)) => Outcome::Events(response.events, through),
            (None, None) => Outcome::Unreadable,
        };
        Round {
            outcomes: reader.responses.into_iter().map(outcome).collect(),
            rows: reader.rows,
            cost: reader.rows * ROW_NANOS + reader.visits * VISIT_NANOS,
        }
    }
}

/// The events of one watch so far.
struct Response<'a> {
    request: &'a WatchRequest,
    next: i64,
    events: Vec<Bytes>,
    /// The memory of `events`.
    bytes: usize,
    /// The revision of the last event, and the number of events before that revision.
    last: (i64, usize),
    /// Once this is set, the response takes no further events.
    outcome: Option<Outcome>,
}

impl Response<'_> {
    /// Leaves this revision to another round. Returns the number of events that it drops.
    fn end_before(&mut self, main: i64) -> usize {
        let (mut events, (last, earlier)) = (std::mem::take(&mut self.events), self.last);
        let count = events.len();
        if last == main {
            events.truncate(earlier);
            events.shrink_to_fit();
        }
        let dropped = count - events.len();
        self.outcome = Some(Outcome::Events(events, main - 1));
        dropped
    }

    fn fail(&mut self, outcome: Outcome) {
        (self.events, self.outcome) = (Vec::new(), Some(outcome));
    }

    fn push(&mut self, event: Bytes, main: i64, max_bytes: usize) {
        if self.last.0 != main {
            self.last = (main, self.events.len());
        }
        self.bytes += memory_of_event(&event);
        self.events.push(event);
        match (self.bytes > max_bytes, self.last) {
            (false, _) => {}
            (true, (_, 0)) => self.fail(Outcome::TooLong(main)),
            (true, _) => drop(self.end_before(main)),
        }
    }
}

struct Reader<'a> {
    shard: &'a Shard,
    responses: Vec<Response<'a>>,
    /// The keys of the responses that have no outcome yet, with their positions.
    open: Intervals,
    open_count: usize,
    delivery_bytes_max: usize,
    /// The revision of the last row, and the number of revisions up to it.
    main: i64,
    revisions: i64,
    rows: u64,
    row_bytes: usize,
    visits: u64,
    /// The memory of all responses, which share their encoded events.
    bytes: usize,
}

impl<'a> Reader<'a> {
    fn new(shard: &'a Shard, watches: &[&'a Watch]) -> Reader<'a> {
        let mut open = Intervals::default();
        for (at, watch) in (0..).zip(watches) {
            open.insert(&watch.request.keys, at);
        }
        let response = |watch: &&'a Watch| Response {
            request: &watch.request,
            next: watch.next,
            events: Vec::new(),
            bytes: 0,
            last: (0, 0),
            outcome: None,
        };
        Reader {
            shard,
            responses: watches.iter().map(response).collect(),
            open,
            open_count: watches.len(),
            delivery_bytes_max: shard.delivery_bytes_max(),
            main: 0,
            revisions: 0,
            rows: 0,
            row_bytes: 0,
            visits: 0,
            bytes: 0,
        }
    }

    /// Returns the revision up to which the responses without an outcome are complete.
    fn read(&mut self, from: i64) -> Result<i64, String> {
        let readable = self.shard.readable;
        if from > readable {
            return Ok(readable);
        }
        // A scan begins by sorting all staged rows of its range, however few of them are read.
        let near = readable.min(from.saturating_add(REVISIONS_MAX - 1));
        if near < readable {
            let keys = Vec::from_iter(self.responses.iter().map(|it| &it.request.keys));
            let changes = self
                .shard
                .history
                .changes(self.shard.tenant, &keys, from, readable);
            self.visits += SEARCH_VISITS;
            // Where the changes are dense, a scan gets as far, and is cheaper.
            if let Some(changes) = changes.filter(|changes| changes.through > near) {
                return self.read_changes(changes);
            }
        }
        let through = self.scan(from, near)?;
        // After an import, any number of revisions may have no rows.
        if self.rows == 0 && near < readable {
            return self.scan(from, readable);
        }
        Ok(through)
    }

    fn scan(&mut self, from: i64, mut through: i64) -> Result<i64, String> {
        let shard = self.shard;
        shard
            .history
            .scan(shard.tenant, from, through, &mut |row| {
                self.visit(&row, &mut through)
            })?;
        Ok(through)
    }

    fn read_changes(&mut self, changes: Changes) -> Result<i64, String> {
        let (history, tenant) = (&self.shard.history, self.shard.tenant);
        let mut through = changes.through;
        for revision in changes.revisions {
            match history.row(tenant, revision).map_err(|it| it.to_string())? {
                Some(row) if self.visit(&row, &mut through) => {}
                Some(_) => break,
                // The watches that need this row end after the round.
                None if revision.main < history.compacted(tenant) => {}
                None => return Err(format!("a row of revision {} is missing", revision.main)),
            }
        }
        Ok(through)
    }

    /// Returns whether the round goes on. If it ends before this row, `through` is lowered.
    fn visit(&mut self, row: &Row, through: &mut i64) -> bool {
        if row.revision.main != self.main {
            if self.is_full() {
                *through = self.main;
                return false;
            }
            (self.main, self.revisions) = (row.revision.main, self.revisions + 1);
        }
        self.add(row);
        if self.bytes > ROUND_BYTES {
            self.postpone_half();
        }
        self.open_count > 0
    }

    fn is_full(&self) -> bool {
        self.revisions >= REVISIONS_MAX
            || self.row_bytes >= BYTES_MAX
            || self.bytes >= ROUND_BYTES
            || self.visits >= VISITS_MAX
    }

    fn add(&mut self, row: &Row) {
        self.rows += 1;
        self.row_bytes += size_of::<Row>() + row.key.len() + row.value.len();
        let (shard, main) = (self.shard, self.main);
        // The event without and with the previous row.
        let (mut encoded, mut ended) = ([None, None], Vec::new());
        let _ = self.open.stab(&row.key, &mut |at| {
            self.visits += 1;
            let response = &mut self.responses[at as usize];
            if main < response.next || !passes_filters(response.request, row) {
                return ControlFlow::Continue(());
            }
            if response.bytes >= BYTES_MAX && response.last.0 < main {
                response.end_before(main);
            } else {
                let previous = response.request.previous;
                let event = encoded[usize::from(previous)].get_or_insert_with(|| {
                    let event = encode(shard, row, previous)?;
                    self.bytes += memory_of_event(&event);
                    Some(event)
                });
                self.bytes += size_of::<Bytes>();
                match event {
                    Some(event) => response.push(event.clone(), main, self.delivery_bytes_max),
                    None => response.fail(Outcome::Unreadable),
                }
            }
            if response.outcome.is_some() {
                ended.push(at as usize);
            }
            ControlFlow::Continue(())
        });
        for at in ended {
            self.close(at);
        }
    }

    /// Leaves the current revision to another round for the later half of the open responses.
    fn postpone_half(&mut self) {
        if self.open_count < 2 {
            return;
        }
        let open = (0..self.responses.len()).filter(|at| self.responses[*at].outcome.is_none());
        for at in Vec::from_iter(open.skip(self.open_count / 2)) {
            self.bytes -= self.responses[at].end_before(self.main) * size_of::<Bytes>();
            self.close(at);
        }
    }

    fn close(&mut self, at: usize) {
        self.open
            .remove(&self.responses[at].request.keys, at as u32);
        self.open_count -= 1;
    }
}

/// `None` if the previous row cannot be read.
fn encode(shard: &Shard, row: &Row, with_previous: bool) -> Option<Bytes> {
    let previous = with_previous.then(|| previous_row(&*shard.history, shard.tenant, row));
    let previous = previous.transpose().ok()?.flatten();
    Some((shard.encode)(row, previous.as_ref()))
}
