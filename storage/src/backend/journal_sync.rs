//! Syncs fjall's journals, and tracks how far they are valid.
//!
//! fjall's workers sync the active journal, too, with the file descriptor that fjall writes with.
//! The kernel reports a failed write-back only once to each descriptor. If a worker's sync fails,
//! the next sync with the same descriptor succeeds, although data was lost. A checkpoint could then
//! count that data as durable before the worker reports the failure. Therefore checkpoints use
//! their own descriptor, which is opened before the journal is written to.

use super::{
    journal::{self, Ending, Progress},
    mark::JournalMark,
};
use std::{
    collections::BTreeMap,
    fs::File,
    io,
    path::{Path, PathBuf},
};

/// The journals of one engine, as needed for checkpoints.
pub(super) struct JournalSync {
    dir: PathBuf,
    /// The journal that fjall writes to, with its number.
    newest: Option<(u64, File)>,
    /// How far each journal was read, by its number.
    walked: BTreeMap<u64, Progress>,
    /// A sync has failed. The kernel does not report that again.
    has_failed: bool,
}

/// Why the journals could not be synced and marked.
pub(super) enum SyncFault {
    /// Data may be lost: no more writes are allowed.
    Sync(io::Error),
    /// The journals were synced, but could not be read back.
    Read(PathBuf, io::Error),
    /// A journal does not end with a complete batch.
    Broken {
        path: PathBuf,
        offset: u64,
        reason: &'static str,
    },
}

impl JournalSync {
    /// For the journals in `dir`, which are synced as far as `walked` says.
    pub(super) fn new(dir: &Path, walked: BTreeMap<u64, Progress>) -> io::Result<JournalSync> {
        let newest = match journal::list(dir)?.pop() {
            Some((id, path)) => Some((id, File::open(path)?)),
            None => None,
        };
        Ok(JournalSync {
            dir: dir.to_owned(),
            newest,
            walked,
            has_failed: false,
        })
    }

    /// Switches to the journal that fjall writes to now. Must be called after each write.
    pub(super) fn follow_rotation(&mut self) -> io::Result<()> {
        while let Some((id, file)) = &self.newest {
            let next = match File::open(self.dir.join(format!("{}.jnl", id + 1))) {
                Ok(next) => next,
                Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
                Err(e) => return Err(e),
            };
            // fjall no longer writes to it. An open descriptor would keep its disk space allocated.
            file.sync_all().inspect_err(|_| self.has_failed = true)?;
            self.newest = Some((id + 1, next));
        }
        Ok(())
    }

    /// Syncs everything that fjall has written to the operating system. Returns each journal's
    /// length.
    pub(super) fn sync(&mut self) -> Result<Vec<JournalMark>, SyncFault> {
        self.sync_newest().map_err(SyncFault::Sync)?;
        self.walk()
    }

    /// The journals as far as they were last read, at the opening or after a sync.
    pub(super) fn synced(&self) -> Vec<JournalMark> {
        let mark = |(&id, progress): (&u64, &Progress)| JournalMark {
            id,
            len: progress.len,
            crc: progress.crc,
        };
        self.walked.iter().map(mark).collect()
    }

    /// Like [`JournalSync::sync`], without reading the journals.
    pub(super) fn sync_newest(&mut self) -> io::Result<()> {
        self.follow_rotation()?;
        let synced = self.newest.iter().try_for_each(|(_, file)| file.sync_all());
        synced.inspect_err(|_| self.has_failed = true)
    }

    /// Syncs, and returns whether all that fjall has written to the operating system is durable.
    pub(super) fn is_durable(&mut self) -> bool {
        self.sync_newest().is_ok() && !self.has_failed
    }

    /// Reads the journals to their ends. There is no other writer, so each must end with a complete
    /// batch.
    fn walk(&mut self) -> Result<Vec<JournalMark>, SyncFault> {
        let files = journal::list(&self.dir).map_err(|e| SyncFault::Read(self.dir.clone(), e))?;
        self.walked
            .retain(|id, _| files.iter().any(|(known, _)| known == id));
        let mut marks = Vec::with_capacity(files.len());
        for (id, path) in files {
            let progress = self.walked.entry(id).or_default();
            match journal::walk(&path, progress, |_| {}) {
                Ok(Ending::Clean) => marks.push(JournalMark {
                    id,
                    len: progress.len,
                    crc: progress.crc,
                }),
                Ok(Ending::Broken { offset, reason, .. }) => {
                    return Err(SyncFault::Broken {
                        path,
                        offset,
                        reason,
                    });
                }
                // Deleted meanwhile, because all its data is in tables.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {
                    self.walked.remove(&id);
                }
                Err(source) => return Err(SyncFault::Read(path, source)),
            }
        }
        Ok(marks)
    }
}
