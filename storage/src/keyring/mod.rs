//! A member's data keys: one for each tenant, one for its other data, and short-lived ones for the
//! log.
//!
//! The data keys are encrypted with the *keyring key*. On disk, that key exists only wrapped
//! (encrypted) by root keys, which a key service holds. The unwrapped key stays in memory, so
//! adding and removing data keys needs no key service.
//!
//! **Architecture Invariant: a key is synced in both files before it can be used.**
//!
//! The files' payload is `rotated at u64 | count u32 | (length u32 | wrapped key)… | ciphertext`.
//! The ciphertext authenticates the bytes before it. Its plaintext is `last id u32 | (id u32 |
//! owner u8 | tenant u32 | key)…`.

mod copies;
mod data_key;
#[cfg(test)]
mod tests;

pub use copies::{KEYRING_FILES, KeyringError};
pub use data_key::{CipherError, DataKey, KeyId, SEALED_OVERHEAD_BYTES, Secret, random_secret};

use crate::disk::Disk;
use crate::types::TenantId;
use arc_swap::ArcSwap;
use bytes::{Buf, BufMut, BytesMut};
use copies::KeyringFiles;
use holdfast_runtime::codec::{ByteReader, ByteWriter};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::{fmt, io};
use zeroize::Zeroizing;

const ENTRY_BYTES: usize = 41;

/// What a data key encrypts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyOwner {
    /// The cluster's records, and this member's private keys. Every keyring has this key.
    Member,
    /// The raft log. Every keyring has at least one.
    Log,
    /// A tenant's rows and records.
    Tenant(TenantId),
}

/// The keyring key as it is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wrapping {
    /// The keyring key, wrapped once for each root key or recovery key. Any one of them unlocks the
    /// keyring. This crate does not interpret the bytes.
    pub wrapped_keys: Vec<Vec<u8>>,
    /// When the keyring key was created, in seconds since 1970.
    pub rotated_at: u64,
}

/// One state of the keyring. A change replaces it as a whole.
#[derive(Clone)]
struct Keys {
    keyring_key: Arc<DataKey>,
    wrapping: Wrapping,
    last_id: u32,
    by_id: BTreeMap<KeyId, (KeyOwner, Arc<DataKey>)>,
    /// The key that encrypts new data of each owner.
    newest: BTreeMap<KeyOwner, Arc<DataKey>>,
    /// Owners whose removal has failed, so that the files may lack their keys.
    unsynced: BTreeSet<KeyOwner>,
}

impl Keys {
    fn new(key: Secret, wrapping: Wrapping) -> Keys {
        Keys {
            keyring_key: Arc::new(DataKey::new(KeyId(0), key)),
            wrapping,
            last_id: 0,
            by_id: BTreeMap::new(),
            newest: BTreeMap::new(),
            unsynced: BTreeSet::new(),
        }
    }

    fn insert(&mut self, owner: KeyOwner, key: DataKey) {
        let key = Arc::new(key);
        self.newest.insert(owner, Arc::clone(&key));
        self.by_id.insert(key.id(), (owner, key));
    }

    fn add(&mut self, owner: KeyOwner) -> Result<(), CipherError> {
        self.last_id += 1;
        self.insert(owner, DataKey::new(KeyId(self.last_id), random_secret()?));
        Ok(())
    }

    fn encode(&self) -> Result<Vec<u8>, CipherError> {
        let mut head = self.wrapping.rotated_at.to_le_bytes().to_vec();
        head.put_u32_le(self.wrapping.wrapped_keys.len() as u32);
        for wrapped in &self.wrapping.wrapped_keys {
            head.put_blob_u32(wrapped);
        }
        let mut plain = Zeroizing::new(Vec::with_capacity(4 + self.by_id.len() * ENTRY_BYTES));
        plain.put_u32_le(self.last_id);
        for (id, (owner, key)) in &self.by_id {
            let (kind, tenant) = match owner {
                KeyOwner::Member => (0, 0),
                KeyOwner::Log => (1, 0),
                KeyOwner::Tenant(tenant) => (2, tenant.0),
            };
            plain.put_u32_le(id.0);
            plain.put_u8(kind);
            plain.put_u32_le(tenant);
            plain.put_slice(key.secret.as_slice());
        }
        let mut payload = head.clone();
        self.keyring_key.seal(&head, &[&plain], &mut payload)?;
        Ok(payload)
    }

