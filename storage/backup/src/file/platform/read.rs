//! Decrypts and verifies the other tenants of a snapshot, one at a time and only in memory.

use super::{
    Chunk, FENCE, HEAD_BUCKET, Item, REGISTRY_BUCKET, REGISTRY_HASH, STREAM_BUCKET, STREAM_HEADER,
    registry_hash, stream_name,
};
use crate::file::bolt::{Cursor, Database, FileWriter};
use crate::file::buckets::{self, HOLDFAST};
use crate::file::contents::{RowCheck, invalid};
use crate::file::elements::{number, small_bucket};
use crate::file::encryption::{Cipher, Header, KeySet};
use crate::file::error::PlatformError;
use crate::file::write::write_database;
use crate::file::{Backup, BackupError, Contents, Format, Origin, Progress};
use bytes::Bytes;
use holdfast_state::{CopyPath, Registry, ServingState, Validator, staging_id};
use holdfast_storage::level::LevelError;
use holdfast_storage::{Revision, Row, TenantId};
use prost::Message;
use std::collections::VecDeque;
use std::iter::Peekable;
use std::path::Path;

const VALIDATOR: Validator = Validator(CopyPath::PlatformFile);

type RowCallback<'a> = &'a mut dyn FnMut(Row) -> Result<(), BackupError>;

/// What a snapshot of `default` says about the platform.
pub struct Platform<'a> {
    /// All tenants. Only [`Platform::verify`] proves that the list is authentic.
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
    /// The tenant's serving state according to its own records, without what the registry adds.
    pub serving: ServingState,
}

impl Backup {
    /// `None` for the snapshot of a single tenant, and for that of an etcd. An etcd that was
    /// restored from the platform's snapshot keeps the other tenants, so its files have them.
    ///
    /// # Errors
    /// [`BackupError`].
    pub fn platform(&self) -> Result<Option<Platform<'_>>, BackupError> {
        let database = Database::open(&*self.source)?;
        let has = |name: &str| database.buckets().contains_key(name.as_bytes());
        if ![HEAD_BUCKET, REGISTRY_BUCKET, STREAM_BUCKET]
            .into_iter()
            .any(has)
        {
            return Ok(None);
        }
        let mut head = small_bucket(&database, HEAD_BUCKET)?;
        let mut take = |key: &str| head.remove(key.as_bytes()).map(|element| element.value);
        let records = database
            .cursor(REGISTRY_BUCKET)
            .map(|e| e.map(|e| (e.key, e.value)));
        let records = records.collect::<Result<Vec<_>, _>>()?;
        let hash = registry_hash(&records);
        if take(REGISTRY_HASH).ok_or(PlatformError::Changed(HEAD_BUCKET))? != hash {
            return Err(PlatformError::Changed(REGISTRY_BUCKET).into());
        }
        let stream_header = take(STREAM_HEADER).unwrap_or_default();
        if Header::parse(&stream_header).is_some() != has(STREAM_BUCKET) {
            return Err(PlatformError::Changed(STREAM_BUCKET).into());
        }
        // If an etcd has used the file since, its revision may no longer be the one from which the
        // stream's key was derived, and the fence no longer applies.
        let is_from_holdfast = self.contents.format == Format::Holdfast;
        let (origin, revision) = match is_from_holdfast {
            true => (self.contents.origin, self.contents.records.revision),
            false => origin_before_etcd(&database)?,
        };
        let fence = take(FENCE).filter(|_| is_from_holdfast);
        let platform = Platform {
            registry: VALIDATOR.registry(&records).map_err(invalid)?,
            fence: fence.map(|target| String::from_utf8_lossy(&target).into_owned()),
            database,
            origin,
            stream_name: stream_name(origin.cluster_id, revision, &hash),
            stream_header,
        };
        Ok(
            Some(platform)
                .filter(|platform| is_from_holdfast || platform.others().next().is_some()),
        )
    }
}

