//! Reads over many rows, merged from the staged changes and the engine.
//!
//! While a scan runs, the persister moves rows from the staged changes to the engine. A scan must
//! neither miss nor repeat such a row. So it takes snapshots of both under one lock, and the
//! persister releases only rows that it has written. Each row is then in at least one of the two
//! snapshots. If it is in both, the staged one is used.

use super::{
    engine::{RowIter, Snapshot},
    errors::{Damage, ReadError},
    record::{self, RowHeader},
    staged::{Chunk, StagedSnapshot},
};
use crate::RecordKind;
use crate::types::{LogPosition, Revision, Row, TenantId};
use bytes::Bytes;
use holdfast_runtime::threads::CpuYielder;
use itertools::Itertools;
use std::{
    collections::{BTreeMap, BTreeSet},
    iter::Peekable,
    ops::Bound::{Included, Unbounded},
    sync::Arc,
};

/// The location of a row in the merge.
pub(super) enum RowSource {
    Staged(Arc<Chunk>, usize),
    Tombstone(Row),
    Persisted(Revision, Bytes),
}

type StagedRows = Box<dyn Iterator<Item = (Revision, RowSource)> + Send + Sync>;

/// One tenant's rows between two revisions, in order.
pub(super) struct MergedRows {
    tenant: TenantId,
    chunks: Vec<Arc<Chunk>>,
    /// In revision order.
    staged: Peekable<StagedRows>,
    persisted: RowIter,
    /// The next persisted row, read ahead.
    ahead: Option<(Revision, Bytes)>,
    with_values: bool,
    done: bool,
}

impl MergedRows {
    pub(super) fn new(
        snapshot: &Snapshot,
        capture: StagedSnapshot,
        tenant: TenantId,
        from: Revision,
        through_main: i64,
    ) -> MergedRows {
        // Newer chunks first, so that of equal revisions the newer one is kept.
        let mut order: Vec<(Revision, u32, u32)> = Vec::new();
        for (chunk_index, chunk) in capture.chunks.iter().enumerate().rev() {
            let range = chunk.range(tenant, from, through_main);
            let Some(first) = range.first() else { continue };
            let offset = chunk.rows.get(&tenant).map_or(0, |t| {
                t.rows.partition_point(|r| r.revision < first.revision)
            });
            order.extend(range.iter().enumerate().map(|(row_index, row)| {
                (
                    row.revision,
                    chunk_index as u32,
                    (offset + row_index) as u32,
                )
            }));
        }
        order.sort_by_key(|&(revision, chunk, _)| (revision, std::cmp::Reverse(chunk)));
        order.dedup_by_key(|&mut (revision, _, _)| revision);
        let chunks = capture.chunks.clone();
        let rows = order.into_iter().map(move |(revision, chunk, at)| {
            let chunk = chunks[chunk as usize].clone();
            (revision, RowSource::Staged(chunk, at as usize))
        });
        let tombstones = capture
            .chunks
            .iter()
            .flat_map(|it| it.tombstones_of(tenant));
        let tombstones = Vec::from_iter(tombstones.cloned())
            .into_iter()
            .flat_map(move |all| {
                let rows = all.positions(from, through_main).map(move |at| all.row(at));
                rows.map(|row| (row.revision, RowSource::Tombstone(row)))
            });
        let staged: StagedRows = Box::new(rows.merge_by(tombstones, |a, b| a.0 <= b.0));
        let through = Revision {
            main: through_main,
            sub: u32::MAX,
        };
        MergedRows {
            tenant,
            chunks: capture.chunks,
            staged: staged.peekable(),
            persisted: snapshot.rows(tenant, from, through),
            ahead: None,
            with_values: true,
            done: from > through,
        }
    }

    fn dropped(&self, revision: Revision) -> bool {
        self.chunks
            .iter()
            .any(|chunk| chunk.drops(self.tenant, revision))
    }

    fn read_ahead(&mut self) -> Result<(), ReadError> {
        if self.ahead.is_none() {
            self.ahead = self.persisted.next(self.with_values)?;
        }
        Ok(())
    }

