//! The collector: a thread that moves lines from the writers to the sinks. It does no I/O, so a
//! slow sink cannot block it.
//!
//! In each *round*, the collector drains all writers' buffers into one block, queues the block for
//! every sink, and enforces the deadlines of queued blocks and waiting requests.

use parking_lot::Mutex;
use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use crate::{
    block::{Block, Durability, NotRecorded, RecordWaiter, SYNC_DEADLINE_FACTOR},
    sink::SinkHandle,
    stats::Stats,
    wake_signal::WakeSignal,
    writer::WriterBuffer,
};

/// Time between rounds while records arrive or requests wait.
const BUSY_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum time between rounds when idle.
const IDLE_INTERVAL_MAX: Duration = Duration::from_millis(160);
/// Buffers larger than this are freed instead of reused.
const REUSED_BUFFER_BYTES_MAX: usize = 1 << 20;

/// State shared between the collector, the writers and the auditor.
#[derive(Debug)]
pub(crate) struct Collector {
    pub(crate) wake_signal: Arc<WakeSignal>,
    pub(crate) buffers: Mutex<Vec<Arc<WriterBuffer>>>,
    /// Lines about the log itself.
    pub(crate) event_buffer: Arc<WriterBuffer>,
    pub(crate) sinks: Mutex<Vec<Arc<SinkHandle>>>,
    pub(crate) deadline: Mutex<Duration>,
    /// The number of requests that were refused because their record was not written.
    pub(crate) refused: Arc<AtomicU64>,
    pub(crate) is_stopped: AtomicBool,
    records: AtomicU64,
    lost: AtomicU64,
    writer_limit_bytes: usize,
    fold_interval: Option<Duration>,
}

impl Collector {
    pub(crate) fn new(
        writer_limit_bytes: usize,
        deadline: Duration,
        fold_interval: Option<Duration>,
    ) -> Self {
        let wake_signal = Arc::new(WakeSignal::default());
        let refused = Arc::new(AtomicU64::new(0));
        let event_buffer = WriterBuffer::new(
            writer_limit_bytes,
            Arc::clone(&refused),
            Arc::clone(&wake_signal),
        );
        Self {
            wake_signal,
            buffers: Mutex::default(),
            event_buffer: Arc::new(event_buffer),
            sinks: Mutex::default(),
            deadline: Mutex::new(deadline),
            refused,
            is_stopped: AtomicBool::new(false),
            records: AtomicU64::new(0),
            lost: AtomicU64::new(0),
            writer_limit_bytes,
            fold_interval,
        }
    }

    /// Creates a buffer for a writer. The collector drains it until the writer is dropped.
    pub(crate) fn add_buffer(&self) -> Arc<WriterBuffer> {
        let buffer = Arc::new(WriterBuffer::new(
            self.writer_limit_bytes,
            Arc::clone(&self.refused),
            Arc::clone(&self.wake_signal),
        ));
        if self.fold_interval.is_some() {
            buffer.enable_folding();
        }
        let mut buffers = self.buffers.lock();
        if self.is_stopped.load(Ordering::Acquire) {
            buffer.close();
        }
        buffers.push(Arc::clone(&buffer));
        buffer
    }

    /// Makes all buffers refuse new records.
    pub(crate) fn close(&self) {
        let buffers = self.buffers.lock();
        self.is_stopped.store(true, Ordering::Release);
        for buffer in buffers.iter() {
            buffer.close();
        }
    }

    pub(crate) fn stats(&self) -> Stats {
        let sinks: Vec<_> = self.sinks.lock().iter().map(|sink| sink.stats()).collect();
        let mut stats = Stats {
            records: self.records.load(Ordering::Relaxed),
            lost: self.lost.load(Ordering::Relaxed),
            strict_refused: self.refused.load(Ordering::Relaxed),
            queue_bytes: sinks.iter().map(|sink| sink.queue_bytes).sum(),
            sinks,
        };
        let buffers = self.buffers.lock();
        for buffer in buffers.iter().chain([&self.event_buffer]) {
            let (bytes, records, lost) = buffer.pending_counts();
            stats.queue_bytes += bytes as u64;
            stats.records += records;
            stats.lost += lost;
        }
        stats
    }

