//! One write of staged changes to an engine.

use crate::tombstones::Tombstones;
use crate::types::{LogPosition, Revision, Row, TenantId};
use bytes::Bytes;
use itertools::Itertools;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Changes that an engine applies in the order of these fields. A crash keeps all or none.
#[derive(Default)]
pub struct Batch<'a> {
    /// The rows to write, in the order of tenants and revisions.
    pub(super) rows: Vec<(TenantId, &'a Row)>,
    /// Further rows, in the same order.
    pub(super) tombstones: Vec<(TenantId, &'a Tombstones)>,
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

impl Batch<'_> {
    /// The rows to write, in the order of tenants and revisions. Those that the batch drops are
    /// left out.
    pub fn rows(&self) -> impl Iterator<Item = (TenantId, Cow<'_, Row>)> {
        let rows = self.rows.iter().map(|(id, row)| (*id, Cow::Borrowed(*row)));
        let tombstones = self.tombstones.iter().flat_map(|(id, all)| {
            (0..all.count()).map(|position| (*id, Cow::<Row>::Owned(all.row(position))))
        });
        rows.merge_by(tombstones, |a, b| {
            (a.0, a.1.revision) <= (b.0, b.1.revision)
        })
        .filter(|(id, row)| self.drops.binary_search(&(*id, row.revision)).is_err())
    }
}