    /// Finds the row with the lowest revision in either source, skipping dropped ones.
    fn step(&mut self) -> Result<Option<(Revision, RowSource)>, ReadError> {
        loop {
            self.read_ahead()?;
            let ahead = self.ahead.as_ref().map(|(revision, _)| *revision);
            let is_first = |(revision, _): &(Revision, _)| ahead.is_none_or(|it| *revision <= it);
            let (revision, found) = if let Some(staged) = self.staged.next_if(is_first) {
                self.ahead.take_if(|(revision, _)| *revision == staged.0);
                staged
            } else if let Some((revision, record)) = self.ahead.take() {
                (revision, RowSource::Persisted(revision, record))
            } else {
                return Ok(None);
            };
            if !self.dropped(revision) {
                return Ok(Some((revision, found)));
            }
        }
    }

    /// Returns the next row, converted by `staged` or `persisted` according to its source.
    fn advance<T>(
        &mut self,
        staged: impl FnOnce(&Row) -> T,
        persisted: impl FnOnce(Revision, &Bytes) -> Result<T, &'static str>,
    ) -> Option<Result<T, ReadError>> {
        if self.done {
            return None;
        }
        let result = match self.step() {
            Ok(None) => {
                self.done = true;
                return None;
            }
            Ok(Some((revision, RowSource::Staged(chunk, at)))) => chunk
                .rows
                .get(&self.tenant)
                .and_then(|t| t.rows.get(at))
                .map(staged)
                .ok_or_else(|| {
                    Damage::of_row(self.tenant, revision, "it is missing in memory").into()
                }),
            Ok(Some((_, RowSource::Tombstone(row)))) => Ok(staged(&row)),
            Ok(Some((_, RowSource::Persisted(revision, record)))) => persisted(revision, &record)
                .map_err(|reason| Damage::of_row(self.tenant, revision, reason).into()),
            Err(error) => Err(error),
        };
        // After an error the order of what follows is not known.
        self.done = result.is_err();
        Some(result)
    }
}

/// The rows of a [`super::Store::scan`]. Ends after the first error.
pub struct RowScan(MergedRows);

impl RowScan {
    pub(super) fn new(merge: MergedRows) -> RowScan {
        RowScan(merge)
    }
}

impl Iterator for RowScan {
    type Item = Result<Row, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.advance(Row::clone, record::decode_sharing)
    }
}

/// The headers of a [`super::Store::row_headers`]. Ends after the first error.
pub struct RowHeaders {
    merge: MergedRows,
    yielder: CpuYielder,
}

impl RowHeaders {
    pub(super) fn new(merge: MergedRows) -> RowHeaders {
        RowHeaders {
            merge: MergedRows {
                with_values: false,
                ..merge
            },
            yielder: CpuYielder::default(),
        }
    }
}

impl Iterator for RowHeaders {
    type Item = Result<RowHeader, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.yielder.tick();
        self.merge.advance(RowHeader::of, |revision, record| {
            record::decode_header(revision, record)
        })
    }
}

/// Rows and state records as at one log position.
#[derive(Clone)]
pub struct StoreView {
    snapshot: Snapshot,
    chunks: Vec<Arc<Chunk>>,
    position: LogPosition,
}

impl StoreView {
    pub(super) fn new(snapshot: Snapshot, capture: StagedSnapshot) -> StoreView {
        StoreView {
            snapshot,
            chunks: capture.chunks,
            position: capture.position,
        }
    }

    /// The position of the view: it has all changes up to there and none after it.
    pub fn position(&self) -> LogPosition {
        self.position
    }

    /// The headers of all rows of `tenant` in revision order, to build an index from. Values are
    /// not read.
    pub fn row_headers(&self, tenant: TenantId) -> RowHeaders {
        RowHeaders::new(self.scan(tenant, Revision::first(0), i64::MAX).0)
    }

    /// The rows of `tenant` from `from` through transaction `through_main`, in revision order.
    pub fn scan(&self, tenant: TenantId, from: Revision, through_main: i64) -> RowScan {
        let capture = StagedSnapshot {
            chunks: self.chunks.clone(),
            position: self.position,
        };
        RowScan(MergedRows::new(
            &self.snapshot,
            capture,
            tenant,
            from,
            through_main,
        ))
    }

    /// The state records whose key begins with `prefix`, in key order.
    ///
    /// # Errors
    /// [`ReadError::Io`] if the store cannot be read.
    pub fn meta(&self, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        self.meta_where(prefix, &mut |_, _| true)
    }

