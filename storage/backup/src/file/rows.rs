//! Reads the bucket `key` of an etcd database as rows.

use crate::file::BackupError;
use crate::file::bolt::{Cursor, Database, Element, ReadAt};
use crate::file::buckets::{KEY, WRITERS, parse_revision_key};
use crate::file::elements::decode;
use holdfast_proto::mvccpb::KeyValue;
use holdfast_state::{KeptRows, NewestRows, RowSource, RowVisitor};
use holdfast_storage::snapshot::RECORD_MAX_BYTES;
use holdfast_storage::{Revision, Row, crc32c};
use std::io;
use std::iter::Peekable;
use std::sync::Arc;

/// The rows of a verified file.
pub(crate) struct FileRows {
    pub(crate) source: Arc<dyn ReadAt>,
    pub(crate) is_from_holdfast: bool,
    pub(crate) kept: KeptRows,
    /// The file's CRC before and after the rows, by which a further read finds changes.
    pub(crate) hash_around_rows: (u32, u32),
}

impl RowSource for FileRows {
    fn read(&self, visit: RowVisitor<'_>) -> io::Result<()> {
        let database = Database::open(&*self.source).map_err(io::Error::other)?;
        let mut rows = RowReader::new(&database, self.is_from_holdfast, &self.kept);
        let (mut hash, expected) = self.hash_around_rows;
        for element in database.cursor(KEY) {
            let element = element.map_err(io::Error::other)?;
            hash = crc32c(crc32c(hash, &element.key), &element.value);
            let row = rows.read(&element).map_err(io::Error::other)?;
            row.map_or(Ok(()), &mut *visit)?;
        }
        match hash == expected {
            true => Ok(()),
            false => Err(io::Error::other("the file has changed")),
        }
    }
}

/// Turns the elements of the bucket into rows, in their order.
pub(crate) struct RowReader<'a> {
    kept: &'a KeptRows,
    /// Holdfast's bucket that says which caller wrote each row. It has an element only where the
    /// writer changes.
    writers: Option<Peekable<Cursor<'a>>>,
    /// The writer of the current row.
    writer: u64,
    last_revision: i64,
}

impl<'a> RowReader<'a> {
    pub(crate) fn new(
        database: &'a Database<'a>,
        is_from_holdfast: bool,
        kept: &'a KeptRows,
    ) -> RowReader<'a> {
        RowReader {
            kept,
            writers: is_from_holdfast.then(|| database.cursor(WRITERS).peekable()),
            writer: 0,
            last_revision: 0,
        }
    }

    /// The revision of the last element so far, also if it was no row.
    pub(crate) fn last_revision(&self) -> i64 {
        self.last_revision
    }

    /// The row of the next element, unless the store does not need it.
    pub(crate) fn read(&mut self, element: &Element) -> Result<Option<Row>, BackupError> {
        // Apply the changes of the writer up to this row. An error is taken too, so that it is
        // returned.
        while let Some(writers) = &mut self.writers
            && let Some(next) =
                writers.next_if(|next| !next.as_ref().is_ok_and(|next| next.key > element.key))
        {
            let next = next?;
            let writer = next.value[..].try_into().map(u64::from_be_bytes);
            self.writer = writer
                .map_err(|_| BackupError::record(WRITERS, &next, "a value is not 8 bytes"))?;
        }
        let (revision, row) = parse(element, self.writer)?;
        self.last_revision = revision.main;
        Ok(row.filter(|_| self.kept.contains(revision)))
    }
}

/// Decodes an element into its revision and its row. An element without a value has no row.
fn parse(element: &Element, writer: u64) -> Result<(Revision, Option<Row>), BackupError> {
    let invalid = |reason: &str| BackupError::record(KEY, element, reason);
    let (revision, tombstone) =
        parse_revision_key(&element.key).ok_or_else(|| invalid("a key is no revision"))?;
    // `etcdutl snapshot restore --bump-revision` leaves an empty value at the new revision.
    if element.value.is_empty() {
        return Ok((revision, None));
    }
    if element.value.len() > RECORD_MAX_BYTES - 1_024 {
        return Err(invalid("a value is longer than Holdfast permits"));
    }
    let message: KeyValue = decode(KEY, element, &element.value)?;
    let is_valid = match tombstone {
        true => message.value.is_empty() && message.lease == 0,
        false => message.mod_revision == revision.main,
    };
    if !is_valid {
        let Revision { main, sub } = revision;
        return Err(invalid(&format!("row {main}/{sub} contradicts its key")));
    }
    let row = Row {
        revision,
        key: message.key,
        value: message.value,
        create_revision: message.create_revision,
        version: message.version,
        lease: message.lease,
        tombstone,
        writer,
    };
    Ok((revision, Some(row)))
}

/// Finds out what a compaction at `mark` keeps.
pub(crate) fn kept_rows(
    database: &Database<'_>,
    mark: Option<i64>,
) -> Result<KeptRows, BackupError> {
    let Some(mark) = mark else {
        return Ok(KeptRows::ALL);
    };
    let mut newest = NewestRows::up_to(mark);
    for element in database.cursor(KEY) {
        match parse(&element?, 0)? {
            (revision, _) if revision.main > mark => break,
            (_, Some(row)) => newest.add(&row),
            (_, None) => {}
        }
    }
    Ok(newest.finish())
}
