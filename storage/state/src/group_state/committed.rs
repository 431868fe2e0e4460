//! The rows of applied entries, for readers and the watch hub, even while another entry is being
//! applied.

use crate::group_state::Tenants;
use crate::kv::read::{ResponseLimit, Rows, span};
use crate::kv::txn;
use crate::request::response::Refusal;
use crate::tenant_registry::TenantLimit;
use crate::tenant_state::Tenant;
use crate::watch::{History, may_watch};
use holdfast_auth::{Caller, Denied, KeyRange};
use holdfast_storage::backend::Caching;
use holdfast_storage::mvcc::Changes;
use holdfast_storage::{Revision, Row, TenantId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A read of more rows leaves the cache to others. Clients repeat short lists often.
const CACHED_ROWS_MAX: usize = 512;

/// Rows of applied entries.
pub(crate) struct CommittedRows<'a> {
    pub(crate) tenants: &'a Tenants,
    pub(crate) tenant: TenantId,
    pub(crate) limit: ResponseLimit,
}

impl Rows for CommittedRows<'_> {
    fn fetch(&self, revisions: &[Revision]) -> Result<Vec<Row>, Refusal> {
        if let [revision] = revisions {
            let rows = vec![self.row(*revision)?];
            return self.limit.take(&rows).map(|()| rows);
        }
        // Both grow as rows are counted, so a refused read takes no more memory than its limit.
        let mut rows = Vec::with_capacity(revisions.len());
        let mut positions = Vec::with_capacity(revisions.len());
        let mut add = |positions: &mut Vec<usize>, position, row| {
            self.limit.take_of(&row, rows.len(), revisions.len())?;
            rows.push(row);
            positions.push(position);
            Ok::<_, Refusal>(())
        };
        let caching = match revisions.len() <= CACHED_ROWS_MAX {
            true => Caching::Use,
            false => Caching::Bypass,
        };
        let store = &self.tenants.store;
        store.read(self.tenant, revisions, caching, |position, row| {
            add(&mut positions, position, row)
        })?;
        if positions.len() < revisions.len() {
            // The index has the rows of the current entry before the store does.
            let mut is_read = vec![false; revisions.len()];
            positions.iter().for_each(|at| is_read[*at] = true);
            for position in (0..revisions.len()).filter(|at| !is_read[*at]) {
                add(&mut positions, position, self.row(revisions[position])?)?;
            }
        }
        for at in 0..rows.len() {
            while positions[at] != at {
                let target = positions[at];
                rows.swap(at, target);
                positions.swap(at, target);
            }
        }
        Ok(rows)
    }

    fn count(&self, bytes: u64) -> Result<(), Refusal> {
        self.limit.take_bytes(bytes)
    }
}

impl CommittedRows<'_> {
    fn row(&self, revision: Revision) -> Result<Row, Refusal> {
        let row = self.tenants.row(self.tenant, revision)?;
        row.ok_or_else(|| Refusal::Storage(txn::missing(revision)))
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

    fn changes(
        &self,
        tenant: TenantId,
        keys: &[&KeyRange],
        from: i64,
        through: i64,
    ) -> Option<Changes> {
        let state = self.get(tenant)?;
        // Index and store must belong together, as for a scan.
        let _guard = self.applying.read();
        state.quarantine.check().ok()?;
        // The watches of other tenants must not wait for a long command of this one.
        let snapshot = state.index.try_read()?.loaded()?.snapshot();
        let spans = Vec::from_iter(keys.iter().map(|keys| span(keys)));
        let view = Some(snapshot.view()).filter(|view| view.revision() >= through)?;
        view.changes(&spans, from, through)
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
