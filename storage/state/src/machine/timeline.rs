//! What the continuous backup needs to know of the stored state: its timeline, and what has changed.

use super::Machine;
use super::records::{COMPACTED, IMPORT, OF_TENANT, REVISION, TIMELINE, record_key};
use super::restore::{RestoreError, damaged, stored_revision};
use crate::registry::{LAST_TENANT, LIMITS, Registry, TENANT, TenantUid};
use crate::tenants::Tenants;
use bytes::{Buf, Bytes};
use holdfast_storage::backend::{ReadError, StoreView};
use holdfast_storage::{Change, TenantId};
use std::collections::HashMap;

/// Stands for the registry, as if it were a tenant without rows. No tenant has this number.
pub const REGISTRY_ID: TenantId = TenantId(0);

const OF_REGISTRY: [u8; 3] = [LAST_TENANT, LIMITS, TENANT];

/// Whether a kind is among a tenant's [`StoredTenant::records`].
fn is_backed_up(kind: &u8) -> bool {
    OF_TENANT.contains(kind) && ![REVISION, COMPACTED, IMPORT].contains(kind)
}

/// One history of a cluster, from a founding or a restore on. Cluster ids, tenant numbers and
/// revisions can repeat in another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timeline {
    /// Random; 0 until a leader has chosen it.
    pub id: u128,
    /// The timeline that its first state came from, or 0.
    pub parent: u128,
}

impl Timeline {
    /// That of a store.
    ///
    /// # Errors
    /// [`RestoreError::Read`], [`RestoreError::Record`].
    pub fn read(view: &StoreView) -> Result<Timeline, RestoreError> {
        match view.meta(&[TIMELINE])?.pop() {
            None => Ok(Timeline::default()),
            Some((_, mut value)) if value.len() == 32 => Ok(Timeline {
                id: value.get_u128(),
                parent: value.get_u128(),
            }),
            Some((key, _)) => Err(damaged(&key, "its length is not 32 bytes")),
        }
    }

    /// A timeline that branches off this one, and has no id yet.
    pub fn child(self) -> Timeline {
        let parent = if self.id == 0 { self.parent } else { self.id };
        Timeline { id: 0, parent }
    }

    /// Its state record.
    pub fn record(self) -> (Bytes, Bytes) {
        let value = [self.id, self.parent].map(u128::to_be_bytes).concat();
        (Bytes::from_static(&[TIMELINE]), value.into())
    }

    pub(crate) fn change(self) -> Change {
        let (key, value) = self.record();
        Change::PutMeta(key, value)
    }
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
            revision: super::stored_revision(view, id)?,
            compacted: stored_revision(view, COMPACTED, id)?.unwrap_or(0).max(0),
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

/// Log indexes of the last changes in this process. Each is set before the store has the change.
#[derive(Default)]
pub(crate) struct ChangeIndexes {
    pub(super) records: HashMap<TenantId, u64>,
    pub(super) installed: u64,
}

impl Tenants {
    /// No entry after this index has changed [`StoredTenant::records`].
    pub fn records_changed_at(&self, id: TenantId) -> u64 {
        let indexes = self.change_indexes.lock();
        let changed = indexes.records.get(&id).copied();
        changed.unwrap_or(0).max(indexes.installed)
    }

    /// The index of the last snapshot that this process has begun to install, or 0.
    pub fn installed_at(&self) -> u64 {
        self.change_indexes.lock().installed
    }
}

impl Machine {
    /// Notes whose records the current entry changes.
    pub(super) fn note_changed_records(&self) {
        for change in &self.changes {
            let (Change::PutMeta(key, _) | Change::DropMeta(key)) = change else {
                continue;
            };
            let id = match key[..] {
                [kind, ..] if OF_REGISTRY.contains(&kind) => REGISTRY_ID,
                [kind, a, b, c, d, ..] if is_backed_up(&kind) => {
                    TenantId(u32::from_be_bytes([a, b, c, d]))
                }
                _ => continue,
            };
            let mut indexes = self.tenants.change_indexes.lock();
            indexes.records.insert(id, self.position.index);
        }
    }
}
