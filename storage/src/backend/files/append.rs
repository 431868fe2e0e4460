//! Encodes the next rows of a segment.
//!
//! The file of headers is a sequence of `length u32 | block`. A block has, for each of some rows,
//! `main i64 | sub u32 | length of the row's block u32 | length u32 | record without value`, all
//! little endian.

use super::{
    block::{self, BlockAddress},
    directory::SegmentFile,
    segment::{ROWS_MAX, RowEntry, Segment, SegmentId},
};
use crate::{
    backend::record,
    keyring::Keyring,
    types::{Revision, Row},
};
use bytes::BufMut;
use holdfast_runtime::codec::ByteWriter;
use std::sync::Arc;

/// The window of LZ4: longer blocks would not compress better.
const HEADER_BLOCK_BYTES: usize = 64 << 10;

/// Encoded rows in memory, to be appended to the two files of one segment.
pub(super) struct SegmentAppend {
    pub(super) id: SegmentId,
    keyring: Option<Arc<Keyring>>,
    /// The number of rows in the segment before this append. The two offsets below are the lengths
    /// of its files at that time.
    rows_before: usize,
    row_offset: u32,
    header_offset: u32,
    entries: Vec<RowEntry>,
    rows: Vec<u8>,
    headers: Vec<u8>,
    /// Headers that are in no block yet.
    open_block: Vec<u8>,
}

impl SegmentAppend {
    pub(super) fn to(segment: &Segment, keyring: Option<Arc<Keyring>>) -> SegmentAppend {
        SegmentAppend {
            id: *segment.id,
            keyring,
            rows_before: segment.entries.len(),
            row_offset: segment.row_bytes(),
            header_offset: segment.header_bytes,
            entries: Vec::new(),
            rows: Vec::new(),
            headers: Vec::new(),
            open_block: Vec::new(),
        }
    }

    /// Whether the segment takes no more rows after these.
    pub(super) fn is_full(&self, segment_bytes: u64) -> bool {
        self.rows_before + self.entries.len() >= ROWS_MAX
            || u64::from(self.row_offset + self.header_offset) + self.bytes() >= segment_bytes
    }

    pub(super) fn bytes(&self) -> u64 {
        (self.rows.len() + self.headers.len()) as u64
    }

    /// Adds a row. Fails if it could not be read again.
    pub(super) fn push(&mut self, row: &Row) -> Result<(), &'static str> {
        let (revision, record) = (row.revision, &record::encode(row));
        let (header, start) = (record::without_value(record)?, self.rows.len());
        block::encode(
            self.keyring.as_deref(),
            BlockAddress::Row(self.id.tenant, revision),
            record,
            &mut self.rows,
        )?;
        self.push_header(revision, header, self.rows.len() - start)
    }

    /// Adds a row of another segment without decoding its block. A damaged block is copied as it
    /// is, so the damage stays detectable.
    pub(super) fn push_block(
        &mut self,
        revision: Revision,
        header: &[u8],
        block: &[u8],
    ) -> Result<(), &'static str> {
        self.rows.extend_from_slice(block);
        self.push_header(revision, header, block.len())
    }

    fn push_header(
        &mut self,
        revision: Revision,
        header: &[u8],
        block_bytes: usize,
    ) -> Result<(), &'static str> {
        self.entries.push(RowEntry::new(
            revision,
            self.row_offset + self.rows.len() as u32,
        ));
        self.open_block.put_i64_le(revision.main);
        self.open_block.put_u32_le(revision.sub);
        self.open_block.put_u32_le(block_bytes as u32);
        self.open_block.put_blob_u32(header);
        if self.open_block.len() >= HEADER_BLOCK_BYTES {
            self.end_block()?;
        }
        Ok(())
    }

    /// Encodes the pending headers as one block. Must also be called after the last row.
    pub(super) fn end_block(&mut self) -> Result<(), &'static str> {
        if self.open_block.is_empty() {
            return Ok(());
        }
        let offset = self.header_offset + self.headers.len() as u32;
        let (address, mut block) = (
            BlockAddress::Headers(self.id.tenant, self.id.number, offset),
            Vec::new(),
        );
        block::encode(
            self.keyring.as_deref(),
            address,
            &self.open_block,
            &mut block,
        )?;
        self.headers.put_blob_u32(&block);
        self.open_block.clear();
        Ok(())
    }

    /// What is to be written to each file, and at which offset.
    pub(super) fn writes(&self) -> [(SegmentFile, u32, &[u8]); 2] {
        [
            (SegmentFile::Rows, self.row_offset, &self.rows),
            (SegmentFile::Headers, self.header_offset, &self.headers),
        ]
    }

    /// Frees the encoded bytes after they were written.
    pub(super) fn free_buffers(&mut self) {
        self.row_offset += std::mem::take(&mut self.rows).len() as u32;
        self.header_offset += std::mem::take(&mut self.headers).len() as u32;
        self.open_block = Vec::new();
    }

    /// Makes the written rows a part of their segment.
    pub(super) fn apply_to(&self, segment: &mut Segment) {
        let entries = Arc::make_mut(&mut segment.entries);
        // Doubling would leave a quarter of this memory unused.
        if entries.spare_capacity_mut().len() < self.entries.len() {
            entries.reserve_exact(self.entries.len().max(entries.len() / 8));
        }
        entries.extend_from_slice(&self.entries);
        segment.header_bytes = self.header_offset + self.headers.len() as u32;
    }
}
