//! Changes that are applied but not yet in the engine: pinned in memory, visible to every read at
//! once.
//!
//! They are kept in chunks. The newest one grows under the lock. It is sealed when it is
//! large, or when a reader needs a stable view. A sealed chunk never changes, so the
//! persister and long reads use it without the lock.
//!
//! The same lock protects the engine's handle. So a reader always sees staged changes and engine
//! contents that belong together, even while a snapshot is installed.

use super::engine::{Engine, Snapshot};
use crate::change::Change;
use crate::tombstones::Tombstones;
use crate::types::{LogPosition, Revision, Row, TenantId};
use bytes::Bytes;
use parking_lot::{Condvar, Mutex, RwLock};
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    hash::{BuildHasherDefault, Hasher},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

/// The memory cost of a staged row besides its key and value.
const ROW_OVERHEAD_BYTES: usize = 152;
const DROP_OVERHEAD_BYTES: usize = 48;
/// The maximum number of changes staged under the lock. More of them are collected before it is
/// taken.
const CHANGES_UNDER_LOCK_MAX: usize = 10_000;
/// A scan copies up to this many rows of the growing chunk. If there are more, it seals the
/// chunk instead.
const COPY_ROWS_MAX: usize = 64;

/// Consecutive staged changes, up to the log position `position`.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    pub(super) position: LogPosition,
    pub(super) rows: TenantMap<TenantRows>,
    /// Further rows, each tenant's in revision order. Only a sealed chunk has any.
    pub(super) tombstones: Vec<(TenantId, Arc<Tombstones>)>,
    pub(super) drops: HashSet<(TenantId, Revision)>,
    pub(super) erased: Vec<TenantId>,
    /// `None` removes the record.
    pub(super) meta: BTreeMap<Bytes, Option<Bytes>>,
    pub(super) bytes: usize,
    /// Whether the chunk has only one large command from a backlog; see
    /// [`super::Store::stage_between_entries`].
    is_bulk: bool,
}

/// One tenant's rows of a chunk, in revision order.
#[derive(Debug)]
pub(super) struct TenantRows {
    /// The bounds are stored beside the map's key, so that a lookup can skip a chunk without
    /// reading its rows.
    first: Revision,
    last: Revision,
    pub(super) rows: Vec<Row>,
}

pub(super) type TenantMap<T> = HashMap<TenantId, T, BuildHasherDefault<TenantHasher>>;

/// The server assigns tenant ids, which are small numbers, so clients cannot cause collisions. A
/// lookup hashes once per chunk.
#[derive(Default)]
pub(super) struct TenantHasher(u64);

impl Hasher for TenantHasher {
    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u32(u32::from(byte));
        }
    }

    fn write_u32(&mut self, id: u32) {
        // The odd constant nearest to 2^64 / golden ratio spreads consecutive numbers over the high
        // bits as well.
        self.0 = (self.0 ^ u64::from(id)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0 ^ (self.0 >> 32)
    }
}

/// What the staged changes say about a row.
pub(super) enum Lookup {
    Found(Row),
    Dropped,
    Absent,
}

/// The result of a lookup that does not read the engine.
pub(super) enum StagedRead {
    /// The staged row, or `None` if its removal is staged.
    Row(Option<Row>),
    /// The row is not staged: read it from this engine.
    FromEngine(Engine),
}

fn row_bytes(row: &Row) -> usize {
    ROW_OVERHEAD_BYTES + row.key.len() + row.value.len()
}

impl Chunk {
    /// Adds changes, and returns the memory that they take.
    fn add(&mut self, changes: Vec<Change>) -> usize {
        let mut added = 0;
        for change in changes {
            match change {
                Change::PutRow(tenant, row) => {
                    added += row_bytes(&row);
                    self.push(tenant, row);
                }
                Change::PutRows(tenant, rows) => {
                    added += rows.iter().map(row_bytes).sum::<usize>();
                    self.push_all(tenant, rows);
                }
                Change::PutTombstones(tenant, tombstones) => {
                    added += tombstones.memory_bytes();
                    self.tombstones.push((tenant, Arc::new(tombstones)));
                }
                Change::DropRow(tenant, revision) => {
                    added += DROP_OVERHEAD_BYTES;
                    self.drops.insert((tenant, revision));
                }
                Change::EraseTenant(tenant) => {
                    added += DROP_OVERHEAD_BYTES;
                    self.erased.push(tenant);
                }
                Change::PutMeta(key, value) => {
                    added += ROW_OVERHEAD_BYTES + key.len() + value.len();
                    self.meta.insert(key, Some(value));
                }
                Change::DropMeta(key) => {
                    added += ROW_OVERHEAD_BYTES + key.len();
                    self.meta.insert(key, None);
                }
            }
        }
        self.bytes += added;
        added
    }