    fn decode_entries(&mut self, mut plain: &[u8]) -> Option<()> {
        self.last_id = plain.take_u32_le().ok()?;
        while !plain.is_empty() {
            let mut entry = plain.split_off(..ENTRY_BYTES)?;
            let id = KeyId(entry.get_u32_le());
            let owner = match (entry.get_u8(), entry.get_u32_le()) {
                (0, 0) => KeyOwner::Member,
                (1, 0) => KeyOwner::Log,
                (2, tenant) => KeyOwner::Tenant(TenantId(tenant)),
                _ => return None,
            };
            self.insert(owner, DataKey::new(id, Secret::new(entry.try_into().ok()?)));
        }
        Some(())
    }
}

fn decode_wrapping(rest: &mut &[u8]) -> Option<Wrapping> {
    let rotated_at = rest.take_u64_le().ok()?;
    let wrapped_keys =
        (0..rest.take_u32_le().ok()?).map(|_| Some(rest.take_blob_u32().ok()?.to_vec()));
    Some(Wrapping {
        wrapped_keys: wrapped_keys.collect::<Option<_>>()?,
        rotated_at,
    })
}

/// Compares a keyring with the fingerprint in a file, which a plain file lacks.
pub(crate) fn check_fingerprint(
    keyring: Option<&Keyring>,
    found: Option<u64>,
) -> Result<(), &'static str> {
    match (keyring.map(Keyring::fingerprint), found) {
        (expected, found) if expected == found => Ok(()),
        (None, _) => Err("it is encrypted, but there is no keyring"),
        (_, None) => Err("it is not encrypted, but the data directory has a keyring"),
        _ => Err("it is encrypted with another keyring"),
    }
}

/// A new keyring in memory.
#[cfg(test)]
pub(crate) fn for_test() -> Arc<Keyring> {
    Arc::new(
        Keyring::create(
            crate::memory_disk::MemDisk::new(),
            Secret::default(),
            Wrapping::default(),
        )
        .unwrap(),
    )
}

/// A keyring whose key is not known yet.
pub struct LockedKeyring {
    copies: KeyringFiles,
    wrapping: Wrapping,
    payload: Vec<u8>,
    head_bytes: usize,
}

impl LockedKeyring {
    /// Reads the keyring of a directory, if it has one. Changes nothing.
    ///
    /// # Errors
    /// Neither file is readable and valid.
    pub fn read(disk: impl Disk) -> Result<Option<LockedKeyring>, KeyringError> {
        let (copies, Some(payload)) = KeyringFiles::read(disk)? else {
            return Ok(None);
        };
        let mut rest = &payload[..];
        let wrapping =
            decode_wrapping(&mut rest).ok_or_else(|| KeyringError::Damaged(copies.path()))?;
        Ok(Some(LockedKeyring {
            head_bytes: payload.len() - rest.len(),
            copies,
            wrapping,
            payload,
        }))
    }

    /// What a root key must unwrap.
    pub fn wrapping(&self) -> &Wrapping {
        &self.wrapping
    }

    /// Decrypts the keys, and then repairs a file that a crash or damage has left behind. The
    /// directory must have been locked since [`LockedKeyring::read`].
    ///
    /// # Errors
    /// [`KeyringError::Cipher`] for a wrong key, which changes nothing.
    pub fn unlock(mut self, key: Secret) -> Result<Keyring, KeyringError> {
        let mut keys = Keys::new(key, self.wrapping);
        let (head, sealed) = self.payload.split_at(self.head_bytes);
        let plain = Zeroizing::new(keys.keyring_key.open(head, sealed)?);
        keys.decode_entries(&plain)
            .ok_or_else(|| KeyringError::Damaged(self.copies.path()))?;
        if self.copies.differed {
            self.copies.sync_both()?;
        }
        Ok(Keyring {
            keys: ArcSwap::from_pointee(keys),
            copies: Mutex::new(self.copies),
        })
    }
}

