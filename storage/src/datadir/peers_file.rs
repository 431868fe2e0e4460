//! The file `peers`: a copy of the list of members, with which a member that has lost its store
//! finds and authenticates the others. It is `contents | CRC32C u32 LE`, and the contents are
//! encrypted if there is a keyring.

use super::errors::DataDirError;
use super::write_atomic;
use crate::keyring::{KeyOwner, Keyring};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const NAME: &str = "peers";
/// Far more than the records of the largest cluster.
const BYTES_MAX: u64 = 16 << 20;

/// The file `peers` of a data directory.
pub struct PeersFile {
    root: PathBuf,
    keyring: Option<Arc<Keyring>>,
}

impl PeersFile {
    /// Touches no file.
    pub fn new(data_dir: &Path, keyring: Option<Arc<Keyring>>) -> PeersFile {
        PeersFile {
            root: data_dir.to_owned(),
            keyring,
        }
    }

    /// The contents; `None` if the file is missing, unreadable or invalid.
    pub fn read(&self) -> Option<Vec<u8>> {
        let (file, mut bytes) = (std::fs::File::open(self.root.join(NAME)).ok()?, Vec::new());
        file.take(BYTES_MAX).read_to_end(&mut bytes).ok()?;
        let (stored, crc) = bytes.split_last_chunk()?;
        match &self.keyring {
            _ if crc32c::crc32c(stored).to_le_bytes() != *crc => None,
            Some(keyring) => keyring.open(KeyOwner::Member, NAME.as_bytes(), stored).ok(),
            None => Some(stored.to_vec()),
        }
    }

    /// Replaces the contents atomically, if they differ.
    ///
    /// # Errors
    /// The file cannot be encrypted or written.
    pub fn write(&self, contents: &[u8]) -> Result<(), DataDirError> {
        if self.read().as_deref() == Some(contents) {
            return Ok(());
        }
        let mut bytes = Vec::new();
        match &self.keyring {
            Some(keyring) => keyring
                .key_of(KeyOwner::Member)
                .and_then(|key| key.seal(NAME.as_bytes(), &[contents], &mut bytes))
                .map_err(io::Error::other)
                .map_err(super::io_error(&self.root))?,
            None => bytes.extend(contents),
        }
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        write_atomic(&self.root, NAME, &bytes)
    }
}
