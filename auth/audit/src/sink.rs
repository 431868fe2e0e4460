//! A sink: a destination for lines, with its own thread, a bounded queue and a deadline.
//!
//! The collector never waits for a sink. Blocks that a sink does not write within the deadline are
//! dropped and counted. While a write hangs, no further blocks are queued. A sink that fails backs
//! off and then retries. Protected records move to a reserve instead of being dropped for a delay.

mod file;
pub(crate) mod private_file;
mod reserve;
mod resume;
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
    block::{Block, Protected},
    config::Notice,
};

/// Each class of protected records has a reserve of one part in this many of the queue's limit.
const RESERVE_PARTS: usize = 4;
/// Records that a request waits for overtake a queue of this size or age.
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
    /// Writes all lines of a block, after a line that `lost` records are missing.
    fn take(&mut self, block: &Block, lost: u64) -> Result<(), Refused>;

    /// When [`Sink::tick`] is due if no block arrives.
    fn due(&self) -> Option<Instant> {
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
pub(crate) struct Refused {
    /// Lines that were written before the error.
    pub(crate) taken: u64,
    /// The error, for the server's log.
    pub(crate) error: io::Error,
}

impl From<io::Error> for Refused {
    fn from(error: io::Error) -> Self {
        Self { taken: 0, error }
    }
}

/// The collector's handle to a sink.
#[derive(Debug)]
pub(crate) struct Handle {
    pub(crate) config: Mutex<SinkConfig>,
    queue: Mutex<Queue>,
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
        // Nobody fetches the notices: keep the oldest, which show the cause.
        const MAX: usize = 100;
        let mut all = self.0.lock();
        if all.len() < MAX {
            all.push(notice);
        }
    }

    pub(crate) fn take(&self) -> Vec<Notice> {
        std::mem::take(&mut *self.0.lock())
    }
}

#[derive(Debug, Default)]
struct Queue {
    blocks: VecDeque<(Instant, Arc<Block>)>,
    bytes: usize,
    reserve: Reserve,
    /// The reserve was written last.
    was_reserve_last: bool,
    /// Start of the current operation, if the thread is busy.
    busy_since: Option<Instant>,
    is_hanging: bool,
    is_closing: bool,
    /// The last operation failed.
    is_failing: bool,
    new_config: Option<SinkConfig>,
    written: u64,
    lost: u64,
    errors: u64,
    /// Lost records that the log does not state yet.
    unsaid: u64,
    /// Dropped, which closes the channels, when the thread ends.
    closed: Vec<mpsc::Sender<()>>,
}

impl Queue {
    fn has_backlog(&self) -> bool {
        let oldest = self.blocks.front();
        self.bytes >= BACKLOG_BYTES
            || oldest.is_some_and(|(since, _)| since.elapsed() >= BACKLOG_AGE)
    }

    /// The next block to write. The reserve alternates with the queue, but it always precedes a
    /// flush, and the last block, which may have the stop line.
    fn next_block(&mut self) -> Option<Arc<Block>> {
        let may_wait = self.was_reserve_last
            && self.blocks.len() > 1
            && self
                .blocks
                .iter()
                .all(|(_, block)| block.flushed.is_empty());
        self.was_reserve_last = !may_wait && !self.reserve.block.is_empty();
        if self.was_reserve_last {
            return Some(Arc::new(std::mem::take(&mut self.reserve).block));
        }
        self.pop().map(|(_, block)| block)
    }

    fn drop_block(&mut self, block: &Block) {
        let count = block.records + block.lost;
        self.lost += count;
        self.unsaid += count;
    }

    fn pop(&mut self) -> Option<(Instant, Arc<Block>)> {
        let popped = self.blocks.pop_front()?;
        self.bytes -= popped.1.lines.len();
        Some(popped)
    }
}

