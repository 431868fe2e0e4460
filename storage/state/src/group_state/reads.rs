//! The reads of clients.

use crate::command::Command;
use crate::group_state::Tenants;
use crate::kv::bounds::KEPT_BYTES_MAX;
use crate::kv::read;
use crate::kv::read::Rows;
use crate::kv::txn;
use crate::request::response::{RangeResponse, Refusal, TxnResponse};
use crate::request::{Order, Range, Txn};
use crate::tenant_state::Tenant;
use holdfast_auth::KeyRange;
use holdfast_storage::mvcc::Snapshot;
use holdfast_storage::{Revision, TenantId};

/// Maximum bytes of values that a read-only transaction may compare, because it cannot be cancelled
/// while it runs.
const COMPARED_BYTES_MAX: u64 = 64 << 20;

impl Tenants {
    /// Reads a range of the current state.
    ///
    /// # Errors
    /// [`Refusal`] for a compacted or future revision, or when the store cannot be read.
    pub fn range(&self, tenant: &Tenant, range: &Range) -> Result<RangeResponse, Refusal> {
        self.range_within(tenant, range, u64::MAX)
    }

    /// Like [`Tenants::range`], with a response of at most `max_bytes` bytes.
    ///
    /// # Errors
    /// See [`Tenants::range`]; also [`Refusal::ResponseTooLarge`].
    pub fn range_within(
        &self,
        tenant: &Tenant,
        range: &Range,
        max_bytes: u64,
    ) -> Result<RangeResponse, Refusal> {
        if read::needs_rows(range) || is_long(range) {
            return retry_if_compacted(range.revision <= 0, || {
                self.read_in(tenant.id, &self.snapshot(tenant)?, range, max_bytes)
            });
        }
        // Short reads use no snapshot, which would make the next writes copy the nodes that they
        // change.
        retry_if_compacted(range.revision <= 0, || {
            let rows = self.committed_within(tenant.id, max_bytes);
            let selection = {
                let mvcc = tenant.readable_index()?;
                let at = read::revision_to_read(range, mvcc.view())?;
                read::select(mvcc.view(), &rows, range, at)?
            };
            let oldest = selection.oldest().unwrap_or(i64::MAX);
            let response = selection.fetch(&rows, range.keys_only);
            self.map_missing_row(tenant.id, oldest, response)
        })
    }

    /// A snapshot of a tenant's current index, for reads in several steps.
    ///
    /// # Errors
    /// [`Refusal::Damaged`] if the index cannot be loaded.
    pub fn snapshot(&self, tenant: &Tenant) -> Result<Snapshot, Refusal> {
        Ok(tenant.readable_index()?.snapshot())
    }

    /// Reads a range in a snapshot. Fails with [`Refusal::Compacted`] if rows that it needs were
    /// compacted since then.
    ///
    /// # Errors
    /// See [`Tenants::range`].
    pub fn range_in(
        &self,
        tenant: TenantId,
        snapshot: &Snapshot,
        range: &Range,
        max_bytes: u64,
    ) -> Result<RangeResponse, Refusal> {
        self.read_in(tenant, snapshot, range, max_bytes)
    }

    /// Like [`Tenants::range_in`], but the count is the number of returned keys. So the time does
    /// not depend on the number of keys after them, which are counted one by one at an old
    /// revision.
    ///
    /// # Errors
    /// See [`Tenants::range`].
    pub fn page_in(
        &self,
        tenant: TenantId,
        snapshot: &Snapshot,
        range: &Range,
        max_bytes: u64,
    ) -> Result<RangeResponse, Refusal> {
        let rows = self.committed_within(tenant, max_bytes);
        let at = read::revision_to_read(range, snapshot.view())?;
        let response = read::page(snapshot.view(), &rows, range, at);
        self.map_missing_row(tenant, at, response)
    }

    fn read_in(
        &self,
        tenant: TenantId,
        snapshot: &Snapshot,
        range: &Range,
        max_bytes: u64,
    ) -> Result<RangeResponse, Refusal> {
        let rows = self.committed_within(tenant, max_bytes);
        let at = read::revision_to_read(range, snapshot.view())?;
        let response = read::range(snapshot.view(), &rows, range, at);
        self.map_missing_row(tenant, at, response)
    }

    /// Runs a read-only transaction on the current state, with a response of at most `max_bytes`
    /// bytes.
    ///
    /// # Errors
    /// See [`Tenants::range_within`].
    pub fn read_txn(
        &self,
        tenant: &Tenant,
        txn: &Txn,
        max_bytes: u64,
    ) -> Result<TxnResponse, Refusal> {
        let compared = self.committed_within(tenant.id, COMPARED_BYTES_MAX);
        let oldest = txn.oldest_revision_read();
        retry_if_compacted(oldest.is_none(), || {
            let snapshot = self.snapshot(tenant)?;
            let rows = self.committed_within(tenant.id, max_bytes);
            let response = txn::read_only(snapshot.view(), &compared, &rows, txn);
            self.map_missing_row(tenant.id, oldest.unwrap_or(snapshot.revision()), response)
        })
    }

    /// If a row vanished during a read and the compaction mark has passed the revision that was
    /// read, the row was compacted.
    fn map_missing_row<T>(
        &self,
        tenant: TenantId,
        at: i64,
        response: Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        match response {
            Err(Refusal::Storage(_))
                if self
                    .get(tenant)
                    .is_some_and(|tenant| tenant.compacted() > at) =>
            {
                Err(Refusal::Compacted)
            }
            other => other,
        }
    }

    /// The bytes of the values that a command writes again, because its puts keep them. They are
    /// read, which such a put does as well.
    pub fn kept_bytes(&self, tenant: &Tenant, command: &Command) -> u64 {
        let keys = command.kept_keys();
        if keys.is_empty() {
            return 0;
        }
        let revisions: Vec<Revision> = {
            let Ok(mvcc) = tenant.loaded_index() else {
                return KEPT_BYTES_MAX;
            };
            let found = keys.iter().filter_map(|key| mvcc.view().get(key));
            found.map(|version| version.modified).collect()
        };
        match self
            .committed_within(tenant.id, KEPT_BYTES_MAX)
            .fetch(&revisions)
        {
            Ok(rows) => rows.iter().map(|row| row.value.len() as u64).sum(),
            // More than a command may keep, or overwritten and compacted meanwhile.
            Err(_) => KEPT_BYTES_MAX,
        }
    }
}

/// How often a read of the current state is tried.
const CURRENT_READ_ATTEMPTS: usize = 16;

/// Runs a read. The rows that it needs may be overwritten, compacted and removed meanwhile. If it
/// did not request a certain revision, it is then repeated on the newer state, and does not fail
/// because of a compaction.
pub(crate) fn retry_if_compacted<T>(
    is_present: bool,
    read: impl Fn() -> Result<T, Refusal>,
) -> Result<T, Refusal> {
    for _ in 1..CURRENT_READ_ATTEMPTS {
        match read() {
            Err(Refusal::Compacted) if is_present => {}
            other => return other,
        }
    }
    read()
}

/// Maximum keys that a range reads under the index's lock: some ten microseconds.
const SHORT_RANGE_KEYS: u64 = 512;

/// Whether a range may read many keys.
fn is_long(range: &Range) -> bool {
    if matches!(range.keys, KeyRange::Point(_)) {
        return false;
    }
    if range.revision > 0 {
        // Later changes are skipped key by key, even for a count.
        return true;
    }
    if range.count_only {
        return false;
    }
    range.order != Order::Natural
        || range.filter.is_set()
        || !(1..=SHORT_RANGE_KEYS).contains(&range.limit)
}
