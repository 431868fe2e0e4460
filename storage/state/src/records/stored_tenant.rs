//! What the continuous backup needs to know of a stored tenant.

use crate::records::error::{RestoreError, damaged};
use crate::records::tenant_records::stored_revision;
use crate::records::{COMPACTED, IMPORT, OF_TENANT, REVISION, record_key, revision_record};
use crate::registry::{LAST_TENANT, LIMITS, REGISTRY_ID, Registry, TENANT, TenantUid};
use bytes::Bytes;
use holdfast_storage::backend::{ReadError, StoreView};
use holdfast_storage::{Change, TenantId};

const OF_REGISTRY: [u8; 3] = [LAST_TENANT, LIMITS, TENANT];

/// Whether a kind is among a tenant's [`StoredTenant::records`].
fn is_backed_up(kind: &u8) -> bool {
    OF_TENANT.contains(kind) && ![REVISION, COMPACTED, IMPORT].contains(kind)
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
    /// Reads it.
    ///
    /// # Errors
    /// [`RestoreError::Read`], [`RestoreError::Record`].
    pub fn read(view: &StoreView, id: TenantId) -> Result<StoredTenant, RestoreError> {
        let mut registry = Registry::default();
        for (key, value) in view.meta(&record_key(TENANT, id, &[]))? {
            let restored = registry.restore(&key, &value);
            restored.map_err(|error| damaged(&key, error))?;
        }
        Ok(StoredTenant {
            uid: registry.get(id).map(|record| record.uid),
            revision: stored_revision(view, id)?,
            compacted: revision_record(view, COMPACTED, id)?.unwrap_or(0).max(0),
            is_importing: !view.meta(&record_key(IMPORT, id, &[]))?.is_empty(),
        })
    }

    /// The other state records of a tenant, such as its users, roles and leases.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn records(view: &StoreView, id: TenantId) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        let prefixes = match id {
            REGISTRY_ID => OF_REGISTRY.map(|kind| vec![kind].into()).to_vec(),
            _ => OF_TENANT
                .into_iter()
                .filter(is_backed_up)
                .map(|kind| record_key(kind, id, &[]))
                .collect(),
        };
        let mut records = Vec::new();
        for prefix in prefixes {
            records.extend(view.meta(&prefix)?);
        }
        Ok(records)
    }
}

/// The tenant among whose [`StoredTenant::records`] a change is.
pub(crate) fn backed_up_for(change: &Change) -> Option<TenantId> {
    let (Change::PutMeta(key, _) | Change::DropMeta(key)) = change else {
        return None;
    };
    match key[..] {
        [kind, ..] if OF_REGISTRY.contains(&kind) => Some(REGISTRY_ID),
        [kind, a, b, c, d, ..] if is_backed_up(&kind) => {
            Some(TenantId(u32::from_be_bytes([a, b, c, d])))
        }
        _ => None,
    }
}