impl Handle {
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
        let own = Arc::clone(&handle);
        thread::Builder::new()
            .name("hf-audit-sink".to_owned())
            .spawn(move || own.run(sink))?;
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
        let mut rest = None;
        if is_full || (block.is_awaited() && queue.has_backlog()) {
            rest = queue
                .reserve
                .extract(block, self.limit_bytes / RESERVE_PARTS, |_| true);
        }
        let rest = rest.map_or_else(|| Arc::clone(block), Arc::new);
        if is_full {
            queue.drop_block(&rest);
        } else {
            queue.bytes += rest.lines.len();
            queue.blocks.push_back((Instant::now(), rest));
        }
        self.changed.notify_one();
    }

    /// Drops a block that cannot be written in time, except for its protected records. Requests
    /// that wait for it are refused.
    fn drop_late(&self, queue: &mut Queue, block: &Block) {
        let is_ended = |record: &Protected| record.ticket.is_none();
        let rest = queue
            .reserve
            .extract(block, self.limit_bytes / RESERVE_PARTS, is_ended);
        queue.drop_block(rest.as_ref().unwrap_or(block));
    }

    /// Drops blocks that have waited longer than the deadline. Returns whether any work remains.
    pub(crate) fn expire(&self, deadline: Duration) -> bool {
        let mut dropped = Vec::new();
        let mut queue = self.queue.lock();
        let is_over = |since: Instant| since.elapsed() > deadline;
        queue.is_hanging = queue.busy_since.is_some_and(is_over);
        while let Some((since, _)) = queue.blocks.front() {
            if !queue.is_hanging && !is_over(*since) {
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
        }
    }

    fn run(&self, mut sink: Box<dyn Sink>) {
        let mut rest_until: Option<Instant> = None;
        let mut had_no_room = false;
        loop {
            let work = self.next(sink.due(), rest_until);
            if rest_until.is_some_and(|until| until <= Instant::now()) {
                rest_until = None;
            }
            let result = match &work {
                // On a nearly full disk, strict records may still have room when others have none:
                // try them.
                Work::Block { block, .. }
                    if rest_until.is_some() && (!had_no_room || !block.is_awaited()) =>
                {
                    self.refuse(block, 0);
                    self.done();
                    continue;
                }
                Work::Block { block, unsaid } => {
                    let result = sink.take(block, unsaid + block.lost);
                    match &result {
                        Ok(()) => self.taken(block, *unsaid),
                        Err(refused) => self.refuse(block, refused.taken),
                    }
                    result.map_err(|refused| refused.error)
                }
                Work::Tick => sink.tick(),
                Work::Configure(config) => {
                    sink.configure(config);
                    Ok(())
                }
                Work::Close => sink.close(),
            };
            let is_closed = matches!(work, Work::Close);
            let is_refused = result.is_err() && matches!(work, Work::Block { .. });
            if let Err(error) = result {
                had_no_room = is_disk_full(&error);
                self.failed(&error);
            }
            // Dropping the last reference to a block runs its callbacks. By now all counters are up
            // to date.
            drop(work);
            // Only a failed block starts the back-off. Periodic work has its own retry time and
            // does not delay blocks.
            if is_refused {
                rest_until = Some(Instant::now() + self.retry_after);
            }
            self.done();
            if is_closed {
                // Release the file before the end is reported, so that another process can lock it.
                drop(sink);
                self.queue.lock().closed.clear();
                return;
            }
        }
    }

    /// Waits for the next work item.
    fn next(&self, due: Option<Instant>, rest_until: Option<Instant>) -> Work {
        let mut queue = self.queue.lock();
        loop {
            let now = Instant::now();
            let is_resting = rest_until.is_some_and(|until| now < until);
            let unsaid = queue.unsaid;
            let work = if let Some(config) = queue.new_config.take() {
                Work::Configure(config)
            } else if !is_resting && due.is_some_and(|due| due <= now) {
                // Periodic work goes first: under load, there is always another block.
                Work::Tick
            } else if let Some(block) = queue.next_block() {
                Work::Block { block, unsaid }
            } else if !is_resting && unsaid > 0 {
                // Write the number of lost records even if no request arrives. This also tests
                // whether the sink works again.
                let block = Arc::new(Block::default());
                Work::Block { block, unsaid }
            } else if queue.is_closing {
                Work::Close
            } else {
                let until = if is_resting { rest_until } else { due };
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

    fn taken(&self, block: &Block, said: u64) {
        let mut queue = self.queue.lock();
        queue.written += block.records;
        queue.lost += block.lost;
        queue.unsaid -= said;
        let was_failing = std::mem::take(&mut queue.is_failing);
        drop(queue);
        block.settle(Ok(()));
        if was_failing {
            let sink = self.config.lock().to_string();
            self.notices.push(Notice::Recovered { sink });
        }
    }

    fn refuse(&self, block: &Block, taken: u64) {
        let taken = taken.min(block.records);
        let count = block.records - taken + block.lost;
        let mut queue = self.queue.lock();
        queue.written += taken;
        queue.lost += count;
        queue.unsaid += count;
    }

    /// Counts a failure, and reports it to the operator if the sink worked before.
    fn failed(&self, error: &io::Error) {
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

    fn done(&self) {
        let mut queue = self.queue.lock();
        queue.busy_since = None;
        queue.is_hanging = false;
    }
}

enum Work {
    Block { block: Arc<Block>, unsaid: u64 },
    Tick,
    Configure(SinkConfig),
    Close,
}
