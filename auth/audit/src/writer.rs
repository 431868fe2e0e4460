//! Buffers for records: one per worker, so that workers do not contend for a lock.

use parking_lot::Mutex;
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use crate::{
    Delivery, OutcomeClass, Plan,
    block::{Block, NotTaken, OnTaken, Ticket},
    folds::Folds,
    line,
    record::{End, Record},
    shares::{Class, Shares},
    timestamp_formatter::TimestampFormatter,
    wake_signal::WakeSignal,
};

/// Size at which the collector is woken at once, so that the buffer does not grow until the next
/// round.
const ALERT_BYTES: usize = 256 << 10;

/// Writes records to the audit log. Each thread should have its own: sharing one is safe, but
/// causes lock contention.
#[derive(Debug)]
pub struct Writer {
    buffer: Option<Arc<Buffer>>,
}

impl Writer {
    pub(crate) fn new(buffer: Option<Arc<Buffer>>) -> Self {
        Self { buffer }
    }

    /// Records that a request arrived, and reports through `on_taken` whether a sink wrote the
    /// record. If [`Plan::is_strict`] is false, it reports success without a record.
    pub fn begin(&self, plan: &Plan, record: &Record<'_>, on_taken: OnTaken) {
        match &self.buffer {
            Some(buffer) => buffer.begin(plan, record, on_taken),
            None => on_taken(Ok(())),
        }
    }

    /// Records how a request ended, if a rule requires it. Never blocks or fails: if the buffer is
    /// full, the record is dropped and counted.
    pub fn end(&self, plan: &Plan, record: &Record<'_>, end: &End<'_>) {
        if let Some(buffer) = &self.buffer {
            buffer.end(plan, record, end, false);
        }
    }

    /// Like [`Writer::end`], for administration that the caller was permitted to request. Floods of
    /// other records do not displace it.
    pub fn end_administration(&self, plan: &Plan, record: &Record<'_>, end: &End<'_>) {
        if let Some(buffer) = &self.buffer {
            buffer.end(plan, record, end, true);
        }
    }
}

/// Lines that wait for the collector.
#[derive(Debug)]
pub(crate) struct Buffer {
    waiting: Mutex<Waiting>,
    limit_bytes: usize,
    refused: Arc<AtomicU64>,
    wake_signal: Arc<WakeSignal>,
}

#[derive(Debug, Default)]
struct Waiting {
    block: Block,
    /// What each class has used beyond the limit.
    reserves: [Shares; Class::ALL.len()],
    folds: Option<Folds>,
    timestamp_formatter: TimestampFormatter,
    is_closed: bool,
}

impl Buffer {
    pub(crate) fn new(
        limit_bytes: usize,
        refused: Arc<AtomicU64>,
        wake_signal: Arc<WakeSignal>,
    ) -> Self {
        Self {
            waiting: Mutex::default(),
            limit_bytes,
            refused,
            wake_signal,
        }
    }

    /// Holds repeated records back from now on, until [`Buffer::release_folds`].
    pub(crate) fn enable_folding(&self) {
        self.waiting.lock().folds = Some(Folds::new());
    }

