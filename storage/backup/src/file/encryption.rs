//! Encrypts objects in chunks with AES-256-GCM: the construction STREAM of Hoang, Reyhanitabar,
//! Rogaway and Vizár (2015). Chunks cannot be changed, moved or cut off. Each object has a key of
//! its own that depends on its name, so that it cannot take the place of another one either.

pub use crate::file::key_service::ServiceError;
use crate::file::key_service::{KeyService, describe};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::{hkdf, hmac, rand};
use holdfast_config::KeySource;
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};
use zeroize::Zeroizing;

const MAGIC: &[u8; 8] = b"HFCRYPT2";
/// The magic number of an object whose key a service has wrapped. Its header continues with `length
/// u16 BE | envelope`.
const WRAPPED_MAGIC: &[u8; 8] = b"HFCRYPTW";
const SALT_BYTES: usize = 32;
/// What every header has: the magic number, the id of the key, and a salt.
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
    /// An object needs a key service.
    #[error("it is encrypted with the backup key {0}: give --backup-key with that key service")]
    MissingService(String),
    /// The key service failed.
    #[error(transparent)]
    Service(#[from] ServiceError),
    /// A source has an invalid form.
    #[error("--backup-key: {0}")]
    Source(String),
    /// The archive would reveal what the data directory hides.
    #[error(
        "the data directory is encrypted, so --backup-url needs --backup-key or --backup-key-file"
    )]
    Required,
    /// An object has no header. It is refused, because it could be forged without the key.
    #[error("it is not encrypted, but --backup-key-file is given")]
    NotEncrypted,
    /// The cryptographic library failed.
    #[error("cannot derive a key: {0}")]
    Derivation(io::Error),
}

/// Names a backup key, and reveals nothing about it. Wrapped keys have the id of the service's key
/// and its version, so it is the same on all members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub u64);

impl KeyId {
    fn of_envelope(envelope: &[u8]) -> KeyId {
        let first = Sha256::digest(describe(envelope)).first_chunk().copied();
        KeyId(u64::from_be_bytes(first.unwrap_or_default()))
    }
}

/// What precedes the chunks of an object. `Display` names its key.
#[derive(Clone, Debug)]
pub struct Header {
    /// The key that the object needs.
    pub id: KeyId,
    /// The whole header.
    pub bytes: Vec<u8>,
}

impl Header {
    /// Parses the first bytes of an object. `None` if the object is not encrypted.
    pub fn parse(start: &[u8]) -> Option<Header> {
        let (fixed, rest) = start.split_at_checked(HEADER_BYTES)?;
        let (fields, more) = match fixed.strip_prefix(WRAPPED_MAGIC) {
            Some(fields) => (
                fields,
                2 + usize::from(u16::from_be_bytes(*rest.first_chunk()?)),
            ),
            None => (fixed.strip_prefix(MAGIC)?, 0),
        };
        Some(Header {
            id: KeyId(u64::from_be_bytes(*fields.first_chunk()?)),
            bytes: start.get(..HEADER_BYTES + more)?.to_vec(),
        })
    }

    /// The wrapped key, unless the key is from a file.
    pub fn envelope(&self) -> Option<&[u8]> {
        self.bytes.get(HEADER_BYTES + 2..)
    }

    /// The error for a reader without the key.
    pub fn missing_key(&self) -> KeyError {
        match self.envelope() {
            Some(_) => KeyError::MissingService(self.to_string()),
            None => KeyError::Missing(self.id),
        }
    }
}

impl fmt::Display for Header {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.envelope() {
            Some(envelope) => write!(formatter, "{} ({})", self.id, describe(envelope)),
            None => write!(formatter, "{}", self.id),
        }
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:016x}", self.0)
    }
}

#[derive(Clone)]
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

    fn for_object(&self, salt: &[u8]) -> ObjectKey {
        ObjectKey(hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&self.0[..]))
    }
}

/// The secret of one object, from which each of its pieces gets a key by its name.
pub(crate) struct ObjectKey(hkdf::Prk);

impl ObjectKey {
    pub(crate) fn cipher(&self, name: &str) -> io::Result<Cipher> {
        let info = [&MAGIC[..], name.as_bytes()];
        let key = self
            .0
            .expand(&info, &AES_256_GCM)
            .map_err(io::Error::other)?;
        Ok(Cipher {
            key: LessSafeKey::new(UnboundKey::from(key)),
            chunks: 0,
        })
    }
}

