//! One write of staged changes to an engine.

use crate::types::{LogPosition, Revision, Row, TenantId};
use bytes::Bytes;
use std::collections::BTreeMap;

/// Changes that an engine applies in the order of these fields. A crash keeps all or none.
#[derive(Default)]
pub(super) struct Batch<'a> {
    /// The rows to write and to drop, each in the order of tenants and revisions.
    pub(super) rows: Vec<(TenantId, &'a Row)>,
    pub(super) drops: Vec<(TenantId, Revision)>,
    /// The state records to write; `None` removes a record.
    pub(super) meta: BTreeMap<&'a Bytes, &'a Option<Bytes>>,
    /// The tenants that lose all their rows.
    pub(super) erased: Vec<TenantId>,
    /// The applied position of the store after this batch.
    pub(super) position: LogPosition,
    /// The disk is full, and this batch drops rows. Such a batch may use the space of the ballast
    /// file, because the drops free space later.
    pub(super) is_rescue: bool,
}
