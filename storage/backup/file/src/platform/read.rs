//! Decrypts and verifies the other tenants of a snapshot, one at a time and only in memory.

use super::{
    Chunk, FENCE, HEAD, Item, REGISTRY, REGISTRY_HASH, STREAM, STREAM_HEADER, registry_hash,
    stream_name,
};
use crate::bolt::{Cursor, Database, FileWriter};
use crate::contents::{EachRow, RowCheck, invalid};
use crate::elements::small_bucket;
use crate::encryption::{Cipher, Header, KeySet};
use crate::error::PlatformError;
use crate::export::write_database;
use crate::{Backup, BackupError, Contents, Format, Origin, Progress};
use bytes::Bytes;
use holdfast_state::{CopyPath, Registry, ServingState, Validator, staging_id};
use holdfast_storage::{Revision, Row, TenantId};
use prost::Message;
use std::collections::VecDeque;
use std::io::{Seek, Write};
use std::iter::Peekable;

const VALIDATOR: Validator = Validator(CopyPath::PlatformFile);

/// What a snapshot of `default` says about the platform.
pub struct Platform<'a> {
    /// All tenants. Only [`Platform::read`] proves that the list is authentic.
    pub registry: Registry,
    /// The target for which `default` is fenced.
    pub fence: Option<String>,
    database: Database<'a>,
    origin: Origin,
    stream_name: String,
    /// Empty if the file only lists the other tenants.
    stream_header: Bytes,
}

/// A verified tenant other than `default`.
pub struct OtherTenant {
    /// Its number in the registry.
    pub id: TenantId,
    /// What the verification found.
    pub contents: Contents,
    /// The state records that `contents` lacks.
    pub other_records: Vec<(Bytes, Bytes)>,
    /// The tenant's own half of its serving state.
    pub serving: ServingState,
}

impl Backup {
    /// `None` for the snapshot of a single tenant, and for that of an etcd.
    ///
    /// # Errors
    /// [`BackupError`].
    pub fn platform(&self) -> Result<Option<Platform<'_>>, BackupError> {
        if self.contents.format != Format::Holdfast {
            return Ok(None);
        }
        let database = Database::open(&*self.source)?;
        let has = |name: &str| database.buckets().contains_key(name.as_bytes());
        if ![HEAD, REGISTRY, STREAM].into_iter().any(has) {
            return Ok(None);
        }
        let mut head = small_bucket(&database, HEAD)?;
        let mut take = |key: &str| head.remove(key.as_bytes()).map(|element| element.value);
        let records = database
            .cursor(REGISTRY)
            .map(|e| e.map(|e| (e.key, e.value)));
        let records = records.collect::<Result<Vec<_>, _>>()?;
        let hash = registry_hash(&records);
        if take(REGISTRY_HASH).ok_or(PlatformError::Changed(HEAD))? != hash {
            return Err(PlatformError::Changed(REGISTRY).into());
        }
        let stream_header = take(STREAM_HEADER).unwrap_or_default();
        if Header::parse(&stream_header).is_some() != has(STREAM) {
            return Err(PlatformError::Changed(STREAM).into());
        }
        let origin = self.contents.origin;
        Ok(Some(Platform {
            registry: VALIDATOR.registry(&records).map_err(invalid)?,
            fence: take(FENCE).map(|target| String::from_utf8_lossy(&target).into_owned()),
            database,
            origin,
            stream_name: stream_name(origin.cluster_id, self.contents.records.revision, &hash),
            stream_header,
        }))
    }
}

