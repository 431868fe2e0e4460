//! An in-memory store with a simulated disk, which survives the end of the process. A power failure
//! loses the last of the batches written since the last checkpoint, as on a real disk. There are no
//! threads, clocks or random numbers.

use super::super::{
    errors::{OpenError, PersistError},
    generations::CurrentGeneration,
};
use crate::planted::{Defect, is_planted};
use crate::types::{LogPosition, Revision, TenantId};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use std::{
    collections::BTreeMap,
    fmt,
    ops::Bound::{Included, Unbounded},
    path::PathBuf,
    sync::{Arc, Weak},
};

/// The simulated disk of an in-memory store. Clones share it, and it outlives the
/// [`super::super::Store`] opened on it.
///
/// What [`super::super::Store::persist`] writes survives when the store is dropped (the process
/// ended). [`MemoryStore::crash`] may lose it until [`super::super::Store::checkpoint`] returns.
#[derive(Clone, Default)]
pub struct MemoryStore {
    disk: Arc<Mutex<Disk>>,
}

/// Omits the contents, which may be secret.
impl fmt::Debug for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let disk = self.disk.lock();
        f.debug_struct("MemoryStore")
            .field("current", &disk.current)
            .field("full", &disk.full)
            .finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Disk {
    current: CurrentGeneration,
    /// Each generation is one complete version of the contents. A received snapshot adds one.
    generations: BTreeMap<u64, StoredGeneration>,
    /// The store that has it open.
    holder: Weak<OpenToken>,
    full: bool,
    /// The number of batches so far. `failing_persist` is the number of the one that will fail, and
    /// checkpoints are counted likewise.
    persists: u64,
    failing_persist: Option<u64>,
    checkpoints: u64,
    failing_checkpoint: Option<u64>,
    lost_checkpoint: Option<u64>,
}

/// Shows that the disk is open. The open store, incoming snapshots and their readers hold a
/// reference to it.
pub(in crate::backend) struct OpenToken;

#[derive(Default)]
struct StoredGeneration {
    durable: Contents,
    /// Batches written since, oldest first.
    later_batches: Vec<WrittenBatch>,
}

struct WrittenBatch {
    batch: MemoryBatch,
    durability: Durability,
}

/// Whether a batch is on the simulated disk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Durability {
    /// Unknown: it is written, but not synced.
    Buffered,
    Synced,
    /// No: its sync failed, and no later sync includes it. It can be read until a power failure.
    Lost,
}

impl StoredGeneration {
    /// Opening a store rewrites what is after the last checkpoint.
    fn write_again(&mut self) {
        if is_planted(Defect::LostSyncBelieved) {
            return;
        }
        for written in &mut self.later_batches {
            written.durability = Durability::Buffered;
        }
    }

    /// The number of batches that a power failure may lose.
    fn buffered(&self) -> usize {
        let buffered = |written: &&WrittenBatch| written.durability == Durability::Buffered;
        self.later_batches.iter().filter(buffered).count()
    }

    fn sync(&mut self) {
        for written in &mut self.later_batches {
            if written.durability == Durability::Buffered {
                written.durability = Durability::Synced;
            }
        }
        // Batches after a lost one stay in the list, so that they are still applied in order.
        let synced = self
            .later_batches
            .iter()
            .take_while(|written| written.durability == Durability::Synced)
            .count();
        for written in self.later_batches.drain(..synced) {
            self.durable.apply(&written.batch);
        }
    }
}

/// Rows, records and the applied position of one generation.
#[derive(Clone, Default)]
pub(in crate::backend) struct Contents {
    pub(in crate::backend) rows: BTreeMap<(TenantId, Revision), Bytes>,
    meta: BTreeMap<Bytes, Bytes>,
    applied: LogPosition,
}

/// The changes of one atomic write. `None` removes.
#[derive(Clone)]
pub(in crate::backend) struct MemoryBatch {
    pub(in crate::backend) rows: Vec<((TenantId, Revision), Option<Bytes>)>,
    pub(in crate::backend) meta: Vec<(Bytes, Option<Bytes>)>,
    pub(in crate::backend) position: LogPosition,
}

impl MemoryStore {
    /// Simulates a power failure: only the first of the batches since the last checkpoint survive.
    /// `pick(n)` is called once and returns how many, a number below `n` (more counts as all). A
    /// store that was open can still be read, but no longer writes, and no longer prevents another
    /// one from being opened.
    pub fn crash(&self, pick: &mut dyn FnMut(u64) -> u64) {
        let mut disk = self.disk.lock();
        disk.holder = Weak::new();
        let current = disk.current.generation;
        disk.generations
            .retain(|generation, _| *generation == current);
        if let Some(stored) = disk.generations.get_mut(&current) {
            let mut survive = pick(stored.buffered() as u64 + 1);
            for WrittenBatch { batch, durability } in std::mem::take(&mut stored.later_batches) {
                let survives = match durability {
                    Durability::Synced => true,
                    Durability::Lost => false,
                    Durability::Buffered => {
                        let survives = survive > 0;
                        survive = survive.saturating_sub(1);
                        survives
                    }
                };
                if survives {
                    stored.durable.apply(&batch);
                }
            }
        }
    }

