//! The contents of the parts of a chain. A full backup and an increment have the same format: a
//! sequence of protobuf messages, each preceded by its length.

use crate::continuous::clock::RevisionMark;
use crate::file::{ReadAt, TemporaryFile, check_room};
use bytes::Bytes;
use holdfast_storage::snapshot::RECORD_MAX_BYTES;
use holdfast_storage::{Revision, Row};
use prost::Message;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The free space of the disk is checked after this many bytes.
const ROOM_CHECK_BYTES: u64 = 4 << 20;
/// A download is opened once for this many bytes.
const READ_BYTES: usize = 64 << 10;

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
        let encoded = item.encode_to_vec();
        self.bytes += 4 + encoded.len() as u64;
        if self.bytes > self.checked_bytes + ROOM_CHECK_BYTES {
            check_room(&self.directory, 0)?;
            self.checked_bytes = self.bytes;
        }
        self.out.write_all(&(encoded.len() as u32).to_be_bytes())?;
        self.out.write_all(&encoded)
    }

    pub(crate) fn finish(self) -> io::Result<TemporaryFile> {
        Ok(self.out.into_inner()?)
    }
}

/// The contents of a downloaded part: a range of a temporary file.
#[derive(Clone)]
pub(crate) struct Download(pub(crate) Arc<dyn ReadAt>, pub(crate) Range<u64>);

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = (self.1.end - self.1.start).min(buffer.len() as u64);
        if length > 0 {
            self.0.fill(&mut buffer[..length as usize], self.1.start)?;
        }
        self.1.start += length;
        Ok(length as usize)
    }
}

impl Download {
    pub(crate) fn items(&self, mut each: impl FnMut(PartItem) -> io::Result<()>) -> io::Result<()> {
        let capacity = (self.1.end - self.1.start).min(READ_BYTES as u64);
        let mut file = BufReader::with_capacity(capacity as usize, self.clone());
        while !file.fill_buf()?.is_empty() {
            let mut length = [0; 4];
            file.read_exact(&mut length)?;
            let length = u32::from_be_bytes(length) as usize;
            if length > RECORD_MAX_BYTES {
                return Err(io::Error::other("a row is longer than Holdfast permits"));
            }
            let mut encoded = vec![0; length];
            file.read_exact(&mut encoded)?;
            each(PartItem::decode(Bytes::from(encoded))?)?;
        }
        Ok(())
    }
}