    /// Drains all buffers into one block. `spares` are empty allocations for the writers to reuse.
    /// The event buffer is drained first, but last after the stop, so that the start line begins
    /// the log and the stop line ends it.
    fn drain_buffers(&self, spares: &mut Vec<Vec<u8>>, are_folds_due: bool) -> Block {
        let mut block = Block::default();
        let mut buffers = self.buffers.lock();
        let is_final_round = self.is_stopped.load(Ordering::Acquire);
        let first = (!is_final_round).then_some(&self.event_buffer);
        let last = is_final_round.then_some(&self.event_buffer);
        for buffer in first.into_iter().chain(buffers.iter()).chain(last) {
            if are_folds_due || is_final_round {
                buffer.release_folds();
            }
            let spare = block.append(buffer.drain(spares.pop().unwrap_or_default()));
            if spare.capacity() <= REUSED_BUFFER_BYTES_MAX {
                spares.push(spare);
            }
        }
        // Remove the drained buffers of dropped writers. They cannot be filled again.
        buffers.retain(|buffer| Arc::strong_count(buffer) > 1 || !buffer.is_empty());
        drop(buffers);
        self.records.fetch_add(block.records, Ordering::Relaxed);
        self.lost.fetch_add(block.lost, Ordering::Relaxed);
        block
    }

    /// Runs until it is stopped and all lines are handed to the sinks.
    pub(crate) fn run(&self) {
        let mut spares = Vec::new();
        let mut pending_waiters: Vec<(Instant, Weak<RecordWaiter>)> = Vec::new();
        let mut folds_released_at = Instant::now();
        let mut wait = BUSY_INTERVAL;
        loop {
            let wakeup = self.wake_signal.wait(wait);
            let now = Instant::now();
            // Folds (counted repetitions of a record, see the module `folds`) are written once in
            // each interval, and for a flush.
            let has_elapsed = |interval| now.duration_since(folds_released_at) >= interval;
            let are_folds_due =
                !wakeup.flushes.is_empty() || self.fold_interval.is_some_and(has_elapsed);
            if are_folds_due {
                folds_released_at = now;
            }
            let mut block = self.drain_buffers(&mut spares, are_folds_due);
            block.flushed = wakeup.flushes;
            let is_busy = !block.is_empty();
            if is_busy {
                let block = Arc::new(block);
                let queued_at = Instant::now();
                pending_waiters.extend(
                    block
                        .waiters()
                        .map(|waiter| (queued_at, Arc::downgrade(waiter))),
                );
                for sink in self.sinks.lock().iter() {
                    sink.push(&block);
                }
            }
            let deadline = *self.deadline.lock();
            let mut is_pending = false;
            // `expire` can run callbacks of dropped blocks, which may lock the list of sinks: use a
            // copy.
            let sinks = self.sinks.lock().clone();
            for sink in &sinks {
                is_pending |= sink.expire(deadline);
            }
            // End the wait of each request whose record has missed its deadline.
            pending_waiters.retain(|(queued_at, waiter)| {
                let Some(waiter) = waiter.upgrade() else {
                    return false;
                };
                let has_elapsed = match waiter.durability {
                    Durability::Write => queued_at.elapsed() >= deadline,
                    Durability::Sync => queued_at.elapsed() >= deadline * SYNC_DEADLINE_FACTOR,
                };
                if has_elapsed {
                    waiter.complete(Err(NotRecorded::Deadline));
                }
                !has_elapsed
            });
            if wakeup.stop {
                return;
            }
            wait = if is_busy || is_pending || !pending_waiters.is_empty() {
                BUSY_INTERVAL
            } else {
                (wait * 2).min(IDLE_INTERVAL_MAX)
            };
        }
    }
}
