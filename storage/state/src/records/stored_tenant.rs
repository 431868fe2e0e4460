//! What the continuous backup needs to know of a stored tenant.

use crate::records::contents::CopyPath;
use crate::records::error::{RestoreError, damaged};
use crate::records::tenant_records::stored_revision;
use crate::records::{record_key, revision_record};
use crate::tenant_registry::record::tenant_key;
use crate::tenant_registry::{
    LAST_TENANT, LIMITS, REGISTRY_ID, Registry, TENANT, TenantRecord, TenantUid,
};
use bytes::Bytes;
use holdfast_storage::backend::{ReadError, StoreView};
use holdfast_storage::{Change, RecordKind, TenantId};

const REGISTRY_RECORD_KINDS: [u8; 3] = [LAST_TENANT, LIMITS, TENANT];

/// The state of a tenant apart from its rows and records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outline {
    /// The current revision.
    pub revision: i64,
    /// The compacted revision, or 0.
    pub compacted: i64,
    /// Whether an import or a rollback is in progress.
    pub is_importing: bool,
    /// Whether the tenant exists, and has not moved away.
    pub is_present: bool,
}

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
    /// Reads the tenant `id` from a view of the store.
    ///
    /// # Errors
    /// [`RestoreError::Read`], [`RestoreError::Record`].
    pub fn read(view: &StoreView, id: TenantId) -> Result<StoredTenant, RestoreError> {
        Ok(StoredTenant {
            uid: StoredTenant::record(view, id)?.map(|record| record.uid),
            revision: stored_revision(view, id)?,
            compacted: revision_record(view, RecordKind::Compacted, id)?
                .unwrap_or(0)
                .max(0),
            is_importing: !view
                .meta(&record_key(RecordKind::Import, id, &[]))?
                .is_empty(),
        })
    }

    /// A tenant's record in the registry of a view.
    ///
    /// # Errors
    /// [`RestoreError::Read`], [`RestoreError::Record`].
    pub fn record(view: &StoreView, id: TenantId) -> Result<Option<TenantRecord>, RestoreError> {
        let mut registry = Registry::default();
        for (key, value) in view.meta(&tenant_key(id))? {
            let restored = registry.restore(&key, &value);
            restored.map_err(|error| damaged(&key, error))?;
        }
        Ok(registry.get(id).map(|record| TenantRecord::clone(record)))
    }

    /// Its state, if it is present.
    pub fn outline(&self) -> Outline {
        Outline {
            revision: self.revision,
            compacted: self.compacted,
            is_importing: self.is_importing,
            is_present: true,
        }
    }

    /// The state records that the continuous backup copies unchanged, such as a tenant's users,
    /// roles and leases. For `REGISTRY_ID`, the records of the registry.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn records(view: &StoreView, id: TenantId) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        if id != REGISTRY_ID {
            return CopyPath::Archive.read_records(view, id);
        }
        let mut records = Vec::new();
        for kind in REGISTRY_RECORD_KINDS {
            records.extend(view.meta(&[kind])?);
        }
        Ok(records)
    }
}

/// The tenant whose [`StoredTenant::records`] a change modifies, if any.
pub(crate) fn tenant_of_backed_up_record(change: &Change) -> Option<TenantId> {
    let (Change::PutMeta(key, _) | Change::DropMeta(key)) = change else {
        return None;
    };
    match RecordKind::of_key(key) {
        Some((kind, id)) => CopyPath::Archive.copies(kind).then_some(id),
        None => REGISTRY_RECORD_KINDS
            .contains(key.first()?)
            .then_some(REGISTRY_ID),
    }
}
