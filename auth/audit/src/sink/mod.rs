//! A sink: a destination for lines, with its own thread, a bounded queue and a deadline.
//!
//! The collector never waits for a sink. Blocks that a sink does not write within the deadline are
//! dropped and counted, and the sink later writes a `lost` line with the count. While a write
//! hangs, no further blocks are queued. A sink that fails backs off and then retries.
//!
//! Protected records (see the module `shares`) of a late block are not dropped, but move to the
//! sink's *reserve*, which has no deadline and is written first. After a failed write, only end
//! records of administration move there.

mod file;
pub(crate) mod private_file;
mod reserve;
pub(crate) mod resume;
mod stream;
mod syslog;

use parking_lot::{Condvar, Mutex};
use std::{
    collections::VecDeque,
    io,
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

pub(crate) use file::{Disk, FileSink, FileSinkConfig, RealDisk, RetainingSink, names};
use reserve::Reserve;
pub(crate) use stream::StreamSink;
pub(crate) use syslog::SyslogSink;

use crate::{
    SinkConfig, SinkStats,
    block::{Block, Durability, ProtectedRecord, SYNC_DEADLINE_FACTOR},
    config::Notice,
    shares::ProtectedClass,
};

/// The reserve holds `limit_bytes / RESERVE_DIVISOR` bytes of each class of protected records.
const RESERVE_DIVISOR: usize = 4;
/// A queue of this size or age is a backlog. Records that a request waits for bypass a backlog
/// through the reserve.
const BACKLOG_BYTES: usize = 1 << 20;
const BACKLOG_AGE: Duration = Duration::from_millis(100);

/// Whether the error means a full disk or an exceeded quota.
fn is_disk_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// A destination of lines. Only the sink's thread calls it, so it may block.
pub(crate) trait Sink: Send {
    /// Writes all lines of a block. If `lost` is not 0, first writes a line that reports this many
    /// missing records.
    fn write_block(&mut self, block: &Block, lost: u64) -> Result<(), SinkWriteError>;

    /// When [`Sink::tick`] is due if no block arrives.
    fn next_tick_at(&self) -> Option<Instant> {
        None
    }

    /// Does periodic work, such as checkpoints and rotation.
    fn tick(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Finishes; no further calls follow.
    fn close(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Applies changed settings for the same destination.
    fn configure(&mut self, _config: &SinkConfig) {}
}

/// A block was not written, or only in part.
#[derive(Debug)]
pub(crate) struct SinkWriteError {
    /// Lines that were written before the error.
    pub(crate) written_lines: u64,
    /// The error, for the server's log.
    pub(crate) error: io::Error,
}

impl From<io::Error> for SinkWriteError {
    fn from(error: io::Error) -> Self {
        Self {
            written_lines: 0,
            error,
        }
    }
}

/// The collector's handle to a sink.
#[derive(Debug)]
pub(crate) struct SinkHandle {
    pub(crate) config: Mutex<SinkConfig>,
    queue: Mutex<SinkQueue>,
    changed: Condvar,
    limit_bytes: usize,
    retry_after: Duration,
    notices: Notices,
}

/// Notices for the operator, until they are fetched.
#[derive(Clone, Debug, Default)]
pub(crate) struct Notices(Arc<Mutex<Vec<Notice>>>);

impl Notices {
    pub(crate) fn push(&self, notice: Notice) {
        // If the notices are not fetched, keep the oldest ones, which show the cause.
        const NOTICES_MAX: usize = 100;
        let mut all = self.0.lock();
        if all.len() < NOTICES_MAX {
            all.push(notice);
        }
    }

    pub(crate) fn take(&self) -> Vec<Notice> {
        std::mem::take(&mut *self.0.lock())
    }
}

#[derive(Debug, Default)]
struct SinkQueue {
    /// The queued blocks, oldest first, each with the time at which it was queued.
    blocks: VecDeque<(Instant, Arc<Block>)>,
    bytes: usize,
    reserve: Reserve,
    /// Start of the current operation, if the thread is busy.
    busy_since: Option<Instant>,
    /// The current operation has taken longer than the deadline.
    is_hanging: bool,
    /// The current write has hung for longer than a change of access may wait, so further changes
    /// are refused at once.
    refuses_changes: bool,
    is_closing: bool,
    /// The last operation failed.
    is_failing: bool,
    new_config: Option<SinkConfig>,
    written: u64,
    lost: u64,
    errors: u64,
    /// Lost records that no `lost` line has reported yet.
    unreported_lost: u64,
    /// One sender for each caller that waits for the thread's end, which closes the channels.
    closed: Vec<mpsc::Sender<()>>,
}

impl SinkQueue {
    fn has_backlog(&self) -> bool {
        let oldest = self.blocks.front();
        self.bytes >= BACKLOG_BYTES
            || oldest.is_some_and(|(since, _)| since.elapsed() >= BACKLOG_AGE)
    }

    /// The next block to write. The reserve comes first, unless the sink backs off and no request
    /// waits for it.
    ///
    /// Group commit: the reserve, or a block that needs a sync, is merged with the blocks queued
    /// behind it. With one sync for each block, one tenant's changes would delay all records beyond
    /// their deadline.
    fn next_block(&mut self, is_backing_off: bool) -> Option<Arc<Block>> {
        let reserved = &self.reserve.block;
        let mut group = if reserved.has_waiters() || !(is_backing_off || reserved.is_empty()) {
            std::mem::take(&mut self.reserve).block
        } else if self.blocks.front()?.1.needs_sync() {
            Block::default()
        } else {
            return self.pop().map(|(_, block)| block);
        };
        let bytes_max = group.lines.len() + BACKLOG_BYTES;
        while group.lines.len() < bytes_max
            && let Some((_, block)) = self.pop()
        {
            group.append(Arc::unwrap_or_clone(block));
        }
        Some(Arc::new(group))
    }

    /// Counts the records of a block as lost.
    fn drop_block(&mut self, block: &Block) {
        let count = block.records + block.lost;
        self.lost += count;
        self.unreported_lost += count;
    }

    fn pop(&mut self) -> Option<(Instant, Arc<Block>)> {
        let popped = self.blocks.pop_front()?;
        self.bytes -= popped.1.lines.len();
        Some(popped)
    }
}

impl SinkHandle {
    /// Starts the sink's thread.
    pub(crate) fn start(
        config: SinkConfig,
        sink: Box<dyn Sink>,
        limit_bytes: usize,
        retry_after: Duration,
        notices: Notices,
    ) -> io::Result<Arc<Self>> {
        let handle = Arc::new(Self {
            config: Mutex::new(config),
            queue: Mutex::default(),
            changed: Condvar::new(),
            limit_bytes,
            retry_after,
            notices,
        });
        let thread_handle = Arc::clone(&handle);
        thread::Builder::new()
            .name("hf-audit-sink".to_owned())
            .spawn(move || thread_handle.run(sink))?;
        Ok(handle)
    }

    /// Queues a block. Drops it if the sink hangs or its queue is full.
    pub(crate) fn push(&self, block: &Arc<Block>) {
        let mut queue = self.queue.lock();
        let bytes = block.lines.len();
        let is_full = !queue.blocks.is_empty() && queue.bytes + bytes > self.limit_bytes;
        if queue.is_closing {
            return queue.drop_block(block);
        }
        if queue.is_hanging {
            return self.drop_late(&mut queue, block);
        }
        // Protected records move to the reserve if the block is about to be dropped, or if a
        // request would wait behind a backlog. `remainder` is the block without them.
        let mut remainder = None;
        if is_full || (block.has_waiters() && queue.has_backlog()) {
            remainder = queue
                .reserve
                .extract(block, self.limit_bytes / RESERVE_DIVISOR, |_| true);
        }
        let remainder = remainder.map_or_else(|| Arc::clone(block), Arc::new);
        if is_full {
            queue.drop_block(&remainder);
        } else {
            queue.bytes += remainder.lines.len();
            queue.blocks.push_back((Instant::now(), remainder));
        }
        self.changed.notify_one();
    }

    /// Drops a block that cannot be written in time, and moves its protected records to the
    /// reserve. A record that a request waits for is dropped too, which refuses the request, unless
    /// it is a change of access whose longer deadline has not passed.
    fn drop_late(&self, queue: &mut SinkQueue, block: &Block) {
        let keeps_changes = !queue.refuses_changes;
        let is_kept = |record: &ProtectedRecord| {
            let waiter = record.waiter.as_ref();
            waiter.is_none_or(|waiter| keeps_changes && waiter.durability == Durability::Sync)
        };
        let remainder = queue
            .reserve
            .extract(block, self.limit_bytes / RESERVE_DIVISOR, is_kept);
        queue.drop_block(remainder.as_ref().unwrap_or(block));
    }

    /// Drops blocks that have waited longer than the deadline. Returns whether any work remains.
    pub(crate) fn expire(&self, deadline: Duration) -> bool {
        let mut dropped = Vec::new();
        let mut queue = self.queue.lock();
        let is_overdue = |since: Instant| since.elapsed() > deadline;
        queue.is_hanging = queue.busy_since.is_some_and(is_overdue);
        let busy_for = queue.busy_since.map(|since| since.elapsed());
        queue.refuses_changes = busy_for > Some(deadline * SYNC_DEADLINE_FACTOR);
        while let Some((since, _)) = queue.blocks.front() {
            if !queue.is_hanging && !is_overdue(*since) {
                break;
            }
            if let Some((_, block)) = queue.pop() {
                self.drop_late(&mut queue, &block);
                dropped.push(block);
            }
        }
        let is_waiting = queue.busy_since.is_some() || !queue.blocks.is_empty();
        // Dropping a block can run callbacks: do it outside the lock.
        drop(queue);
        drop(dropped);
        is_waiting
    }

    /// Applies changed settings for the same destination.
    pub(crate) fn configure(&self, config: SinkConfig) {
        *self.config.lock() = config.clone();
        self.queue.lock().new_config = Some(config);
        self.changed.notify_one();
    }

    /// Lets the thread finish its queue. The returned channel is closed when the thread has ended.
    pub(crate) fn close(&self) -> mpsc::Receiver<()> {
        let (sender, receiver) = mpsc::channel();
        let mut queue = self.queue.lock();
        queue.is_closing = true;
        queue.closed.push(sender);
        self.changed.notify_one();
        receiver
    }

    pub(crate) fn stats(&self) -> SinkStats {
        let name = self.config.lock().to_string();
        let queue = self.queue.lock();
        SinkStats {
            name,
            written: queue.written,
            lost: queue.lost,
            errors: queue.errors,
            queue_bytes: (queue.bytes + queue.reserve.block.lines.len()) as u64,
            hanging: queue.is_hanging,
            is_incomplete: queue.is_failing || queue.unreported_lost > 0,
        }
    }

    /// The main loop of the sink's thread.
    fn run(&self, mut sink: Box<dyn Sink>) {
        let mut backoff_until: Option<Instant> = None;
        let mut was_disk_full = false;
        loop {
            let work = self.wait_for_work(sink.next_tick_at(), backoff_until);
            if backoff_until.is_some_and(|until| until <= Instant::now()) {
                backoff_until = None;
            }
            let result = match &work {
                // During the back-off, blocks are not written. The exception is a block that a
                // request waits for on a nearly full disk, because strict records may use more of
                // the disk.
                SinkWork::Block { block, .. }
                    if backoff_until.is_some() && (!was_disk_full || !block.has_waiters()) =>
                {
                    self.record_unwritten(block, 0);
                    self.mark_idle();
                    continue;
                }
                SinkWork::Block {
                    block,
                    unreported_lost,
                } => {
                    let result = sink.write_block(block, unreported_lost + block.lost);
                    match &result {
                        Ok(()) => self.record_success(block, *unreported_lost),
                        Err(failure) => self.record_unwritten(block, failure.written_lines),
                    }
                    result.map_err(|failure| failure.error)
                }
                SinkWork::Tick => sink.tick(),
                SinkWork::Configure(config) => {
                    sink.configure(config);
                    Ok(())
                }
                SinkWork::Close => sink.close(),
            };
            let is_closed = matches!(work, SinkWork::Close);
            let has_write_failed = result.is_err() && matches!(work, SinkWork::Block { .. });
            if let Err(error) = result {
                was_disk_full = is_disk_full(&error);
                self.record_error(&error);
            }
            // Dropping the last reference to a block runs its callbacks. By now all counters are up
            // to date.
            drop(work);
            // Only a failed block starts the back-off. Periodic work has its own retry time and
            // does not delay blocks.
            if has_write_failed {
                backoff_until = Some(Instant::now() + self.retry_after);
            }
            self.mark_idle();
            if is_closed {
                // Release the file before the end is reported, so that another process can lock it.
                drop(sink);
                self.queue.lock().closed.clear();
                return;
            }
        }
    }

    /// Waits for the next work item.
    fn wait_for_work(&self, tick_at: Option<Instant>, backoff_until: Option<Instant>) -> SinkWork {
        let mut queue = self.queue.lock();
        loop {
            let now = Instant::now();
            let is_backing_off = backoff_until.is_some_and(|until| now < until);
            let unreported_lost = queue.unreported_lost;
            let work = if let Some(config) = queue.new_config.take() {
                SinkWork::Configure(config)
            } else if !is_backing_off && tick_at.is_some_and(|tick_at| tick_at <= now) {
                // Periodic work goes first: under load, there is always another block.
                SinkWork::Tick
            } else if let Some(block) = queue.next_block(is_backing_off) {
                SinkWork::Block {
                    block,
                    unreported_lost,
                }
            } else if !is_backing_off && unreported_lost > 0 {
                // Write the number of lost records even if no request arrives. This also tests
                // whether the sink works again.
                let block = Arc::new(Block::default());
                SinkWork::Block {
                    block,
                    unreported_lost,
                }
            } else if queue.is_closing {
                SinkWork::Close
            } else {
                let until = if is_backing_off {
                    backoff_until
                } else {
                    tick_at
                };
                match until {
                    Some(until) => drop(self.changed.wait_until(&mut queue, until)),
                    None => self.changed.wait(&mut queue),
                }
                continue;
            };
            queue.busy_since = Some(now);
            return work;
        }
    }

    fn record_success(&self, block: &Block, reported_lost: u64) {
        let mut queue = self.queue.lock();
        queue.written += block.records;
        queue.lost += block.lost;
        queue.unreported_lost -= reported_lost;
        let was_failing = std::mem::take(&mut queue.is_failing);
        drop(queue);
        let is_file = matches!(*self.config.lock(), SinkConfig::File(_));
        for waiter in block.waiters() {
            waiter.mark_written(is_file);
        }
        if was_failing {
            let sink = self.config.lock().to_string();
            self.notices.push(Notice::Recovered { sink });
        }
    }

    /// Counts the unwritten records of a block as lost, except those that can be retried.
    fn record_unwritten(&self, block: &Block, written_lines: u64) {
        let mut queue = self.queue.lock();
        // An administrator can revoke access while the sink fails. Keep such records, to write them
        // after the recovery. A request that waits for its record is refused at once instead.
        let may_retry = written_lines == 0 && !queue.is_closing;
        let is_kept = |record: &ProtectedRecord| {
            may_retry && record.class == ProtectedClass::Administration && record.waiter.is_none()
        };
        let remainder = queue
            .reserve
            .extract(block, self.limit_bytes / RESERVE_DIVISOR, is_kept);
        let block = remainder.as_ref().unwrap_or(block);
        let written_lines = written_lines.min(block.records);
        let count = block.records - written_lines + block.lost;
        queue.written += written_lines;
        queue.lost += count;
        queue.unreported_lost += count;
    }

    /// Counts a failure, and reports it to the operator if the sink worked before.
    fn record_error(&self, error: &io::Error) {
        let sink = self.config.lock().to_string();
        let mut queue = self.queue.lock();
        queue.errors += 1;
        let was_failing = std::mem::replace(&mut queue.is_failing, true);
        drop(queue);
        if !was_failing {
            let error = error.to_string();
            self.notices.push(Notice::Failed { sink, error });
        }
    }

    fn mark_idle(&self) {
        let mut queue = self.queue.lock();
        queue.busy_since = None;
        queue.is_hanging = false;
    }
}

enum SinkWork {
    Block {
        block: Arc<Block>,
        unreported_lost: u64,
    },
    Tick,
    Configure(SinkConfig),
    Close,
}
