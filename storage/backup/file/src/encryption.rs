//! Encrypts objects in chunks with AES-256-GCM: the construction STREAM of Hoang, Reyhanitabar,
//! Rogaway and Vizár (2015). Chunks cannot be changed, moved or cut off. Each object has a key of its
//! own that depends on its name, so that it cannot take the place of another one either.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::{hkdf, hmac, rand};
use std::path::{Path, PathBuf};
use std::{fmt, io};
use zeroize::Zeroizing;

const MAGIC: &[u8; 8] = b"HFCRYPT2";
const SALT_BYTES: usize = 32;
/// What precedes the chunks: the magic number, the id of the key, and a salt.
pub const HEADER_BYTES: usize = MAGIC.len() + size_of::<KeyId>() + SALT_BYTES;
/// The plaintext of each chunk but the last.
pub const CHUNK_BYTES: usize = 1 << 20;
/// What encryption adds to a chunk.
pub const TAG_BYTES: usize = 16;

/// Why a backup key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The file is unreadable or invalid.
    #[error("--backup-key-file {}: {reason}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// An object needs another key.
    #[error("it is encrypted with the backup key {0}: give --backup-key-file with that key")]
    Missing(KeyId),
    /// An object has no header. It is refused, because it could be forged without the key.
    #[error("it is not encrypted, but --backup-key-file is given")]
    NotEncrypted,
    /// The cryptographic library failed.
    #[error("cannot derive a key: {0}")]
    Derivation(io::Error),
}

/// Names a backup key, and reveals nothing about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub u64);

impl KeyId {
    /// The key that an object needs, from its first bytes. `None` if it is not encrypted.
    pub fn of_object(start: &[u8]) -> Option<KeyId> {
        let fields = start.get(..HEADER_BYTES)?.strip_prefix(MAGIC)?;
        Some(KeyId(u64::from_be_bytes(*fields.first_chunk()?)))
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:016x}", self.0)
    }
}

struct Key(Zeroizing<[u8; 32]>);

impl Key {
    fn parse(digits: &str) -> Option<Key> {
        let mut key = Zeroizing::new([0; 32]);
        hex::decode_to_slice(digits, key.as_mut_slice()).ok()?;
        Some(Key(key))
    }

    fn id(&self) -> KeyId {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0[..]), b"key id");
        KeyId(u64::from_be_bytes(
            tag.as_ref().first_chunk().copied().unwrap_or_default(),
        ))
    }

    fn cipher(&self, name: &str, salt: &[u8]) -> io::Result<Cipher> {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&self.0[..]);
        let info = [&MAGIC[..], name.as_bytes()];
        let key = secret
            .expand(&info, &AES_256_GCM)
            .map_err(io::Error::other)?;
        Ok(Cipher {
            key: LessSafeKey::new(UnboundKey::from(key)),
            chunks: 0,
        })
    }
}

/// The keys in `--backup-key-file`, one a line. The first one encrypts, and all decrypt.
pub struct KeySet {
    first: Key,
    others: Vec<Key>,
}

impl KeySet {
    /// Reads a file of keys.
    ///
    /// # Errors
    /// [`KeyError::File`].
    pub fn read(path: &Path) -> Result<KeySet, KeyError> {
        const EXPECTED: &str =
            "expected lines of 64 hexadecimal digits, as from `openssl rand -hex 32`";
        let invalid = |reason: String| KeyError::File {
            path: path.to_owned(),
            reason,
        };
        let text = std::fs::read_to_string(path).map_err(|error| invalid(error.to_string()))?;
        KeySet::parse(&Zeroizing::new(text)).ok_or_else(|| invalid(EXPECTED.to_owned()))
    }

    /// `None` unless `text` has one or more keys, and nothing else.
    pub fn parse(text: &str) -> Option<KeySet> {
        let mut keys = text.split_ascii_whitespace().map(Key::parse);
        Some(KeySet {
            first: keys.next()??,
            others: keys.collect::<Option<_>>()?,
        })
    }

    /// The key that encrypts.
    pub fn id(&self) -> KeyId {
        self.first.id()
    }

    /// The header and the cipher of a new object.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn seal(&self, name: &str) -> io::Result<(Vec<u8>, Cipher)> {
        let mut salt = [0; SALT_BYTES];
        rand::fill(&mut salt).map_err(io::Error::other)?;
        let header = [&MAGIC[..], &self.id().0.to_be_bytes(), &salt].concat();
        Ok((header, self.first.cipher(name, &salt)?))
    }

    /// The cipher of an object, from its first bytes.
    ///
    /// # Errors
    /// The object is not encrypted with one of these keys.
    pub fn open(&self, name: &str, start: &[u8]) -> Result<Cipher, KeyError> {
        let id = KeyId::of_object(start).ok_or(KeyError::NotEncrypted)?;
        let mut keys = std::iter::once(&self.first).chain(&self.others);
        let key = keys
            .find(|key| key.id() == id)
            .ok_or(KeyError::Missing(id))?;
        key.cipher(name, &start[HEADER_BYTES - SALT_BYTES..HEADER_BYTES])
            .map_err(KeyError::Derivation)
    }
}

/// Encrypts or decrypts the chunks of one object, in order.
pub struct Cipher {
    key: LessSafeKey,
    chunks: u64,
}

impl Cipher {
    fn nonce(&mut self, is_last: bool) -> Nonce {
        let mut nonce = [0; 12];
        nonce[3..11].copy_from_slice(&self.chunks.to_be_bytes());
        nonce[11] = is_last.into();
        self.chunks += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    /// Encrypts a chunk in place, and appends its tag.
    ///
    /// # Errors
    /// The cryptographic library failed.
    pub fn encrypt(&mut self, chunk: &mut Vec<u8>, is_last: bool) -> io::Result<()> {
        let nonce = self.nonce(is_last);
        (self
            .key
            .seal_in_place_append_tag(nonce, Aad::empty(), chunk))
        .map_err(io::Error::other)
    }

    /// `None` if the chunk is not authentic.
    pub fn decrypt<'a>(&mut self, chunk: &'a mut [u8], is_last: bool) -> Option<&'a [u8]> {
        let nonce = self.nonce(is_last);
        Some(self.key.open_in_place(nonce, Aad::empty(), chunk).ok()?)
    }
}
