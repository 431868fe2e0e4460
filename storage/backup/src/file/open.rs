//! Opens, verifies and reads a snapshot file that Holdfast or etcd wrote.

use crate::file::bolt::{Database, ReadAt};
use crate::file::metadata::DatabaseMetadata;
use crate::file::rows::{FileRows, RowReader, kept_rows};
use crate::file::{BackupError, Progress, buckets, etcd_directory};
use aws_lc_rs::digest;
use holdfast_state::{RowCheck, TenantImage};
use holdfast_storage::{TenantId, crc32c};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

/// A file ends with a checksum if `length % SECTOR_BYTES == HASH_BYTES`, because the database
/// itself consists of whole sectors.
const SECTOR_BYTES: u64 = 512;
pub(crate) const HASH_BYTES: u64 = 32;
/// Bytes that are hashed at once.
const HASH_STEP_BYTES: u64 = 256 << 10;

/// What to do about the SHA-256 at the end of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashCheck {
    /// It must exist and match. A data directory needs none.
    Required,
    /// It must match if it exists.
    IfPresent,
    /// It is ignored.
    Skipped,
}

/// Who wrote a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Holdfast, as an etcd database.
    Holdfast,
    /// etcd.
    Etcd,
}

/// A verified file. The fields from `hash` to `version` are those of `etcdutl snapshot status`.
pub struct SnapshotFile {
    /// Its tenant; of the platform's file, `default`.
    pub image: TenantImage,
    /// Who wrote it.
    pub format: Format,
    /// CRC-32C of all buckets.
    pub hash: u32,
    /// The revision of the last row. A compaction can leave it below the store's revision.
    pub last_revision: i64,
    /// The size of the database.
    pub bytes: u64,
    /// etcd's storage version; empty before 3.6.
    pub version: String,
    pub(crate) source: Arc<dyn ReadAt>,
    /// The last entry of etcd's log that it contains, and the number of etcd's members.
    index: u64,
    members: usize,
}

impl SnapshotFile {
    /// Verifies a snapshot, or the data directory of an etcd that is not running.
    ///
    /// # Errors
    /// [`BackupError`].
    pub fn open(
        path: &Path,
        check: HashCheck,
        progress: &Progress,
    ) -> Result<SnapshotFile, BackupError> {
        if !path.is_dir() {
            let file = etcd_directory::open_locked(path)?;
            return SnapshotFile::verify(Box::new(file), check, progress);
        }
        let file = etcd_directory::open_database(path)?;
        let mut backup = SnapshotFile::verify(Box::new(file), HashCheck::Skipped, progress)?;
        etcd_directory::check_wal(path, backup.index)?;
        if backup.members > 1 {
            backup.image.notes.push(format!(
                "This is one of {} members. If it was behind the others, their newest writes are missing. Restore all new members from this same directory.",
                backup.members
            ));
        }
        Ok(backup)
    }

    /// Verifies a snapshot. Takes as much memory as the index of a server with its data.
    ///
    /// # Errors
    /// [`BackupError`].
    pub fn verify(
        source: Box<dyn ReadAt>,
        check: HashCheck,
        progress: &Progress,
    ) -> Result<SnapshotFile, BackupError> {
        let source: Arc<dyn ReadAt> = source.into();
        let length = source.length()?;
        progress.begin(length);
        let has_hash = length % SECTOR_BYTES == HASH_BYTES;
        let (contents, hash) = std::thread::scope(|scope| {
            let is_hashed = has_hash && check != HashCheck::Skipped;
            let check = || check_hash(&*source, length);
            let hash = is_hashed.then(|| std::thread::Builder::new().spawn_scoped(scope, check));
            let hash = hash.transpose()?;
            let contents = SnapshotFile::read(&source, progress);
            let hash = hash.map(|hash| hash.join().unwrap_or(Err(BackupError::OtherHash)));
            Ok::<_, BackupError>((contents, hash))
        })?;
        // An error in the contents is reported before a wrong hash, because it says where the
        // damage is.
        let contents = contents?;
        if hash.transpose()?.is_none() && check == HashCheck::Required {
            return Err(BackupError::NoHash);
        }
        Ok(contents)
    }

    /// Reads and verifies the whole database.
    fn read(source: &Arc<dyn ReadAt>, progress: &Progress) -> Result<SnapshotFile, BackupError> {
        let database = Database::open(&**source)?;
        let mut metadata = DatabaseMetadata::read(&database)?;
        let unfinished_compaction = metadata
            .records
            .compacted
            .filter(|_| metadata.is_compacting);
        let kept = kept_rows(&database, unfinished_compaction)?;

        // A further pass reads each bucket exactly once, which finds pages that two of them share.
        let all = Database::open(&**source)?;
        let mut rows = RowReader::new(&database, metadata.is_from_holdfast, &kept);
        let (mut check, mut hash, mut hash_around_rows) = (RowCheck::default(), 0, (0, 0));
        for name in all.buckets().keys() {
            hash = crc32c(hash, name);
            let before = hash;
            for element in all.cursor(name) {
                let element = element?;
                hash = crc32c(crc32c(hash, &element.key), &element.value);
                progress.add(element.key.len() + element.value.len());
                if name == buckets::KEY
                    && let Some(row) = rows.read(&element)?
                {
                    let invalid = |error| BackupError::record(buckets::KEY, &element, error);
                    check.add(&row).map_err(invalid)?;
                }
            }
            if name == buckets::KEY {
                hash_around_rows = (before, hash);
            }
        }
        let last_revision = rows.last_revision();
        metadata.records.revision = metadata.records.revision.max(last_revision);
        let rows = FileRows {
            source: source.clone(),
            is_from_holdfast: metadata.is_from_holdfast,
            kept,
            hash_around_rows,
        };
        let mut image = TenantImage::new(
            TenantId::DEFAULT,
            (metadata.records, &[]),
            (Arc::new(rows), check.finish()?),
            metadata.origin,
        )?;
        image.notes.splice(..0, metadata.notes);
        Ok(SnapshotFile {
            image,
            format: match metadata.is_from_holdfast {
                true => Format::Holdfast,
                false => Format::Etcd,
            },
            hash,
            last_revision,
            bytes: database.bytes(),
            version: metadata.version,
            source: source.clone(),
            index: metadata.index,
            members: metadata.members,
        })
    }
}

/// Appends the SHA-256 that a snapshot ends with.
///
/// # Errors
/// The errors of the file.
pub fn append_hash(file: &File) -> std::io::Result<()> {
    let length = file.length()?;
    file.write_all_at(&sha256(file, length)?, length)
}

/// The SHA-256 of the first `end` bytes.
pub(crate) fn sha256(source: &dyn ReadAt, end: u64) -> std::io::Result<[u8; HASH_BYTES as usize]> {
    let (mut hash, mut buffer) = (digest::Context::new(&digest::SHA256), Vec::new());
    for at in (0..end).step_by(HASH_STEP_BYTES as usize) {
        buffer.resize(HASH_STEP_BYTES.min(end - at) as usize, 0);
        source.fill(&mut buffer, at)?;
        hash.update(&buffer);
    }
    let hash = hash.finish();
    Ok(std::array::from_fn(|at| hash.as_ref()[at]))
}

fn check_hash(source: &dyn ReadAt, length: u64) -> Result<(), BackupError> {
    let (end, mut found) = (length - HASH_BYTES, [0; HASH_BYTES as usize]);
    source.fill(&mut found, end)?;
    match sha256(source, end)? == found {
        true => Ok(()),
        false => Err(BackupError::OtherHash),
    }
}
