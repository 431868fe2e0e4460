//! Opens, verifies and reads a snapshot file that Holdfast or etcd wrote.

use crate::file::bolt::{Database, ReadAt};
use crate::file::rows::{RowReader, kept_rows};
use crate::file::{
    BackupError, ClosedFile, Contents, Format, Progress, TemporaryFile, buckets, etcd_directory,
};
use holdfast_storage::{Row, crc32c};
use sha2::{Digest, Sha256};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use tempfile::NamedTempFile;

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

/// A backup whose whole contents were verified.
pub struct Backup {
    pub(crate) source: Box<dyn ReadAt>,
    /// What the verification found.
    pub contents: Contents,
}

impl Backup {
    /// Verifies a snapshot, or the data directory of an etcd that is not running.
    ///
    /// # Errors
    /// [`BackupError`].
    pub fn open(path: &Path, check: HashCheck, progress: &Progress) -> Result<Backup, BackupError> {
        if !path.is_dir() {
            let file = etcd_directory::open_locked(path)?;
            return Backup::verify(Box::new(file), check, progress);
        }
        let file = etcd_directory::open_database(path)?;
        let mut backup = Backup::verify(Box::new(file), HashCheck::Skipped, progress)?;
        etcd_directory::check_wal(path, backup.contents.index)?;
        if backup.contents.members > 1 {
            backup.contents.notes.push(format!(
                "This is one of {} members. If it was behind the others, their newest writes are missing. Restore all new members from this same directory.",
                backup.contents.members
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
    ) -> Result<Backup, BackupError> {
        let length = source.length()?;
        progress.begin(length);
        let has_hash = length % SECTOR_BYTES == HASH_BYTES;
        let (contents, hash) = std::thread::scope(|scope| {
            let is_hashed = has_hash && check != HashCheck::Skipped;
            let check = || check_hash(&*source, length);
            let hash = is_hashed.then(|| std::thread::Builder::new().spawn_scoped(scope, check));
            let hash = hash.transpose()?;
            let contents = Contents::of_database(&*source, progress);
            let hash = hash.map(|hash| hash.join().unwrap_or(Err(BackupError::OtherHash)));
            Ok::<_, BackupError>((contents, hash))
        })?;
        // An error in the contents is reported before a wrong hash, because it says where the
        // damage is.
        let contents = contents?;
        if hash.transpose()?.is_none() && check == HashCheck::Required {
            return Err(BackupError::NoHash);
        }
        Ok(Backup { source, contents })
    }

    /// Verifies the snapshot that `write` writes, without a SHA-256, to an encrypted file in
    /// `directory`. The file is removed with the result.
    ///
    /// # Errors
    /// The errors of `write`, and [`BackupError`].
    pub fn in_temporary_file<T, E: From<BackupError>>(
        directory: &Path,
        write: impl FnOnce(&mut TemporaryFile) -> Result<T, E>,
    ) -> Result<(Backup, T), E> {
        let named = NamedTempFile::new_in(directory).map_err(BackupError::Io)?;
        let (file, path) = named.into_parts();
        let mut file = TemporaryFile::new(file).map_err(BackupError::Io)?;
        let written = write(&mut file)?;
        let file = file.close(|file| ClosedFile::new(file, path));
        let source = Box::new(file.map_err(BackupError::Io)?);
        let backup = Backup::verify(source, HashCheck::Skipped, &Progress::default())?;
        Ok((backup, written))
    }

    /// From now on, rows that the last compaction had yet to remove are not read.
    ///
    /// # Errors
    /// [`BackupError`] if the file has changed.
    pub fn leave_out_compacted_rows(&mut self) -> Result<(), BackupError> {
        let contents = &mut self.contents;
        // etcd records whether its compaction was finished.
        if contents.format == Format::Holdfast {
            let database = Database::open(&*self.source)?;
            contents.kept_rows = kept_rows(&database, contents.records.compacted)?;
        }
        Ok(())
    }

    /// The logical size of the rows up to the compacted revision that
    /// [`Backup::leave_out_compacted_rows`] has kept, in bytes.
    pub fn kept_row_bytes(&self) -> u64 {
        self.contents
            .kept_rows
            .as_ref()
            .map_or(0, |(_, sizes)| sizes.values().sum())
    }

    /// Reads the rows again, in the order of their revisions.
    ///
    /// # Errors
    /// The errors of `each`, and [`BackupError`] if the file has changed.
    pub fn read_rows<E: From<BackupError>>(
        &self,
        progress: &Progress,
        mut each: impl FnMut(Row) -> Result<(), E>,
    ) -> Result<(), E> {
        progress.begin(self.contents.bytes);
        let database = Database::open(&*self.source).map_err(BackupError::from)?;
        let is_from_holdfast = self.contents.format == Format::Holdfast;
        let mut rows = RowReader::new(&database, is_from_holdfast, &self.contents.kept_rows);
        let (mut hash, expected) = self.contents.hash_around_rows;
        for element in database.cursor(buckets::KEY) {
            let element = element.map_err(BackupError::from)?;
            hash = crc32c(crc32c(hash, &element.key), &element.value);
            progress.add(element.key.len() + element.value.len());
            rows.read(&element)?.map_or(Ok(()), &mut each)?;
        }
        match hash == expected {
            true => Ok(()),
            false => Err(BackupError::Contents("the file has changed".to_owned()).into()),
        }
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
    let (mut hash, mut buffer) = (Sha256::new(), Vec::new());
    for at in (0..end).step_by(HASH_STEP_BYTES as usize) {
        buffer.resize(HASH_STEP_BYTES.min(end - at) as usize, 0);
        source.fill(&mut buffer, at)?;
        hash.update(&buffer);
    }
    Ok(hash.finalize().into())
}

fn check_hash(source: &dyn ReadAt, length: u64) -> Result<(), BackupError> {
    let (end, mut found) = (length - HASH_BYTES, [0; HASH_BYTES as usize]);
    source.fill(&mut found, end)?;
    match sha256(source, end)? == found {
        true => Ok(()),
        false => Err(BackupError::OtherHash),
    }
}
