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
    pub(super) meta: BTreeMap<&'a Bytes, &'a Option<Bytes>>,
    pub(super) erased: Vec<TenantId>,
    pub(super) position: LogPosition,
    /// The disk is full, and this batch drops rows. So it may use the space that is kept for that.
    pub(super) is_rescue: bool,
}
