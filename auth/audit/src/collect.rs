//! The collector: a thread that moves lines from the writers to the sinks. It does no I/O, so a
//! slow sink cannot block it.

use parking_lot::Mutex;
use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use crate::{
    block::{Block, NotTaken, Ticket},
    sink::Handle,
    stats::Stats,
    wake_signal::WakeSignal,
    writer::Buffer,
};

/// Time between rounds while records arrive or requests wait.
const BUSY_WAIT: Duration = Duration::from_millis(10);
/// Maximum time between rounds when idle.
const IDLE_WAIT: Duration = Duration::from_millis(160);
/// Buffers larger than this are freed instead of reused.
const SPARE_BYTES: usize = 1 << 20;

/// State shared between the collector, the writers and the auditor.
#[derive(Debug)]
pub(crate) struct Collected {
    pub(crate) wake_signal: Arc<WakeSignal>,
    pub(crate) buffers: Mutex<Vec<Arc<Buffer>>>,
    /// Lines about the log itself, and strict records of callers without a writer.
    pub(crate) own: Arc<Buffer>,
    pub(crate) sinks: Mutex<Vec<Arc<Handle>>>,
    pub(crate) deadline: Mutex<Duration>,
    pub(crate) refused: Arc<AtomicU64>,
    pub(crate) is_stopped: AtomicBool,
    records: AtomicU64,
    lost: AtomicU64,
    writer_limit_bytes: usize,
    fold_interval: Option<Duration>,
}

impl Collected {
    pub(crate) fn new(
        writer_limit_bytes: usize,
        deadline: Duration,
        fold_interval: Option<Duration>,
    ) -> Self {
        let wake_signal = Arc::new(WakeSignal::default());
        let refused = Arc::new(AtomicU64::new(0));
        let own = Buffer::new(
            writer_limit_bytes,
            Arc::clone(&refused),
            Arc::clone(&wake_signal),
        );
        Self {
            wake_signal,
            buffers: Mutex::default(),
            own: Arc::new(own),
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
    pub(crate) fn buffer(&self) -> Arc<Buffer> {
        let buffer = Arc::new(Buffer::new(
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
        for buffer in buffers.iter().chain([&self.own]) {
            let (bytes, records, lost) = buffer.figures();
            stats.queue_bytes += bytes as u64;
            stats.records += records;
            stats.lost += lost;
        }
        stats
    }

    /// Drains all buffers. The start line comes first in the log, and the stop line last.
    fn gather(&self, spares: &mut Vec<Vec<u8>>, are_folds_due: bool) -> Block {
        let mut block = Block::default();
        let mut buffers = self.buffers.lock();
        let is_last = self.is_stopped.load(Ordering::Acquire);
        let first = (!is_last).then_some(&self.own);
        let last = is_last.then_some(&self.own);
        for buffer in first.into_iter().chain(buffers.iter()).chain(last) {
            if are_folds_due || is_last {
                buffer.release_folds();
            }
            let spare = block.append(buffer.take(spares.pop().unwrap_or_default()));
            if spare.capacity() <= SPARE_BYTES {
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
        let mut waiting: Vec<(Instant, Weak<Ticket>)> = Vec::new();
        let mut released_at = Instant::now();
        let mut wait = BUSY_WAIT;
        loop {
            let rung = self.wake_signal.wait(wait);
            let now = Instant::now();
            let is_over = |interval| now.duration_since(released_at) >= interval;
            let are_folds_due = !rung.flushes.is_empty() || self.fold_interval.is_some_and(is_over);
            if are_folds_due {
                released_at = now;
            }
            let mut block = self.gather(&mut spares, are_folds_due);
            block.flushed = rung.flushes;
            let is_busy = !block.is_empty();
            if is_busy {
                let block = Arc::new(block);
                let since = Instant::now();
                waiting.extend(
                    block
                        .tickets()
                        .map(|ticket| (since, Arc::downgrade(ticket))),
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
            waiting.retain(|(since, ticket)| {
                let is_over = since.elapsed() >= deadline;
                if is_over && let Some(ticket) = ticket.upgrade() {
                    ticket.settle(Err(NotTaken::Deadline));
                }
                !is_over && ticket.strong_count() > 0
            });
            if rung.stop {
                return;
            }
            wait = if is_busy || is_pending || !waiting.is_empty() {
                BUSY_WAIT
            } else {
                (wait * 2).min(IDLE_WAIT)
            };
        }
    }
}
