//! The retained log, which keeps copies of the records of administration for longer than the main
//! log.
//!
//! The main log is rotated by size, so a tenant could erase another tenant's changes of access by
//! flooding the log. Therefore these records are also copied into a log of their own, with its own
//! hash chain and rotation.
//!
//! The retained log grows by at most one file in each retention period, and each tenant gets a fair
//! share of that size (see the module `shares`). With ten rotated files, a copy therefore lasts
//! about ten periods, whatever other tenants do. Records beyond a share are only in the main log.

use std::{
    io,
    time::{Duration, Instant},
};

use super::{
    FileSink, FileSinkConfig, last_line,
    names::{self, RETAINED_LOG},
};
use crate::{
    FileConfig, Notice, SinkConfig, SyncPolicy,
    block::{Block, ProtectedRecord},
    line::CopiedLine,
    shares::{FairShares, ProtectedClass},
    sink::{Sink, SinkWriteError},
};

/// The maximum size of the lines around a block's records: `lost`, `copied` and the seal. Each
/// record is charged for them, because a client can make each record a block of its own.
const BLOCK_OVERHEAD_BYTES: usize = 320;

/// A file sink with its retained log.
pub(crate) struct RetainingSink {
    main: FileSink,
    /// None until there is a record to copy.
    retained: Option<FileSink>,
    shares: FairShares,
    period: Duration,
    period_started_at: Instant,
    /// Records that were not copied, and that no `lost` line counts yet.
    omitted: u64,
    /// When the last copy failed; none if it succeeded.
    failed_at: Option<Instant>,
}

fn file_config(main: &FileConfig) -> FileConfig {
    FileConfig {
        path: names::retained(&main.path, RETAINED_LOG),
        // Requests wait for one sync only, that of the original.
        sync: match main.sync {
            SyncPolicy::None => SyncPolicy::None,
            SyncPolicy::Checkpoint | SyncPolicy::Block => SyncPolicy::Checkpoint,
        },
        ..*main
    }
}

fn open_retained(main: &FileSink) -> io::Result<FileSink> {
    FileSink::open(FileSinkConfig {
        file: file_config(&main.config.file),
        ..main.config.clone()
    })
}

impl RetainingSink {
    /// Continues the retained log if it exists, which seals what a crash has left in it.
    pub(crate) fn open(main: FileSink, period: Duration) -> io::Result<Self> {
        let path = file_config(&main.config.file).path;
        let add_path = |error| io::Error::other(format!("{}: {error}", path.display()));
        let retained = path.exists().then(|| open_retained(&main));
        Ok(Self {
            retained: retained.transpose().map_err(add_path)?,
            main,
            shares: FairShares::default(),
            period,
            period_started_at: Instant::now(),
            omitted: 0,
            failed_at: None,
        })
    }

    fn sinks(&mut self) -> impl Iterator<Item = &mut FileSink> {
        self.retained.iter_mut().chain([&mut self.main])
    }

    /// Copies the records of administration from the last block of the main log.
    fn copy(&mut self, from: &Block) {
        let seq = self.main.last_seal.map_or(0, |seal| seal.position.seq);
        let is_backing_off = self
            .failed_at
            .is_some_and(|at| at.elapsed() < self.main.config.retry_after);
        let capacity = self.main.config.file.max_bytes;
        let mut block = Block::default();
        for record in from
            .protected
            .iter()
            .filter(|record| record.class == ProtectedClass::Administration)
        {
            let bytes = record.line.len() + BLOCK_OVERHEAD_BYTES;
            if is_backing_off || !self.shares.admit(record.account, bytes, capacity) {
                self.omitted += 1;
                continue;
            }
            if block.is_empty() {
                block.lines = CopiedLine::line(RETAINED_LOG, seq);
            }
            // Requests wait only for the original.
            let copy = ProtectedRecord {
                waiter: None,
                ..record.clone()
            };
            block.copy_record(from, &copy);
        }
        // Copy the `stop` line too, so that the next start does not report a crash for this log.
        if self.main.has_stop_line && !from.lines.is_empty() && self.retained.is_some() {
            block.lines.extend_from_slice(last_line(&from.lines));
            block.lines.push(b'\n');
        }
        if block.is_empty() {
            return;
        }
        // The originals are written, so a failure refuses no request.
        let result = self.write(&block);
        let had_failed = self.failed_at.is_some();
        self.failed_at = result.is_err().then(Instant::now);
        self.omitted = if result.is_ok() {
            0
        } else {
            self.omitted + block.records
        };
        // Tell the operator only when the log begins to fail, or recovers.
        if result.is_err() != had_failed {
            let sink = SinkConfig::File(file_config(&self.main.config.file)).to_string();
            self.main.config.notices.push(match result {
                Ok(()) => Notice::Recovered { sink },
                Err(error) => Notice::Failed {
                    sink,
                    error: error.to_string(),
                },
            });
        }
    }

    fn write(&mut self, block: &Block) -> io::Result<()> {
        let sink = match &mut self.retained {
            Some(sink) => sink,
            none => none.insert(open_retained(&self.main)?),
        };
        sink.write(block, self.omitted)
    }
}

impl Sink for RetainingSink {
    fn write_block(&mut self, block: &Block, lost: u64) -> Result<(), SinkWriteError> {
        self.main.write_block(block, lost)?;
        if self.period_started_at.elapsed() >= self.period {
            self.period_started_at = Instant::now();
            self.shares = FairShares::default();
        }
        self.copy(block);
        Ok(())
    }

    fn next_tick_at(&self) -> Option<Instant> {
        let sinks = self.retained.iter().chain([&self.main]);
        sinks.filter_map(Sink::next_tick_at).min()
    }

    fn tick(&mut self) -> io::Result<()> {
        let now = Instant::now();
        let due = self
            .sinks()
            .find(|sink| sink.next_tick_at().is_some_and(|due| due <= now));
        due.map_or(Ok(()), Sink::tick)
    }

    fn close(&mut self) -> io::Result<()> {
        let mut result = Ok(());
        for sink in self.sinks() {
            result = result.and(sink.close());
        }
        result
    }

    fn configure(&mut self, config: &SinkConfig) {
        self.main.configure(config);
        if let Some(retained) = &mut self.retained {
            retained.config.file = file_config(&self.main.config.file);
        }
    }
}
