//! Buffers for records: one per worker, so that workers do not contend for a lock.
//!
//! The collector thread drains each buffer every few milliseconds. A full buffer drops and counts
//! ordinary records. Protected records (see the module `shares`) may exceed the limit: each class
//! has a *reserve* of half the limit.

use parking_lot::Mutex;
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use crate::{
    Delivery, OutcomeClass, Plan,
    block::{Block, Durability, NotRecorded, OnRecorded, RecordWaiter},
    folds::FoldTable,
    line,
    record::{End, Record},
    shares::{FairShares, ProtectedClass},
    timestamp_formatter::TimestampFormatter,
    wake_signal::WakeSignal,
};

/// Size at which the collector is woken at once, so that the buffer does not grow until the next
/// round.
const WAKE_COLLECTOR_BYTES: usize = 256 << 10;

/// Writes records to the audit log. Each thread should have its own: sharing one is safe, but
/// causes lock contention.
#[derive(Debug)]
pub struct Writer {
    buffer: Arc<WriterBuffer>,
}

impl Writer {
    pub(crate) fn new(buffer: Arc<WriterBuffer>) -> Self {
        Self { buffer }
    }

    /// Records that a request arrived, and reports through `on_recorded` whether a sink wrote the
    /// record. If [`Plan::is_strict`] is false, it reports success without a record.
    pub fn begin(&self, plan: &Plan, record: &Record<'_>, on_recorded: OnRecorded) {
        self.buffer
            .begin(plan, record, Durability::Write, on_recorded);
    }

    /// Writes a begin record for a call that has written keys and may now block, such as
    /// `Lock/Lock`, unless a strict rule has written one. The end record is not enough: it may come
    /// days later, as a denial, or never. The call does not wait for this record.
    pub fn begin_waiting(&self, plan: &Plan, record: &Record<'_>) {
        if plan.strict_begin_level(record.keys).is_none()
            && let Some((level, _)) = plan.end_level_and_delivery(record.keys, OutcomeClass::Ok)
        {
            let state = &mut *self.buffer.state.lock();
            let start = state.block.lines.len();
            if state.is_closed || start >= self.buffer.limit_bytes {
                state.block.lost += 1;
                return;
            }
            let (out, formatter) = (&mut state.block.lines, &mut state.timestamp_formatter);
            line::request(out, formatter, plan, level, record, None);
            state.block.count_record(start, None, None);
        }
    }

    /// Like [`Writer::begin`], for a change of access. It needs no strict rule, and a file is
    /// synced before `on_recorded` is called.
    pub fn begin_change(&self, plan: &Plan, record: &Record<'_>, on_recorded: OnRecorded) {
        self.buffer
            .begin(plan, record, Durability::Sync, on_recorded);
    }

    /// Records how a request ended, if a rule requires it. Never blocks or fails: if the buffer is
    /// full, the record is dropped and counted.
    pub fn end(&self, plan: &Plan, record: &Record<'_>, end: &End<'_>) {
        self.buffer.end(plan, record, end, false);
    }

    /// Like [`Writer::end`], for administration that the caller was permitted to request. Floods of
    /// other records do not displace it.
    pub fn end_administration(&self, plan: &Plan, record: &Record<'_>, end: &End<'_>) {
        self.buffer.end(plan, record, end, true);
    }
}

/// Lines that wait for the collector.
#[derive(Debug)]
pub(crate) struct WriterBuffer {
    state: Mutex<BufferState>,
    limit_bytes: usize,
    /// The collector's count of requests that were refused for lack of a record.
    refused: Arc<AtomicU64>,
    wake_signal: Arc<WakeSignal>,
}

#[derive(Debug, Default)]
struct BufferState {
    block: Block,
    /// The bytes that each class of protected records has used beyond the buffer's limit.
    reserves: [FairShares; ProtectedClass::COUNT],
    /// Repetitions of records that are being counted (see the module `folds`); `None` if that is
    /// off.
    folds: Option<FoldTable>,
    timestamp_formatter: TimestampFormatter,
    is_closed: bool,
}

impl WriterBuffer {
    pub(crate) fn new(
        limit_bytes: usize,
        refused: Arc<AtomicU64>,
        wake_signal: Arc<WakeSignal>,
    ) -> Self {
        Self {
            state: Mutex::default(),
            limit_bytes,
            refused,
            wake_signal,
        }
    }

    /// Holds repeated records back from now on, until [`WriterBuffer::release_folds`].
    pub(crate) fn enable_folding(&self) {
        self.state.lock().folds = Some(FoldTable::new());
    }

