//! An audit file with a hash chain: append, checkpoint, rotate, and continue after a restart or an
//! error.

mod lifecycle;
pub(crate) mod names;
mod retained;

pub(crate) use retained::RetainingSink;

use rustix::io::Errno;
use std::{
    fs::File,
    io::{self, IoSlice, Write},
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{Notices, Sink, SinkWriteError, is_disk_full, private_file, resume::SealLocation};
use crate::{
    FileConfig, NodeKey, Notice, SinkConfig, SyncPolicy,
    block::Block,
    chain::{self, Chain, NodeIdentity, Position},
    line,
};

/// File operations that tests can make fail.
pub(crate) trait Disk: Send + Sync {
    /// Appends all parts. After an error, some bytes may have been written.
    fn append(&self, file: &mut File, parts: &mut [IoSlice<'_>]) -> io::Result<()>;
    /// Syncs the appended bytes to disk.
    fn sync(&self, file: &mut File) -> io::Result<()>;
}

/// The operating system's file operations.
pub(crate) struct RealDisk;

impl Disk for RealDisk {
    fn append(&self, file: &mut File, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        IoSlice::advance_slices(&mut parts, 0);
        while !parts.is_empty() {
            match file.write_vectored(parts) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => IoSlice::advance_slices(&mut parts, written),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn sync(&self, file: &mut File) -> io::Result<()> {
        file.sync_data()
    }
}

/// Configuration of a file sink.
#[derive(Clone)]
pub(crate) struct FileSinkConfig {
    pub(crate) file: FileConfig,
    pub(crate) identity: NodeIdentity,
    pub(crate) key: NodeKey,
    pub(crate) checkpoint_every: Duration,
    /// Interval between checks that the path still leads to the same, unchanged file, and between
    /// attempts to rotate.
    pub(crate) retry_after: Duration,
    pub(crate) has_room: fn(&Path, bool) -> bool,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) notices: Notices,
}

pub(crate) struct FileSink {
    config: FileSinkConfig,
    /// None after an error: the file must be read again before the next write.
    open: Option<OpenFile>,
    /// The last seal that was certainly written.
    last_seal: Option<SealLocation>,
    path_checked_at: Instant,
    /// Earliest time of the next attempt to rotate, after a failure.
    rotate_after: Instant,
    /// The last line is the stop line, and must stay the last one.
    has_stop_line: bool,
}

/// An open file. It ends with a seal, or with a seal and a checkpoint.
struct OpenFile {
    file: File,
    bytes: u64,
    chain: Chain,
    /// The position in the file's header.
    header_position: Position,
    /// A block was written since the file was opened. Before that, the file never counts as full,
    /// so a tiny size limit cannot cause endless rotation.
    has_blocks: bool,
    is_checkpoint_due: bool,
    last_checkpoint_at: Instant,
}

impl FileSink {
    /// Opens or creates the file. If the disk is full or broken, retries later: the server must
    /// start, so that it serves keys, and users can delete some to free space.
    pub(crate) fn open(config: FileSinkConfig) -> io::Result<Self> {
        let now = Instant::now();
        let mut sink = Self {
            config,
            open: None,
            last_seal: None,
            path_checked_at: now,
            rotate_after: now,
            has_stop_line: false,
        };
        match sink.reopen() {
            Err(error)
                if is_disk_full(&error) || Errno::from_io_error(&error) == Some(Errno::IO) =>
            {
                sink.config.notices.push(Notice::Failed {
                    sink: format!("file:{}", sink.config.file.path.display()),
                    error: error.to_string(),
                });
            }
            opened => opened?,
        }
        Ok(sink)
    }

    /// Writes a block and its seal.
    fn write(&mut self, block: &Block, lost: u64) -> io::Result<()> {
        if block.lines.is_empty() && lost == 0 {
            return Ok(());
        }
        let folder = private_file::folder(&self.config.file.path);
        if !(self.config.has_room)(folder, block.has_waiters()) {
            let text = "the disk is nearly full, and the remaining space is reserved";
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        // Reopen the file if another process has moved or changed it.
        if self.path_checked_at.elapsed() >= self.config.retry_after && !self.check_path_unchanged()
        {
            self.open = None;
        }
        if self.open.is_none() {
            self.reopen()?;
        }
        let Some(mut open) = self.open.take() else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let lost_line = if lost > 0 {
            line::lost(lost)
        } else {
            Vec::new()
        };
        open.chain.add(&lost_line);
        open.chain.add(&block.lines);
        let seal = open.chain.seal();
        self.append(&mut open, &[&lost_line, &block.lines, &seal])?;
        self.last_seal = Some(SealLocation {
            position: open.chain.position(),
            offset: open.bytes,
        });
        open.has_blocks = true;
        open.is_checkpoint_due = true;
        self.has_stop_line = last_line(&block.lines).starts_with(chain::STOP);
        // By default, only a block with the begin record of a change of access is synced at once.
        let sync = self.config.file.sync;
        if sync == SyncPolicy::Block || (sync == SyncPolicy::Checkpoint && block.needs_sync()) {
            self.config.disk.sync(&mut open.file)?;
        }
        // Set only after success: after an error, the file must be read again.
        self.open = Some(open);
        Ok(())
    }

    fn append(&self, open: &mut OpenFile, parts: &[&[u8]]) -> io::Result<()> {
        let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
        self.config.disk.append(&mut open.file, &mut slices)?;
        open.bytes += parts.iter().map(|part| part.len() as u64).sum::<u64>();
        Ok(())
    }

    /// Signs the last seal.
    fn checkpoint(&mut self) -> io::Result<()> {
        let Some(mut open) = self.open.take() else {
            return Ok(());
        };
        if open.is_checkpoint_due {
            let line = chain::checkpoint(open.chain.position(), &self.config.key);
            open.chain.add(&line);
            self.append(&mut open, &[&line])?;
            open.is_checkpoint_due = false;
            open.last_checkpoint_at = Instant::now();
            if self.config.file.sync != SyncPolicy::None {
                self.config.disk.sync(&mut open.file)?;
            }
        }
        self.open = Some(open);
        Ok(())
    }

    fn is_full(&self) -> bool {
        let max = self.config.file.max_bytes;
        let open = self.open.as_ref();
        !self.has_stop_line && open.is_some_and(|open| open.has_blocks && open.bytes >= max)
    }
}

fn last_line(lines: &[u8]) -> &[u8] {
    let before = lines.strip_suffix(b"\n").unwrap_or(lines);
    let start = before.iter().rposition(|byte| *byte == b'\n');
    start.map_or(before, |end| &before[end + 1..])
}

impl Sink for FileSink {
    fn write_block(&mut self, block: &Block, lost: u64) -> Result<(), SinkWriteError> {
        Ok(self.write(block, lost)?)
    }

    fn next_tick_at(&self) -> Option<Instant> {
        let open = self.open.as_ref()?;
        if self.is_full() {
            return Some(self.rotate_after);
        }
        open.is_checkpoint_due
            .then(|| open.last_checkpoint_at + self.config.checkpoint_every)
    }

    fn tick(&mut self) -> io::Result<()> {
        if self.is_full() {
            return self.rotate().inspect_err(|_| {
                self.rotate_after = Instant::now() + self.config.retry_after;
            });
        }
        self.checkpoint()
    }

    fn close(&mut self) -> io::Result<()> {
        self.checkpoint()
    }

    fn configure(&mut self, config: &SinkConfig) {
        if let SinkConfig::File(file) = config {
            self.config.file = file.clone();
        }
    }
}
