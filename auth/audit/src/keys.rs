//! The node's audit key. It signs checkpoints; a secret derived from it hashes keys in records.

use std::{
    fmt,
    fs::{File, OpenOptions},
    io::{self, Read},
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
};

use aws_lc_rs::{
    digest, hmac,
    signature::{self, Ed25519KeyPair, KeyPair, UnparsedPublicKey},
};

use crate::{hex, sink::private_file};

/// The node's audit key. `Debug` shows only its ID.
#[derive(Clone)]
pub struct NodeKey(Arc<Pair>);

struct Pair {
    signing: Ed25519KeyPair,
    hashing: hmac::Key,
    public: PublicKey,
}

impl NodeKey {
    /// Creates the key pair from a secret seed.
    ///
    /// # Errors
    ///
    /// The cryptography library rejects the seed. This does not happen for seeds of 32 bytes.
    pub fn from_seed(seed: [u8; 32]) -> Result<Self, KeyError> {
        let signing = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| KeyError::Unusable)?;
        let public: [u8; 32] = signing
            .public_key()
            .as_ref()
            .try_into()
            .map_err(|_| KeyError::Unusable)?;
        // A separate derived secret, so that hashed keys reveal nothing about the signing key.
        let seed_key = hmac::Key::new(hmac::HMAC_SHA256, &seed);
        let secret = hmac::sign(&seed_key, b"holdfast audit: hashed keys");
        Ok(Self(Arc::new(Pair {
            signing,
            hashing: hmac::Key::new(hmac::HMAC_SHA256, secret.as_ref()),
            public: PublicKey(public),
        })))
    }

    /// The public half, for [`crate::read::VerifyOptions::trusted`].
    pub fn public(&self) -> PublicKey {
        self.0.public
    }

    pub(crate) fn hashing(&self) -> &hmac::Key {
        &self.0.hashing
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Vec<u8> {
        self.0.signing.sign(message).as_ref().to_vec()
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeKey({})", self.0.public.kid())
    }
}

/// The public half of a node's audit key (Ed25519). Its text form is 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PublicKey(pub(crate) [u8; 32]);

impl PublicKey {
    /// ID of the key: the first eight bytes of its SHA-256.
    pub fn kid(&self) -> String {
        let digest = digest::digest(&digest::SHA256, &self.0);
        hex::encode(&digest.as_ref()[..8])
    }

    pub(crate) fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&signature::ED25519, &self.0)
            .verify(message, signature)
            .is_ok()
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKey({self})")
    }
}

impl FromStr for PublicKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        hex::parse(text).map(Self).ok_or(KeyError::PublicKey)
    }
}

/// Reads the node's key from `path`. If the file does not exist, creates it (mode 0600) with
/// `seed`, which must be random.
///
/// # Errors
///
/// The file cannot be read or created, is not a regular file of this user with mode 0600, or does
/// not contain a key.
pub fn load_or_create(path: &Path, seed: [u8; 32]) -> Result<NodeKey, KeyError> {
    let failed = |source| KeyError::File {
        path: path.to_owned(),
        source,
    };
    match private_file::open(path, OpenOptions::new().read(true)) {
        Ok(file) => {
            let mode = private_file::mode(&file).map_err(failed)?;
            if mode & 0o077 != 0 {
                let path = path.to_owned();
                return Err(KeyError::Permissions { path, mode });
            }
            NodeKey::from_seed(read(file).map_err(failed)?)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            create(path, &seed).map_err(failed)?;
            NodeKey::from_seed(seed)
        }
        Err(error) => Err(failed(error)),
    }
}

/// Reads 64 hexadecimal digits and a newline.
fn read(file: File) -> io::Result<[u8; 32]> {
    let mut text = String::new();
    file.take(100).read_to_string(&mut text)?;
    let digits = text.strip_suffix('\n').unwrap_or(&text);
    hex::parse(digits).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "expected 64 hexadecimal digits and nothing else",
        )
    })
}

/// Creates the file atomically: after a crash, a partial key would prevent the next start.
fn create(path: &Path, seed: &[u8; 32]) -> io::Result<()> {
    let text = hex::encode(seed) + "\n";
    let temporary = path.with_added_extension("new");
    holdfast_files::replace(path, &temporary, text.as_bytes(), 0o600)
}

/// Why the key cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The file cannot be read or created.
    #[error("audit key {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What failed.
        source: io::Error,
    },
    /// Other users can read the key.
    #[error("audit key {} is open to others (mode {mode:03o}, expected 600)", path.display())]
    Permissions {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// The seed cannot be used as a key.
    #[error("the audit key's seed cannot be used")]
    Unusable,
    /// The text is not a public key.
    #[error("expected a public audit key of 64 lower-case hexadecimal digits")]
    PublicKey,
}