    fn push_all(&mut self, tenant: TenantId, mut rows: Vec<Row>) {
        // If these are the tenant's first rows in the chunk, their vector is taken over as it is.
        let is_first = self.drops.is_empty() && !self.rows.contains_key(&tenant);
        if let (true, [first, .., last]) = (is_first, &rows[..]) {
            let (first, last) = (first.revision, last.revision);
            rows.shrink_to_fit();
            self.rows.insert(tenant, TenantRows { first, last, rows });
        } else {
            rows.into_iter().for_each(|row| self.push(tenant, row));
        }
    }

    fn push(&mut self, tenant: TenantId, row: Row) {
        if !self.drops.is_empty() {
            self.drops.remove(&(tenant, row.revision));
        }
        let revision = row.revision;
        let of_tenant = self.rows.entry(tenant).or_insert_with(|| TenantRows {
            first: revision,
            last: revision,
            rows: Vec::new(),
        });
        let rows = &mut of_tenant.rows;
        if rows.is_empty() || of_tenant.last < revision {
            rows.push(row);
        } else {
            match rows.binary_search_by_key(&revision, |r| r.revision) {
                Ok(at) => rows[at] = row,
                Err(at) => rows.insert(at, row),
            }
        }
        of_tenant.first = of_tenant.first.min(revision);
        of_tenant.last = of_tenant.last.max(revision);
    }

    pub(super) fn has_drops(&self) -> bool {
        !self.drops.is_empty() || !self.erased.is_empty()
    }

    pub(super) fn drops(&self, tenant: TenantId, revision: Revision) -> bool {
        self.erased.contains(&tenant.owner()) || self.drops.contains(&(tenant, revision))
    }

    fn find(&self, tenant: TenantId, revision: Revision) -> Lookup {
        if self.drops(tenant, revision) {
            return Lookup::Dropped;
        }
        let row = self.rows.get(&tenant).and_then(|t| t.locate(revision));
        let tombstone = || self.tombstones_of(tenant).find_map(|it| it.find(revision));
        let found = row.cloned().or_else(tombstone);
        found.map_or(Lookup::Absent, Lookup::Found)
    }

    pub(super) fn tombstones_of(&self, tenant: TenantId) -> impl Iterator<Item = &Arc<Tombstones>> {
        let own = self.tombstones.iter().filter(move |(id, _)| *id == tenant);
        own.map(|(_, tombstones)| tombstones)
    }

    /// The rows of `tenant` from `from` through transaction `through_main`.
    pub(super) fn range(&self, tenant: TenantId, from: Revision, through_main: i64) -> &[Row] {
        let Some(TenantRows { rows, .. }) = self.rows.get(&tenant) else {
            return &[];
        };
        let start = rows.partition_point(|r| r.revision < from);
        let end = rows.partition_point(|r| r.revision.main <= through_main);
        rows.get(start..end).unwrap_or(&[])
    }
}

impl TenantRows {
    /// Finds a row. Most transactions write one row, so the distance in `main` is a good guess.
    fn locate(&self, revision: Revision) -> Option<&Row> {
        if revision < self.first || revision > self.last {
            return None;
        }
        let guess = usize::try_from(revision.main - self.first.main).ok()?;
        if let Some(row) = self.rows.get(guess)
            && row.revision == revision
        {
            return Some(row);
        }
        let at = self
            .rows
            .binary_search_by_key(&revision, |r| r.revision)
            .ok()?;
        self.rows.get(at)
    }
}

struct State {
    engine: Engine,
    /// The position up to which the engine has everything.
    persisted: LogPosition,
    sealed: Vec<Arc<Chunk>>,
    active: Chunk,
}

impl State {
    fn seal(&mut self) {
        let newest = self.sealed.last().map_or(self.persisted, |s| s.position);
        if self.active.bytes == 0 && self.active.position <= newest {
            return;
        }
        let active = std::mem::take(&mut self.active);
        self.active.position = active.position;
        self.sealed.push(Arc::new(active));
    }
}

/// The staged changes of a store, and the engine below them.
pub(super) struct StagedChanges {
    state: RwLock<State>,
    /// The engine's generation, for lookups in the cache.
    generation: AtomicU64,
    bytes: AtomicUsize,
    /// The part of `bytes` in bulk chunks.
    bulk_bytes: AtomicUsize,
    seal_at_bytes: usize,
    bytes_lowered_lock: Mutex<()>,
    bytes_lowered: Condvar,
}