    pub(crate) fn release_folds(&self) {
        let state = &mut *self.state.lock();
        if let Some(folds) = &mut state.folds {
            folds.release(&mut state.block);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.block.is_empty() && state.folds.as_ref().is_none_or(FoldTable::is_empty)
    }

    /// Charges the last line, which begins at `start`, to the reserve of its class. Returns `false`
    /// if it does not fit.
    fn try_charge_reserve(
        &self,
        state: &mut BufferState,
        start: usize,
        class: ProtectedClass,
        plan: &Plan,
    ) -> bool {
        let bytes = state.block.lines.len() - start;
        state.reserves[class as usize].admit(plan.account(), bytes, self.limit_bytes as u64 / 2)
    }

    /// Buffers a begin record if the rules require one. Calls `on_recorded` once the record has
    /// reached `durability`, or cannot reach it.
    fn begin(
        &self,
        plan: &Plan,
        record: &Record<'_>,
        durability: Durability,
        on_recorded: OnRecorded,
    ) {
        let (level, class) = match durability {
            Durability::Write => (plan.strict_begin_level(record.keys), ProtectedClass::Strict),
            Durability::Sync => (
                plan.change_begin_level(record.keys),
                ProtectedClass::Administration,
            ),
        };
        let Some(level) = level else {
            return on_recorded(Ok(()));
        };
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let (out, formatter) = (&mut state.block.lines, &mut state.timestamp_formatter);
        let start = out.len();
        line::request(out, formatter, plan, level, record, None);
        // The line was formatted first to learn its size. After a refusal, it is removed again.
        let refusal = if state.is_closed {
            NotRecorded::Stopped
        } else if start >= self.limit_bytes && !self.try_charge_reserve(state, start, class, plan) {
            NotRecorded::Full
        } else {
            let refused = Arc::clone(&self.refused);
            let waiter = Arc::new(RecordWaiter::new(
                durability,
                Box::new(move |result| {
                    refused.fetch_add(u64::from(result.is_err()), Ordering::Relaxed);
                    on_recorded(result);
                }),
            ));
            let protection = Some((class, plan.account()));
            state.block.count_record(start, protection, Some(waiter));
            drop(guard);
            return self.wake_signal.wake();
        };
        state.block.lines.truncate(start);
        drop(guard);
        self.refused.fetch_add(1, Ordering::Relaxed);
        on_recorded(Err(refusal));
    }

    fn end(&self, plan: &Plan, record: &Record<'_>, end: &End<'_>, is_administration: bool) {
        let Some((level, delivery)) = plan.end_level_and_delivery(record.keys, end.outcome.class())
        else {
            return;
        };
        let is_strict = delivery == Delivery::Strict;
        let class = match end.outcome.class() {
            OutcomeClass::Denied => Some(ProtectedClass::Denied),
            _ if is_administration => Some(ProtectedClass::Administration),
            _ => is_strict.then_some(ProtectedClass::Strict),
        };
        // End records of strict requests may use twice the limit, since their begin was accepted.
        let limit = self.limit_bytes.saturating_mul(1 + usize::from(is_strict));
        let mut guard = self.state.lock();
        let state = &mut *guard;
        if state.is_closed {
            state.block.lost += 1;
            return;
        }
        let (out, formatter) = (&mut state.block.lines, &mut state.timestamp_formatter);
        let start = out.len();
        let compared_range = line::request(out, formatter, plan, level, record, Some(end));
        // Fold only ordinary and denied records. Records of administration must keep their order,
        // and the end record of a strict request must keep the id of its begin record.
        if matches!(class, None | Some(ProtectedClass::Denied))
            && plan.strict_begin_level(record.keys).is_none()
            && let Some(folds) = &mut state.folds
            && let Some(compared_range) = compared_range
            && folds.try_fold(plan, &out[start..], compared_range, class, record.time)
        {
            return out.truncate(start);
        }
        // A full buffer takes only protected records that fit into their reserve.
        if start >= limit
            && !class.is_some_and(|class| self.try_charge_reserve(state, start, class, plan))
        {
            state.block.lines.truncate(start);
            state.block.lost += 1;
            return;
        }
        let protection = class.map(|class| (class, plan.account()));
        state.block.count_record(start, protection, None);
        if start < WAKE_COLLECTOR_BYTES && state.block.lines.len() >= WAKE_COLLECTOR_BYTES {
            drop(guard);
            self.wake_signal.wake();
        }
    }

    /// Adds a line about the log itself, which does not count as a record.
    pub(crate) fn push_line(&self, line: &[u8]) {
        let mut state = self.state.lock();
        if !state.is_closed {
            state.block.lines.extend_from_slice(line);
        }
    }

    /// Drains the buffer. `spare`, which must be empty, becomes the new buffer for lines.
    pub(crate) fn drain(&self, spare: Vec<u8>) -> Block {
        let mut state = self.state.lock();
        state.reserves = Default::default();
        let next = Block {
            lines: spare,
            ..Block::default()
        };
        std::mem::replace(&mut state.block, next)
    }

    /// Makes the buffer refuse all further records.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
    }

    /// Buffered bytes, and the records and losses not yet collected.
    pub(crate) fn pending_counts(&self) -> (usize, u64, u64) {
        let block = &self.state.lock().block;
        (block.lines.len(), block.records, block.lost)
    }
}