    /// The number of batches that the next [`MemoryStore::crash`] could lose.
    pub fn unsynced_batches(&self) -> usize {
        let disk = self.disk.lock();
        disk.generations
            .get(&disk.current.generation)
            .map_or(0, StoredGeneration::buffered)
    }

    /// While full, nothing can be persisted or checkpointed: both fail with
    /// [`PersistError::NoSpace`] and can be retried.
    pub fn set_full(&self, full: bool) {
        self.disk.lock().full = full;
    }

    /// Makes the `nth` batch from now (1 = the next) fail with [`PersistError::NoSpace`].
    pub fn fail_persist(&self, nth: u64) {
        let mut disk = self.disk.lock();
        disk.failing_persist = Some(disk.persists + nth);
    }

    /// Makes the `nth` checkpoint from now (1 = the next) fail with [`PersistError::NoSpace`].
    pub fn fail_checkpoint(&self, nth: u64) {
        let mut disk = self.disk.lock();
        disk.failing_checkpoint = Some(disk.checkpoints + nth);
    }

    /// Makes the `nth` checkpoint from now (1 = the next) fail permanently: the store accepts no
    /// writes until it is reopened. The data that it should have synced can be read until
    /// [`MemoryStore::crash`], and no later checkpoint makes it durable.
    pub fn lose_checkpoint(&self, nth: u64) {
        let mut disk = self.disk.lock();
        disk.lost_checkpoint = Some(disk.checkpoints + nth);
    }

    /// Opens the disk for a new store. Fails while another store has it open.
    pub(in crate::backend) fn hold(&self) -> Result<Arc<OpenToken>, OpenError> {
        let mut disk = self.disk.lock();
        if disk.holder.strong_count() > 0 {
            return Err(OpenError::Locked {
                path: display_path(),
            });
        }
        let holder = Arc::new(OpenToken);
        disk.holder = Arc::downgrade(&holder);
        // Removes generations that were incomplete when the last holder ended.
        let current = disk.current.generation;
        disk.generations
            .retain(|generation, _| *generation == current);
        Ok(holder)
    }

    pub(in crate::backend) fn current(&self) -> CurrentGeneration {
        self.disk.lock().current
    }

    /// Opens a generation, or creates an empty one.
    pub(in crate::backend) fn generation(
        &self,
        generation: u64,
        holder: &Arc<OpenToken>,
    ) -> (Arc<MemoryEngine>, LogPosition) {
        let mut disk = self.disk.lock();
        let stored = disk.generations.entry(generation).or_default();
        stored.write_again();
        let mut contents = stored.durable.clone();
        for written in &stored.later_batches {
            contents.apply(&written.batch);
        }
        let applied = contents.applied;
        let engine = MemoryEngine {
            store: self.clone(),
            holder: Arc::clone(holder),
            generation,
            contents: RwLock::new(Arc::new(contents)),
        };
        (Arc::new(engine), applied)
    }

    /// Durably makes `current` the generation to open. Fails if the holder crashed.
    pub(in crate::backend) fn switch(
        &self,
        current: CurrentGeneration,
        holder: &Arc<OpenToken>,
    ) -> Result<(), &'static str> {
        let mut disk = self.disk.lock();
        if !disk.is_held_by(holder) {
            return Err(CRASHED_REASON);
        }
        disk.current = current;
        Ok(())
    }

    pub(in crate::backend) fn remove(&self, generation: u64, holder: &Arc<OpenToken>) {
        let mut disk = self.disk.lock();
        if disk.is_held_by(holder) && disk.current.generation != generation {
            disk.generations.remove(&generation);
        }
    }
}

const CRASHED_REASON: &str = "the disk crashed since the store was opened";

impl Disk {
    fn is_held_by(&self, holder: &Arc<OpenToken>) -> bool {
        std::ptr::eq(self.holder.as_ptr(), Arc::as_ptr(holder))
    }

    fn check(&self, holder: &Arc<OpenToken>) -> Result<(), PersistError> {
        if !self.is_held_by(holder) {
            return Err(PersistError::Stopped {
                path: display_path(),
                reason: CRASHED_REASON.to_owned(),
            });
        }
        if self.full {
            return Err(PersistError::NoSpace {
                path: display_path(),
            });
        }
        Ok(())
    }
}

/// Counts a call, and fails if it is the one that was chosen to fail.
fn count(calls: &mut u64, failing: &mut Option<u64>) -> Result<(), PersistError> {
    *calls += 1;
    if *failing == Some(*calls) {
        *failing = None;
        return Err(PersistError::NoSpace {
            path: display_path(),
        });
    }
    Ok(())
}

