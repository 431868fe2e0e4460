//! Unlocks or creates the keyring of a data directory.
//!
//! The provider of the root key is called before the directory is opened, because even locking the
//! directory writes a file. So a wrong or missing key changes nothing. The keyring is read again
//! under the lock.

use crate::encryption::{recovery_key_of, rewrap, root_key_of, wrap, wrapped_by_root_key};
use holdfast_config::{Config, EncryptionConfig, KeySource};
use holdfast_kms::{KmsError, RootKeys, describe, wrap_for_recovery};
use holdfast_login::seed_file::{SeedFile, SeedFileError, SeedKind};
use holdfast_storage::datadir::{DataDir, DataDirError};
use holdfast_storage::disk::RealDisk;
use holdfast_storage::keyring::{
    Keyring, KeyringError, LockedKeyring, Secret, Wrapping, random_secret,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Why a data directory cannot be decrypted or encrypted.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum UnlockError {
    #[error("the data directory {} is encrypted: give --encryption-key with its root key ({root_key})", path.display())]
    NoSetting { path: PathBuf, root_key: String },
    #[error("--encryption-key does not open the data directory: {0}")]
    Unwrap(KmsError),
    #[error("cannot encrypt the data directory: {0}")]
    Wrap(KmsError),
    #[error("cannot use --encryption-recovery-key-file: {0}")]
    RecoveryKey(KmsError),
    #[error("the data directory {} is encrypted, but its files keyring and keyring-copy are missing: put them back, or replace the member", .0.display())]
    Lost(PathBuf),
    #[error("--encryption-key is given, but the data directory {} is not encrypted. Start without that setting. To encrypt the data, replace the members one by one with new ones that have a key, or restore a backup with --encryption-key", .0.display())]
    Unencrypted(PathBuf),
    #[error("--encryption-key is given, but the data directory {} or its --wal-dir has files of an earlier start or restore, and no keyring. Empty both if you no longer need those files", .0.display())]
    Remains(PathBuf),
    #[error("a key setting names {}, which is inside {}. A copy of the data would include it: move it elsewhere", file.display(), directory.display())]
    KeyInside { file: PathBuf, directory: PathBuf },
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Keyring(#[from] KeyringError),
    #[error(transparent)]
    SeedFile(#[from] SeedFileError),
}

impl UnlockError {
    /// Whether the provider may succeed later with the same settings.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unwrap(source) | Self::Wrap(source) if source.is_transient())
    }

    /// Whether a working provider has refused the key.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Unwrap(source) | Self::Wrap(source) | Self::RecoveryKey(source)
            if source.is_permanent())
    }
}

/// The key that unlocks a directory's keyring, or that will lock a new one.
pub struct KeyringKey {
    secret: Secret,
    wrapping: Wrapping,
    /// Whether the settings ask for another source or recovery key than `wrapping` has.
    is_outdated: bool,
}

impl KeyringKey {
    /// Calls the provider, and changes no file. `None` if the directory stays unencrypted.
    pub fn obtain(config: &Config) -> Result<Option<KeyringKey>, UnlockError> {
        let root = &config.data_dir;
        refuse_keys_inside(config)?;
        if DataDir::has_member(root) {
            DataDir::check_format(root)?;
            DataDir::check_free(root)?;
        }
        if let Some(locked) = read_keyring(root)? {
            return KeyringKey::from_wrapping(&config.encryption, root, locked.wrapping())
                .map(Some);
        }
        if SeedFile::new(root, SeedKind::Member, None).is_encrypted() {
            return Err(UnlockError::Lost(root.clone()));
        }
        if config.encryption.keys.is_empty() {
            return Ok(None);
        }
        if DataDir::has_member(root) {
            return Err(UnlockError::Unencrypted(root.clone()));
        }
        let secret = random_secret().map_err(KeyringError::from)?;
        let wrapping = wrap(&config.encryption, &secret).map_err(UnlockError::Wrap)?;
        Ok(Some(KeyringKey {
            secret,
            wrapping,
            is_outdated: false,
        }))
    }

