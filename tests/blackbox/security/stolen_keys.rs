//! Reads the keys of a data directory with the root key of the harness.

use holdfast_config::KeySource;
use holdfast_harness::encryption_key_flag;
use holdfast_kms::RootKeys;
use holdfast_storage::{
    disk::RealDisk,
    keyring::{KEYRING_FILES, KeyOwner, Keyring, LockedKeyring},
};
use std::{fs, path::Path};

/// Opens a copy of the keyring, so that the member may keep running. `None` if the directory is not
/// encrypted.
pub(crate) fn keyring(data: &Path) -> Option<Keyring> {
    let copy = tempfile::tempdir().unwrap();
    for name in KEYRING_FILES {
        fs::copy(data.join(name), copy.path().join(name)).ok()?;
    }
    let flag = encryption_key_flag(copy.path());
    let source = KeySource::File(flag.split_once('=').unwrap().1.into());
    let locked = LockedKeyring::read(RealDisk::open(copy.path()).unwrap()).unwrap()?;
    let key = RootKeys::new(&[source]).unwrap_key(&locked.wrapping().wrapped_keys);
    Some(locked.unlock(key.unwrap()).unwrap())
}

/// The seed in `token-key`, `member-key` or `audit-key`.
pub(crate) fn seed(data: &Path, name: &str) -> [u8; 32] {
    let text = fs::read_to_string(data.join(name)).unwrap();
    let mut seed = hex::decode(text.lines().next_back().unwrap()).unwrap();
    if let Some(keyring) = keyring(data) {
        let context = format!("seed of {name}");
        seed = keyring
            .open(KeyOwner::Member, context.as_bytes(), &seed)
            .unwrap();
    }
    seed.try_into().unwrap()
}
