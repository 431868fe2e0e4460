//! Files with the seed of one Ed25519 key. They are in the data directory, and only this member may
//! read them. A file has a header, and then a line with the seed or its ciphertext in hexadecimal.

use holdfast_storage::keyring::{CipherError, KeyOwner, Keyring, SEALED_OVERHEAD_BYTES};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use zeroize::Zeroizing;

/// Longer than a header and an encrypted seed.
const FILE_BYTES_MAX: u64 = 1 << 10;

/// The seed of a key.
pub(crate) type Seed = Zeroizing<[u8; 32]>;

/// Why a seed cannot be loaded or stored.
#[derive(Debug, thiserror::Error)]
pub enum SeedFileError {
    /// The file cannot be read or written.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file has an unknown format.
    #[error("{} is not a key file, or has an unknown version", path.display())]
    NotAKey {
        /// The file.
        path: PathBuf,
    },
    /// The seed cannot be encrypted or decrypted.
    #[error("{}: {source}", path.display())]
    Cipher {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: CipherError,
    },
    /// Other users can read the file.
    #[error("{} can be read by other users. If none has read it, run chmod 600 on it. Otherwise remove token-key or audit-key to get a new one, or replace the member if it is member-key", path.display())]
    NoSecret {
        /// The file.
        path: PathBuf,
    },
}

/// The purpose of a seed.
#[derive(Clone, Copy)]
pub enum SeedKind {
    /// Signs tokens.
    Token,
    /// Proves the member's identity to other members.
    Member,
    /// Signs the checkpoints of the audit log.
    Audit,
}

impl SeedKind {
    /// Every kind.
    pub const ALL: [SeedKind; 3] = [SeedKind::Token, SeedKind::Member, SeedKind::Audit];
}

/// The file of one seed. With a keyring, only an encrypted seed is accepted.
pub struct SeedFile {
    path: PathBuf,
    header: &'static str,
    /// Binds the ciphertext to its purpose.
    associated_data: Vec<u8>,
    keyring: Option<Arc<Keyring>>,
}

impl SeedFile {
    /// Describes the seed file of this kind in `data_dir`, without reading or creating it.
    pub fn new(data_dir: &Path, kind: SeedKind, keyring: Option<Arc<Keyring>>) -> SeedFile {
        let (name, header) = match kind {
            SeedKind::Token => ("token-key", "holdfast-token-key 1\n"),
            SeedKind::Member => ("member-key", "holdfast-member-key 1\n"),
            SeedKind::Audit => ("audit-key", ""),
        };
        SeedFile {
            path: data_dir.join(name),
            header,
            associated_data: format!("seed of {name}").into_bytes(),
            keyring,
        }
    }

    /// Loads the seed. If the file does not exist, creates a seed and stores it atomically.
    ///
    /// # Errors
    /// [`SeedFileError`]
    pub fn load_or_create(&self) -> Result<Seed, SeedFileError> {
        self.load()?.map_or_else(|| self.create(), Ok)
    }

    fn load(&self) -> Result<Option<Seed>, SeedFileError> {
        let Some(mut stored) = self.read()? else {
            return Ok(None);
        };
        if let Some(keyring) = &self.keyring {
            let opened = keyring.open(KeyOwner::Member, &self.associated_data, &stored);
            stored = Zeroizing::new(opened.map_err(|source| self.cipher_error(source))?);
        }
        seed_of(&stored).map(Some).ok_or_else(|| self.not_a_key())
    }

    /// Whether the file has an encrypted seed.
    pub fn is_encrypted(&self) -> bool {
        matches!(self.read(), Ok(Some(stored)) if stored.len() == size_of::<Seed>() + SEALED_OVERHEAD_BYTES)
    }

    /// Whether the file exists.
    pub fn exists(&self) -> bool {
        self.path.exists()
    }

    /// Creates a seed and atomically replaces the file with it.
    pub(crate) fn create(&self) -> Result<Seed, SeedFileError> {
        let seed = Seed::new(rand::random());
        self.store(&seed).map(|()| seed)
    }

    /// Creates a seed and stores it beside the file, until [`SeedFile::activate_next_key`].
    pub(crate) fn prepare_next_key(&self) -> Result<Seed, SeedFileError> {
        let (seed, path) = (Seed::new(rand::random()), self.next_path());
        holdfast_runtime::files::write_synced(&path, self.encode(&seed)?.as_bytes(), 0o600)
            .map_err(io_error(&path))?;
        Ok(seed)
    }

    /// Atomically replaces the file by the next one.
    pub(crate) fn activate_next_key(&self) -> Result<(), SeedFileError> {
        holdfast_runtime::files::rename_synced(&self.next_path(), &self.path)
            .map_err(io_error(&self.path))
    }

    fn next_path(&self) -> PathBuf {
        self.path.with_extension("next")
    }