/// The keys of `--backup-key` and `--backup-key-file`. The first one encrypts, and all decrypt.
/// Clones share the keys that a service has wrapped.
#[derive(Clone)]
pub struct KeySet {
    files: Vec<PathBuf>,
    /// The keys in `files`. There is at least one, unless `is_wrapping`.
    keys: Vec<Key>,
    service: Option<Arc<KeyService>>,
    is_wrapping: bool,
}

impl KeySet {
    /// Reads the files among `sources`, but calls no service. `None` without sources.
    ///
    /// # Errors
    /// [`KeyError::File`].
    pub fn new(
        sources: &[KeySource],
        recovery_key_file: Option<PathBuf>,
    ) -> Result<Option<KeySet>, KeyError> {
        let Some(first) = sources.first() else {
            return Ok(None);
        };
        let is_file = |source: &KeySource| matches!(source, KeySource::File(_));
        let (files, services): (Vec<_>, Vec<_>) = sources.iter().cloned().partition(is_file);
        let unread = KeySet {
            files: files.iter().flat_map(KeySource::files).collect(),
            keys: Vec::new(),
            service: (!services.is_empty())
                .then(|| Arc::new(KeyService::new(&services, recovery_key_file))),
            is_wrapping: !is_file(first),
        };
        unread.reread().map(Some)
    }

    /// Like [`KeySet::new`], for the values of a command's `--backup-key` and `--backup-key-file`.
    ///
    /// # Errors
    /// [`KeyError::Source`] or [`KeyError::File`].
    pub fn of_flags(list: Option<&str>, file: Option<&str>) -> Result<Option<KeySet>, KeyError> {
        let sources = list
            .into_iter()
            .flat_map(|list| list.split(','))
            .map(str::parse::<KeySource>);
        let mut sources = sources
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| KeyError::Source(error.to_string()))?;
        sources.extend(file.map(|path| KeySource::File(path.into())));
        KeySet::new(&sources, None)
    }

    /// A copy with the present contents of the files.
    ///
    /// # Errors
    /// [`KeyError::File`].
    pub fn reread(&self) -> Result<KeySet, KeyError> {
        let mut keys = Vec::new();
        for path in &self.files {
            keys.extend(KeySet::read(path)?.keys);
        }
        Ok(KeySet {
            keys,
            ..self.clone()
        })
    }

    fn read(path: &Path) -> Result<KeySet, KeyError> {
        const KEY_FILE_BYTES_MAX: u64 = 1 << 20;
        const EXPECTED: &str =
            "expected lines of 64 hexadecimal digits, as from `openssl rand -hex 32`";
        let invalid = |reason: String| KeyError::File {
            path: path.to_owned(),
            reason,
        };
        let text = holdfast_runtime::input::read_text(path, KEY_FILE_BYTES_MAX);
        let text = text.map_err(|error| invalid(error.to_string()))?;
        KeySet::parse(&Zeroizing::new(text)).ok_or_else(|| invalid(EXPECTED.to_owned()))
    }

    /// `None` unless `text` has one or more keys, and nothing else.
    pub fn parse(text: &str) -> Option<KeySet> {
        let keys: Vec<Key> = text
            .split_ascii_whitespace()
            .map(Key::parse)
            .collect::<Option<_>>()?;
        (!keys.is_empty()).then_some(KeySet {
            files: Vec::new(),
            keys,
            service: None,
            is_wrapping: false,
        })
    }

    /// Whether a service wraps the key that encrypts.
    pub fn is_wrapping(&self) -> bool {
        self.is_wrapping
    }

    fn wrapping_service(&self) -> Option<&KeyService> {
        self.service.as_deref().filter(|_| self.is_wrapping)
    }

    /// Waits until the service has wrapped the key that encrypts with its newest version.
    ///
    /// # Errors
    /// After a transient one, the previous key still encrypts.
    pub fn refresh(&self) -> Result<(), ServiceError> {
        self.wrapping_service().map_or(Ok(()), KeyService::refresh)
    }

    /// The key that encrypts. Never waits for a service.
    ///
    /// # Errors
    /// Why [`KeySet::refresh`] has found no key.
    pub fn id(&self) -> Result<KeyId, KeyError> {
        Ok(match self.wrapping_service() {
            Some(service) => KeyId::of_envelope(&service.current()?.envelope),
            None => self.keys[0].id(),
        })
    }

    /// The header and the cipher of a new object. Never waits for a service.
    ///
    /// # Errors
    /// As for [`KeySet::id`], or the system has no random numbers.
    pub fn seal(&self, name: &str) -> io::Result<(Vec<u8>, Cipher)> {
        let (header, key) = self.new_object_key()?;
        Ok((header, key.cipher(name)?))
    }

    /// Like [`KeySet::seal`], for an object with several pieces.
    pub(crate) fn new_object_key(&self) -> io::Result<(Vec<u8>, ObjectKey)> {
        let mut salt = [0; SALT_BYTES];
        rand::fill(&mut salt).map_err(io::Error::other)?;
        let Some(service) = self.wrapping_service() else {
            let header = [&MAGIC[..], &self.keys[0].id().0.to_be_bytes(), &salt].concat();
            return Ok((header, self.keys[0].for_object(&salt)));
        };
        let key = service.current().map_err(io::Error::other)?;
        let id = KeyId::of_envelope(&key.envelope).0.to_be_bytes();
        let length = (key.envelope.len() as u16).to_be_bytes();
        let header = [&WRAPPED_MAGIC[..], &id, &salt, &length, &key.envelope[..]].concat();
        // With the whole header as the salt, damage to the copy for the recovery key is noticed.
        let key = Key(key.secret).for_object(&header);
        Ok((header, key))
    }

    /// The cipher of an object, from its first bytes. May wait for a service.
    ///
    /// # Errors
    /// The object is not encrypted with one of these keys, or the service failed.
    pub fn open(&self, name: &str, start: &[u8]) -> Result<Cipher, KeyError> {
        let header = Header::parse(start).ok_or(KeyError::NotEncrypted)?;
        self.object_key(&header)?
            .cipher(name)
            .map_err(KeyError::Derivation)
    }

    /// Like [`KeySet::open`], for an object with several pieces.
    pub(crate) fn object_key(&self, header: &Header) -> Result<ObjectKey, KeyError> {
        let of_file = self.keys.iter().find(|key| key.id() == header.id);
        match (header.envelope(), &self.service, of_file) {
            (Some(envelope), Some(service), _) => {
                Ok(Key(service.unwrap_key(envelope)?).for_object(&header.bytes))
            }
            (None, _, Some(key)) => Ok(key.for_object(&header.bytes[HEADER_BYTES - SALT_BYTES..])),
            _ => Err(header.missing_key()),
        }
    }
}

