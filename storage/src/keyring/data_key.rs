//! AES-256-GCM under salted subkeys.
//!
//! A ciphertext is `key id u32 | salt (12 bytes) | counter u32 | encrypted bytes | tag`, little
//! endian. Each process draws new salts, and counts its nonces for each. So no nonce depends on
//! what is on the disk, and copies of a disk cannot repeat one.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::{error::Unspecified, hkdf, hmac, rand};
use bytes::BytesMut;
use parking_lot::{Mutex, RwLock};
use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, OnceLock};
use zeroize::Zeroizing;

const HEADER_BYTES: usize = 20;
/// What encryption adds to a plaintext.
pub const SEALED_OVERHEAD_BYTES: usize = HEADER_BYTES + 16;
/// The counter also advances once for this many bytes. A subkey thus encrypts at most 2^24 messages
/// and about 64 GiB, far below the limits of NIST SP 800-38D.
const BYTES_PER_COUNT: usize = 4_096;
const COUNTER_MAX: usize = 1 << 24;
/// Deriving another one takes about two microseconds.
const CACHED_SUBKEYS_MAX: usize = 16;

type Salt = [u8; 12];

/// The bytes of a key.
pub type Secret = Zeroizing<[u8; 32]>;

/// Why bytes cannot be encrypted or decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.reason())]
pub enum CipherError {
    /// The keyring is of another member or time, or the key was removed.
    UnknownKey,
    /// The tag does not match.
    NotAuthentic,
    /// For example, the system has no random numbers.
    Library,
}

impl CipherError {
    /// The message.
    pub fn reason(self) -> &'static str {
        match self {
            CipherError::UnknownKey => "it is encrypted with a key that the keyring does not have",
            CipherError::NotAuthentic => {
                "authentication failed: it was changed, moved, or encrypted with another key"
            }
            CipherError::Library => "the cryptographic library failed",
        }
    }
}

impl From<Unspecified> for CipherError {
    fn from(_: Unspecified) -> CipherError {
        CipherError::Library
    }
}

/// A new random key.
///
/// # Errors
/// [`CipherError::Library`]
pub fn random_secret() -> Result<Secret, CipherError> {
    let mut secret = Secret::default();
    rand::fill(secret.as_mut_slice())?;
    Ok(secret)
}

/// Names a key within its keyring. Later keys have higher ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub u32);

impl KeyId {
    /// The key that a ciphertext names.
    pub fn of(sealed: &[u8]) -> Option<KeyId> {
        Some(KeyId(u32::from_le_bytes(*sealed.first_chunk()?)))
    }
}

/// A key that is derived from a [`DataKey`] and a salt.
struct Subkey {
    salt: Salt,
    cipher: LessSafeKey,
}

/// A key that encrypts data.
pub struct DataKey {
    id: KeyId,
    pub(super) secret: Secret,
    /// The subkey that encrypts, and its next nonce.
    sealing_subkey: Mutex<Option<(Arc<Subkey>, usize)>>,
    cached_subkeys: RwLock<VecDeque<Arc<Subkey>>>,
    hash_key: OnceLock<Secret>,
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.fmt(f)
    }
}

impl DataKey {
    pub(super) fn new(id: KeyId, secret: Secret) -> DataKey {
        DataKey {
            id,
            secret,
            sealing_subkey: Mutex::default(),
            cached_subkeys: RwLock::default(),
            hash_key: OnceLock::new(),
        }
    }

    /// A key in no keyring, for data that ends with the process.
    ///
    /// # Errors
    /// [`CipherError::Library`]
    pub fn ephemeral() -> Result<DataKey, CipherError> {
        Ok(DataKey::new(KeyId(0), random_secret()?))
    }

    /// Its id.
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// Appends the ciphertext of the concatenated `parts` to `out`. It can be decrypted only with
    /// the same `associated_data`, which must differ between all kinds of data under this key.
    ///
    /// # Errors
    /// [`CipherError::Library`]; `out` must then be discarded.
    pub fn seal(
        &self,
        associated_data: &[u8],
        parts: &[&[u8]],
        out: &mut Vec<u8>,
    ) -> Result<(), CipherError> {
        let length = parts.iter().map(|part| part.len()).sum();
        let (subkey, counter) = self.next_nonce(length)?;
        out.reserve(length + SEALED_OVERHEAD_BYTES);
        out.extend_from_slice(&self.id.0.to_le_bytes());
        out.extend_from_slice(&subkey.salt);
        out.extend_from_slice(&counter);
        let start = out.len();
        parts.iter().for_each(|part| out.extend_from_slice(part));
        let tag = subkey.cipher.seal_in_place_separate_tag(
            nonce(counter),
            Aad::from(associated_data),
            &mut out[start..],
        )?;
        out.extend_from_slice(tag.as_ref());
        Ok(())
    }