/// The origin and the revision with which Holdfast saved a file that an etcd has changed since.
fn origin_before_etcd(database: &Database<'_>) -> Result<(Origin, i64), BackupError> {
    let own = small_bucket(database, HOLDFAST)?;
    let read = |key| number(HOLDFAST, &own, key).map(Option::unwrap_or_default);
    let release = own.get(buckets::RELEASE.as_bytes());
    let release = release.map_or(&[][..], |element| &element.value);
    let origin = Origin {
        cluster_id: read(buckets::CLUSTER_ID)?,
        level: LevelError::check_backup(read(buckets::FORMAT)?, release)?,
    };
    Ok((
        origin,
        read(buckets::REVISION)?.try_into().map_err(invalid)?,
    ))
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

    /// Authenticates all other tenants, and verifies those in `ids`, which must be ascending.
    ///
    /// # Errors
    /// [`BackupError`].
    pub fn verify(
        &self,
        keys: &KeySet,
        ids: &[TenantId],
        progress: &Progress,
    ) -> Result<Vec<OtherTenant>, BackupError> {
        let (mut stream, mut found) = (self.stream(keys, progress)?, Vec::new());
        for (id, name) in self
            .others()
            .filter(|(id, _)| ids.binary_search(id).is_ok())
        {
            found.push(
                stream
                    .tenant(id, self.origin)
                    .map_err(|error| match error {
                        BackupError::Contents(_) => {
                            PlatformError::Tenant(name, error.into()).into()
                        }
                        error => error,
                    })?,
            );
        }
        // Decrypt the remaining chunks too, which proves that the stream is complete.
        while stream.next_if(|_| true)?.is_some() {}
        Ok(found)
    }

    /// Passes on the rows of verified tenants, whose `ids` must be ascending.
    ///
    /// # Errors
    /// The errors of `each`, and [`BackupError`] if the file has changed.
    pub fn read_rows(
        &self,
        keys: &KeySet,
        ids: &[TenantId],
        progress: &Progress,
        each: &mut dyn FnMut(TenantId, Row) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        let mut stream = self.stream(keys, progress)?;
        for &id in ids {
            stream.records(id)?;
            // The rows of a running rollback follow, under the tenant's staging id.
            for owner in [id, staging_id(id)] {
                stream.rows(owner, &mut |row| each(owner, row))?;
            }
        }
        Ok(())
    }

    /// Writes each of the tenants, whose `ids` must be ascending, to a temporary file in
    /// `directory`.
    ///
    /// # Errors
    /// [`BackupError`].
    pub fn extract(
        &self,
        keys: &KeySet,
        ids: &[TenantId],
        directory: &Path,
        progress: &Progress,
    ) -> Result<Vec<Backup>, BackupError> {
        let (mut stream, mut all) = (self.stream(keys, progress)?, Vec::new());
        for &id in ids {
            let stored = stream.records(id)?;
            let (records, _) = VALIDATOR.stored_records(id, &stored).map_err(invalid)?;
            let (backup, _) = Backup::in_temporary_file(directory, |file| {
                write_database(records, (self.origin, None), FileWriter::new(file), |add| {
                    stream.rows(id, &mut |row| Ok(add(row)?))
                })
            })?;
            all.push(backup);
        }
        Ok(all)
    }

    fn stream<'a>(
        &'a self,
        keys: &KeySet,
        progress: &'a Progress,
    ) -> Result<TenantStreamReader<'a>, PlatformError> {
        progress.begin(self.database.bytes());
        self.database.begin_pass();
        Ok(TenantStreamReader {
            cipher: keys.open(&self.stream_name, &self.stream_header)?,
            chunks: self.database.cursor(STREAM_BUCKET).peekable(),
            items: VecDeque::new(),
            has_ended: false,
            progress,
        })
    }
}

struct TenantStreamReader<'a> {
    cipher: Cipher,
    chunks: Peekable<Cursor<'a>>,
    items: VecDeque<Item>,
    has_ended: bool,
    progress: &'a Progress,
}

impl TenantStreamReader<'_> {
    /// Takes the next item if it is wanted, and decrypts further chunks as needed.
    fn next_if(&mut self, is_wanted: impl Fn(&Item) -> bool) -> Result<Option<Item>, BackupError> {
        let changed = || PlatformError::Changed(STREAM_BUCKET);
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

    fn rows(&mut self, id: TenantId, each: RowCallback<'_>) -> Result<(), BackupError> {
        let owner = |item: &Item| match item.is_staged {
            true => staging_id(TenantId(item.tenant)),
            false => TenantId(item.tenant),
        };
        while let Some(item) = self.next_if(|item| owner(item) == id)? {
            let main = item.revision.ok_or(PlatformError::Changed(STREAM_BUCKET))?;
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

    fn tenant(&mut self, id: TenantId, origin: Origin) -> Result<OtherTenant, BackupError> {
        let (mut stored, mut check) = (self.records(id)?, RowCheck::new());
        let (records, transfers) = VALIDATOR.stored_records(id, &stored).map_err(invalid)?;
        self.rows(id, &mut |row| check.add(&row).map_err(invalid))?;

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
