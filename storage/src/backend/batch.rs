//! One write of staged changes to an engine.

use crate::types::{LogPosition, Revision, Row, TenantId};
use bytes::Bytes;
use std::collections::BTreeMap;

/// Changes that an engine applies in the order of these fields. A crash keeps all or none.
#[derive(Default)]
pub struct Batch<'a> {
    /// The rows to write, in the order of tenants and revisions.
    pub rows: Vec<(TenantId, &'a Row)>,
    /// The rows to drop, in the same order.
    pub drops: Vec<(TenantId, Revision)>,
    /// The state records to write; `None` removes a record.
    pub meta: BTreeMap<&'a Bytes, &'a Option<Bytes>>,
    /// The tenants that lose all their rows.
    pub erased: Vec<TenantId>,
    /// The applied position of the store after this batch.
    pub position: LogPosition,
    /// The disk is full, and this batch drops rows. Such a batch may use the space of the ballast
    /// file, because the drops free space later.
    pub is_rescue: bool,
}