    /// Decrypts the key of an existing keyring. `wrapping` has that key, encrypted by the root key
    /// and by the recovery key, if any.
    fn from_wrapping(
        config: &EncryptionConfig,
        root: &Path,
        wrapping: &Wrapping,
    ) -> Result<KeyringKey, UnlockError> {
        let Some(first) = config.keys.get(..1) else {
            return Err(UnlockError::NoSetting {
                path: root.to_owned(),
                root_key: root_key_of(wrapping),
            });
        };
        let secret = RootKeys::new(&config.keys)
            .unwrap_key(&wrapping.wrapped_keys)
            .map_err(UnlockError::Unwrap)?;
        // The first configured root key is the wanted one. If only a later one works, or if the
        // recovery key has changed, the keyring must be wrapped again.
        let needs_fallback_key = config.keys.len() > 1
            && RootKeys::new(first)
                .unwrap_key(wrapped_by_root_key(wrapping))
                .is_err();
        let recovery_key = match &config.recovery_key_file {
            Some(path) => Some(describe(
                &wrap_for_recovery(path, &secret).map_err(UnlockError::RecoveryKey)?,
            )),
            None => None,
        };
        Ok(KeyringKey {
            secret,
            wrapping: wrapping.clone(),
            is_outdated: needs_fallback_key || recovery_key != recovery_key_of(wrapping),
        })
    }
}

/// Unlocks the directory's keyring. If it has none, `key` creates one.
pub fn open_keyring(
    config: &EncryptionConfig,
    data_dir: &DataDir,
    key: Option<KeyringKey>,
) -> Result<Option<Arc<Keyring>>, UnlockError> {
    let Some(locked) = read_keyring(data_dir.root())? else {
        return key.map(|key| create_keyring(data_dir, key)).transpose();
    };
    let key = match key {
        Some(key) if key.wrapping == *locked.wrapping() => key,
        // Another process has created or changed the keyring since the key was obtained.
        _ => KeyringKey::from_wrapping(config, data_dir.root(), locked.wrapping())?,
    };
    let keyring = locked.unlock(key.secret)?;
    if key.is_outdated
        && let Err(error) = rewrap(config, &keyring)
    {
        // The data is readable, so this is no reason for an outage.
        tracing::error!(%error, "the keyring keeps its previous root key and recovery key: run `holdfastctl encryption rotate`");
    }
    Ok(Some(Arc::new(keyring)))
}

/// Creates the keyring of a directory that has no data yet. A member with a keyring accepts no
/// unencrypted file, so existing files would make the directory unusable with and without the key.
fn create_keyring(data_dir: &DataDir, key: KeyringKey) -> Result<Arc<Keyring>, UnlockError> {
    let root = data_dir.root();
    let has_seed = |kind| SeedFile::new(root, kind, None).exists();
    if SeedKind::ALL.into_iter().any(has_seed) || data_dir.has_log_or_store()? {
        return Err(UnlockError::Remains(root.to_owned()));
    }
    let disk = RealDisk::open(root).map_err(|source| KeyringError::Io {
        path: root.to_owned(),
        source,
    })?;
    let keyring = Arc::new(Keyring::create(disk, key.secret, key.wrapping)?);
    // Create the member's seed at once, also in a restore: if it is encrypted, a missing keyring is
    // recognised as lost.
    SeedFile::new(root, SeedKind::Member, Some(keyring.clone())).load_or_create()?;
    Ok(keyring)
}

fn read_keyring(root: &Path) -> Result<Option<LockedKeyring>, KeyringError> {
    // `DataDir::open` creates a missing directory, and explains the other errors.
    RealDisk::open(root).map_or(Ok(None), LockedKeyring::read)
}

/// Refuses key files inside the data directory, the log's directory or a local archive.
fn refuse_keys_inside(config: &Config) -> Result<(), UnlockError> {
    if config.encryption.keys.is_empty() {
        return Ok(());
    }
    let archive = config
        .backup
        .as_ref()
        .and_then(|backup| backup.url.strip_prefix("file://"));
    let directories = [
        Some(&*config.data_dir),
        config.wal_dir.as_deref(),
        archive.map(Path::new),
    ]
    .into_iter()
    .flatten();
    for directory in directories.filter_map(|path| path.canonicalize().ok()) {
        let is_inside = |file: &PathBuf| {
            file.canonicalize()
                .is_ok_and(|file| file.starts_with(&directory))
        };
        if let Some(file) = config
            .encryption
            .keys
            .iter()
            .chain(&config.backup_keys)
            .flat_map(KeySource::files)
            .find(is_inside)
        {
            return Err(UnlockError::KeyInside { file, directory });
        }
    }
    Ok(())
}
