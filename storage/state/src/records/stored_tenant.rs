//! What the continuous backup needs to know of a stored tenant.

use crate::records::contents::CopyPath;
use crate::records::error::{RestoreError, damaged};
use crate::records::tenant_records::stored_revision;
use crate::records::{record_key, revision_record};
use crate::registry::record::tenant_key;
use crate::registry::{LAST_TENANT, LIMITS, REGISTRY_ID, Registry, TENANT, TenantUid};
use bytes::Bytes;
use holdfast_storage::backend::{ReadError, StoreView};
use holdfast_storage::{Change, RecordKind, TenantId};

const OF_REGISTRY: [u8; 3] = [LAST_TENANT, LIMITS, TENANT];

/// A tenant in a view of the store, which may lag behind the tenant in memory.
#[derive(Clone, Copy, Debug)]
pub struct StoredTenant {
    /// `None` if the view has no such tenant.
    pub uid: Option<TenantUid>,
    /// The current revision.
    pub revision: i64,
    /// The compacted revision, or 0.
    pub compacted: i64,
    /// Whether an import is in progress.
    pub is_importing: bool,
}

impl StoredTenant {
    /// Reads it.
    ///
    /// # Errors
    /// [`RestoreError::Read`], [`RestoreError::Record`].
    pub fn read(view: &StoreView, id: TenantId) -> Result<StoredTenant, RestoreError> {
        let mut registry = Registry::default();
        for (key, value) in view.meta(&tenant_key(id))? {
            let restored = registry.restore(&key, &value);
            restored.map_err(|error| damaged(&key, error))?;
        }
        Ok(StoredTenant {
            uid: registry.get(id).map(|record| record.uid),
            revision: stored_revision(view, id)?,
            compacted: revision_record(view, RecordKind::Compacted, id)?
                .unwrap_or(0)
                .max(0),
            is_importing: !view
                .meta(&record_key(RecordKind::Import, id, &[]))?
                .is_empty(),
        })
    }

    /// The other state records of a tenant, such as its users, roles and leases.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn records(view: &StoreView, id: TenantId) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        if id != REGISTRY_ID {
            return CopyPath::Archive.read_records(view, id);
        }
        let mut records = Vec::new();
        for kind in OF_REGISTRY {
            records.extend(view.meta(&[kind])?);
        }
        Ok(records)
    }
}

/// The tenant among whose [`StoredTenant::records`] a change is.
pub(crate) fn backed_up_for(change: &Change) -> Option<TenantId> {
    let (Change::PutMeta(key, _) | Change::DropMeta(key)) = change else {
        return None;
    };
    match RecordKind::of_key(key) {
        Some((kind, id)) => CopyPath::Archive.copies(kind).then_some(id),
        None => OF_REGISTRY.contains(key.first()?).then_some(REGISTRY_ID),
    }
}
