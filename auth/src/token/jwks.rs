//! Key sets of external issuers (RFC 7517): files with public keys.
//!
//! Each key is bound to one algorithm. Keys that cannot verify tokens here are skipped and
//! reported: encryption keys, and unsupported key types or algorithms. The whole file is refused if
//! it contains a secret, a private key, a weak or damaged key, or a key without a usable ID. The
//! operator then sees the problem at once, not at the first failed login.

use super::{Algorithm, KeyError, algorithm::Family, key::Key};
use jsonwebtoken::{
    DecodingKey, DecodingKeyKind,
    jwk::{AlgorithmParameters, Jwk, JwkSet, KeyOperations, PublicKeyUse},
};
use serde::{Deserialize, de::IgnoredAny};
use std::{collections::BTreeMap, fmt, sync::Arc};

/// Maximum size of a file in bytes.
pub const MAX_BYTES: usize = 256 * 1024;

/// Maximum keys in a file, including skipped ones.
pub const MAX_KEYS: usize = 64;

/// Maximum length of a key ID in bytes.
const MAX_KEY_ID_BYTES: usize = 256;

/// The keys of one issuer.
#[derive(Clone)]
pub struct KeySet {
    keys: BTreeMap<Arc<str>, Key>,
    ignored: Vec<Ignored>,
}

/// A key that was skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ignored {
    /// Index in the file, starting at 0.
    pub index: usize,
    /// The reason.
    pub reason: &'static str,
}

/// Why a file was refused. Keys are identified by their index in the file, starting at 0. Contains
/// no key material.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwksError {
    /// Larger than [`MAX_BYTES`].
    #[error("the key set is longer than 256 KiB")]
    TooLong,
    /// Not JSON, or not a key set as in RFC 7517.
    #[error("the file is not a JSON key set (an object with a list \"keys\")")]
    Malformed,
    /// More than [`MAX_KEYS`] keys.
    #[error("the key set has more than 64 keys")]
    TooManyKeys,
    /// A symmetric key: with it, any verifier could also issue tokens.
    #[error("key {0} is symmetric; an issuer's key set has public keys only")]
    Symmetric(usize),
    /// A private key.
    #[error(
        "key {0} includes its private key, which must be considered compromised: replace the key, and leave only public keys in the file"
    )]
    Private(usize),
    /// A key without a usable `kid`, which no token could refer to.
    #[error("key {0} has no kid, or one of more than 256 bytes")]
    KeyId(usize),
    /// Two keys have the same `kid`.
    #[error("key {0} has the kid of an earlier one")]
    DuplicateKeyId(usize),
    /// The key's type does not match its `alg`.
    #[error("key {0} is not of the kind that its alg needs")]
    Algorithm(usize),
    /// A damaged or weak key.
    #[error("key {0}: {1}")]
    Key(usize, KeyError),
    /// No key can verify tokens.
    #[error("the key set has no key to verify tokens with")]
    Empty,
}

/// Parses a key set.
///
/// # Errors
/// [`JwksError`] for any invalid input. Never panics.
pub fn parse(bytes: &[u8]) -> Result<KeySet, JwksError> {
    if bytes.len() > MAX_BYTES {
        return Err(JwksError::TooLong);
    }
    let file: File = serde_json::from_slice(bytes).map_err(|_| JwksError::Malformed)?;
    if file.keys.len() > MAX_KEYS {
        return Err(JwksError::TooManyKeys);
    }
    let parsed: JwkSet = serde_json::from_slice(bytes).map_err(|_| JwksError::Malformed)?;
    let mut set = KeySet {
        keys: BTreeMap::new(),
        ignored: Vec::new(),
    };
    for (index, (kind, jwk)) in file.keys.iter().zip(&parsed.keys).enumerate() {
        match kind.read(jwk, index)? {
            Ok(key) => {
                if set.keys.insert(key.id().clone(), key).is_some() {
                    return Err(JwksError::DuplicateKeyId(index));
                }
            }
            Err(reason) => set.ignored.push(Ignored { index, reason }),
        }
    }
    if set.keys.is_empty() {
        return Err(JwksError::Empty);
    }
    Ok(set)
}

