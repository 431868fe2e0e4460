//! Reads ranges: selects and orders the key-values of an answer. The same code reads a snapshot and
//! the state inside a transaction.

use crate::kv::bounds::{ROW_OVERHEAD_BYTES, row_bytes};
use crate::request::answer::{RangeAnswer, Refusal};
use crate::request::{Order, Range, SortTarget};
use bytes::Bytes;
use holdfast_auth::KeyRange;
use holdfast_storage::mvcc::{KeySpan, Version, View};
use holdfast_storage::{Revision, Row};
use std::cell::Cell;
use std::cmp::Ordering;

/// The source of rows.
pub(crate) trait Rows {
    /// The rows at these revisions, in this order. All of them exist.
    fn fetch(&self, revisions: &[Revision]) -> Result<Vec<Row>, Refusal>;

    /// Counts rows of the answer that will be made from the index alone.
    fn count(&self, bytes: u64) -> Result<(), Refusal>;
}

/// Limits the bytes of rows in an answer.
pub(crate) struct AnswerLimit {
    limit: u64,
    left: Cell<u64>,
    rows: Cell<u64>,
}

impl AnswerLimit {
    pub(crate) fn new(limit: u64) -> AnswerLimit {
        AnswerLimit {
            limit,
            left: Cell::new(limit),
            rows: Cell::new(0),
        }
    }

    /// The rows that were read from the store, and the bytes of all.
    pub(crate) fn taken(&self) -> (u64, u64) {
        (self.rows.get(), self.limit - self.left.get())
    }

    /// Counts rows of the store.
    pub(crate) fn take(&self, rows: &[Row]) -> Result<(), Refusal> {
        self.take_bytes(rows.iter().map(row_bytes).sum())?;
        self.rows.update(|count| count + rows.len() as u64);
        Ok(())
    }

    /// Counts rows that were made from the index alone.
    pub(crate) fn take_bytes(&self, bytes: u64) -> Result<(), Refusal> {
        let left = self.left.get().checked_sub(bytes);
        self.left
            .set(left.ok_or(Refusal::AnswerTooLarge { limit: self.limit })?);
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
    found: Found,
}

enum Found {
    /// The index has everything that was requested.
    Bare(Vec<Row>),
    /// The rows to read, in order.
    Rows(Vec<Revision>),
    /// Rows that were read to be sorted by value.
    Sorted(Vec<Row>),
}

impl Selection {
    /// Reads the rows.
    pub(crate) fn fetch(self, rows: &dyn Rows, keys_only: bool) -> Result<RangeAnswer, Refusal> {
        let mut answer = match self.found {
            Found::Bare(bare) => bare,
            Found::Rows(revisions) if revisions.is_empty() => Vec::new(),
            Found::Rows(revisions) => rows.fetch(&revisions)?,
            Found::Sorted(rows) => rows,
        };
        if keys_only {
            for row in &mut answer {
                row.value = Bytes::new();
            }
        }
        Ok(RangeAnswer {
            revision: self.revision,
            rows: answer,
            more: self.more,
            count: self.count,
        })
    }

    /// Leaves the rows that are still to be read to the caller.
    pub(crate) fn take_revisions(&mut self) -> Vec<Revision> {
        match &mut self.found {
            Found::Rows(revisions) => std::mem::take(revisions),
            Found::Bare(_) | Found::Sorted(_) => Vec::new(),
        }
    }

    /// The oldest revision of the rows to read.
    pub(crate) fn oldest(&self) -> Option<i64> {
        match &self.found {
            Found::Rows(revisions) => revisions.iter().map(|revision| revision.main).min(),
            Found::Bare(_) | Found::Sorted(_) => None,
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
) -> Result<RangeAnswer, Refusal> {
    select(view, rows, range, at)?.fetch(rows, range.keys_only)
}

/// Like [`range`], but counts only the returned keys.
pub(crate) fn page(
    view: View<'_>,
    rows: &dyn Rows,
    range: &Range,
    at: i64,
) -> Result<RangeAnswer, Refusal> {
    select_page(view, rows, range, at)?.fetch(rows, range.keys_only)
}

/// Selects the key-values that answer a range. Reads rows only if it [`needs_rows`].
pub(crate) fn select(
    view: View<'_>,
    rows: &dyn Rows,
    range: &Range,
    at: i64,
) -> Result<Selection, Refusal> {
    let mut selection = select_page(view, rows, range, at)?;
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
        found: Found::Bare(Vec::new()),
    };
    if range.count_only {
        selection.count = view.count_at(keys, at);
        return Ok(selection);
    }
    if let KeyRange::Point(key) = &range.keys {
        point(view, range, key, at, &mut selection);
        if let Found::Bare(bare) = &selection.found {
            rows.count(bare.iter().map(row_bytes).sum())?;
        }
        return Ok(selection);
    }
    let limit = match range.limit {
        0 => usize::MAX,
        limit => usize::try_from(limit).unwrap_or(usize::MAX),
    };
    // Without a sort or a filter nothing beyond the limit can be part of the answer.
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
            Found::Sorted(values)
        }
        None if range.keys_only => {
            // Counted before they are copied: a key can be as long as a request.
            rows.count(
                found
                    .iter()
                    .map(|(key, _)| ROW_OVERHEAD_BYTES + key.len() as u64)
                    .sum(),
            )?;
            Found::Bare(
                found
                    .iter()
                    .map(|(key, version)| bare(key, version))
                    .collect(),
            )
        }
        None => Found::Rows(found.iter().map(|(_, version)| version.modified).collect()),
    };
    Ok(selection)
}

fn point(view: View<'_>, range: &Range, key: &[u8], at: i64, selection: &mut Selection) {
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
            Found::Bare(vec![bare(key, &version)])
        } else {
            Found::Rows(vec![version.modified])
        };
    }
}

/// A key-value from the index alone. The lease is left out, as in etcd 3.7.
fn bare(key: &[u8], version: &Version) -> Row {
    Row {
        revision: version.modified,
        key: Bytes::copy_from_slice(key),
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
            values.sort_by(|a, b| direct(a.value.cmp(&b.value)));
            return Ok(Some(values));
        }
    }
    Ok(None)
}