/// An open keyring. Readers never wait for a change, which blocks its own thread for some syncs.
/// After an error of a change, the keys in memory are as before.
pub struct Keyring {
    keys: ArcSwap<Keys>,
    copies: Mutex<KeyringFiles>,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keyring").finish_non_exhaustive()
    }
}

impl Keyring {
    /// Creates a keyring in a locked directory. `wrapping` must be that of `key`.
    ///
    /// # Errors
    /// The directory has one, even a damaged one, or cannot be written.
    pub fn create(
        disk: impl Disk,
        key: Secret,
        wrapping: Wrapping,
    ) -> Result<Keyring, KeyringError> {
        let (copies, existing) = KeyringFiles::read(disk)?;
        if existing.is_some() {
            return Err(KeyringError::Io {
                path: copies.path(),
                source: io::ErrorKind::AlreadyExists.into(),
            });
        }
        let keyring = Keyring {
            keys: ArcSwap::from_pointee(Keys::new(key, wrapping)),
            copies: Mutex::new(copies),
        };
        keyring.change(|keys| {
            keys.add(KeyOwner::Member)
                .and_then(|()| keys.add(KeyOwner::Log))
        })?;
        Ok(keyring)
    }

    /// The key that encrypts for an owner.
    ///
    /// # Errors
    /// [`CipherError::UnknownKey`] for a tenant that was not added.
    pub fn key_of(&self, owner: KeyOwner) -> Result<Arc<DataKey>, CipherError> {
        self.keys
            .load()
            .newest
            .get(&owner)
            .cloned()
            .ok_or(CipherError::UnknownKey)
    }

    /// Decrypts with the key that the ciphertext names, which must be one of `owner`.
    ///
    /// # Errors
    /// [`CipherError`]
    pub fn open(
        &self,
        owner: KeyOwner,
        associated_data: &[u8],
        sealed: &[u8],
    ) -> Result<Vec<u8>, CipherError> {
        let mut plain = BytesMut::new();
        self.open_into(owner, associated_data, sealed, &mut plain)?;
        Ok(plain.into())
    }

    /// Like [`Keyring::open`], but replaces the contents of `plain`. After an error, they must be
    /// discarded.
    pub(crate) fn open_into(
        &self,
        owner: KeyOwner,
        associated_data: &[u8],
        sealed: &[u8],
        plain: &mut BytesMut,
    ) -> Result<(), CipherError> {
        let id = KeyId::of(sealed).ok_or(CipherError::NotAuthentic)?;
        match self.keys.load().by_id.get(&id) {
            Some((found, key)) if *found == owner => key.open_into(associated_data, sealed, plain),
            Some(_) => Err(CipherError::NotAuthentic),
            None => Err(CipherError::UnknownKey),
        }
    }

    /// Identifies the keyring for its whole life. It is no secret.
    pub(crate) fn fingerprint(&self) -> u64 {
        let hash = self
            .key_of(KeyOwner::Member)
            .map(|key| key.hash(b"\0fingerprint"))
            .unwrap_or_default();
        hash.as_slice().get_u64_le()
    }

    /// All data keys, the oldest first.
    pub fn list(&self) -> Vec<(KeyId, KeyOwner)> {
        self.keys
            .load()
            .by_id
            .iter()
            .map(|(id, (owner, _))| (*id, *owner))
            .collect()
    }

    /// The bytes of the keyring key and of all data keys, for tests that search files for them.
    #[doc(hidden)]
    pub fn secrets(&self) -> Vec<Secret> {
        let keys = self.keys.load();
        let all = keys
            .by_id
            .values()
            .map(|(_, key)| key)
            .chain([&keys.keyring_key]);
        all.map(|key| key.secret.clone()).collect()
    }