    pub(crate) fn release_folds(&self) {
        let waiting = &mut *self.waiting.lock();
        if let Some(folds) = &mut waiting.folds {
            folds.release(&mut waiting.block);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        let waiting = self.waiting.lock();
        waiting.block.is_empty() && waiting.folds.as_ref().is_none_or(Folds::is_empty)
    }

    /// Whether the last line, which begins at `start`, fits into the reserve of its class.
    fn reserve(&self, waiting: &mut Waiting, start: usize, class: Class, plan: &Plan) -> bool {
        let bytes = waiting.block.lines.len() - start;
        waiting.reserves[class as usize].admit(plan.account(), bytes, self.limit_bytes as u64 / 2)
    }

    pub(crate) fn begin(&self, plan: &Plan, record: &Record<'_>, on_taken: OnTaken) {
        let Some(level) = plan.at_begin(record.keys) else {
            return on_taken(Ok(()));
        };
        let mut guard = self.waiting.lock();
        let waiting = &mut *guard;
        let (out, formatter) = (&mut waiting.block.lines, &mut waiting.timestamp_formatter);
        let start = out.len();
        line::request(out, formatter, plan, level, record, None);
        let refusal = if waiting.is_closed {
            NotTaken::Stopped
        } else if start >= self.limit_bytes && !self.reserve(waiting, start, Class::Strict, plan) {
            NotTaken::Full
        } else {
            let refused = Arc::clone(&self.refused);
            let ticket = Arc::new(Ticket::new(Box::new(move |result| {
                refused.fetch_add(u64::from(result.is_err()), Ordering::Relaxed);
                on_taken(result);
            })));
            let protection = Some((Class::Strict, plan.account()));
            waiting.block.count_record(start, protection, Some(ticket));
            drop(guard);
            return self.wake_signal.ring();
        };
        waiting.block.lines.truncate(start);
        drop(guard);
        self.refused.fetch_add(1, Ordering::Relaxed);
        on_taken(Err(refusal));
    }

    fn end(&self, plan: &Plan, record: &Record<'_>, end: &End<'_>, is_administration: bool) {
        let Some((level, delivery)) = plan.at_end(record.keys, end.outcome.class()) else {
            return;
        };
        let is_strict = delivery == Delivery::Strict;
        let class = match end.outcome.class() {
            OutcomeClass::Denied => Some(Class::Denied),
            _ if is_administration => Some(Class::Administration),
            _ => is_strict.then_some(Class::Strict),
        };
        // End records of strict requests may use twice the limit, since their begin was accepted.
        let limit = self.limit_bytes.saturating_mul(1 + usize::from(is_strict));
        let mut guard = self.waiting.lock();
        let waiting = &mut *guard;
        if waiting.is_closed {
            waiting.block.lost += 1;
            return;
        }
        let (out, formatter) = (&mut waiting.block.lines, &mut waiting.timestamp_formatter);
        let start = out.len();
        let fields = line::request(out, formatter, plan, level, record, Some(end));
        // The order of administration matters, and a strict record needs the id of its begin.
        if matches!(class, None | Some(Class::Denied))
            && plan.at_begin(record.keys).is_none()
            && let Some(folds) = &mut waiting.folds
            && folds.absorb(plan, &out[start..], fields, class, record.time)
        {
            return out.truncate(start);
        }
        if start >= limit && !class.is_some_and(|class| self.reserve(waiting, start, class, plan)) {
            waiting.block.lines.truncate(start);
            waiting.block.lost += 1;
            return;
        }
        let protection = class.map(|class| (class, plan.account()));
        waiting.block.count_record(start, protection, None);
        if start < ALERT_BYTES && waiting.block.lines.len() >= ALERT_BYTES {
            drop(guard);
            self.wake_signal.ring();
        }
    }

    /// Adds a line about the log itself, which does not count as a record.
    pub(crate) fn push_line(&self, line: &[u8]) {
        let mut waiting = self.waiting.lock();
        if !waiting.is_closed {
            waiting.block.lines.extend_from_slice(line);
        }
    }

    /// Drains the buffer. `spare`, which must be empty, becomes the new buffer for lines.
    pub(crate) fn take(&self, spare: Vec<u8>) -> Block {
        let mut waiting = self.waiting.lock();
        waiting.reserves = Default::default();
        let next = Block {
            lines: spare,
            ..Block::default()
        };
        std::mem::replace(&mut waiting.block, next)
    }

    /// Makes the buffer refuse all further records.
    pub(crate) fn close(&self) {
        self.waiting.lock().is_closed = true;
    }

    /// Buffered bytes, and the records and losses not yet collected.
    pub(crate) fn figures(&self) -> (usize, u64, u64) {
        let block = &self.waiting.lock().block;
        (block.lines.len(), block.records, block.lost)
    }
}
