//! Decrypts and verifies the other tenants of a snapshot, one at a time and only in memory.

use super::stream::{ItemReader, Stream, StreamRows};
use super::{
    FENCE, HEAD_BUCKET, REGISTRY_BUCKET, REGISTRY_HASH, STREAM_BUCKET, STREAM_HEADER,
    registry_hash, stream_name,
};
use crate::file::bolt::{Database, ReadAt};
use crate::file::buckets::{self, HOLDFAST};
use crate::file::elements::{number, small_bucket};
use crate::file::encryption::{Header, KeySet};
use crate::file::error::PlatformError;
use crate::file::{BackupError, Format, Progress, SnapshotFile};
use bytes::Bytes;
use holdfast_state::{CopyPath, Origin, Registry, RowCheck, TenantImage, TenantRecord, Validator};
use holdfast_storage::TenantId;
use holdfast_storage::level::LevelError;
use std::sync::Arc;

const VALIDATOR: Validator = Validator(CopyPath::PlatformFile);

/// What a snapshot of `default` says about the platform.
pub struct Platform {
    /// All tenants. Only [`Platform::images`] proves that the list is authentic.
    pub registry: Registry,
    /// The target for which `default` is fenced.
    pub fence: Option<String>,
    source: Arc<dyn ReadAt>,
    origin: Origin,
    stream_name: String,
    /// Empty if the file only lists the other tenants.
    stream_header: Bytes,
}

impl SnapshotFile {
    /// `None` for the snapshot of a single tenant, and for that of an etcd. An etcd that was
    /// restored from the platform's snapshot keeps the other tenants, so its files have them.
    ///
    /// # Errors
    /// [`BackupError`].
    pub fn platform(&self) -> Result<Option<Platform>, BackupError> {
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
        let is_from_holdfast = self.format == Format::Holdfast;
        let (origin, revision) = match is_from_holdfast {
            true => (self.image.origin.clone(), self.image.records.revision),
            false => origin_before_etcd(&database)?,
        };
        let fence = take(FENCE).filter(|_| is_from_holdfast);
        let platform = Platform {
            registry: VALIDATOR.registry(&records)?,
            fence: fence.map(|target| String::from_utf8_lossy(&target).into_owned()),
            source: self.source.clone(),
            stream_name: stream_name(origin.cluster_id, revision, &hash),
            origin: Origin {
                label: None,
                ..origin
            },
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
        ..Origin::default()
    };
    Ok((origin, read(buckets::REVISION)?.cast_signed()))
}

impl Platform {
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

    /// Authenticates all other tenants, and returns those in `ids`, which must be ascending.
    ///
    /// # Errors
    /// [`BackupError`].
    pub fn images(
        &self,
        keys: &KeySet,
        ids: &[TenantId],
        progress: &Progress,
    ) -> Result<Vec<TenantImage>, BackupError> {
        let cipher = keys.open(&self.stream_name, &self.stream_header);
        let stream = Arc::new(Stream {
            source: self.source.clone(),
            cipher: cipher.map_err(PlatformError::Key)?,
        });
        let database = Database::open(&*self.source)?;
        progress.begin(database.bytes());
        let mut items = ItemReader::new(&stream, &database, progress);
        let mut images = Vec::new();
        for (id, name) in self.others() {
            if ids.binary_search(&id).is_ok() {
                let image = self.image(id, &stream, &mut items);
                images.push(image.map_err(|error| match error {
                    BackupError::Contents(_) => PlatformError::Tenant(name, error.into()).into(),
                    error => error,
                })?);
            }
        }
        // Decrypt the remaining chunks too, which proves that the stream is complete.
        while items.next_if(|_| true)?.is_some() {}
        Ok(images)
    }

    fn image(
        &self,
        id: TenantId,
        stream: &Arc<Stream>,
        items: &mut ItemReader<'_>,
    ) -> Result<TenantImage, BackupError> {
        let stored = items.records(id)?;
        let (records, _) = VALIDATOR.stored_records(id, &stored)?;
        let rows = StreamRows {
            stream: stream.clone(),
            tenant: id,
            start: items.position(),
        };
        let mut check = RowCheck::default();
        while let Some(row) = items.next_row(id, false)? {
            check.add(&row)?;
        }
        let rows = (Arc::new(rows) as _, check.finish()?);
        let mut image = TenantImage::new(id, (records, &stored), rows, self.origin.clone())?;
        if let Some(settings) = self.registry.get(id) {
            image.settings = TenantRecord::clone(settings);
        }
        Ok(image)
    }
}