/// The path that messages show.
pub(in crate::backend) fn display_path() -> PathBuf {
    PathBuf::from("(memory)")
}

impl Contents {
    fn apply(&mut self, batch: &MemoryBatch) {
        change(&mut self.rows, &batch.rows);
        change(&mut self.meta, &batch.meta);
        self.applied = batch.position;
    }

    pub(super) fn meta(&self, prefix: &[u8]) -> BTreeMap<Bytes, Bytes> {
        self.meta
            .range::<[u8], _>((Included(prefix), Unbounded))
            .take_while(|(key, _)| key.starts_with(prefix))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }

    pub(super) fn next_tenant(&self, from: TenantId) -> Option<TenantId> {
        let start = (from, Revision::first(i64::MIN));
        self.rows
            .range(start..)
            .next()
            .map(|((tenant, _), _)| *tenant)
    }
}

fn change<K: Ord + Clone>(map: &mut BTreeMap<K, Bytes>, changes: &[(K, Option<Bytes>)]) {
    for (key, value) in changes {
        match value {
            Some(value) => map.insert(key.clone(), value.clone()),
            None => map.remove(key),
        };
    }
}

/// One open generation: what is durable, and what was written since.
pub(in crate::backend) struct MemoryEngine {
    store: MemoryStore,
    holder: Arc<OpenToken>,
    generation: u64,
    /// Shared with snapshots; a write copies it if there is one.
    contents: RwLock<Arc<Contents>>,
}

impl MemoryEngine {
    pub(in crate::backend) fn generation(&self) -> u64 {
        self.generation
    }

    pub(super) fn get(&self, tenant: TenantId, revision: Revision) -> Option<Bytes> {
        self.contents.read().rows.get(&(tenant, revision)).cloned()
    }

    pub(in crate::backend) fn contents(&self) -> Arc<Contents> {
        Arc::clone(&self.contents.read())
    }

    /// Writes a batch: visible to all later reads, but not yet durable.
    pub(in crate::backend) fn write(&self, batch: MemoryBatch) -> Result<(), PersistError> {
        let mut disk = self.store.disk.lock();
        let disk = &mut *disk;
        disk.check(&self.holder)?;
        count(&mut disk.persists, &mut disk.failing_persist)?;
        Arc::make_mut(&mut *self.contents.write()).apply(&batch);
        let stored = disk.generations.entry(self.generation).or_default();
        stored.later_batches.push(WrittenBatch {
            batch,
            durability: Durability::Buffered,
        });
        Ok(())
    }

    /// Replaces a tenant's rows by those of `copy`, and changes `records`, in one batch.
    pub(in crate::backend) fn adopt(
        &self,
        tenant: TenantId,
        copy: &MemoryEngine,
        records: BTreeMap<Bytes, Option<Bytes>>,
    ) -> Result<(), PersistError> {
        let (own, copy) = (self.contents(), copy.contents());
        let old = own.rows.keys().map(|key| (*key, None));
        let new = copy.rows.iter().map(|(key, row)| (*key, Some(row.clone())));
        self.write(MemoryBatch {
            rows: old
                .chain(new)
                .filter(|((id, _), _)| id.owner() == tenant)
                .collect(),
            meta: records.into_iter().collect(),
            position: own.applied,
        })
    }

    /// Corrupts those rows of a tenant for which `is_hit` returns true.
    pub(in crate::backend) fn damage(
        &self,
        tenant: TenantId,
        mut is_hit: impl FnMut(Revision) -> bool,
    ) -> Result<(), PersistError> {
        let contents = self.contents();
        let hit = contents
            .rows
            .keys()
            .filter(|(id, revision)| *id == tenant && is_hit(*revision));
        self.write(MemoryBatch {
            rows: hit.map(|key| (*key, Some(Bytes::new()))).collect(),
            meta: Vec::new(),
            position: contents.applied,
        })
    }

    /// Makes all written batches durable.
    pub(in crate::backend) fn sync(&self) -> Result<(), PersistError> {
        let mut disk = self.store.disk.lock();
        let disk = &mut *disk;
        disk.check(&self.holder)?;
        count(&mut disk.checkpoints, &mut disk.failing_checkpoint)?;
        let stored = disk.generations.entry(self.generation).or_default();
        if disk.lost_checkpoint == Some(disk.checkpoints) {
            disk.lost_checkpoint = None;
            for written in &mut stored.later_batches {
                if written.durability == Durability::Buffered {
                    written.durability = Durability::Lost;
                }
            }
            return Err(PersistError::Stopped {
                path: display_path(),
                reason: "injected sync failure".to_owned(),
            });
        }
        stored.sync();
        Ok(())
    }
}
