//! An in-memory store with a simulated disk, which survives the end of the process. A power failure
//! loses the last of the batches written since the last checkpoint, as on a real disk. There are no
//! threads, clocks or random numbers.
//!
//! The unit tests of `holdfast-storage` include this file, so it has no tests and uses no other
//! file of this crate.

use bytes::Bytes;
use holdfast_storage::backend::{
    Batch, CurrentGeneration, ExternalEngine, ExternalRows, ExternalSnapshot, ExternalStorage,
    OpenError, Opened, PersistError, Store, StoreOptions, encode_record,
};
use holdfast_storage::planted::{Defect, is_planted};
use holdfast_storage::{LogPosition, Revision, TenantId};
use parking_lot::{Mutex, RwLock};
use std::{
    collections::BTreeMap,
    fmt, io, iter,
    ops::Bound::{Excluded, Included, Unbounded},
    path::PathBuf,
    sync::{Arc, Weak},
};

/// The simulated disk of an in-memory store. Clones share it, and it outlives the
/// [`Store`] opened on it.
///
/// What [`Store::persist`] writes survives when the store is dropped (the process
/// ended). [`MemoryStore::crash`] may lose it until [`Store::checkpoint`] returns.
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
    /// The generations that were opened, for [`MemoryStore::damage`].
    engines: BTreeMap<u64, Weak<MemoryEngine>>,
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
struct OpenToken;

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
struct Contents {
    rows: BTreeMap<(TenantId, Revision), Bytes>,
    meta: BTreeMap<Bytes, Bytes>,
    applied: LogPosition,
}

/// The changes of one atomic write. `None` removes.
#[derive(Clone)]
struct MemoryBatch {
    rows: Vec<((TenantId, Revision), Option<Bytes>)>,
    meta: Vec<(Bytes, Option<Bytes>)>,
    position: LogPosition,
}

impl MemoryStore {
    /// Opens a store on this disk, which is empty if it is new.
    ///
    /// # Errors
    /// [`OpenError::Locked`] while another store that did not crash has it open.
    pub fn open(&self, options: StoreOptions) -> Result<(Store, Opened), OpenError> {
        let storage = OpenDisk {
            store: self.clone(),
            holder: self.hold()?,
        };
        Ok(Store::open_external(Box::new(storage), options))
    }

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

    /// Corrupts those persisted rows of a tenant for which `is_hit` returns true. `store` is the
    /// store that has this disk open. Returns whether the disk accepted the write.
    pub fn damage(
        &self,
        store: &Store,
        tenant: TenantId,
        is_hit: impl FnMut(Revision) -> bool,
    ) -> bool {
        store.clear_cache();
        let generation = store.generation();
        let engine = self
            .disk
            .lock()
            .engines
            .get(&generation)
            .and_then(Weak::upgrade);
        engine.is_some_and(|engine| engine.damage(tenant, is_hit).is_ok())
    }

    /// Opens the disk for a new store. Fails while another store has it open.
    fn hold(&self) -> Result<Arc<OpenToken>, OpenError> {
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
}

/// The disk as one open store uses it.
struct OpenDisk {
    store: MemoryStore,
    holder: Arc<OpenToken>,
}

impl ExternalStorage for OpenDisk {
    fn path(&self) -> PathBuf {
        display_path()
    }

    fn current(&self) -> CurrentGeneration {
        self.store.disk.lock().current
    }

    fn open(&self, generation: u64) -> (Arc<dyn ExternalEngine>, LogPosition) {
        let mut disk = self.store.disk.lock();
        let stored = disk.generations.entry(generation).or_default();
        stored.write_again();
        let mut contents = stored.durable.clone();
        for written in &stored.later_batches {
            contents.apply(&written.batch);
        }
        let applied = contents.applied;
        let engine = Arc::new(MemoryEngine {
            store: self.store.clone(),
            holder: Arc::clone(&self.holder),
            generation,
            contents: RwLock::new(Arc::new(contents)),
        });
        disk.engines.insert(generation, Arc::downgrade(&engine));
        (engine, applied)
    }

    /// Fails if the disk has crashed since it was opened.
    fn switch(&self, current: CurrentGeneration) -> io::Result<()> {
        let mut disk = self.store.disk.lock();
        if !disk.is_held_by(&self.holder) {
            return Err(io::Error::other(CRASHED_REASON));
        }
        disk.current = current;
        Ok(())
    }

