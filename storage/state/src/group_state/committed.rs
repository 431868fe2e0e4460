//! The rows of applied entries, for readers and the watch hub, even while another entry is being
//! applied.

use crate::group_state::Tenants;
use crate::kv::read::{ResponseLimit, Rows};
use crate::kv::txn;
use crate::request::response::Refusal;
use crate::tenant_registry::TenantLimit;
use crate::tenant_state::Tenant;
use crate::watch::{History, may_watch};
use holdfast_auth::{Caller, Denied, KeyRange};
use holdfast_storage::{Revision, Row, TenantId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Maximum rows that are read before they are counted.
const ROWS_AT_ONCE: usize = 64;
/// Maximum bytes that are read before they are counted, not including the last row.
const BYTES_AT_ONCE: usize = 256 << 10;

/// Rows of applied entries.
pub(crate) struct CommittedRows<'a> {
    pub(crate) tenants: &'a Tenants,
    pub(crate) tenant: TenantId,
    pub(crate) limit: ResponseLimit,
}

impl Rows for CommittedRows<'_> {
    fn fetch(&self, revisions: &[Revision]) -> Result<Vec<Row>, Refusal> {
        let mut rows = Vec::with_capacity(revisions.len());
        while rows.len() < revisions.len() {
            let rest = &revisions[rows.len()..];
            let mut found = self.read(&rest[..rest.len().min(ROWS_AT_ONCE)])?;
            self.limit.take(&found)?;
            rows.append(&mut found);
        }
        Ok(rows)
    }

    fn count(&self, bytes: u64) -> Result<(), Refusal> {
        self.limit.take_bytes(bytes)
    }
}

impl CommittedRows<'_> {
    /// Reads the rows of a prefix of `revisions`: at least one, and about [`BYTES_AT_ONCE`] at
    /// most.
    fn read(&self, revisions: &[Revision]) -> Result<Vec<Row>, Refusal> {
        let store = &self.tenants.store;
        if let [revision] = revisions {
            let row = self.tenants.row(self.tenant, *revision)?;
            let missing = || Refusal::Storage(txn::missing(*revision));
            return Ok(vec![row.ok_or_else(missing)?]);
        }
        let mut found = Vec::new();
        store.get_first(self.tenant, revisions, BYTES_AT_ONCE, &mut found)?;
        // The index has these rows before the store does. They are readable once the current entry
        // is applied.
        for (row, revision) in found
            .iter_mut()
            .zip(revisions)
            .filter(|(row, _)| row.is_none())
        {
            *row = self.read(&[*revision])?.pop();
        }
        Ok(found.into_iter().flatten().collect())
    }
}

impl History for Tenants {
    fn revision(&self, tenant: TenantId) -> i64 {
        // In quarantine, the index may have half of a command.
        let of = |state: Arc<Tenant>| {
            // Read first, so that a quarantine that begins meanwhile is seen.
            let revision = state.revision();
            (!state.quarantine.is_active()).then_some(revision)
        };
        self.get(tenant)
            .and_then(of)
            .unwrap_or_else(|| self.published(tenant))
    }

    fn compacted(&self, tenant: TenantId) -> i64 {
        self.get(tenant).map_or(-1, |tenant| tenant.compacted())
    }

    fn published(&self, tenant: TenantId) -> i64 {
        self.get(tenant)
            .map_or(1, |tenant| tenant.watches.published.load(Ordering::Acquire))
    }

    fn scan(
        &self,
        tenant: TenantId,
        from: i64,
        through: i64,
        visit: &mut dyn FnMut(Row) -> bool,
    ) -> Result<(), String> {
        let rows = {
            // Rows of the current entry reach the store at its end, and `through` may be among
            // them. While a received store replaces this one, the compacted revision that belongs
            // to its rows is not published yet.
            let _guard = self.applying.read();
            self.check_quarantine(tenant)
                .map_err(|error| error.to_string())?;
            self.store.scan(tenant, Revision::first(from), through)
        };
        for row in rows {
            let row = row.map_err(|error| error.to_string())?;
            if !visit(row) {
                break;
            }
        }
        Ok(())
    }

    fn before(&self, tenant: TenantId, key: &[u8], main: i64) -> Result<Option<Row>, Refusal> {
        let Some(state) = self.get(tenant) else {
            return Ok(None);
        };
        let version = {
            let mvcc = state.loaded_index()?;
            if main <= mvcc.compacted() {
                return Ok(None);
            }
            mvcc.view().get_at(key, main - 1)
        };
        version.map_or(Ok(None), |version| self.row(tenant, version.modified))
    }

    fn may_watch(&self, tenant: TenantId, caller: &Caller, keys: &KeyRange) -> Result<(), Denied> {
        let tenant = self.get(tenant).ok_or(Denied::NotPermitted)?;
        may_watch(&tenant.auth.read(), caller, keys)
    }

    fn max_watches(&self, tenant: TenantId) -> usize {
        let tenant = self.get(tenant);
        let limit = tenant.and_then(|tenant| tenant.limit(TenantLimit::Watches));
        limit.map_or(usize::MAX, |limit| {
            usize::try_from(limit).unwrap_or(usize::MAX)
        })
    }

    fn row(&self, tenant: TenantId, revision: Revision) -> Result<Option<Row>, Refusal> {
        if let Some(row) = self.store.get(tenant, revision)? {
            return Ok(Some(row));
        }
        // The row may belong to the entry that is being applied. Wait for that entry, and look
        // again.
        let _guard = self.applying.read();
        // A repair or a snapshot may have removed the row.
        self.check_quarantine(tenant)?;
        Ok(self.store.get(tenant, revision)?)
    }
}

impl Tenants {
    fn check_quarantine(&self, id: TenantId) -> Result<(), Refusal> {
        self.get(id)
            .map_or(Ok(()), |tenant| tenant.quarantine.check())
    }

    pub(crate) fn committed_within(&self, tenant: TenantId, max_bytes: u64) -> CommittedRows<'_> {
        CommittedRows {
            tenants: self,
            tenant,
            limit: ResponseLimit::new(max_bytes),
        }
    }
}
