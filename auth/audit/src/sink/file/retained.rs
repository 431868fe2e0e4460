//! Copies protected records into retained logs: one for each class, with its own chain and
//! rotation.
//!
//! A retained log grows by at most one file in a period, and each account gets a share of that. So
//! no flood shortens the time for which records are kept. The main log has all records, also those
//! beyond a share.

use std::{
    io,
    time::{Duration, Instant},
};

use super::{FileSink, FileSinkConfig, last_line, names};
use crate::{
    FileConfig, Notice, SinkConfig, SyncPolicy,
    block::Block,
    line::Copied,
    shares::{Class, Shares},
    sink::{Refused, Sink},
};

/// The most that the lines around a block's records take: `lost`, `copied` and the seal. Each
/// record is charged for them, because a client can send its requests one by one.
const BLOCK_OVERHEAD_BYTES: usize = 320;

/// A file sink with its retained logs.
pub(crate) struct RetainingSink {
    main: FileSink,
    retained: [Retained; Class::ALL.len()],
    period: Duration,
    period_began: Instant,
}

struct Retained {
    class: Class,
    config: FileSinkConfig,
    /// None until the class has a record.
    sink: Option<FileSink>,
    shares: Shares,
    /// Records that were not copied, and that no `lost` line counts yet.
    omitted: u64,
    /// When the last write failed; none if it succeeded.
    failed_at: Option<Instant>,
}

fn file_config(main: &FileConfig, class: Class) -> FileConfig {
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
        let mut retained = Class::ALL.map(|class| Retained {
            class,
            config: FileSinkConfig {
                file: file_config(&main.config.file, class),
                ..main.config.clone()
            },
            sink: None,
            shares: Shares::default(),
            omitted: 0,
            failed_at: None,
        });
        for log in &mut retained {
            let path = &log.config.file.path;
            if path.exists() {
                let named = |error| io::Error::other(format!("{}: {error}", path.display()));
                log.sink = Some(FileSink::open(log.config.clone()).map_err(named)?);
            }
        }
        Ok(Self {
            main,
            retained,
            period,
            period_began: Instant::now(),
        })
    }

    fn sinks(&mut self) -> impl Iterator<Item = &mut FileSink> {
        let retained = self.retained.iter_mut().filter_map(|log| log.sink.as_mut());
        retained.chain([&mut self.main])
    }
}

impl Retained {
    /// Copies the records of this class from block `seq` of the main log.
    fn copy(&mut self, from: &Block, seq: u64, is_last: bool) {
        let is_resting = self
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
            if is_resting || !self.shares.admit(record.account, bytes, capacity) {
                self.omitted += 1;
                continue;
            }
            if block.is_empty() {
                block.lines = Copied::line(self.class.name(), seq);
            }
            block.copy_record(from, record);
        }
        if is_last && self.sink.is_some() {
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
    fn take(&mut self, block: &Block, lost: u64) -> Result<(), Refused> {
        self.main.take(block, lost)?;
        if self.period_began.elapsed() >= self.period {
            self.period_began = Instant::now();
            for log in &mut self.retained {
                log.shares = Shares::default();
            }
        }
        let seq = self.main.known.map_or(0, |known| known.position.seq);
        let is_last = self.main.is_ended && !block.lines.is_empty();
        for log in &mut self.retained {
            log.copy(block, seq, is_last);
        }
        Ok(())
    }

    fn due(&self) -> Option<Instant> {
        let retained = self
            .retained
            .iter()
            .filter_map(|log| log.sink.as_ref()?.due());
        retained.chain(self.main.due()).min()
    }

    fn tick(&mut self) -> io::Result<()> {
        let now = Instant::now();
        let due = self
            .sinks()
            .find(|sink| sink.due().is_some_and(|due| due <= now));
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