/// Encrypts or decrypts the chunks of one object, in order.
pub struct Cipher {
    key: LessSafeKey,
    chunks: u64,
}

impl Cipher {
    fn nonce(number: u64, is_last: bool) -> Nonce {
        let mut nonce = [0; 12];
        nonce[3..11].copy_from_slice(&number.to_be_bytes());
        nonce[11] = is_last.into();
        Nonce::assume_unique_for_key(nonce)
    }

    /// Encrypts a chunk in place, and appends its tag.
    ///
    /// # Errors
    /// The cryptographic library failed.
    pub fn encrypt(&mut self, chunk: &mut Vec<u8>, is_last: bool) -> io::Result<()> {
        let nonce = Cipher::nonce(self.chunks, is_last);
        self.chunks += 1;
        (self
            .key
            .seal_in_place_append_tag(nonce, Aad::empty(), chunk))
        .map_err(io::Error::other)
    }

    /// `None` if the chunk is not authentic.
    pub fn decrypt<'a>(&mut self, chunk: &'a mut [u8], is_last: bool) -> Option<&'a [u8]> {
        self.chunks += 1;
        self.decrypt_at(self.chunks - 1, chunk, is_last)
    }

    /// Like [`Cipher::decrypt`], for the chunk that follows `number` others.
    pub(crate) fn decrypt_at<'a>(
        &self,
        number: u64,
        chunk: &'a mut [u8],
        is_last: bool,
    ) -> Option<&'a [u8]> {
        let nonce = Cipher::nonce(number, is_last);
        Some(self.key.open_in_place(nonce, Aad::empty(), chunk).ok()?)
    }
}
