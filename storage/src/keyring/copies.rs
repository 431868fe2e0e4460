//! The two files of a keyring. They are overwritten in place, one after the other. So one is always
//! whole, damage to one loses nothing, and a change needs no free space until the reserve is used.
//!
//! A file is `"HFKEYS01" | crc32c of the rest u32 | sequence u64 | length u32 | payload`, little
//! endian. Zeros follow as the reserve.

use crate::disk::{Disk, DiskFile, is_disk_full};
use holdfast_runtime::codec::{ByteReader, ByteWriter};
use std::io;
use std::path::PathBuf;

/// The files of a keyring in its directory.
pub const KEYRING_FILES: [&str; 2] = ["keyring", "keyring-copy"];
const MAGIC: &[u8; 8] = b"HFKEYS01";
/// Room for 800 further keys.
const RESERVE_BYTES: u64 = 32 << 10;
/// Far more than the keys of all tenants take.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Why a keyring cannot be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum KeyringError {
    /// A change may be repeated. Until one succeeds, a restart may find the old or the new keys.
    #[error("keyring {}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Neither file is valid.
    #[error("the keyring {} and its copy are damaged, so the data cannot be decrypted: replace the member", .0.display())]
    Damaged(PathBuf),
    /// The keyring's key is wrong, or the library failed.
    #[error("keyring: {0}")]
    Cipher(#[from] super::data_key::CipherError),
}

impl KeyringError {
    /// Whether the change can succeed once there is free space.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, KeyringError::Io { source, .. } if is_disk_full(source))
    }
}

/// A [`Disk`] as a trait object.
trait Files: Send {
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    fn overwrite(&self, name: &str, bytes: &[u8]) -> io::Result<()>;
    fn path_of(&self, name: &str) -> PathBuf;
}

impl<D: Disk> Files for D {
    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let file = self.open(name)?;
        let mut bytes = vec![0; file.len()?.min(FILE_BYTES_MAX) as usize];
        file.read_at(&mut bytes, 0).map(|()| bytes)
    }

    fn overwrite(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let file = if self.exists(name)? {
            self.open(name)?
        } else {
            self.create(name)?
        };
        let end = bytes.len() as u64;
        let length = file.len()?.min(FILE_BYTES_MAX);
        // Grow the reserve before it runs out. A full disk is no error as long as `bytes` still
        // fit.
        if length < end + RESERVE_BYTES
            && let Err(error) = file
                .write_zeros(length, end + 2 * RESERVE_BYTES)
                .and_then(|()| file.sync_data())
        {
            // If the first write of a block fails, ext4 loses later ones without an error.
            file.set_len(length)?;
            if length < end || !is_disk_full(&error) {
                return Err(error);
            }
        }
        file.write_at(bytes, 0)?;
        // Removed keys must not stay after the end.
        file.write_zeros(end, length)?;
        file.sync_data()?;
        self.sync_dir()
    }

    fn path_of(&self, name: &str) -> PathBuf {
        self.path(name)
    }
}

/// The contents of one file. The higher sequence number is the newer version.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct FileVersion {
    sequence: u64,
    payload: Vec<u8>,
}

impl FileVersion {
    fn encode(&self) -> Vec<u8> {
        let mut rest = self.sequence.to_le_bytes().to_vec();
        rest.put_blob_u32(&self.payload);
        [&MAGIC[..], &crc32c::crc32c(&rest).to_le_bytes(), &rest].concat()
    }

    fn decode(file: &[u8]) -> Option<FileVersion> {
        let mut rest = file.get(MAGIC.len() + 4..)?;
        let sequence = rest.take_u64_le().ok().filter(|it| *it < u64::MAX / 2)?;
        let version = FileVersion {
            sequence,
            payload: rest.take_blob_u32().ok()?.to_vec(),
        };
        file.starts_with(&version.encode()).then_some(version)
    }
}

pub(super) struct KeyringFiles {
    files: Box<dyn Files>,
    newest: FileVersion,
    /// The index of the file that certainly has `newest`. `None` once this process has synced
    /// `newest` in both files.
    newest_only_in: Option<usize>,
    /// Whether the files differed when they were read.
    pub(super) differed: bool,
}

impl KeyringFiles {
    /// Reads both files, and changes nothing. Also returns the newest payload, or `None` if no
    /// keyring was ever completed here.
    pub(super) fn read(disk: impl Disk) -> Result<(KeyringFiles, Option<Vec<u8>>), KeyringError> {
        let found = KEYRING_FILES.map(|name| Files::read(&disk, name));
        let is_missing = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
        let [first, second] = found
            .each_ref()
            .map(|file| FileVersion::decode(file.as_ref().ok()?));
        let (at, differed) = (usize::from(second > first), first != second);
        let newest = first.max(second);
        if newest.is_none() {
            // The second file is created after the first is synced, and before a key is used.
            let was_completed = found[1].is_ok();
            for (name, file) in KEYRING_FILES.into_iter().zip(found) {
                if let Some(source) = file.err().filter(|error| !is_missing(error)) {
                    return Err(KeyringError::Io {
                        path: disk.path(name),
                        source,
                    });
                }
            }
            if was_completed {
                return Err(KeyringError::Damaged(disk.path(KEYRING_FILES[0])));
            }
        }
        let payload = newest.as_ref().map(|newest| newest.payload.clone());
        let copies = KeyringFiles {
            files: Box::new(disk),
            newest_only_in: newest.is_some().then_some(at),
            newest: newest.unwrap_or(FileVersion {
                sequence: 0,
                payload: Vec::new(),
            }),
            differed,
        };
        Ok((copies, payload))
    }

    pub(super) fn path(&self) -> PathBuf {
        self.files.path_of(KEYRING_FILES[0])
    }

    /// Writes and syncs the newest version in both files. The file that has this version comes
    /// first, because it may have it only in the page cache. Writing the same bytes again cannot
    /// tear that file.
    pub(super) fn sync_both(&mut self) -> Result<(), KeyringError> {
        if let Some(at) = self.newest_only_in {
            self.write(at, &self.newest)?;
            self.write(1 - at, &self.newest)?;
            self.newest_only_in = None;
        }
        Ok(())
    }

    pub(super) fn replace(&mut self, payload: Vec<u8>) -> Result<(), KeyringError> {
        // A longer file could not be read again.
        if payload.len() as u64 + RESERVE_BYTES > FILE_BYTES_MAX {
            return Err(KeyringError::Io {
                path: self.path(),
                source: io::ErrorKind::FileTooLarge.into(),
            });
        }
        self.sync_both()?;
        let next = FileVersion {
            sequence: self.newest.sequence + 1,
            payload,
        };
        // While one file is overwritten, only the other is known to be whole.
        self.newest_only_in = Some(1);
        self.write(0, &next)?;
        (self.newest, self.newest_only_in) = (next, Some(0));
        self.write(1, &self.newest)?;
        self.newest_only_in = None;
        Ok(())
    }

    fn write(&self, at: usize, version: &FileVersion) -> Result<(), KeyringError> {
        let name = KEYRING_FILES[at];
        self.files
            .overwrite(name, &version.encode())
            .map_err(|source| KeyringError::Io {
                path: self.files.path_of(name),
                source,
            })
    }
}
