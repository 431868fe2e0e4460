//! The storage engine below the staged changes: files in a directory, or an external engine.
//!
//! This is an enum, not a trait object: the engine is known when the store is opened, and every
//! read passes through here.

use super::{
    errors::ReadError,
    external::{ExternalEngine, ExternalRows, ExternalSnapshot},
    files::{self, FileEngine, SegmentScan, StoreSpace},
};
use crate::types::{Revision, TenantId};
use bytes::Bytes;
use std::{collections::BTreeMap, sync::Arc};

/// A handle on one generation of a store's contents.
#[derive(Clone)]
pub(super) enum Engine {
    Files(Arc<FileEngine>),
    External(Arc<dyn ExternalEngine>),
}

impl Engine {
    /// The number of these contents. A received snapshot has a higher one than what it replaces.
    pub(super) fn generation(&self) -> u64 {
        match self {
            Engine::Files(engine) => engine.generation,
            Engine::External(engine) => engine.generation(),
        }
    }

    /// See [`FileEngine::read`].
    pub(super) fn read<E: From<ReadError>>(
        &self,
        tenant: TenantId,
        revisions: &[Revision],
        share: bool,
        mut visit: impl FnMut(usize, Bytes) -> Result<(), E>,
    ) -> Result<(), E> {
        match self {
            Engine::Files(engine) => engine.read(tenant, revisions, share, visit),
            Engine::External(engine) => (0..)
                .zip(revisions)
                .filter_map(|(at, revision)| Some((at, engine.get(tenant, *revision)?)))
                .try_for_each(|(at, record)| visit(at, record)),
        }
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        match self {
            Engine::Files(engine) => {
                Snapshot::Files(engine.contents.read().clone(), Arc::clone(engine))
            }
            Engine::External(engine) => Snapshot::External(engine.snapshot()),
        }
    }

    pub(super) fn space(&self) -> StoreSpace {
        match self {
            Engine::Files(engine) => *engine.space.lock(),
            Engine::External(_) => StoreSpace::default(),
        }
    }

    /// The number of handles: this one, writers, readers, iterators.
    pub(super) fn handles(&self) -> usize {
        match self {
            Engine::Files(engine) => Arc::strong_count(engine),
            Engine::External(engine) => Arc::strong_count(engine),
        }
    }
}

/// The contents at one moment. Keeps the engine open.
#[derive(Clone)]
pub(super) enum Snapshot {
    Files(Arc<files::Contents>, Arc<FileEngine>),
    External(Arc<dyn ExternalSnapshot>),
}

impl Snapshot {
    /// The rows of `tenant` from `from` through `through`; none if `through` is lower.
    pub(super) fn rows(&self, tenant: TenantId, from: Revision, through: Revision) -> RowIter {
        match self {
            Snapshot::Files(contents, engine) => {
                RowIter::Files(SegmentScan::new(engine, contents, tenant, from, through))
            }
            Snapshot::External(contents) => {
                RowIter::External(Arc::clone(contents).rows(tenant, from, through))
            }
        }
    }

    /// The state records whose key begins with `prefix`, and that `is_kept` accepts.
    pub(super) fn meta(
        &self,
        prefix: &[u8],
        is_kept: &mut dyn FnMut(&Bytes, &Bytes) -> bool,
    ) -> Result<BTreeMap<Bytes, Bytes>, ReadError> {
        match self {
            Snapshot::Files(contents, _) => contents.meta(prefix, is_kept),
            Snapshot::External(contents) => {
                let mut found = contents.meta(prefix);
                found.retain(|key, value| is_kept(key, value));
                Ok(found)
            }
        }
    }

    /// The tenant of the first row whose tenant is not below `from`.
    pub(super) fn next_tenant(&self, from: TenantId) -> Option<TenantId> {
        match self {
            Snapshot::Files(contents, _) => contents.next_tenant(from),
            Snapshot::External(contents) => contents.next_tenant(from),
        }
    }
}

/// Rows of one tenant in revision order.
#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost each scan an allocation"
)]
pub(super) enum RowIter {
    Files(SegmentScan),
    External(ExternalRows),
}

impl RowIter {
    /// The next row's record. Unless `with_value`, it may end after the key.
    pub(super) fn next(
        &mut self,
        with_value: bool,
    ) -> Result<Option<(Revision, Bytes)>, ReadError> {
        match self {
            RowIter::Files(scan) if with_value => scan.next_row(),
            RowIter::Files(scan) => scan.next_header(),
            RowIter::External(rows) => Ok(rows.next()),
        }
    }
}
