//! Reads ranges: selects and orders the key-values of a response. The same code reads a snapshot
//! and the state inside a transaction.

use crate::kv::bounds::{ROW_OVERHEAD_BYTES, row_bytes};
use crate::request::response::{RangeResponse, Refusal};
use crate::request::{Order, Range, SortTarget};
use bytes::Bytes;
use holdfast_auth::KeyRange;
use holdfast_storage::mvcc::{KeySpan, Version, View};
use holdfast_storage::{Revision, Row};
use std::cell::Cell;
use std::cmp::{Ordering, Reverse};

/// The source of rows.
pub(crate) trait Rows {
    /// The rows at these revisions, in this order. All of them exist.
    fn fetch(&self, revisions: &[Revision]) -> Result<Vec<Row>, Refusal>;

    /// Counts rows of the response that will be made from the index alone.
    fn count(&self, bytes: u64) -> Result<(), Refusal>;
}

/// Limits the bytes of rows in a response.
pub(crate) struct ResponseLimit {
    limit: u64,
    /// The bytes of `limit` that are still unused.
    left: Cell<u64>,
    rows: Cell<u64>,
}

impl ResponseLimit {
    pub(crate) fn new(limit: u64) -> ResponseLimit {
        ResponseLimit {
            limit,
            left: Cell::new(limit),
            rows: Cell::new(0),
        }
    }

    /// The number of rows read from the store so far, and the bytes of all rows in the response.
    pub(crate) fn taken(&self) -> (u64, u64) {
        (self.rows.get(), self.limit - self.left.get())
    }

    /// Counts rows of the store.
    pub(crate) fn take(&self, rows: &[Row]) -> Result<(), Refusal> {
        self.take_bytes(rows.iter().map(row_bytes).sum())?;
        self.rows.update(|count| count + rows.len() as u64);
        Ok(())
    }

    /// Counts the row that follows `earlier` others in a read of `all` rows.
    pub(crate) fn take_of(&self, row: &Row, earlier: usize, all: usize) -> Result<(), Refusal> {
        self.take(std::slice::from_ref(row))
            .map_err(|refusal| match refusal {
                Refusal::ResponseTooLarge { limit, expected } => Refusal::ResponseTooLarge {
                    limit,
                    expected: (expected / (earlier as u64 + 1)).saturating_mul(all as u64),
                },
                other => other,
            })
    }

    /// Counts rows that were made from the index alone.
    pub(crate) fn take_bytes(&self, bytes: u64) -> Result<(), Refusal> {
        let Some(left) = self.left.get().checked_sub(bytes) else {
            let (limit, expected) = (self.limit, self.taken().1.saturating_add(bytes));
            return Err(Refusal::ResponseTooLarge { limit, expected });
        };
        self.left.set(left);
        Ok(())
    }
}

/// The length of the keys that delimit a range.
pub(crate) fn key_bytes(keys: &KeyRange) -> usize {
    match keys {
        KeyRange::Point(key) => key.len(),
        KeyRange::Span { start, end } => start.len() + end.len(),
        KeyRange::From(start) => start.len(),
        KeyRange::All => 0,
    }
}

pub(crate) fn span(keys: &KeyRange) -> KeySpan<'_> {
    let (start, end) = keys.bounds();
    KeySpan { start, end }
}

/// Checks the revision of a range outside of a transaction, and returns the one to read at. 0 or
/// less means the current one.
pub(crate) fn revision_to_read(range: &Range, view: View<'_>) -> Result<i64, Refusal> {
    if range.revision <= 0 {
        return Ok(view.revision());
    }
    check_revision(range.revision, view)
}

pub(crate) fn check_revision(revision: i64, view: View<'_>) -> Result<i64, Refusal> {
    if revision > view.revision() {
        return Err(Refusal::FutureRevision);
    }
    if revision < view.compacted() {
        return Err(Refusal::Compacted);
    }
    Ok(revision)
}

/// The index's result for a range. The rows are read later, without the index.
pub(crate) struct Selection {
    revision: i64,
    more: bool,
    count: u64,
    found: SelectedRows,
}

enum SelectedRows {
    /// The index has everything that was requested.
    FromIndex(Vec<Row>),
    /// The rows to read, in order.
    Rows(Vec<Revision>),
    /// Rows that were read to be sorted by value.
    Sorted(Vec<Row>),
}

