//! The state that readers share with the writer: the list of segments, and a view of the catalog.
//! No lock here is held during I/O.

use super::{
    catalog::CatalogView,
    directory::SegmentDirectory,
    segment::{Segment, SegmentId},
};
use crate::{
    backend::{
        anchor::real_path,
        errors::{Damage, ReadError, is_damage},
    },
    types::TenantId,
};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, OnceLock, atomic::AtomicBool},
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
    /// The segments that the start has found damaged. They are not in `tenants`, and their files
    /// and records stay as they are. No row of their tenants can be read.
    pub(super) unopened: Arc<BTreeMap<SegmentId, Damage>>,
    pub(super) catalog: CatalogView,
    /// The first damage that a read of the catalog has met, through any view.
    pub(in crate::backend) catalog_damage: Arc<OnceLock<String>>,
}

impl Contents {
    pub(super) fn segments(&self, tenant: TenantId) -> &[Segment] {
        self.tenants.get(&tenant).map_or(&[], |segments| segments)
    }

    /// The first tenant from `from` on that has rows.
    pub(in crate::backend) fn next_tenant(&self, from: TenantId) -> Option<TenantId> {
        let opened = self.tenants.range(from..).next().map(|(tenant, _)| *tenant);
        let unopened = self.first_unopened(from).map(|(id, _)| id.tenant);
        opened.into_iter().chain(unopened).min()
    }

    fn first_unopened(&self, tenant: TenantId) -> Option<(&SegmentId, &Damage)> {
        self.unopened
            .range(SegmentId { tenant, number: 0 }..)
            .next()
    }

    /// Fails if a segment of the tenant was found damaged at startup, and is therefore missing from
    /// [`Contents::segments`].
    pub(super) fn check_opened(&self, tenant: TenantId) -> Result<(), Damage> {
        match self.first_unopened(tenant) {
            Some((id, damage)) if id.tenant == tenant => Err(damage.clone()),
            _ => Ok(()),
        }
    }

    /// The state records whose key begins with `prefix`.
    pub(in crate::backend) fn meta(
        &self,
        prefix: &[u8],
        is_kept: &mut dyn FnMut(&Bytes, &Bytes) -> bool,
    ) -> Result<BTreeMap<Bytes, Bytes>, ReadError> {
        let records = self
            .catalog
            .records(super::catalog::CatalogKind::State, prefix, is_kept);
        if let Err(error) = &records
            && is_damage(error)
        {
            self.catalog_damage.get_or_init(|| error.to_string());
        }
        records.map_err(|source| ReadError::Io {
            path: real_path(self.catalog.path()),
            source,
        })
    }
}

/// The reading side of one generation in a directory.
pub(in crate::backend) struct FileEngine {
    pub(in crate::backend) generation: u64,
    pub(in crate::backend) space: Mutex<StoreSpace>,
    pub(in crate::backend) contents: RwLock<Arc<Contents>>,
    /// The first damage found in each segment in use. Locked after `contents`.
    pub(super) damaged: Mutex<BTreeMap<SegmentId, Damage>>,
    /// See [`crate::backend::Store::expect_repairs`].
    pub(in crate::backend) can_repair: AtomicBool,
    pub(super) path: PathBuf,
    pub(super) directory: SegmentDirectory,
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
