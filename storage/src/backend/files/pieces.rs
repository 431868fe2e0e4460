//! Encodes and writes the rows of a batch in pieces of bounded size.
//!
//! A batch has all rows of a command, and one delete can write all keys of a tenant again. Staged
//! tombstones share long keys with the index, but their encoded form has each key twice.

use super::{
    append::SegmentAppend,
    directory::SegmentFile,
    segment::{Segment, SegmentId},
    writer::FileWriter,
};
use crate::backend::{StoreOptions, anchor::real_path, batch::Batch, errors::PersistError};
use holdfast_runtime::threads::CpuYielder;
use itertools::Itertools;
use std::ops::Range;

/// An upper bound on what a row takes in its two files, besides its key and value.
const ROW_OVERHEAD_BYTES_MAX: usize = 256;

/// The state of a file before a piece was written to it. It is restored if a later piece fails.
struct UndoRecord {
    file: (SegmentId, SegmentFile),
    length: u32,
    /// The file's entry in [`FileWriter::unsynced`].
    unsynced: Option<(Range<u32>, u32)>,
}

impl FileWriter {
    /// Writes all rows or none. The caller must then apply the result to the segments.
    pub(super) fn write_rows(
        &mut self,
        batch: &Batch<'_>,
        options: &StoreOptions,
    ) -> Result<Vec<SegmentAppend>, PersistError> {
        if batch.rows().next().is_none() {
            return Ok(Vec::new());
        }
        let (total_bytes, ballast_bytes) = (self.total_bytes, self.ballast.bytes());
        let (mut appends, mut undo) = (Vec::new(), Vec::new());
        let write_piece = |writer: &mut FileWriter, mut piece: Vec<SegmentAppend>| {
            let before = Vec::from_iter(piece.iter().flat_map(|append| writer.undo_of(append)));
            writer.write_appends(&mut piece, options.reserve_bytes, batch.is_rescue)?;
            undo.extend(before);
            piece.iter_mut().for_each(SegmentAppend::free_buffers);
            appends.extend(piece);
            Ok(())
        };
        let written = self
            .check_space(batch, options)
            .and_then(|()| self.encode(batch, options, write_piece));
        self.is_full = written.is_err();
        if let Err(PersistError::NoSpace { .. }) = written {
            undo.into_iter().try_for_each(|undo| self.undo(undo))?;
            self.total_bytes = total_bytes;
            self.ballast.grow_to(ballast_bytes);
        }
        written.map(|()| appends)
    }

    /// Refuses a batch of several pieces that cannot fit. Otherwise each retry would fill the disk
    /// and use up the ballast before it fails.
    fn check_space(
        &mut self,
        batch: &Batch<'_>,
        options: &StoreOptions,
    ) -> Result<(), PersistError> {
        let rows = batch.rows();
        let bytes_max: usize = rows
            .map(|(_, row)| ROW_OVERHEAD_BYTES_MAX + 2 * row.key.len() + row.value.len())
            .sum();
        if bytes_max <= options.max_batch_bytes {
            return Ok(());
        }
        let space = self.disk_space();
        let reserve = options.reserve_bytes.unwrap_or(space.reserve(self.purpose));
        // A batch that frees space may also use the ballast, except for the part for checkpoints.
        let of_ballast = match batch.is_rescue {
            true => self
                .ballast
                .bytes()
                .saturating_sub(self.checkpoint_ballast_bytes()),
            false => 0,
        };
        let mut room = space
            .free
            .saturating_add(of_ballast)
            .saturating_sub(reserve);
        // A disk that is short of inodes reports no room. If it has none, the first piece fails.
        if room == 0 || room >= bytes_max as u64 {
            return Ok(());
        }
        // Only encoding shows how well the rows compress.
        self.encode(batch, options, |writer, piece| {
            let rest = room.checked_sub(piece.iter().map(SegmentAppend::bytes).sum());
            room = rest.ok_or_else(|| PersistError::NoSpace {
                path: real_path(&writer.engine.path),
            })?;
            Ok(())
        })
    }

    /// Passes the encoded rows to `take`. A piece exceeds [`StoreOptions::max_batch_bytes`] by at
    /// most one segment, and no segment is in two pieces.
    fn encode(
        &mut self,
        batch: &Batch<'_>,
        options: &StoreOptions,
        mut take: impl FnMut(&mut FileWriter, Vec<SegmentAppend>) -> Result<(), PersistError>,
    ) -> Result<(), PersistError> {
        let (mut piece, mut piece_bytes) = (Vec::new(), 0);
        let (segment_bytes, mut yielder) = (self.segment_bytes, CpuYielder::default());
        for (tenant, rows) in &batch.rows().chunk_by(|(tenant, _)| *tenant) {
            // The rows continue the tenant's last segment, unless that is full.
            let tail = self.engine.contents.read().segments(tenant).last().cloned();
            let mut last = tail.as_ref().and_then(Segment::last);
            let mut open = tail
                .map(|tail| SegmentAppend::to(&tail, self.keyring()))
                .filter(|open| !open.is_full(segment_bytes));
            let mut rows = rows.peekable();
            while let Some((_, row)) = rows.next() {
                if last.replace(row.revision) >= Some(row.revision) {
                    return Err(self.stop("a tenant's rows are not in revision order"));
                }
                if piece_bytes >= options.max_batch_bytes as u64 && !piece.is_empty() {
                    take(self, std::mem::take(&mut piece))?;
                    piece_bytes = 0;
                }
                let append = open.get_or_insert_with(|| {
                    SegmentAppend::to(&self.new_segment(tenant), self.keyring())
                });
                append.push(&row).map_err(|reason| self.stop(reason))?;
                if rows.peek().is_none() || append.is_full(segment_bytes) {
                    append.end_block().map_err(|reason| self.stop(reason))?;
                    piece_bytes += append.bytes();
                    piece.extend(open.take());
                }
                yielder.tick();
            }
        }
        take(self, piece)
    }

    fn undo_of(&self, append: &SegmentAppend) -> [UndoRecord; 2] {
        append.writes().map(|(part, length, _)| UndoRecord {
            file: (append.id, part),
            length,
            unsynced: self.unsynced.get(&(append.id, part)).cloned(),
        })
    }

    fn undo(&mut self, undo: UndoRecord) -> Result<(), PersistError> {
        let (id, part) = undo.file;
        match undo.unsynced {
            Some(unsynced) => self.unsynced.insert(undo.file, unsynced),
            None => self.unsynced.remove(&undo.file),
        };
        if undo.length == 0 {
            self.changed.remove(&id);
        }
        let truncated = self.engine.directory.truncate(id, part, undo.length);
        truncated.map_err(|error| self.stop(error))
    }
}
