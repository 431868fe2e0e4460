//! The contents of the parts of a chain. A full backup and an increment have the same format: a
//! sequence of protobuf messages, each preceded by its length.

use crate::continuous::clock::RevisionMark;
use crate::file::{ClosedFile, ReadAt, TemporaryFile, check_room};
use bytes::{Buf, Bytes, BytesMut};
use holdfast_storage::snapshot::RECORD_MAX_BYTES;
use holdfast_storage::{Revision, Row};
use prost::Message;
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::NamedTempFile;

/// The free space of the disk is checked after this many bytes.
const ROOM_CHECK_BYTES: u64 = 4 << 20;
/// A download is opened once for this many bytes.
const READ_BYTES: usize = 256 << 10;

/// One message of a file: a row if it has a revision, and otherwise a mark, a change before a mark,
/// or a state record.
#[derive(Message)]
pub(crate) struct PartItem {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    /// `None` for a deletion.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub(crate) value: Option<Bytes>,
    #[prost(int64, tag = "3")]
    main: i64,
    #[prost(uint32, tag = "4")]
    sub: u32,
    #[prost(int64, tag = "5")]
    create_revision: i64,
    #[prost(int64, tag = "6")]
    version: i64,
    #[prost(int64, tag = "7")]
    lease: i64,
    #[prost(uint64, tag = "8")]
    writer: u64,
    #[prost(message, optional, tag = "9")]
    pub(crate) mark: Option<RevisionMark>,
    #[prost(message, optional, tag = "10")]
    pub(crate) change: Option<RecordChange>,
}

/// How a state record has changed since the previous mark.
#[derive(Message)]
pub(crate) struct RecordChange {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    /// `None` for a deletion.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub(crate) value: Option<Bytes>,
}

impl PartItem {
    pub(crate) fn of_record(key: Bytes, value: Option<Bytes>) -> PartItem {
        PartItem {
            key,
            value,
            ..PartItem::default()
        }
    }

    pub(crate) fn of_mark(mark: RevisionMark) -> PartItem {
        PartItem {
            mark: Some(mark),
            ..PartItem::default()
        }
    }

    pub(crate) fn of_change((key, value): (Bytes, Option<Bytes>)) -> PartItem {
        PartItem {
            change: Some(RecordChange { key, value }),
            ..PartItem::default()
        }
    }

    pub(crate) fn of_row(row: Row) -> PartItem {
        PartItem {
            key: row.key,
            value: (!row.tombstone).then_some(row.value),
            main: row.revision.main,
            sub: row.revision.sub,
            create_revision: row.create_revision,
            version: row.version,
            lease: row.lease,
            writer: row.writer,
            mark: None,
            change: None,
        }
    }

    /// Returns the number of bytes that it has written.
    pub(crate) fn write_to(&self, out: &mut impl Write) -> io::Result<u64> {
        let encoded = self.encode_to_vec();
        out.write_all(&(encoded.len() as u32).to_be_bytes())?;
        out.write_all(&encoded)?;
        Ok(4 + encoded.len() as u64)
    }

    pub(crate) fn is_record(&self) -> bool {
        self.main == 0 && self.mark.is_none() && self.change.is_none()
    }

    pub(crate) fn into_row(self) -> Option<Row> {
        (self.main > 0).then(|| Row {
            revision: Revision {
                main: self.main,
                sub: self.sub,
            },
            key: self.key,
            tombstone: self.value.is_none(),
            value: self.value.unwrap_or_default(),
            create_revision: self.create_revision,
            version: self.version,
            lease: self.lease,
            writer: self.writer,
        })
    }
}

/// Writes an unlinked file, and fails before the disk is too full for the log and the store.
pub(crate) struct PartWriter {
    out: BufWriter<TemporaryFile>,
    directory: PathBuf,
    checked_bytes: u64,
    pub(crate) bytes: u64,
}

impl PartWriter {
    pub(crate) fn create(directory: &Path) -> io::Result<PartWriter> {
        check_room(directory, 0)?;
        Ok(PartWriter {
            out: BufWriter::new(TemporaryFile::create(directory)?),
            directory: directory.to_owned(),
            checked_bytes: 0,
            bytes: 0,
        })
    }

    pub(crate) fn add(&mut self, item: &PartItem) -> io::Result<()> {
        self.bytes += item.write_to(&mut self.out)?;
        if self.bytes > self.checked_bytes + ROOM_CHECK_BYTES {
            check_room(&self.directory, 0)?;
            self.checked_bytes = self.bytes;
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> io::Result<TemporaryFile> {
        Ok(self.out.into_inner()?)
    }
}

/// The contents of a downloaded part: a range of a temporary file.
#[derive(Clone)]
pub(crate) struct Download(pub(crate) Arc<dyn ReadAt>, pub(crate) Range<u64>);

/// A temporary file that becomes a [`Download`].
pub(crate) struct NewDownload {
    pub(crate) out: BufWriter<TemporaryFile>,
    path: tempfile::TempPath,
}

impl NewDownload {
    pub(crate) fn create(directory: &Path) -> io::Result<NewDownload> {
        let (file, path) = NamedTempFile::new_in(directory)?.into_parts();
        let out = BufWriter::new(TemporaryFile::new(file)?);
        Ok(NewDownload { out, path })
    }

    pub(crate) fn finish(self) -> io::Result<Download> {
        let file = self.out.into_inner()?;
        let bytes = file.length()?;
        let file = file.close(|file| ClosedFile::new(file, self.path))?;
        Ok(Download(Arc::new(file), 0..bytes))
    }
}

impl Download {
    /// Passes on the items. Their keys and values share a block of the file, so copy what you keep.
    pub(crate) fn items(&self, mut each: impl FnMut(PartItem) -> io::Result<()>) -> io::Result<()> {
        let (mut unread, mut block) = (self.1.clone(), Bytes::new());
        while !(block.is_empty() && unread.is_empty()) {
            self.refill(&mut block, 4, &mut unread)?;
            let length = block.get_u32() as usize;
            if length > RECORD_MAX_BYTES {
                return Err(io::Error::other("a row is longer than Holdfast permits"));
            }
            self.refill(&mut block, length, &mut unread)?;
            each(PartItem::decode(block.split_to(length))?)?;
        }
        Ok(())
    }

    /// Extends `block` to at least `length` bytes.
    fn refill(&self, block: &mut Bytes, length: usize, unread: &mut Range<u64>) -> io::Result<()> {
        let Some(missing @ 1..) = length.checked_sub(block.len()) else {
            return Ok(());
        };
        let added = (unread.end - unread.start).min(missing.max(READ_BYTES) as u64) as usize;
        if added < missing {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut next = BytesMut::zeroed(block.len() + added);
        let (known, new) = next.split_at_mut(block.len());
        known.copy_from_slice(block);
        self.0.fill(new, unread.start)?;
        unread.start += added as u64;
        *block = next.freeze();
        Ok(())
    }
}
