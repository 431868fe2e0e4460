//! One write of staged changes to an engine.

use crate::types::{LogPosition, Revision, TenantId};
use bytes::Bytes;
use std::collections::BTreeMap;

/// A row as an encoded record.
pub(super) type BatchRow = (TenantId, Revision, Bytes);

/// Changes that an engine applies in the order of these fields. A crash keeps all or none.
#[derive(Default)]
pub(super) struct Batch<'a> {
    /// The rows to write and to drop, each in the order of tenants and revisions.
    pub(super) rows: Vec<BatchRow>,
    pub(super) drops: Vec<(TenantId, Revision)>,
    pub(super) meta: BTreeMap<&'a Bytes, &'a Option<Bytes>>,
    pub(super) erased: Vec<TenantId>,
    pub(super) position: LogPosition,
}