impl Platform<'_> {
    /// Names the key that the other tenants need. `None` if the file only lists them.
    pub fn key(&self) -> Option<Header> {
        Header::parse(&self.stream_header)
    }

    /// The tenants other than `default` with their names, in the order of their numbers.
    pub fn others(&self) -> impl Iterator<Item = (TenantId, String)> {
        let others = self
            .registry
            .iter()
            .filter(|(id, record)| *id != TenantId::DEFAULT && !record.is_elsewhere());
        others.map(|(id, record)| (id, record.name.escape_debug().to_string()))
    }

    /// Authenticates all other tenants, and verifies the selected ones. Their rows must not be used
    /// unless the result is `Ok`. The stream can be read once.
    ///
    /// # Errors
    /// Those of `each`, and [`BackupError`].
    pub fn read(
        &self,
        keys: &KeySet,
        is_selected: impl Fn(TenantId) -> bool,
        progress: &Progress,
        mut each: impl FnMut(TenantId, Row) -> Result<(), BackupError>,
    ) -> Result<Vec<OtherTenant>, BackupError> {
        let (mut stream, mut found) = (self.stream(keys, progress)?, Vec::new());
        for (id, name) in self.others().filter(|(id, _)| is_selected(*id)) {
            let tenant = stream.tenant(id, self.origin, &mut |row| each(id, row));
            found.push(tenant.map_err(|error| match error {
                BackupError::Contents(_) => PlatformError::Tenant(name, error.into()).into(),
                error => error,
            })?);
            stream.rows(staging_id(id), &mut |row| each(staging_id(id), row))?;
        }
        while stream.next_if(|_| true)?.is_some() {}
        Ok(found)
    }

    /// Writes another tenant as a plain snapshot without its SHA-256, and returns its revision.
    ///
    /// # Errors
    /// [`BackupError`], also for a tenant in an import, whose data is incomplete.
    pub fn extract(
        &self,
        keys: &KeySet,
        id: TenantId,
        progress: &Progress,
        out: impl Write + Seek,
    ) -> Result<i64, BackupError> {
        let mut stream = self.stream(keys, progress)?;
        let stored = stream.records(id)?;
        let (records, transfers) = VALIDATOR.stored_records(id, &stored).map_err(invalid)?;
        if transfers.import.is_some() {
            return Err(invalid(
                "the tenant was in an import or damaged, so its data is incomplete",
            ));
        }
        let (revision, file) = (records.revision, FileWriter::new(out));
        write_database(records, self.origin, file, |add| {
            stream.rows(id, &mut |row| Ok(add(row)?))
        })?;
        Ok(revision)
    }

    fn stream<'a>(
        &'a self,
        keys: &KeySet,
        progress: &'a Progress,
    ) -> Result<Stream<'a>, PlatformError> {
        progress.begin(self.database.bytes());
        Ok(Stream {
            cipher: keys.open(&self.stream_name, &self.stream_header)?,
            chunks: self.database.cursor(STREAM).peekable(),
            items: VecDeque::new(),
            has_ended: false,
            progress,
        })
    }
}

struct Stream<'a> {
    cipher: Cipher,
    chunks: Peekable<Cursor<'a>>,
    items: VecDeque<Item>,
    has_ended: bool,
    progress: &'a Progress,
}

impl Stream<'_> {
    fn next_if(&mut self, is_wanted: impl Fn(&Item) -> bool) -> Result<Option<Item>, BackupError> {
        let changed = || PlatformError::Changed(STREAM);
        while self.items.is_empty() && !self.has_ended {
            let mut chunk = self.chunks.next().ok_or_else(changed)??.value.to_vec();
            self.progress.add(chunk.len());
            self.has_ended = self.chunks.peek().is_none();
            let plain = self.cipher.decrypt(&mut chunk, self.has_ended);
            let decoded = plain.and_then(|plain| Chunk::decode(plain).ok());
            self.items = decoded.ok_or_else(changed)?.items.into();
        }
        match self.items.front().is_some_and(is_wanted) {
            true => Ok(self.items.pop_front()),
            false => Ok(None),
        }
    }

    /// Skips to a tenant, and reads its state records.
    fn records(&mut self, id: TenantId) -> Result<Vec<(Bytes, Bytes)>, BackupError> {
        while self.next_if(|item| item.tenant < id.0)?.is_some() {}
        let mut records = Vec::new();
        while let Some(item) =
            self.next_if(|item| item.tenant == id.0 && item.revision.is_none())?
        {
            records.push((item.key, item.value));
        }
        Ok(records)
    }

    fn rows(&mut self, id: TenantId, each: EachRow<'_>) -> Result<(), BackupError> {
        let owner = |item: &Item| match item.is_staged {
            true => staging_id(TenantId(item.tenant)),
            false => TenantId(item.tenant),
        };
        while let Some(item) = self.next_if(|item| owner(item) == id)? {
            let main = item.revision.ok_or(PlatformError::Changed(STREAM))?;
            let sub = item.sub_revision;
            each(Row {
                revision: Revision { main, sub },
                key: item.key,
                value: item.value,
                create_revision: item.create_revision,
                version: item.version,
                lease: item.lease,
                tombstone: item.tombstone,
                writer: item.writer,
            })?;
        }
        Ok(())
    }

    fn tenant(
        &mut self,
        id: TenantId,
        origin: Origin,
        each: EachRow<'_>,
    ) -> Result<OtherTenant, BackupError> {
        let (mut stored, mut check) = (self.records(id)?, RowCheck::new());
        let (records, transfers) = VALIDATOR.stored_records(id, &stored).map_err(invalid)?;
        self.rows(id, &mut |row| {
            check.add(&row).map_err(invalid)?;
            each(row)
        })?;

        check.is_importing = transfers.import.is_some();
        stored.retain(|(key, _)| !CopyPath::EtcdFile.carries(key));
        stored.shrink_to_fit();
        Ok(OtherTenant {
            id,
            contents: check.into_contents(records, origin)?,
            other_records: stored,
            serving: transfers.serving_state(),
        })
    }
}
