//! Reads rows and headers from segments.

use super::{
    block::{self, BlockAddress},
    contents::FileEngine,
    directory::{SegmentDirectory, SegmentFile},
    segment::{self, Segment, SegmentId},
};
use crate::{
    backend::{
        anchor::real_path,
        errors::{Damage, ReadError, is_damage},
    },
    keyring::Keyring,
    types::{Revision, TenantId},
};
use bytes::{Buf, Bytes, BytesMut};
use holdfast_runtime::codec::ByteReader;
use std::{io, ops::Range, sync::Arc};

/// About this many bytes of rows are read at once.
const READ_BYTES: u32 = 64 << 10;
/// Rows that lie at most this far apart are read together. To copy the bytes between them costs
/// less than another system call.
const GAP_BYTES_MAX: u32 = 4 << 10;
/// The size of an allocation that short rows share, and the longest row that does.
const SHARED_BYTES: usize = 16 << 10;
const SHARING_ROW_BYTES_MAX: usize = 1 << 10;

/// An element of a file of headers.
pub(super) struct Header {
    pub(super) revision: Revision,
    pub(super) block_bytes: u32,
    /// The row's record without its value.
    pub(super) record: Bytes,
}

/// All headers of a segment, also those of dropped rows.
pub(super) struct Headers {
    id: SegmentId,
    keyring: Option<Arc<Keyring>>,
    file_bytes: u32,
    /// What remains of the file, and of its current block.
    file: Bytes,
    block: Bytes,
}

/// Takes `length u32 LE | bytes`.
fn take_sized(input: &mut Bytes) -> io::Result<Bytes> {
    let length = input.try_get_u32_le()? as usize;
    let bytes = input.take_bytes(length);
    bytes.map_err(|_| invalid("a length exceeds the data"))
}

pub(super) fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

impl Headers {
    pub(super) fn read(directory: &SegmentDirectory, segment: &Segment) -> io::Result<Headers> {
        let file = directory.read(*segment.id, SegmentFile::Headers, 0..segment.header_bytes)?;
        Ok(Headers {
            id: *segment.id,
            keyring: directory.keyring.clone(),
            file_bytes: segment.header_bytes,
            file: file.into(),
            block: Bytes::new(),
        })
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.file.is_empty() && self.block.is_empty()
    }

    /// The next header. It is an error if there is none.
    pub(super) fn take(&mut self) -> io::Result<Header> {
        if self.block.is_empty() {
            let offset = self.file_bytes - self.file.len() as u32;
            let address = BlockAddress::Headers(self.id.tenant, self.id.number, offset);
            let block = take_sized(&mut self.file).and_then(|block| {
                let room = &mut BytesMut::new();
                block::decode(self.keyring.as_deref(), address, &block, room).map_err(invalid)
            });
            self.block = block.map_err(|error| invalid(&format!("at offset {offset}: {error}")))?;
        }
        Ok(Header {
            revision: Revision {
                main: self.block.try_get_i64_le()?,
                sub: self.block.try_get_u32_le()?,
            },
            block_bytes: self.block.try_get_u32_le()?,
            record: take_sized(&mut self.block)?,
        })
    }

    /// Skips to the header of a row, and returns its record.
    pub(super) fn take_record(&mut self, revision: Revision) -> io::Result<Bytes> {
        loop {
            let header = self.take()?;
            if header.revision == revision {
                return Ok(header.record);
            }
        }
    }
}

/// Where a requested row is.
struct Location {
    /// Its position among the requested rows.
    position: usize,
    id: Arc<SegmentId>,
    extent: Range<u32>,
}

impl Location {
    fn is_read_with(&self, next: &Location) -> bool {
        let gap = next.extent.start.checked_sub(self.extent.end);
        self.id == next.id
            && gap.is_some_and(|gap| gap <= GAP_BYTES_MAX)
            && self.extent.start / READ_BYTES == next.extent.start / READ_BYTES
    }
}

impl FileEngine {
    /// Visits the records of those of `revisions` that exist, with their positions. Neighbours are
    /// read together if their revisions ascend. If they may `share` memory, a record that is kept
    /// keeps up to [`SHARED_BYTES`].
    pub(in crate::backend) fn read<E: From<ReadError>>(
        &self,
        tenant: TenantId,
        revisions: &[Revision],
        share: bool,
        mut visit: impl FnMut(usize, Bytes) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut shared = BytesMut::new();
        let locations = self.locate(tenant, revisions)?;
        for neighbours in locations.chunk_by(Location::is_read_with) {
            let (first, last) = (&neighbours[0], &neighbours[neighbours.len() - 1]);
            let (id, offset) = (*first.id, first.extent.start);
            let bytes = self.read_rows(id, offset..last.extent.end)?;
            for Location {
                position, extent, ..
            } in neighbours
            {
                let block = &bytes[(extent.start - offset) as usize..][..extent.len()];
                let room = match share && block.len() <= SHARING_ROW_BYTES_MAX {
                    true => {
                        if shared.capacity() < block.len() {
                            shared = BytesMut::with_capacity(SHARED_BYTES);
                        }
                        &mut shared
                    }
                    false => &mut BytesMut::new(),
                };
                let record = self.decode_row(id, extent.start, revisions[*position], block, room);
                visit(*position, record?)?;
            }
        }
        Ok(())
    }