impl Selection {
    /// Reads the rows.
    pub(crate) fn fetch(self, rows: &dyn Rows, keys_only: bool) -> Result<RangeResponse, Refusal> {
        let mut response = match self.found {
            SelectedRows::FromIndex(found) => found,
            SelectedRows::Rows(revisions) if revisions.is_empty() => Vec::new(),
            SelectedRows::Rows(revisions) => rows.fetch(&revisions)?,
            SelectedRows::Sorted(rows) => rows,
        };
        if keys_only {
            for row in &mut response {
                row.value = Bytes::new();
            }
        }
        Ok(RangeResponse {
            revision: self.revision,
            rows: response,
            more: self.more,
            count: self.count,
        })
    }

    /// Leaves the rows that are still to be read to the caller.
    pub(crate) fn take_revisions(&mut self) -> Vec<Revision> {
        match &mut self.found {
            SelectedRows::Rows(revisions) => std::mem::take(revisions),
            SelectedRows::FromIndex(_) | SelectedRows::Sorted(_) => Vec::new(),
        }
    }

    /// The oldest revision of the rows to read.
    pub(crate) fn oldest(&self) -> Option<i64> {
        match &self.found {
            SelectedRows::Rows(revisions) => revisions.iter().map(|revision| revision.main).min(),
            SelectedRows::FromIndex(_) | SelectedRows::Sorted(_) => None,
        }
    }
}

/// Whether selecting needs rows. It must then not be done under the index's lock.
pub(crate) fn needs_rows(range: &Range) -> bool {
    matches!(
        range.order,
        Order::SortedPrefix(SortTarget::Value)
            | Order::Sorted {
                target: SortTarget::Value,
                ..
            }
    )
}

/// Reads a range at revision `at`, which was checked.
pub(crate) fn range(
    view: View<'_>,
    rows: &dyn Rows,
    range: &Range,
    at: i64,
) -> Result<RangeResponse, Refusal> {
    select(view, rows, range, at)?.fetch(rows, range.keys_only)
}

/// Like [`range`], but counts only the returned keys.
pub(crate) fn page(
    view: View<'_>,
    rows: &dyn Rows,
    range: &Range,
    at: i64,
) -> Result<RangeResponse, Refusal> {
    select_page(view, rows, range, at)?.fetch(rows, range.keys_only)
}

/// Selects the key-values for the response to a range. Reads rows only if the range [`needs_rows`].
pub(crate) fn select(
    view: View<'_>,
    rows: &dyn Rows,
    range: &Range,
    at: i64,
) -> Result<Selection, Refusal> {
    let mut selection = select_page(view, rows, range, at)?;
    // The API counts all keys in the range, also those that the limit or a filter has left out.
    let is_counted = range.count_only || matches!(range.keys, KeyRange::Point(_));
    if !is_counted && (selection.more || range.filter.is_set()) {
        selection.count = view.count_at(span(&range.keys), at);
    }
    Ok(selection)
}

