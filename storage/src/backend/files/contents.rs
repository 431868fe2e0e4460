//! What readers share with the writer. No lock here is held during I/O.

use super::{catalog::CatalogView, directory::Directory, segment::Segment};
use crate::{
    backend::{anchor::shown, errors::ReadError},
    types::TenantId,
};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
};

/// How a store uses its disk. Lengths are those in the files, after compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreSpace {
    /// Rows that are not dropped, their headers, and the catalog.
    pub live_bytes: u64,
    /// Dropped rows, and files that wait for a checkpoint or for their last reader.
    pub reclaimable_bytes: u64,
    /// Erasures that were persisted, and are not finished.
    pub(in crate::backend) erasures: usize,
}

/// Segments and state records at one moment.
#[derive(Clone)]
pub(in crate::backend) struct Contents {
    /// In revision order. No list is empty, and each segment has a row that is not dropped.
    pub(super) tenants: BTreeMap<TenantId, Arc<Vec<Segment>>>,
    pub(super) catalog: CatalogView,
}

impl Contents {
    pub(super) fn segments(&self, tenant: TenantId) -> &[Segment] {
        self.tenants.get(&tenant).map_or(&[], |segments| segments)
    }

    /// The first tenant from `from` on that has rows.
    pub(in crate::backend) fn next_tenant(&self, from: TenantId) -> Option<TenantId> {
        self.tenants.range(from..).next().map(|(tenant, _)| *tenant)
    }

    /// The state records whose key begins with `prefix`.
    pub(in crate::backend) fn meta(
        &self,
        prefix: &[u8],
    ) -> Result<BTreeMap<Bytes, Bytes>, ReadError> {
        let records = self.catalog.records(super::catalog::Kind::State, prefix);
        records.map_err(|source| ReadError::Io {
            path: shown(self.catalog.path()),
            source,
        })
    }
}

/// The reading side of one generation in a directory.
pub(in crate::backend) struct FileEngine {
    pub(in crate::backend) generation: u64,
    pub(in crate::backend) space: Mutex<StoreSpace>,
    pub(in crate::backend) contents: RwLock<Arc<Contents>>,
    /// The numbers of the segments whose damage is in the log.
    pub(super) reported: Mutex<BTreeSet<u64>>,
    pub(super) path: PathBuf,
    pub(super) directory: Directory,
}

impl FileEngine {
    /// Changes a tenant's segments. Readers wait meanwhile, and views keep the old ones.
    pub(super) fn change<T>(
        &self,
        tenant: TenantId,
        change: impl FnOnce(&mut Vec<Segment>) -> T,
    ) -> T {
        let mut contents = self.contents.write();
        let tenants = &mut Arc::make_mut(&mut contents).tenants;
        let segments = Arc::make_mut(tenants.entry(tenant).or_default());
        let result = change(segments);
        if segments.is_empty() {
            tenants.remove(&tenant);
        }
        result
    }
}