    fn locate(&self, tenant: TenantId, revisions: &[Revision]) -> Result<Vec<Location>, ReadError> {
        let mut locations = Vec::with_capacity(revisions.len());
        let contents = self.contents.read();
        contents.check_opened(tenant)?;
        let segments = contents.segments(tenant);
        for (position, revision) in revisions.iter().enumerate() {
            locations.extend(
                segment::find(segments, *revision).map(|(at, row)| Location {
                    position,
                    id: Arc::clone(&segments[at].id),
                    extent: segments[at].extent(row),
                }),
            );
        }
        Ok(locations)
    }

    fn decode_row(
        &self,
        id: SegmentId,
        offset: u32,
        revision: Revision,
        block: &[u8],
        room: &mut BytesMut,
    ) -> Result<Bytes, ReadError> {
        let (tenant, keyring) = (id.tenant, self.directory.keyring.as_deref());
        block::decode(keyring, BlockAddress::Row(tenant, revision), block, room).map_err(|reason| {
            self.report_read_damage(
                id,
                SegmentFile::Rows,
                Some(offset),
                Damage::of_row(tenant, revision, reason),
            )
            .into()
        })
    }

    fn read_rows(&self, id: SegmentId, extent: Range<u32>) -> Result<Vec<u8>, ReadError> {
        let read = self.directory.read(id, SegmentFile::Rows, extent);
        read.map_err(|error| self.unreadable(id, SegmentFile::Rows, error))
    }

    pub(super) fn unreadable(
        &self,
        id: SegmentId,
        part: SegmentFile,
        source: io::Error,
    ) -> ReadError {
        let path = real_path(&self.directory.path_of(id, part));
        match is_damage(&source) {
            true => self
                .report_read_damage(id, part, None, Damage::of_file(id.tenant, &path, source))
                .into(),
            false => ReadError::Io { path, source },
        }
    }
}

/// Reads a tenant's rows between two revisions. A scan prevents the removal of that tenant's files
/// only.
pub(in crate::backend) struct SegmentScan {
    engine: Arc<FileEngine>,
    segments: Arc<Vec<Segment>>,
    /// See [`super::Contents::check_opened`].
    opened: Result<(), Damage>,
    /// The next row, as from [`segment::seek`].
    next: (usize, usize),
    through: Revision,
    /// What was read of the current segment: rows with their offset, or its headers.
    rows: (u32, Vec<u8>),
    headers: Option<Headers>,
}

impl SegmentScan {
    pub(in crate::backend) fn new(
        engine: &Arc<FileEngine>,
        contents: &super::Contents,
        tenant: TenantId,
        from: Revision,
        through: Revision,
    ) -> SegmentScan {
        let segments = contents.tenants.get(&tenant).cloned().unwrap_or_default();
        SegmentScan {
            engine: Arc::clone(engine),
            opened: contents.check_opened(tenant),
            next: segment::seek(&segments, from).unwrap_or((segments.len(), 0)),
            segments,
            through,
            rows: Default::default(),
            headers: None,
        }
    }

    /// The segment, entry and revision of the next row that is not dropped.
    fn advance(&mut self) -> Option<(usize, usize, Revision)> {
        loop {
            let (at, row) = self.next;
            let segment = self.segments.get(at)?;
            let Some(entry) = segment.entries.get(row) else {
                (self.next, self.rows, self.headers) = ((at + 1, 0), Default::default(), None);
                continue;
            };
            if entry.revision() > self.through {
                return None;
            }
            self.next.1 += 1;
            if !segment.is_dropped(row) {
                return Some((at, row, entry.revision()));
            }
        }
    }

    /// The next row's record.
    pub(in crate::backend) fn next_row(&mut self) -> Result<Option<(Revision, Bytes)>, ReadError> {
        self.opened.clone()?;
        let Some((at, row, revision)) = self.advance() else {
            return Ok(None);
        };
        let segment = &self.segments[at];
        let Range { start, end } = segment.extent(row);
        // If the buffer lacks this row, read it and some following ones, but none beyond `through`.
        if (end - self.rows.0) as usize > self.rows.1.len() {
            let wanted = segment
                .entries
                .partition_point(|entry| entry.revision() <= self.through);
            let ahead = start
                .saturating_add(READ_BYTES)
                .clamp(end, segment.extent(wanted - 1).end);
            self.rows = (start, self.engine.read_rows(*segment.id, start..ahead)?);
        }
        let (offset, rows) = &self.rows;
        let block = &rows[(start - offset) as usize..(end - offset) as usize];
        let room = &mut BytesMut::new();
        let record = self
            .engine
            .decode_row(*segment.id, start, revision, block, room)?;
        Ok(Some((revision, record)))
    }

    /// The next row's record without its value.
    pub(in crate::backend) fn next_header(
        &mut self,
    ) -> Result<Option<(Revision, Bytes)>, ReadError> {
        self.opened.clone()?;
        let Some((at, _, revision)) = self.advance() else {
            return Ok(None);
        };
        let segment = &self.segments[at];
        let unreadable = |error| {
            self.engine
                .unreadable(*segment.id, SegmentFile::Headers, error)
        };
        let headers = match &mut self.headers {
            Some(headers) => headers,
            none => {
                none.insert(Headers::read(&self.engine.directory, segment).map_err(unreadable)?)
            }
        };
        Ok(Some((
            revision,
            headers.take_record(revision).map_err(unreadable)?,
        )))
    }
}
