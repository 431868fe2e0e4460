//! What the state machine passes to the store.

use crate::tombstones::Tombstones;
use crate::types::{Revision, Row, TenantId};
use bytes::Bytes;

/// One change of the persisted state. The state machine stages them in log order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Write a row. Its revision must be above those of all earlier rows of its tenant.
    PutRow(TenantId, Row),
    /// Write rows, in revision order. For thousands, this saves copying them.
    PutRows(TenantId, Vec<Row>),
    /// Write the rows of a large delete. Their revisions may lie between those of other rows of the
    /// same [`crate::backend::Store::stage`] call.
    PutTombstones(TenantId, Tombstones),
    /// Remove a row (compaction).
    DropRow(TenantId, Revision),
    /// Remove all rows of a tenant, which gets no further ones. The store then erases them from its
    /// files, with all state records that were removed so far.
    EraseTenant(TenantId),
    /// Write a small state record (leases, alarms, compaction marks, membership) under a key of the
    /// caller's choice.
    PutMeta(Bytes, Bytes),
    /// Remove a small state record.
    DropMeta(Bytes),
}