/// The staged changes at one moment, oldest first.
pub(super) struct StagedSnapshot {
    pub(super) chunks: Vec<Arc<Chunk>>,
    pub(super) position: LogPosition,
}

impl StagedChanges {
    pub(super) fn new(engine: Engine, applied: LogPosition, seal_at_bytes: usize) -> StagedChanges {
        StagedChanges {
            generation: AtomicU64::new(engine.generation()),
            state: RwLock::new(State {
                engine,
                persisted: applied,
                sealed: Vec::new(),
                active: Chunk {
                    position: applied,
                    ..Chunk::default()
                },
            }),
            bytes: AtomicUsize::new(0),
            bulk_bytes: AtomicUsize::new(0),
            seal_at_bytes,
            bytes_lowered_lock: Mutex::new(()),
            bytes_lowered: Condvar::new(),
        }
    }

    /// `position` is `None` for a command from a backlog, which does not advance the log position.
    pub(super) fn stage(&self, position: Option<LogPosition>, changes: Vec<Change>) {
        let has_many_rows =
            |change: &Change| matches!(change, Change::PutRows(..) | Change::PutTombstones(..));
        if changes.len() > CHANGES_UNDER_LOCK_MAX || changes.iter().any(has_many_rows) {
            return self.stage_many(position, changes);
        }
        let mut state = self.state.write();
        let active = &mut state.active;
        let added = active.add(changes);
        active.position = active.position.max(position.unwrap_or_default());
        // Counted under the lock: the persister may unpin a sealed chunk as soon as the lock is
        // free.
        self.bytes.fetch_add(added, Ordering::Relaxed);
        if active.bytes >= self.seal_at_bytes {
            state.seal();
        }
    }

