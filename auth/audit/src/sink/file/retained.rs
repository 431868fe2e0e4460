//! Retained logs, which keep copies of protected records for longer than the main log.
//!
//! The main log is rotated by size, so a client could erase the record of an action by flooding the
//! log. Therefore each class of protected records (see the module `shares`) is also copied into a
//! log of its own, with its own hash chain and rotation.
//!
//! A retained log grows by at most one file in each retention period, and each account gets a fair
//! share of that size. With ten rotated files, a copy therefore lasts about ten periods, whatever
//! other clients do. Records beyond an account's share are only in the main log.

use std::{
    io,
    time::{Duration, Instant},
};

use super::{FileSink, FileSinkConfig, last_line, names};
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

/// A file sink with its retained logs.
pub(crate) struct RetainingSink {
    main: FileSink,
    retained: [RetainedLog; ProtectedClass::ALL.len()],
    period: Duration,
    period_started_at: Instant,
}

struct RetainedLog {
    class: ProtectedClass,
    config: FileSinkConfig,
    /// None until the class has a record.
    sink: Option<FileSink>,
    shares: FairShares,
    /// Records that were not copied, and that no `lost` line counts yet.
    omitted: u64,
    /// When the last write failed; none if it succeeded.
    failed_at: Option<Instant>,
}

fn file_config(main: &FileConfig, class: ProtectedClass) -> FileConfig {
    FileConfig {
        path: names::retained(&main.path, class),
        // Requests wait for one sync only, that of the original.
        sync: match main.sync {
            SyncPolicy::None => SyncPolicy::None,
            SyncPolicy::Checkpoint | SyncPolicy::Block => SyncPolicy::Checkpoint,
        },
        ..*main
    }
}

impl RetainingSink {
    /// Continues the retained logs that exist, which seals what a crash has left in them.
    pub(crate) fn open(main: FileSink, period: Duration) -> io::Result<Self> {
        let mut retained = ProtectedClass::ALL.map(|class| RetainedLog {
            class,
            config: FileSinkConfig {
                file: file_config(&main.config.file, class),
                ..main.config.clone()
            },
            sink: None,
            shares: FairShares::default(),
            omitted: 0,
            failed_at: None,
        });
        for log in &mut retained {
            let path = &log.config.file.path;
            if path.exists() {
                let add_path = |error| io::Error::other(format!("{}: {error}", path.display()));
                log.sink = Some(FileSink::open(log.config.clone()).map_err(add_path)?);
            }
        }
        Ok(Self {
            main,
            retained,
            period,
            period_started_at: Instant::now(),
        })
    }

    fn sinks(&mut self) -> impl Iterator<Item = &mut FileSink> {
        let retained = self.retained.iter_mut().filter_map(|log| log.sink.as_mut());
        retained.chain([&mut self.main])
    }
}

impl RetainedLog {
    /// Copies the records of this class from block `seq` of the main log.
    fn copy(&mut self, from: &Block, seq: u64, is_final_block: bool) {
        let is_backing_off = self
            .failed_at
            .is_some_and(|at| at.elapsed() < self.config.retry_after);
        let capacity = self.config.file.max_bytes;
        let mut block = Block::default();
        for record in from
            .protected
            .iter()
            .filter(|record| record.class == self.class)
        {
            let bytes = record.line.len() + BLOCK_OVERHEAD_BYTES;
            if is_backing_off || !self.shares.admit(record.account, bytes, capacity) {
                self.omitted += 1;
                continue;
            }
            if block.is_empty() {
                block.lines = CopiedLine::line(self.class.name(), seq);
            }
            // Requests wait only for the original.
            let copy = ProtectedRecord {
                waiter: None,
                ..record.clone()
            };
            block.copy_record(from, &copy);
        }
        // Copy the `stop` line too, so that the next start does not report a crash for this log.
        if is_final_block && self.sink.is_some() {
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
            let sink = format!("file:{}", self.config.file.path.display());
            self.config.notices.push(match result {
                Ok(()) => Notice::Recovered { sink },
                Err(error) => Notice::Failed {
                    sink,
                    error: error.to_string(),
                },
            });
        }
    }

    fn write(&mut self, block: &Block) -> io::Result<()> {
        let sink = match &mut self.sink {
            Some(sink) => sink,
            none => none.insert(FileSink::open(self.config.clone())?),
        };
        sink.write(block, self.omitted)
    }
}

impl Sink for RetainingSink {
    fn write_block(&mut self, block: &Block, lost: u64) -> Result<(), SinkWriteError> {
        self.main.write_block(block, lost)?;
        if self.period_started_at.elapsed() >= self.period {
            self.period_started_at = Instant::now();
            for log in &mut self.retained {
                log.shares = FairShares::default();
            }
        }
        let seq = self
            .main
            .last_seal
            .map_or(0, |last_seal| last_seal.position.seq);
        let is_final_block = self.main.has_stop_line && !block.lines.is_empty();
        for log in &mut self.retained {
            log.copy(block, seq, is_final_block);
        }
        Ok(())
    }

    fn next_tick_at(&self) -> Option<Instant> {
        let retained = self
            .retained
            .iter()
            .filter_map(|log| log.sink.as_ref()?.next_tick_at());
        retained.chain(self.main.next_tick_at()).min()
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
        for log in &mut self.retained {
            log.config.file = file_config(&self.main.config.file, log.class);
            if let Some(sink) = &mut log.sink {
                sink.config.file = log.config.file.clone();
            }
        }
    }
}
