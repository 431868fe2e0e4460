//! The storage engine below the staged changes: fjall in a directory, or memory for the simulator.
//!
//! This is an enum, not a trait object: the engine is known when the store is opened, and every
//! read passes through here.

mod fjall;
mod memory;

pub(super) use fjall::FjallEngine;
pub use memory::MemoryStore;
pub(super) use memory::{Contents, Holder, MemoryBatch, MemoryEngine, place as memory_place};

use super::{
    errors::ReadError,
    keys::{META_PREFIX, ROW_KEY_LEN, meta_key, parse_row_key, row_key},
};
use crate::types::{Revision, TenantId};
use ::fjall::Readable;
use bytes::Bytes;
use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Included},
    sync::Arc,
};

/// A handle on one generation of a store's contents.
#[derive(Clone)]
pub(super) enum Engine {
    Fjall(Arc<FjallEngine>),
    Memory(Arc<MemoryEngine>),
    /// The files are being reopened, or could not be: every read fails.
    Closed {
        generation: u64,
    },
}

impl Engine {
    /// The number of these contents. A received snapshot has a higher one than what it replaces.
    pub(super) fn generation(&self) -> u64 {
        match self {
            Engine::Fjall(engine) => engine.generation(),
            Engine::Memory(engine) => engine.generation(),
            Engine::Closed { generation } => *generation,
        }
    }

    /// The record of a row. It may be a slice of a larger buffer.
    pub(super) fn get(
        &self,
        tenant: TenantId,
        revision: Revision,
    ) -> Result<Option<Bytes>, ReadError> {
        match self {
            Engine::Fjall(engine) => engine
                .rows
                .get(row_key(tenant, revision))
                .map(|record| record.map(Bytes::from))
                .map_err(ReadError::engine),
            Engine::Memory(engine) => Ok(engine.get(tenant, revision)),
            Engine::Closed { .. } => Err(closed()),
        }
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        match self {
            Engine::Fjall(engine) => Snapshot::Fjall(engine.db.snapshot(), Arc::clone(engine)),
            Engine::Memory(engine) => Snapshot::Memory(engine.contents()),
            Engine::Closed { .. } => Snapshot::Closed,
        }
    }

    /// Bytes taken on disk; 0 in memory.
    pub(super) fn disk_bytes(&self) -> u64 {
        match self {
            Engine::Fjall(engine) => engine.disk_bytes(),
            Engine::Memory(_) | Engine::Closed { .. } => 0,
        }
    }

    /// The number of handles: this one, writers, readers, iterators.
    pub(super) fn handles(&self) -> usize {
        match self {
            Engine::Fjall(engine) => Arc::strong_count(engine),
            Engine::Memory(engine) => Arc::strong_count(engine),
            Engine::Closed { .. } => 1,
        }
    }
}

/// The contents at one moment. Keeps the engine open.
#[derive(Clone)]
pub(super) enum Snapshot {
    Fjall(::fjall::Snapshot, Arc<FjallEngine>),
    Memory(Arc<Contents>),
    Closed,
}

impl Snapshot {
    /// The rows of `tenant` from `from` through `through`; none if `through` is lower.
    pub(super) fn rows(&self, tenant: TenantId, from: Revision, through: Revision) -> RowIter {
        match self {
            Snapshot::Fjall(snapshot, engine) => {
                let (start, end) = (row_key(tenant, from), row_key(tenant, through));
                let iter = if from > through {
                    snapshot.range(&engine.rows, start..start)
                } else {
                    snapshot.range(&engine.rows, start..=end)
                };
                RowIter::Fjall {
                    iter,
                    _engine: Arc::clone(engine),
                }
            }
            Snapshot::Memory(contents) => RowIter::Memory {
                next: (from <= through).then_some(Included((tenant, from))),
                last: (tenant, through),
                contents: Arc::clone(contents),
            },
            Snapshot::Closed => RowIter::Closed,
        }
    }

    /// The state records whose key begins with `prefix`.
    pub(super) fn meta(&self, prefix: &[u8]) -> Result<BTreeMap<Bytes, Bytes>, ReadError> {
        match self {
            Snapshot::Fjall(snapshot, engine) => {
                // They come in order, so the map is built at the end, without searches.
                let mut found = Vec::new();
                for item in snapshot.prefix(&engine.meta, meta_key(prefix)) {
                    let (key, value) = item.into_inner().map_err(ReadError::engine)?;
                    if let Some((&META_PREFIX, key)) = key.split_first() {
                        found.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(&value)));
                    }
                }
                Ok(found.into_iter().collect())
            }
            Snapshot::Memory(contents) => Ok(contents.meta(prefix)),
            Snapshot::Closed => Err(closed()),
        }
    }

    /// The tenant of the first row whose tenant is not below `from`.
    pub(super) fn next_tenant(&self, from: TenantId) -> Result<Option<TenantId>, ReadError> {
        match self {
            Snapshot::Fjall(snapshot, engine) => {
                let start = [&from.0.to_be_bytes()[..], &[0; ROW_KEY_LEN - 4]].concat();
                let Some(item) = snapshot.range(&engine.rows, start..).next() else {
                    return Ok(None);
                };
                let key = item.key().map_err(ReadError::engine)?;
                match parse_row_key(&key) {
                    Some((tenant, _)) => Ok(Some(tenant)),
                    None => Err(ReadError::CorruptKey { tenant: from }),
                }
            }
            Snapshot::Memory(contents) => Ok(contents.next_tenant(from)),
            Snapshot::Closed => Err(closed()),
        }
    }
}

/// Rows of one tenant in revision order.
pub(super) enum RowIter {
    Fjall {
        /// Declared before the engine, because it must be dropped first.
        iter: ::fjall::Iter,
        _engine: Arc<FjallEngine>,
    },
    Memory {
        contents: Arc<Contents>,
        /// Where to continue; `None` at the end.
        next: Option<std::ops::Bound<(TenantId, Revision)>>,
        last: (TenantId, Revision),
    },
    Closed,
}

fn closed() -> ReadError {
    ReadError::Engine("the store's files are closed".into())
}

impl RowIter {
    /// The next row's record.
    pub(super) fn next(
        &mut self,
        tenant: TenantId,
    ) -> Result<Option<(Revision, Bytes)>, ReadError> {
        match self {
            RowIter::Fjall { iter, .. } => {
                let Some(item) = iter.next() else {
                    return Ok(None);
                };
                let (key, value) = item.into_inner().map_err(ReadError::engine)?;
                match parse_row_key(&key) {
                    Some((found, revision)) if found == tenant => {
                        Ok(Some((revision, Bytes::from(value))))
                    }
                    _ => Err(ReadError::CorruptKey { tenant }),
                }
            }
            RowIter::Memory {
                contents,
                next,
                last,
            } => {
                let Some(from) = *next else {
                    return Ok(None);
                };
                let found = contents.rows.range((from, Included(*last))).next();
                // A range that begins behind its last key would be invalid.
                *next = found
                    .map(|(key, _)| *key)
                    .filter(|key| key < last)
                    .map(Excluded);
                Ok(found.map(|(key, record)| (key.1, record.clone())))
            }
            RowIter::Closed => Err(closed()),
        }
    }
}