    fn discard(&self, generation: u64) {
        let mut disk = self.store.disk.lock();
        if disk.is_held_by(&self.holder) && disk.current.generation != generation {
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
fn display_path() -> PathBuf {
    PathBuf::from("(memory)")
}

impl Contents {
    fn apply(&mut self, batch: &MemoryBatch) {
        change(&mut self.rows, &batch.rows);
        change(&mut self.meta, &batch.meta);
        self.applied = batch.position;
    }
}

impl ExternalSnapshot for Contents {
    fn rows(self: Arc<Self>, tenant: TenantId, from: Revision, through: Revision) -> ExternalRows {
        let last = (tenant, through);
        // Where to continue; `None` at the end.
        let mut next = (from <= through).then_some(Included((tenant, from)));
        Box::new(iter::from_fn(move || {
            let found = self.rows.range((next?, Included(last))).next();
            // A range that begins after its last key would be invalid.
            next = found
                .map(|(key, _)| *key)
                .filter(|key| *key < last)
                .map(Excluded);
            found.map(|(key, record)| (key.1, record.clone()))
        }))
    }

    fn meta(&self, prefix: &[u8]) -> BTreeMap<Bytes, Bytes> {
        self.meta
            .range::<[u8], _>((Included(prefix), Unbounded))
            .take_while(|(key, _)| key.starts_with(prefix))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }

    fn next_tenant(&self, from: TenantId) -> Option<TenantId> {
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
struct MemoryEngine {
    store: MemoryStore,
    holder: Arc<OpenToken>,
    generation: u64,
    /// Shared with snapshots; a write copies it if there is one.
    contents: RwLock<Arc<Contents>>,
}

impl MemoryEngine {
    fn contents(&self) -> Arc<Contents> {
        Arc::clone(&self.contents.read())
    }

    /// Writes a batch: visible to all later reads, but not yet durable.
    fn append(&self, batch: MemoryBatch) -> Result<(), PersistError> {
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

    /// Corrupts those rows of a tenant for which `is_hit` returns true.
    fn damage(
        &self,
        tenant: TenantId,
        mut is_hit: impl FnMut(Revision) -> bool,
    ) -> Result<(), PersistError> {
        let contents = self.contents();
        let hit = contents
            .rows
            .keys()
            .filter(|(id, revision)| *id == tenant && is_hit(*revision));
        self.append(MemoryBatch {
            rows: hit.map(|key| (*key, Some(Bytes::new()))).collect(),
            meta: Vec::new(),
            position: contents.applied,
        })
    }
}

impl ExternalEngine for MemoryEngine {
    fn generation(&self) -> u64 {
        self.generation
    }

    fn get(&self, tenant: TenantId, revision: Revision) -> Option<Bytes> {
        self.contents.read().rows.get(&(tenant, revision)).cloned()
    }

    fn snapshot(&self) -> Arc<dyn ExternalSnapshot> {
        self.contents()
    }

    fn write(&self, batch: &Batch<'_>) -> Result<(), PersistError> {
        let mut rows: Vec<_> = batch
            .rows()
            .map(|(tenant, row)| ((tenant, row.revision), Some(encode_record(&row))))
            .collect();
        rows.extend(batch.drops.iter().map(|key| (*key, None)));
        for tenant in batch.erased.iter().flat_map(|tenant| tenant.with_staging()) {
            let contents = self.contents();
            let keys = contents
                .rows
                .range((tenant, Revision::first(0))..)
                .map(|(key, _)| *key);
            rows.extend(
                keys.take_while(|key| key.0 == tenant)
                    .map(|key| (key, None)),
            );
        }
        self.append(MemoryBatch {
            rows,
            meta: batch
                .meta
                .iter()
                .map(|(key, value)| ((*key).clone(), (*value).clone()))
                .collect(),
            position: batch.position,
        })
    }

    fn adopt(
        &self,
        tenant: TenantId,
        copy: Arc<dyn ExternalSnapshot>,
        records: BTreeMap<Bytes, Option<Bytes>>,
    ) -> Result<(), PersistError> {
        let (own, ids) = (self.contents(), tenant.with_staging());
        let old = own.rows.keys().filter(|(id, _)| ids.contains(id));
        let new = ids.into_iter().flat_map(|id| {
            let (from, through) = (Revision::first(i64::MIN), Revision::last(i64::MAX));
            let rows = Arc::clone(&copy).rows(id, from, through);
            rows.map(move |(revision, record)| ((id, revision), Some(record)))
        });
        self.append(MemoryBatch {
            rows: old.map(|key| (*key, None)).chain(new).collect(),
            meta: records.into_iter().collect(),
            position: own.applied,
        })
    }

    fn sync(&self) -> Result<(), PersistError> {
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
