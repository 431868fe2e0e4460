//! Frees the disk space of dropped rows, and erases removed tenants. Only the persister thread may
//! call these methods, except [`Store::space`] and [`Store::pending_erasures`]. They do nothing
//! with an external engine.

use super::{Defragmentation, PersistError, Reclaimed, Store, StoreSpace, persist::Writer};
use crate::types::TenantId;

impl Store {
    /// How the store uses its disk. All sizes are 0 with an external engine.
    pub fn space(&self) -> StoreSpace {
        self.staged.engine().space()
    }

    /// Copies at most one segment of rows, if dropped ones take too much space. The space is free
    /// after the next checkpoint.
    ///
    /// # Errors
    /// [`PersistError::Stopped`].
    pub fn reclaim(&self) -> Result<Reclaimed, PersistError> {
        match &mut self.persister.lock().writer {
            Writer::Files(writer) => writer.reclaim(),
            Writer::External(_) => Ok(Reclaimed::Done),
        }
    }

    /// Like [`Store::reclaim`], for all dropped rows of one tenant. At [`Reclaimed::Done`], no
    /// segment has them any more.
    ///
    /// # Errors
    /// [`PersistError::Stopped`].
    pub fn defragment(&self, job: &mut Defragmentation) -> Result<Reclaimed, PersistError> {
        let mut persister = self.persister.lock();
        if !persister.retired.is_empty() {
            return Ok(Reclaimed::Waiting);
        }
        match &mut persister.writer {
            Writer::Files(writer) => writer.defragment(job),
            Writer::External(_) => Ok(Reclaimed::Done),
        }
    }

    /// Whether a checkpoint should come early, to free space or memory, or for an erasure.
    pub fn wants_checkpoint(&self) -> bool {
        matches!(&self.persister.lock().writer, Writer::Files(writer) if writer.wants_checkpoint())
    }

    /// About how many syncs a checkpoint would make now: two for each tenant that wrote, and a few.
    pub fn checkpoint_syncs(&self) -> u64 {
        match &self.persister.lock().writer {
            Writer::Files(writer) => writer.checkpoint_syncs(),
            Writer::External(_) => 0,
        }
    }

    /// The tenants of [`crate::Change::EraseTenant`] whose last file was removed since the last
    /// call. It removes their keys. After a crash, one may be reported again.
    pub fn take_erased(&self) -> Vec<TenantId> {
        let persister = &mut *self.persister.lock();
        // The lock is held so that no snapshot begins to use a key during its removal.
        let incoming = self.generation_storage.incoming.lock();
        if *incoming > 0 && self.keyring().is_some() {
            return Vec::new();
        }
        match &mut persister.writer {
            Writer::Files(writer) if persister.retired.is_empty() => writer.take_erased(),
            _ => Vec::new(),
        }
    }

    /// The number of erasures that are not finished. They wait for checkpoints, and for the end of
    /// older reads. An erasure may count twice for a moment.
    pub fn pending_erasures(&self) -> usize {
        self.staged.erasures() + self.space().erasures
    }
}