    /// Stages many changes as a separate chunk, which is filled while readers go on.
    fn stage_many(&self, position: Option<LogPosition>, changes: Vec<Change>) {
        let mut chunk = Chunk {
            is_bulk: position.is_none(),
            ..Chunk::default()
        };
        let added = chunk.add(changes);
        let mut state = self.state.write();
        state.seal();
        chunk.position = position.unwrap_or_default().max(state.active.position);
        state.active.position = chunk.position;
        state.sealed.push(Arc::new(chunk));
        // Under the lock, as above.
        if position.is_none() {
            self.bulk_bytes.fetch_add(added, Ordering::Relaxed);
        }
        self.bytes.fetch_add(added, Ordering::Relaxed);
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn entry_bytes(&self) -> usize {
        self.bytes()
            .saturating_sub(self.bulk_bytes.load(Ordering::Relaxed))
    }

    pub(super) fn erasures(&self) -> usize {
        let state = self.state.read();
        let sealed: usize = state.sealed.iter().map(|chunk| chunk.erased.len()).sum();
        sealed + state.active.erased.len()
    }

    pub(super) fn position(&self) -> LogPosition {
        self.state.read().active.position
    }

    /// The current engine's generation. It may change at any moment; data read under the lock has
    /// its own generation.
    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// The current engine.
    pub(super) fn engine(&self) -> Engine {
        self.state.read().engine.clone()
    }

    pub(super) fn find(&self, tenant: TenantId, revision: Revision) -> StagedRead {
        let state = self.state.read();
        match find_in(&state, tenant, revision) {
            Lookup::Found(row) => StagedRead::Row(Some(row)),
            Lookup::Dropped => StagedRead::Row(None),
            Lookup::Absent => StagedRead::FromEngine(state.engine.clone()),
        }
    }

    /// [`StagedChanges::find`] for many revisions under one lock: replaces the absent elements
    /// of `out`, and returns the engine to read those from that remain absent.
    pub(super) fn find_many(
        &self,
        tenant: TenantId,
        revisions: &[Revision],
        out: &mut [Lookup],
    ) -> Engine {
        let state = self.state.read();
        for (slot, &revision) in out.iter_mut().zip(revisions) {
            if matches!(slot, Lookup::Absent) {
                *slot = find_in(&state, tenant, revision);
            }
        }
        state.engine.clone()
    }

    /// Replaces the engine by one that holds everything up to `position`, and drops all staged
    /// changes. `while_locked` runs while no reader has access.
    pub(super) fn replace(
        &self,
        engine: Engine,
        position: LogPosition,
        while_locked: impl FnOnce(),
    ) {
        let active = Chunk {
            position,
            ..Chunk::default()
        };
        let released = {
            let mut state = self.state.write();
            self.generation
                .store(engine.generation(), Ordering::Release);
            self.bytes.store(0, Ordering::Relaxed);
            self.bulk_bytes.store(0, Ordering::Relaxed);
            while_locked();
            std::mem::replace(
                &mut *state,
                State {
                    engine,
                    persisted: position,
                    sealed: Vec::new(),
                    active,
                },
            )
        };
        // Taking the lock keeps a waiter from missing the notification between its check and its
        // wait.
        drop(self.bytes_lowered_lock.lock());
        self.bytes_lowered.notify_all();
        drop(released);
    }

    /// Seals what is staged and returns all sealed chunks, oldest first.
    pub(super) fn seal(&self) -> Vec<Arc<Chunk>> {
        let mut state = self.state.write();
        state.seal();
        state.sealed.clone()
    }

    /// Everything staged at this moment, with a snapshot of the engine taken under the same lock.
    /// So the snapshot holds nothing newer than the capture.
    pub(super) fn capture(&self) -> (StagedSnapshot, Snapshot) {
        let mut state = self.state.write();
        state.seal();
        let capture = StagedSnapshot {
            chunks: state.sealed.clone(),
            position: state.active.position,
        };
        (capture, state.engine.snapshot())
    }

    /// Like [`StagedChanges::capture`], for one tenant's revision range. Irrelevant chunks are left
    /// out, and a few rows of the growing chunk are copied instead of sealing it.
    pub(super) fn capture_range(
        &self,
        tenant: TenantId,
        from: Revision,
        through_main: i64,
    ) -> (StagedSnapshot, Snapshot) {
        let is_relevant = |chunk: &Chunk| {
            !chunk.range(tenant, from, through_main).is_empty()
                || chunk.has_drops()
                || chunk.tombstones_of(tenant).next().is_some()
        };
        {
            let state = self.state.read();
            let active_rows = state.active.range(tenant, from, through_main);
            if active_rows.len() <= COPY_ROWS_MAX && state.active.drops.len() <= COPY_ROWS_MAX {
                let mut chunks: Vec<_> = state
                    .sealed
                    .iter()
                    .filter(|s| is_relevant(s))
                    .cloned()
                    .collect();
                if is_relevant(&state.active) {
                    chunks.push(Arc::new(Chunk {
                        position: state.active.position,
                        rows: copy_rows(tenant, active_rows),
                        drops: state.active.drops.clone(),
                        erased: state.active.erased.clone(),
                        ..Chunk::default()
                    }));
                }
                let capture = StagedSnapshot {
                    chunks,
                    position: state.active.position,
                };
                return (capture, state.engine.snapshot());
            }
        }
        let (mut capture, taken) = self.capture();
        capture.chunks.retain(|s| is_relevant(s));
        (capture, taken)
    }

    /// Drops the `count` oldest sealed chunks, which are now in the engine.
    pub(super) fn unpin(&self, count: usize) {
        let released: Vec<_> = {
            let mut state = self.state.write();
            let count = count.min(state.sealed.len());
            let released: Vec<_> = state.sealed.drain(..count).collect();
            if let Some(newest) = released.last() {
                state.persisted = newest.position;
            }
            let bytes = released.iter().map(|s| s.bytes).sum();
            self.bytes.fetch_sub(bytes, Ordering::Relaxed);
            let bulk = released.iter().filter(|chunk| chunk.is_bulk);
            self.bulk_bytes
                .fetch_sub(bulk.map(|chunk| chunk.bytes).sum(), Ordering::Relaxed);
            released
        };
        drop(self.bytes_lowered_lock.lock());
        self.bytes_lowered.notify_all();
        // Freeing thousands of rows takes time and must not happen under the lock.
        drop(released);
    }

    pub(super) fn wait_below(&self, limit: usize, timeout: Duration) -> bool {
        if self.bytes() <= limit {
            return true;
        }
        let deadline = Instant::now() + timeout;
        let mut guard = self.bytes_lowered_lock.lock();
        while self.bytes() > limit {
            if self
                .bytes_lowered
                .wait_until(&mut guard, deadline)
                .timed_out()
            {
                return self.bytes() <= limit;
            }
        }
        true
    }
}

fn copy_rows(tenant: TenantId, rows: &[Row]) -> TenantMap<TenantRows> {
    let mut map = TenantMap::default();
    if let (Some(first), Some(last)) = (rows.first(), rows.last()) {
        let rows = TenantRows {
            first: first.revision,
            last: last.revision,
            rows: rows.to_vec(),
        };
        map.insert(tenant, rows);
    }
    map
}

fn find_in(state: &State, tenant: TenantId, revision: Revision) -> Lookup {
    match state.active.find(tenant, revision) {
        Lookup::Absent => {}
        found => return found,
    }
    for chunk in state.sealed.iter().rev() {
        match chunk.find(tenant, revision) {
            Lookup::Absent => {}
            found => return found,
        }
    }
    Lookup::Absent
}
