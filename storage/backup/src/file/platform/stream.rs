//! Reads the encrypted stream of the other tenants, from its start or from one of them.

use super::{Chunk, Item, STREAM_BUCKET};
use crate::file::bolt::{Cursor, Database, ReadAt};
use crate::file::encryption::Cipher;
use crate::file::error::PlatformError;
use crate::file::{BackupError, Progress};
use bytes::Bytes;
use holdfast_state::{RowSource, RowVisitor};
use holdfast_storage::{Revision, Row, TenantId};
use prost::Message;
use std::collections::VecDeque;
use std::io;
use std::iter::Peekable;
use std::sync::Arc;

/// A file with the key of its stream.
pub(super) struct Stream {
    pub(super) source: Arc<dyn ReadAt>,
    pub(super) cipher: Cipher,
}

/// A chunk: how many precede it, and its key in the bucket.
#[derive(Clone, Default)]
pub(super) struct Position(u64, Vec<u8>);

pub(super) struct ItemReader<'a> {
    cipher: &'a Cipher,
    chunks: Peekable<Cursor<'a>>,
    /// The chunk of `items`, and the number of the next one.
    position: Position,
    next_chunk: u64,
    items: VecDeque<Item>,
    has_ended: bool,
    progress: &'a Progress,
}

impl<'a> ItemReader<'a> {
    pub(super) fn new(
        stream: &'a Stream,
        database: &'a Database<'a>,
        progress: &'a Progress,
    ) -> Self {
        ItemReader::at(Position::default(), stream, database, progress)
    }

    fn at(
        position: Position,
        stream: &'a Stream,
        database: &'a Database<'a>,
        progress: &'a Progress,
    ) -> Self {
        ItemReader {
            cipher: &stream.cipher,
            chunks: database
                .cursor(STREAM_BUCKET)
                .starting_at(&position.1)
                .peekable(),
            next_chunk: position.0,
            position,
            items: VecDeque::new(),
            has_ended: false,
            progress,
        }
    }

    /// The chunk that was read last.
    pub(super) fn position(&self) -> Position {
        self.position.clone()
    }

    /// Takes the next item if it is wanted, and decrypts further chunks as needed.
    pub(super) fn next_if(
        &mut self,
        is_wanted: impl Fn(&Item) -> bool,
    ) -> Result<Option<Item>, BackupError> {
        let changed = || PlatformError::Changed(STREAM_BUCKET);
        while self.items.is_empty() && !self.has_ended {
            let element = self.chunks.next().ok_or_else(changed)??;
            let mut chunk = element.value.to_vec();
            self.progress.add(chunk.len());
            self.position = Position(self.next_chunk, element.key.to_vec());
            self.has_ended = self.chunks.peek().is_none();
            let plain = self
                .cipher
                .decrypt_at(self.next_chunk, &mut chunk, self.has_ended);
            let decoded = plain.and_then(|plain| Chunk::decode(plain).ok());
            self.items = decoded.ok_or_else(changed)?.items.into();
            self.next_chunk += 1;
        }
        Ok(self.items.pop_front_if(|item| is_wanted(item)))
    }

    /// Skips to a tenant, and reads its state records.
    pub(super) fn records(&mut self, id: TenantId) -> Result<Vec<(Bytes, Bytes)>, BackupError> {
        while self.next_if(|item| item.tenant < id.0)?.is_some() {}
        let mut records = Vec::new();
        while let Some(item) =
            self.next_if(|item| item.tenant == id.0 && item.revision.is_none())?
        {
            records.push((item.key, item.value));
        }
        Ok(records)
    }

    /// The next item, if it is a row of this tenant, or with `is_staged` a part of its rollback.
    pub(super) fn next_row(
        &mut self,
        id: TenantId,
        is_staged: bool,
    ) -> Result<Option<Row>, BackupError> {
        let Some(item) = self.next_if(|item| (item.tenant, item.is_staged) == (id.0, is_staged))?
        else {
            return Ok(None);
        };
        Ok(Some(Row {
            revision: Revision {
                main: item.revision.ok_or(PlatformError::Changed(STREAM_BUCKET))?,
                sub: item.sub_revision,
            },
            key: item.key,
            value: item.value,
            create_revision: item.create_revision,
            version: item.version,
            lease: item.lease,
            tombstone: item.tombstone,
            writer: item.writer,
        }))
    }
}

/// The rows of one tenant.
pub(super) struct StreamRows {
    pub(super) stream: Arc<Stream>,
    pub(super) tenant: TenantId,
    /// No row of it is in an earlier chunk.
    pub(super) start: Position,
}

impl StreamRows {
    fn read_items(&self, is_staged: bool, visit: RowVisitor<'_>) -> io::Result<()> {
        let database = Database::open(&*self.stream.source).map_err(io::Error::other)?;
        let progress = Progress::default();
        let mut items = ItemReader::at(self.start.clone(), &self.stream, &database, &progress);
        items.records(self.tenant).map_err(io::Error::other)?;
        let mut next = |is_staged| {
            items
                .next_row(self.tenant, is_staged)
                .map_err(io::Error::other)
        };
        while is_staged && next(false)?.is_some() {}
        while let Some(row) = next(is_staged)? {
            visit(row)?;
        }
        Ok(())
    }
}

impl RowSource for StreamRows {
    fn read(&self, visit: RowVisitor<'_>) -> io::Result<()> {
        self.read_items(false, visit)
    }

    fn read_rollback_parts(&self, visit: RowVisitor<'_>) -> io::Result<()> {
        self.read_items(true, visit)
    }
}
