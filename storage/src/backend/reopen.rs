//! Reopens the store after the engine met a full disk.
//!
//! After a failed write, fjall accepts no more writes until it is reopened. Staged changes stay in
//! memory and readable, and the raft log has them. So the same files can be reopened while the
//! store is in use, with the checks and repairs of a startup.

use super::{OpenError, PersistError, Store, persist::Writer};
use crate::types::LogPosition;
use std::time::Duration;

/// A store that is open again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reopened {
    /// The raft log may be cut up to here, as after [`Store::checkpoint`]. On a disk that is still
    /// full, the engine stops again before that call could succeed. `None` if it was not recorded.
    pub checkpoint: Option<LogPosition>,
}

impl Store {
    /// Reopens the engine's files after [`super::PersistError::Stopped`]. Reads and writes wait
    /// meanwhile, for some hundred milliseconds. This also removes files that the engine left
    /// behind when it stopped, which may be what fills the disk. Only for the persister thread.
    ///
    /// Returns `None` if there is no space even for that, or if running reads do not finish within
    /// `patience`. New reads wait for that long. The caller should retry later.
    ///
    /// # Errors
    /// [`OpenError`]: the store cannot be read any more, and the process must stop.
    pub fn reopen(&self, patience: Duration) -> Result<Option<Reopened>, OpenError> {
        let mut persister = self.persister.lock();
        let persister = &mut *persister;
        let generation = persister.writer.engine().generation();
        if self.home.is_memory() {
            return Ok(Some(Reopened { checkpoint: None }));
        }
        if let Writer::Fjall(writer) = &mut persister.writer {
            persister.has_failed_sync |= !writer.journals.is_durable();
        }
        let reopened = self.staged.reopen(patience, || {
            persister.writer = Writer::Closed { generation };
            let (writer, applied) = self.home.reopen(generation, &self.options)?;
            if applied.index < persister.persisted.index {
                return Err(OpenError::Damaged {
                    path: self.home.path(),
                    reason: format!(
                        "it holds entries up to {}, but entries up to {} were written",
                        applied.index, persister.persisted.index
                    ),
                });
            }
            persister.writer = writer;
            Ok(persister.writer.engine())
        });
        let reopened = match reopened {
            // Staged changes stay readable.
            Err(error) if error.is_disk_full() => false,
            reopened => reopened?,
        };
        if !reopened {
            return Ok(None);
        }
        tracing::info!(path = %self.home.path().display(), "reopened the store: writing to disk again");
        // Without space for a copy, the opening cannot make up for a failed sync. The next checkpoint
        // cannot either, but it succeeds only when there is space again, and must come some time.
        let (Writer::Fjall(writer), false) = (&persister.writer, persister.has_failed_sync) else {
            return Ok(Some(Reopened { checkpoint: None }));
        };
        let checkpoint = match writer.checkpoint_opened(persister.persisted) {
            Ok(()) => Some(persister.persisted),
            Err(PersistError::NoSpace { .. }) => None,
            Err(error) => {
                let (path, source) = (self.home.path(), Box::new(error));
                return Err(OpenError::Engine { path, source });
            }
        };
        Ok(Some(Reopened { checkpoint }))
    }
}