    /// The plaintext of a result of [`DataKey::seal`].
    ///
    /// # Errors
    /// [`CipherError`]
    pub fn open(&self, associated_data: &[u8], sealed: &[u8]) -> Result<Vec<u8>, CipherError> {
        let mut plain = BytesMut::new();
        self.open_into(associated_data, sealed, &mut plain)?;
        Ok(plain.into())
    }

    /// Like [`DataKey::open`], but replaces the contents of `plain`. After an error, they must be
    /// discarded.
    pub(super) fn open_into(
        &self,
        associated_data: &[u8],
        sealed: &[u8],
        plain: &mut BytesMut,
    ) -> Result<(), CipherError> {
        let split = || {
            let (salt, rest) = sealed
                .strip_prefix(&self.id.0.to_le_bytes())?
                .split_first_chunk()?;
            Some((salt, rest.split_first_chunk()?))
        };
        let (salt, (counter, body)) = split().ok_or(CipherError::NotAuthentic)?;
        plain.clear();
        plain.extend_from_slice(body);
        let opened = self.subkey(salt)?.cipher.open_in_place(
            nonce(*counter),
            Aad::from(associated_data),
            plain,
        );
        let length = opened.map_err(|_| CipherError::NotAuthentic)?.len();
        plain.truncate(length);
        Ok(())
    }

    /// A keyed hash (HMAC-SHA-256), to look up a name without storing it.
    pub fn hash(&self, name: &[u8]) -> [u8; 32] {
        let sign = |key: &Secret, text| {
            let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.as_slice()), text);
            std::array::from_fn(|at| tag.as_ref()[at])
        };
        sign(
            self.hash_key
                .get_or_init(|| Secret::new(sign(&self.secret, &b"holdfast names"[..]))),
            name,
        )
    }

    fn next_nonce(&self, length: usize) -> Result<(Arc<Subkey>, [u8; 4]), CipherError> {
        let mut sealing_subkey = self.sealing_subkey.lock();
        let (subkey, next) = match &mut *sealing_subkey {
            Some(current) if current.1 < COUNTER_MAX => current,
            other => {
                let mut salt = Salt::default();
                rand::fill(&mut salt)?;
                other.insert((self.subkey(&salt)?, 0))
            }
        };
        let counter = *next as u32;
        *next += 1 + length / BYTES_PER_COUNT;
        Ok((Arc::clone(subkey), counter.to_le_bytes()))
    }

    fn subkey(&self, salt: &Salt) -> Result<Arc<Subkey>, CipherError> {
        if let Some(known) = self
            .cached_subkeys
            .read()
            .iter()
            .find(|known| known.salt == *salt)
        {
            return Ok(Arc::clone(known));
        }
        let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(self.secret.as_slice());
        let key = UnboundKey::from(extracted.expand(&[b"holdfast data"], &AES_256_GCM)?);
        let subkey = Arc::new(Subkey {
            salt: *salt,
            cipher: LessSafeKey::new(key),
        });
        let mut cached = self.cached_subkeys.write();
        cached.truncate(CACHED_SUBKEYS_MAX - 1);
        cached.push_front(Arc::clone(&subkey));
        Ok(subkey)
    }
}

fn nonce(counter: [u8; 4]) -> Nonce {
    let mut nonce = [0; 12];
    nonce[..4].copy_from_slice(&counter);
    Nonce::assume_unique_for_key(nonce)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn sealed(key: &DataKey) -> Vec<u8> {
        let mut out = Vec::new();
        key.seal(b"here", &[b"a", b"b"], &mut out).unwrap();
        out
    }

    #[test]
    fn a_ciphertext_is_valid_only_unchanged_and_with_its_associated_data() {
        let key = DataKey::ephemeral().unwrap();
        let whole = sealed(&key);
        assert_eq!(whole.len(), 2 + SEALED_OVERHEAD_BYTES);
        assert_eq!(key.open(b"here", &whole).unwrap(), b"ab");
        assert!(key.open(b"there", &whole).is_err());
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            assert!(key.open(b"here", &changed).is_err());
            assert!(key.open(b"here", &whole[..at]).is_err());
        }
    }

    #[test]
    fn copies_of_a_key_and_exhausted_counters_repeat_no_nonce() {
        let copies = [0, 1].map(|_| DataKey::new(KeyId(1), Secret::default()));
        let (mut headers, mut salts) = (BTreeSet::new(), BTreeSet::new());
        for key in copies.iter().cycle().take(6) {
            for one in [sealed(key), sealed(key)] {
                assert_eq!(copies[0].open(b"here", &one).unwrap(), b"ab");
                assert!(headers.insert(one[..HEADER_BYTES].to_vec()));
                salts.insert(one[4..16].to_vec());
            }
            key.next_nonce(COUNTER_MAX * BYTES_PER_COUNT).unwrap();
        }
        assert_eq!(salts.len(), 6);
    }
}