impl KeySet {
    /// Number of usable keys, at least one.
    #[allow(clippy::len_without_is_empty, reason = "an empty set cannot be made")]
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Keys that were skipped, for the server's log.
    pub fn ignored(&self) -> &[Ignored] {
        &self.ignored
    }

    /// The IDs of the usable keys.
    pub fn ids(&self) -> impl Iterator<Item = &Arc<str>> {
        self.keys.keys()
    }

    /// Whether both sets have one key under this ID.
    pub fn shares(&self, other: &KeySet, id: &str) -> bool {
        self.find(id)
            .zip(other.find(id))
            .is_some_and(|(own, other)| own.is_same(other))
    }

    pub(super) fn find(&self, id: &str) -> Option<&Key> {
        self.keys.get(id)
    }
}

impl fmt::Debug for KeySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.keys.keys()).finish()
    }
}

#[derive(Deserialize)]
struct File {
    keys: Vec<KeyKind>,
}

/// What [`Jwk`] does not show. It drops private parts silently, and takes a damaged key for one of
/// an unknown type.
#[derive(Deserialize)]
struct KeyKind {
    kty: String,
    crv: Option<String>,
    /// The private key, for any key type.
    d: Option<IgnoredAny>,
    /// A symmetric key.
    k: Option<IgnoredAny>,
}

impl KeyKind {
    /// Returns the key, or the reason why it is skipped.
    fn read(&self, jwk: &Jwk, index: usize) -> Result<Result<Key, &'static str>, JwksError> {
        if self.kty == "oct" || self.k.is_some() {
            return Err(JwksError::Symmetric(index));
        }
        if self.d.is_some() {
            return Err(JwksError::Private(index));
        }
        let purpose = jwk.common.public_key_use.as_ref();
        if purpose.is_some_and(|purpose| *purpose != PublicKeyUse::Signature) {
            return Ok(Err("its use is not sig"));
        }
        let operations = jwk.common.key_operations.as_ref();
        if operations.is_some_and(|all| !all.contains(&KeyOperations::Verify)) {
            return Ok(Err("verify is not among its key_ops"));
        }
        let natural = match (self.kty.as_str(), self.crv.as_deref()) {
            ("RSA", _) => Algorithm::Rs256,
            ("EC", Some("P-256")) => Algorithm::Es256,
            ("EC", Some("P-384")) => Algorithm::Es384,
            ("OKP", Some("Ed25519")) => Algorithm::EdDsa,
            _ => return Ok(Err("keys of its kty and crv are not supported")),
        };
        let name = jwk.common.key_algorithm.map(|name| name.to_string());
        let algorithm = match name.as_deref().map(Algorithm::from_name) {
            None => natural,
            Some(Err(_)) => return Ok(Err("its alg is not supported")),
            Some(Ok(named)) if named == natural => named,
            // Only RSA keys can be used with several algorithms.
            Some(Ok(named)) if natural.family() == Family::Rsa && named.family() == Family::Rsa => {
                named
            }
            Some(Ok(_)) => return Err(JwksError::Algorithm(index)),
        };
        let id = jwk.common.key_id.as_deref();
        let id = id
            .filter(|id| (1..=MAX_KEY_ID_BYTES).contains(&id.len()))
            .ok_or(JwksError::KeyId(index))?;
        let key = public_key(jwk, algorithm, id);
        key.map(Ok).map_err(|error| JwksError::Key(index, error))
    }
}

fn public_key(jwk: &Jwk, algorithm: Algorithm, id: &str) -> Result<Key, KeyError> {
    let invalid = KeyError::Invalid(algorithm);
    let decoded = DecodingKey::from_jwk(jwk).map_err(|_| invalid)?;
    let bytes = match decoded.kind() {
        DecodingKeyKind::RsaModulusExponent { n, e } => return Key::rsa(algorithm, n, e, id),
        DecodingKeyKind::SecretOrDer(bytes) => bytes,
    };
    let has_valid_length = match &jwk.algorithm {
        AlgorithmParameters::EllipticCurve(point) => point.x.len() == point.y.len(),
        // Ed25519. Key files may have longer encodings, but a key set may not.
        _ => bytes.len() == 32,
    };
    if !has_valid_length {
        return Err(invalid);
    }
    Key::public(algorithm, bytes, Some(id))
}
