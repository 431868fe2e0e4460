//! What is known in memory about a segment: where its rows are, and which of them are dropped.

use crate::types::{Revision, TenantId};
use bit_vec::BitVec;
use std::{ops::Range, sync::Arc};

/// The maximum number of rows in a segment. It bounds the entries that an append must copy while a
/// view shares them.
pub(super) const ROWS_MAX: usize = 32_768;

/// Names the files of a segment. Numbers are unique among all tenants, and rise with time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentId {
    pub(super) tenant: TenantId,
    pub(super) number: u64,
}

impl SegmentId {
    /// Its key in the catalog.
    pub(super) fn key(self) -> Vec<u8> {
        [&self.tenant.0.to_be_bytes()[..], &self.number.to_be_bytes()].concat()
    }

    pub(super) fn of_key(key: &[u8]) -> Option<SegmentId> {
        let (tenant, number) = key.split_first_chunk()?;
        Some(SegmentId {
            tenant: TenantId(u32::from_be_bytes(*tenant)),
            number: u64::from_be_bytes(number.try_into().ok()?),
        })
    }
}

/// A row's revision, and the offset at which it ends. It has no `Revision`, to fit in 16 bytes.
#[derive(Clone, Copy)]
pub(super) struct RowEntry {
    main: i64,
    sub: u32,
    end: u32,
}

impl RowEntry {
    pub(super) fn new(Revision { main, sub }: Revision, end: u32) -> RowEntry {
        RowEntry { main, sub, end }
    }

    pub(super) fn revision(&self) -> Revision {
        Revision {
            main: self.main,
            sub: self.sub,
        }
    }
}

/// Consecutive rows of one tenant. Clones share their memory until one changes.
#[derive(Clone)]
pub(super) struct Segment {
    /// The files stay while a reader has a clone of this.
    pub(super) id: Arc<SegmentId>,
    /// In revision order.
    pub(super) entries: Arc<Vec<RowEntry>>,
    /// One bit for each entry, set if the row is dropped. Rows beyond the end are not dropped.
    pub(super) dropped: Arc<BitVec>,
    /// The bytes that dropped rows take in the file of rows.
    pub(super) dropped_bytes: u32,
    /// The length of the file of headers.
    pub(super) header_bytes: u32,
}

impl Segment {
    pub(super) fn empty(id: SegmentId) -> Segment {
        Segment {
            id: Arc::new(id),
            entries: Arc::default(),
            dropped: Arc::default(),
            dropped_bytes: 0,
            header_bytes: 0,
        }
    }

    /// The length of the file of rows.
    pub(super) fn row_bytes(&self) -> u32 {
        self.entries.last().map_or(0, |last| last.end)
    }

    /// The length of both files.
    pub(super) fn bytes(&self) -> u64 {
        u64::from(self.row_bytes()) + u64::from(self.header_bytes)
    }

    pub(super) fn live_bytes(&self) -> u64 {
        self.bytes() - u64::from(self.dropped_bytes)
    }

    pub(super) fn live_rows(&self) -> usize {
        self.entries.len() - self.dropped.count_ones() as usize
    }

    pub(super) fn first(&self) -> Option<Revision> {
        self.entries.first().map(RowEntry::revision)
    }

    pub(super) fn last(&self) -> Option<Revision> {
        self.entries.last().map(RowEntry::revision)
    }

    /// Where a row is in the file of rows.
    pub(super) fn extent(&self, row: usize) -> Range<u32> {
        let start = self.entries[..row].last().map_or(0, |before| before.end);
        start..self.entries[row].end
    }

    pub(super) fn is_dropped(&self, row: usize) -> bool {
        self.dropped.get(row) == Some(true)
    }

    /// Marks a row that is not dropped yet, and returns its length.
    pub(super) fn drop_row(&mut self, row: usize) -> u32 {
        let bytes = self.extent(row).len() as u32;
        let dropped = Arc::make_mut(&mut self.dropped);
        dropped.grow(self.entries.len() - dropped.len(), false);
        dropped.set(row, true);
        self.dropped_bytes += bytes;
        bytes
    }
}

/// Finds the first row from `revision` on, dropped or not. Returns the index of its segment, and of
/// its entry in that segment.
pub(super) fn seek(segments: &[Segment], revision: Revision) -> Option<(usize, usize)> {
    let at = segments.partition_point(|segment| segment.last() < Some(revision));
    let entries = &segments.get(at)?.entries;
    Some((
        at,
        entries.partition_point(|entry| entry.revision() < revision),
    ))
}

/// Like [`seek`], for exactly this row, unless it is dropped.
pub(super) fn find(segments: &[Segment], revision: Revision) -> Option<(usize, usize)> {
    seek(segments, revision).filter(|&(at, row)| {
        segments[at].entries[row].revision() == revision && !segments[at].is_dropped(row)
    })
}