    /// The keyring key as it is stored.
    pub fn wrapping(&self) -> Wrapping {
        self.keys.load().wrapping.clone()
    }

    /// Creates keys for those of the tenants that have none. Otherwise it touches no file.
    ///
    /// # Errors
    /// [`KeyringError`]
    pub fn add_tenants(
        &self,
        tenants: impl IntoIterator<Item = TenantId>,
    ) -> Result<(), KeyringError> {
        let owners = tenants.into_iter().map(KeyOwner::Tenant);
        let mut missing: BTreeSet<_> = owners
            .filter(|owner| {
                let keys = self.keys.load();
                !keys.newest.contains_key(owner) || keys.unsynced.contains(owner)
            })
            .collect();
        if missing.is_empty() {
            return Ok(());
        }
        self.change(|keys| {
            // Another thread may have been faster.
            missing.retain(|owner| !keys.newest.contains_key(owner));
            missing.into_iter().try_for_each(|owner| keys.add(owner))
        })
    }

    /// Removes the keys of tenants. No checkpoint and no reader may need them.
    ///
    /// # Errors
    /// [`KeyringError`]
    pub fn remove_tenants(&self, tenants: &BTreeSet<TenantId>) -> Result<(), KeyringError> {
        self.remove(
            |_, owner| matches!(owner, KeyOwner::Tenant(tenant) if tenants.contains(&tenant)),
        )
    }

    /// Creates the key of all later log entries.
    ///
    /// # Errors
    /// [`KeyringError`]
    pub fn add_log_key(&self) -> Result<(), KeyringError> {
        self.change(|keys| keys.add(KeyOwner::Log))
    }

    /// Removes the log's keys that are older than `needed`, but never the newest one.
    ///
    /// # Errors
    /// [`KeyringError`]
    pub fn remove_log_keys_before(&self, needed: KeyId) -> Result<(), KeyringError> {
        let needed = needed.min(self.key_of(KeyOwner::Log)?.id());
        self.remove(|id, owner| owner == KeyOwner::Log && id < needed)
    }

    /// Replaces the keyring key. `wrapping` must be that of `key`. No data key changes.
    ///
    /// # Errors
    /// [`KeyringError`]; the old and the new root key must then both be kept.
    pub fn rotate(&self, key: Secret, wrapping: Wrapping) -> Result<(), KeyringError> {
        self.change(|keys| {
            (keys.keyring_key, keys.wrapping) = (Arc::new(DataKey::new(KeyId(0), key)), wrapping);
            Ok(())
        })
    }

    fn remove(&self, is_removed: impl Fn(KeyId, KeyOwner) -> bool) -> Result<(), KeyringError> {
        if !self
            .list()
            .into_iter()
            .any(|(id, owner)| is_removed(id, owner))
        {
            return Ok(());
        }
        self.change(|keys| {
            keys.by_id.retain(|id, (owner, _)| !is_removed(*id, *owner));
            keys.newest
                .retain(|owner, key| !is_removed(key.id(), *owner));
            Ok(())
        })
    }

    /// Changes a copy of the keys, syncs it in both files, and only then shows it to readers.
    fn change(
        &self,
        change: impl FnOnce(&mut Keys) -> Result<(), CipherError>,
    ) -> Result<(), KeyringError> {
        let mut copies = self.copies.lock();
        let mut keys = Keys::clone(&self.keys.load());
        change(&mut keys)?;
        if let Err(error) = copies.replace(keys.encode()?) {
            // The old keys stay in use, but a file may already lack the removed ones.
            let mut old = Keys::clone(&self.keys.load());
            let removed = old
                .newest
                .keys()
                .filter(|owner| !keys.newest.contains_key(*owner));
            old.unsynced.extend(removed);
            self.keys.store(Arc::new(old));
            return Err(error);
        }
        keys.unsynced.clear();
        self.keys.store(Arc::new(keys));
        Ok(())
    }
}