    fn store(&self, seed: &Seed) -> Result<(), SeedFileError> {
        let (text, temporary) = (self.encode(seed)?, self.path.with_extension("new"));
        holdfast_runtime::files::replace(&self.path, &temporary, text.as_bytes(), 0o600)
            .map_err(io_error(&self.path))
    }

    fn encode(&self, seed: &Seed) -> Result<Zeroizing<String>, SeedFileError> {
        let mut stored = Zeroizing::new(Vec::<u8>::new());
        match &self.keyring {
            Some(keyring) => keyring
                .key_of(KeyOwner::Member)
                .and_then(|key| key.seal(&self.associated_data, &[seed.as_slice()], &mut stored))
                .map_err(|source| self.cipher_error(source))?,
            None => stored.extend_from_slice(seed.as_slice()),
        }
        let digits = Zeroizing::new(hex::encode(stored.as_slice()));
        Ok(Zeroizing::new(
            [self.header, digits.as_str(), "\n"].concat(),
        ))
    }

    /// The seed or its ciphertext; `None` if there is no file.
    fn read(&self) -> Result<Option<Zeroizing<Vec<u8>>>, SeedFileError> {
        let path = &self.path;
        let metadata = match std::fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            found => found.map_err(io_error(path))?,
        };
        if !metadata.is_file() {
            return Err(self.not_a_key());
        }
        if metadata.mode() & 0o077 != 0 {
            return Err(SeedFileError::NoSecret { path: path.clone() });
        }
        let file = std::fs::File::open(path).map_err(io_error(path))?;
        let mut bytes = Zeroizing::new(Vec::<u8>::with_capacity(FILE_BYTES_MAX as usize));
        file.take(FILE_BYTES_MAX)
            .read_to_end(&mut bytes)
            .map_err(io_error(path))?;
        let stored = bytes
            .strip_prefix(self.header.as_bytes())
            .and_then(|digits| hex::decode(digits.trim_ascii_end()).ok())
            .ok_or_else(|| self.not_a_key())?;
        Ok(Some(Zeroizing::new(stored)))
    }

    fn not_a_key(&self) -> SeedFileError {
        SeedFileError::NotAKey {
            path: self.path.clone(),
        }
    }

    fn cipher_error(&self, source: CipherError) -> SeedFileError {
        SeedFileError::Cipher {
            path: self.path.clone(),
            source,
        }
    }
}

fn seed_of(bytes: &[u8]) -> Option<Seed> {
    bytes.try_into().ok().map(Seed::new)
}

fn io_error(path: &Path) -> impl Fn(io::Error) -> SeedFileError {
    move |source| SeedFileError::Io {
        path: path.to_owned(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_storage::disk::RealDisk;
    use holdfast_storage::keyring::{Secret, Wrapping};
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};

    #[test]
    fn a_seed_is_created_once_and_must_be_private() {
        let folder = tempfile::tempdir().unwrap();
        let file = SeedFile::new(folder.path(), SeedKind::Audit, None);
        assert_eq!(
            file.load_or_create().unwrap(),
            file.load_or_create().unwrap()
        );
        assert_eq!(file.path.metadata().unwrap().mode() & 0o777, 0o600);
        for wrong in ["", "00", &"g".repeat(64), &"0".repeat(65)] {
            fs::write(&file.path, wrong).unwrap();
            assert!(matches!(
                file.load_or_create(),
                Err(SeedFileError::NotAKey { .. })
            ));
        }
        fs::set_permissions(&file.path, Permissions::from_mode(0o640)).unwrap();
        assert!(matches!(
            file.load_or_create(),
            Err(SeedFileError::NoSecret { .. })
        ));
        fs::remove_file(&file.path).unwrap();
        symlink(folder.path().join("elsewhere"), &file.path).unwrap();
        assert!(file.load_or_create().is_err());
    }

    #[test]
    fn with_a_keyring_a_seed_is_encrypted_and_a_plain_one_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(folder.path()).unwrap();
        let keyring =
            Arc::new(Keyring::create(disk, Secret::default(), Wrapping::default()).unwrap());
        for kind in SeedKind::ALL {
            let plain = SeedFile::new(folder.path(), kind, None);
            let sealed = SeedFile::new(folder.path(), kind, Some(keyring.clone()));
            plain.load_or_create().unwrap();
            assert!(sealed.load_or_create().is_err());
            assert!(!plain.is_encrypted());
            let seed = sealed.create().unwrap();
            assert!(plain.is_encrypted());
            assert_eq!(sealed.load_or_create().unwrap(), seed);
            assert!(plain.load_or_create().is_err());
            let text = fs::read_to_string(&sealed.path).unwrap();
            assert!(!text.contains(&hex::encode(seed.as_slice())));
        }
    }
}