/// Like [`select`], but counts only the selected keys, unless the range asks for the count alone.
fn select_page(
    view: View<'_>,
    rows: &dyn Rows,
    range: &Range,
    at: i64,
) -> Result<Selection, Refusal> {
    let keys = span(&range.keys);
    let mut selection = Selection {
        revision: view.revision(),
        more: false,
        count: 0,
        found: SelectedRows::FromIndex(Vec::new()),
    };
    if range.count_only {
        selection.count = view.count_at(keys, at);
        return Ok(selection);
    }
    if let KeyRange::Point(key) = &range.keys {
        select_point(view, range, key, at, &mut selection);
        if let SelectedRows::FromIndex(found) = &selection.found {
            rows.count(found.iter().map(row_bytes).sum())?;
        }
        return Ok(selection);
    }
    let limit = match range.limit {
        0 => usize::MAX,
        limit => usize::try_from(limit).unwrap_or(usize::MAX),
    };
    // Without a sort or a filter nothing beyond the limit can be part of the response.
    let fetched = match range.order {
        Order::Natural | Order::SortedPrefix(_) if !range.filter.is_set() => limit,
        _ => usize::MAX,
    };
    let scan = view.range_at(keys, at);
    let admitted = |(_, version): &(&[u8], Version)| {
        range
            .filter
            .admits(version.modified.main, version.create_revision)
    };
    let descending_keys = range.order
        == Order::Sorted {
            target: SortTarget::Key,
            descending: true,
        };
    // One key beyond the limit is taken, to learn whether the response must set `more`.
    let mut found: Vec<(&[u8], Version)> = Vec::new();
    if descending_keys {
        found.extend(scan.rev().filter(admitted).take(limit.saturating_add(1)));
    } else {
        found.extend(scan.filter(admitted).take(fetched.saturating_add(1)));
    }
    let mut values = None;
    match range.order {
        Order::Sorted { target, descending } if !descending_keys => {
            values = sort(rows, &mut found, target, descending)?;
        }
        Order::SortedPrefix(target) => values = sort(rows, &mut found, target, false)?,
        _ => {}
    }
    if found.len() > limit {
        found.truncate(limit);
        selection.more = true;
    }
    selection.count = found.len() as u64;
    selection.found = match values {
        Some(mut values) => {
            values.truncate(limit);
            SelectedRows::Sorted(values)
        }
        None if range.keys_only => {
            // Counted before they are copied: a key can be as long as a request.
            rows.count(
                found
                    .iter()
                    .map(|(key, _)| ROW_OVERHEAD_BYTES + key.len() as u64)
                    .sum(),
            )?;
            let keys = Vec::from_iter(found.iter().map(|(key, _)| *key));
            let keys = Bytes::from(keys.concat());
            let mut end = 0;
            let rows = found.iter().map(|(key, version)| {
                end += key.len();
                row_from_index(keys.slice(end - key.len()..end), version)
            });
            SelectedRows::FromIndex(rows.collect())
        }
        None => SelectedRows::Rows(found.iter().map(|(_, version)| version.modified).collect()),
    };
    Ok(selection)
}

fn select_point(view: View<'_>, range: &Range, key: &[u8], at: i64, selection: &mut Selection) {
    let version = if at >= selection.revision {
        view.get(key)
    } else {
        view.get_at(key, at)
    };
    let Some(version) = version else {
        return;
    };
    selection.count = 1;
    if range
        .filter
        .admits(version.modified.main, version.create_revision)
    {
        // etcd also takes keys alone from its index, but not if the order depends on the value.
        selection.found = if range.keys_only && !needs_rows(range) {
            SelectedRows::FromIndex(vec![row_from_index(Bytes::copy_from_slice(key), &version)])
        } else {
            SelectedRows::Rows(vec![version.modified])
        };
    }
}

/// A key-value from the index alone. The lease is left out, as in etcd 3.7.
fn row_from_index(key: Bytes, version: &Version) -> Row {
    Row {
        revision: version.modified,
        key,
        value: Bytes::new(),
        create_revision: version.create_revision,
        version: version.version,
        lease: 0,
        tombstone: false,
        writer: 0,
    }
}

/// Sorts, keeping the key order of equal elements, as etcd does. Returns the rows if it had to read
/// them.
fn sort(
    rows: &dyn Rows,
    found: &mut [(&[u8], Version)],
    target: SortTarget,
    descending: bool,
) -> Result<Option<Vec<Row>>, Refusal> {
    let direct = |order: Ordering| {
        if descending { order.reverse() } else { order }
    };
    let mut by = |number: fn(&Version) -> i64| {
        found.sort_by(|a, b| direct(number(&a.1).cmp(&number(&b.1))));
    };
    match target {
        SortTarget::Key => found.sort_by(|a, b| direct(a.0.cmp(b.0))),
        SortTarget::Version => by(|version| version.version),
        SortTarget::Create => by(|version| version.create_revision),
        SortTarget::Mod => by(|version| version.modified.main),
        SortTarget::Value => {
            let revisions: Vec<Revision> =
                found.iter().map(|(_, version)| version.modified).collect();
            let mut values = rows.fetch(&revisions)?;
            match descending {
                true => values.sort_by_cached_key(|row| Reverse(sort_key(&row.value))),
                false => values.sort_by_cached_key(|row| sort_key(&row.value)),
            }
            return Ok(Some(values));
        }
    }
    Ok(None)
}

/// Orders like the value. Its beginning decides most comparisons without a further access to memory.
fn sort_key(value: &Bytes) -> (u64, Bytes) {
    let mut first = [0; 8];
    let length = value.len().min(first.len());
    first[..length].copy_from_slice(&value[..length]);
    (u64::from_be_bytes(first), value.clone())
}