    /// Like [`StoreView::meta`], but keeps only the records whose key and value `is_kept` accepts.
    /// It sees each record once, in any order. The other records take no memory.
    ///
    /// # Errors
    /// As [`StoreView::meta`].
    pub fn meta_where(
        &self,
        prefix: &[u8],
        is_kept: &mut dyn FnMut(&Bytes, &Bytes) -> bool,
    ) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        let mut staged = BTreeMap::new();
        for chunk in &self.chunks {
            let from_prefix = chunk.meta.range::<[u8], _>((Included(prefix), Unbounded));
            staged.extend(from_prefix.take_while(|(key, _)| key.starts_with(prefix)));
        }
        let mut found = self.snapshot.meta(prefix, &mut |key, value| {
            !staged.contains_key(key) && is_kept(key, value)
        })?;
        for (key, value) in staged {
            if let Some(value) = value.as_ref().filter(|value| is_kept(key, value)) {
                found.insert(key.clone(), value.clone());
            }
        }
        Ok(found.into_iter().collect())
    }

    /// All state records, except for the queued commands of `tenants`. The commands that wait for a
    /// repair need not fit into memory.
    ///
    /// # Errors
    /// As [`StoreView::meta`].
    pub fn meta_without_commands_of(
        &self,
        tenants: &BTreeSet<TenantId>,
    ) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        self.meta_where(&[], &mut |key, _| match RecordKind::of_key(key) {
            Some((RecordKind::Queued, tenant)) => !tenants.contains(&tenant),
            _ => true,
        })
    }

    /// All state records of a tenant, in key order.
    ///
    /// # Errors
    /// As [`StoreView::meta`].
    pub fn records_of(&self, tenant: TenantId) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        let mut records = Vec::new();
        for kind in RecordKind::ALL {
            records.extend(self.meta(&kind.prefix(tenant))?);
        }
        records.sort_by_key(|(key, _)| key[0]);
        Ok(records)
    }

    /// The keys of [`StoreView::records_of`], in any order.
    ///
    /// # Errors
    /// As [`StoreView::meta`].
    pub fn record_keys_of(&self, tenant: TenantId) -> Result<Vec<Bytes>, ReadError> {
        let mut keys = Vec::new();
        for kind in RecordKind::ALL {
            self.meta_where(&kind.prefix(tenant), &mut |key, _| {
                keys.push(key.clone());
                false
            })?;
        }
        Ok(keys)
    }

    /// The tenants that have a record of a quarantine.
    ///
    /// # Errors
    /// As [`StoreView::meta`].
    pub fn quarantined_tenants(&self) -> Result<BTreeSet<TenantId>, ReadError> {
        let records = self.meta(&[RecordKind::Quarantine as u8])?;
        let tenant_of = |(key, _): &(Bytes, Bytes)| Some(RecordKind::of_key(key)?.1);
        Ok(records.iter().filter_map(tenant_of).collect())
    }

    /// Whether a tenant has a record of a quarantine, or known damage. Its rows may then be wrong
    /// or incomplete. Records that cannot be read count as damage.
    pub fn is_quarantined(&self, tenant: TenantId) -> bool {
        let records = self.meta(&RecordKind::Quarantine.prefix(tenant));
        !records.is_ok_and(|records| records.is_empty()) || self.is_damaged(tenant)
    }

    /// Whether the store has found damage in a tenant's segments.
    pub fn is_damaged(&self, tenant: TenantId) -> bool {
        matches!(&self.snapshot, Snapshot::Files(_, engine)
            if engine.damage().iter().any(|damage| damage.tenant == tenant))
    }

    /// The tenants that have rows, in order of their ids.
    ///
    /// # Errors
    /// [`ReadError::Io`] if the store cannot be read.
    pub fn tenants(&self) -> Result<Vec<TenantId>, ReadError> {
        let mut tenants = BTreeSet::new();
        let mut from = Some(0u32);
        while let Some(id) = from {
            let Some(tenant) = self.snapshot.next_tenant(TenantId(id)) else {
                break;
            };
            tenants.insert(tenant);
            from = tenant.0.checked_add(1);
        }
        tenants.extend(
            self.chunks
                .iter()
                .flat_map(|chunk| chunk.rows.keys().copied()),
        );
        if self.chunks.iter().all(|chunk| !chunk.has_drops()) {
            return Ok(tenants.into_iter().collect());
        }
        // A tenant whose last rows are dropped, but still on disk, has no rows.
        let mut with_rows = Vec::with_capacity(tenants.len());
        for tenant in tenants {
            // A row that cannot be read counts, too.
            if self
                .scan(tenant, Revision::first(0), i64::MAX)
                .next()
                .is_some()
            {
                with_rows.push(tenant);
            }
        }
        Ok(with_rows)
    }
}
