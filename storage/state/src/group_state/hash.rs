//! HashKV: a checksum over a tenant's logical content. It is equal on all members with the same
//! data, however much compacted data each has removed. It is computed like etcd's, so the same
//! history has the same hash there.

use crate::group_state::Tenants;
use crate::kv::etcd_row::encode_as_etcd;
use crate::request::response::Refusal;
use crate::tenant_state::Tenant;
use holdfast_storage::mvcc::{KeySpan, View};
use holdfast_storage::{Revision, Row};

/// A checksum and what it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvHash {
    /// CRC-32C over the covered rows in revision order.
    pub hash: u32,
    /// The revision up to which rows are covered.
    pub hash_revision: i64,
    /// The compacted revision; rows that the compaction removes are not covered.
    pub compact_revision: i64,
    /// The store's current revision.
    pub revision: i64,
}

/// The name of etcd's table of rows, with which its hash begins.
const TABLE: &[u8] = b"key";

impl Tenants {
    /// Computes the checksum up to `revision`; 0 means the current one. Takes as long as a scan of
    /// the rows.
    ///
    /// # Errors
    /// [`Refusal::Compacted`] and [`Refusal::FutureRevision`] for a revision that does not exist,
    /// [`Refusal::Damaged`] if rows cannot be read.
    pub fn hash_kv(&self, tenant: &Tenant, revision: i64) -> Result<KvHash, Refusal> {
        let (snapshot, until, rows) = loop {
            let snapshot = tenant.snapshot_without_loading()?;
            let until = if revision == 0 {
                snapshot.revision()
            } else {
                revision
            };
            if until < snapshot.compacted() {
                return Err(Refusal::Compacted);
            }
            if until > snapshot.revision() {
                return Err(Refusal::FutureRevision);
            }
            // Wait for the entry that is being applied. Its rows reach the store at its end, and
            // `until` may be among them.
            drop(self.applying.read());
            // A negative revision has no rows, and the store's keys cannot represent it.
            let rows = self
                .store()
                .scan(tenant.id, Revision::first(0), until.max(0));
            // Wait again, because the scan may be of a snapshot's store whose index is not in use
            // yet.
            drop(self.applying.read());
            tenant.quarantine.check()?;
            // The scan is of one moment. There must be no compaction between that moment and the
            // snapshot.
            if tenant.compacted() == snapshot.compacted() {
                break (snapshot, until, rows);
            }
        };
        let view = snapshot.view();
        // etcd keeps a row at or below the compacted revision if it is the newest of its key at the
        // hash's revision. If no key exists there, it keeps the rows that the compaction left.
        let has_no_keys = view.count_at(KeySpan::ALL, until) == 0;
        let mut hash = holdfast_storage::crc32c(0, TABLE);
        let mut encoded = Vec::new();
        for row in rows {
            let row = row?;
            if row.revision.main <= view.compacted() && !is_kept(view, &row, until, has_no_keys) {
                continue;
            }
            encoded.clear();
            encode_as_etcd(&row, &mut encoded);
            hash = holdfast_storage::crc32c(hash, &encoded);
        }
        Ok(KvHash {
            hash,
            hash_revision: until,
            compact_revision: view.compacted(),
            revision: view.revision(),
        })
    }
}

/// Whether the hash covers a row at or below the compacted revision.
fn is_kept(view: View<'_>, row: &Row, until: i64, has_no_keys: bool) -> bool {
    // A row that is the newest of its key at `until` was so at the compacted revision, too.
    let at = if has_no_keys { view.compacted() } else { until };
    view.get_at(&row.key, at)
        .is_some_and(|version| version.modified == row.revision)
}
