//! Key sets of issuers (RFC 7517).
//!
//! Each key is bound to one algorithm. Entries that cannot verify tokens here are skipped and
//! reported (section 5). Refusing the whole set would keep the previous one in use, with the keys
//! that the issuer has withdrawn.

use super::{
    Algorithm, KeyError, KeyIdentity, TokenError, algorithm::KeyFamily, key::Key,
    parsed::ParsedToken,
};
use jsonwebtoken::{
    DecodingKey, DecodingKeyKind,
    jwk::{AlgorithmParameters, Jwk, KeyOperations, PublicKeyUse},
};
use serde::Deserialize;
use serde_json::Value;
use std::fmt;

/// Maximum size of a set in bytes.
pub const MAX_BYTES: usize = 256 * 1024;

/// Maximum usable keys of a set, and maximum skipped entries that are reported.
pub const MAX_KEYS: usize = 64;

/// Maximum length of a key ID in bytes.
const MAX_KEY_ID_BYTES: usize = 256;

/// Maximum signature checks for a token whose `kid` is missing or ambiguous. Any client can cause
/// them. A rotation needs three: the previous, the present and the next key.
const MAX_TRIED_KEYS: usize = 4;

/// The usable keys of one issuer.
#[derive(Clone, Default)]
pub struct KeySet {
    keys: Vec<Key>,
    ignored: Vec<Ignored>,
}

/// An entry that was skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("key {index}: {reason}")]
pub struct Ignored {
    /// Index in the set, starting at 0.
    pub index: usize,
    /// The reason.
    pub reason: EntryError,
}

/// Why an entry is unusable. Contains no key material.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// With a private or symmetric key, any reader of the set could issue tokens.
    #[error(
        "it is private or symmetric, and must be considered compromised: replace it, and list only public keys"
    )]
    Secret,
    /// Not a key as in RFC 7517.
    #[error("it is not a JSON web key")]
    Malformed,
    /// It has another purpose, type or algorithm.
    #[error("{0}")]
    Unsupported(&'static str),
    /// Its `kid` is too long.
    #[error("its kid has more than {MAX_KEY_ID_BYTES} bytes")]
    KeyId,
    /// Its type does not match its `alg`.
    #[error("it is not of the kind that its alg needs")]
    Algorithm,
    /// It is damaged or weak.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// See [`MAX_KEYS`].
    #[error("only the first {MAX_KEYS} usable keys count")]
    TooMany,
}

/// Why a whole set was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwksError {
    /// Larger than [`MAX_BYTES`].
    #[error("the key set is longer than 256 KiB")]
    TooLong,
    /// Not JSON, or not a key set as in RFC 7517.
    #[error("expected a JSON key set (an object with a list \"keys\")")]
    Malformed,
    /// More than [`MAX_KEYS`] entries.
    #[error("the key set has more than 64 keys")]
    TooManyKeys,
    /// An entry is a secret key, or no entry is usable. Has the first such entry.
    #[error(transparent)]
    Entry(Ignored),
    /// It has no entries.
    #[error("the key set has no key to verify tokens with")]
    Empty,
}

/// Parses a key set that an administrator supplies. This is stricter than [`parse_update`], because
/// the administrator can correct the set at once.
///
/// # Errors
/// As for [`parse_update`]. Also if the set has a secret, too many entries, or no usable key.
pub fn parse(bytes: &[u8]) -> Result<KeySet, JwksError> {
    let entries = entries(bytes)?;
    if entries.len() > MAX_KEYS {
        return Err(JwksError::TooManyKeys);
    }
    let set = KeySet::of(&entries);
    match set
        .ignored
        .iter()
        .find(|entry| set.is_empty() || entry.reason == EntryError::Secret)
    {
        Some(entry) => Err(JwksError::Entry(*entry)),
        None if set.is_empty() => Err(JwksError::Empty),
        None => Ok(set),
    }
}

/// Parses a key set that replaces the keys in use. Unusable entries are skipped, so the result may
/// be empty.
///
/// # Errors
/// [`JwksError::TooLong`], [`JwksError::Malformed`].
pub fn parse_update(bytes: &[u8]) -> Result<KeySet, JwksError> {
    Ok(KeySet::of(&entries(bytes)?))
}

fn entries(bytes: &[u8]) -> Result<Vec<Value>, JwksError> {
    #[derive(Deserialize)]
    struct File {
        keys: Value,
    }
    if bytes.len() > MAX_BYTES {
        return Err(JwksError::TooLong);
    }
    match serde_json::from_slice(bytes).map(|file: File| file.keys) {
        Ok(Value::Array(entries)) => Ok(entries),
        // Go writes an empty list this way.
        Ok(Value::Null) => Ok(Vec::new()),
        _ => Err(JwksError::Malformed),
    }
}

impl KeySet {
    fn of(entries: &[Value]) -> KeySet {
        let mut set = KeySet::default();
        for (index, entry) in entries.iter().enumerate() {
            let key = match set.len() {
                MAX_KEYS => Err(EntryError::TooMany),
                _ => read_entry(entry),
            };
            match key {
                Ok(key) if !set.contains(&key.identity()) => set.keys.push(key),
                Err(reason) if set.ignored.len() < MAX_KEYS => {
                    set.ignored.push(Ignored { index, reason })
                }
                _ => {}
            }
        }
        set
    }

    /// Number of usable keys.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether no key is usable.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Entries that were skipped, for the server's log.
    pub fn ignored(&self) -> &[Ignored] {
        &self.ignored
    }

    /// The usable keys.
    pub fn identities(&self) -> impl Iterator<Item = KeyIdentity> {
        self.keys.iter().map(Key::identity)
    }

    fn contains(&self, key: &KeyIdentity) -> bool {
        self.identities().any(|identity| identity == *key)
    }

    /// Checks a token's signature and audience, and returns the key that has signed it.
    pub(super) fn check(
        &self,
        parsed: &ParsedToken<'_>,
        audience: &str,
    ) -> Result<KeyIdentity, TokenError> {
        let id = parsed.key_id();
        let candidates = self
            .keys
            .iter()
            .filter(|key| id.is_none_or(|id| **key.id() == *id));
        let mut refusal = TokenError::UnknownKey;
        for key in candidates.take(MAX_TRIED_KEYS) {
            match key.check(parsed, audience) {
                Err(error @ (TokenError::Signature | TokenError::Algorithm)) => refusal = error,
                checked => return checked.map(|()| key.identity()),
            }
        }
        // Without a `kid`, a wrong signature only shows that none of the tried keys has signed.
        Err(id.map_or(TokenError::UnknownKey, |_| refusal))
    }
}

impl fmt::Debug for KeySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set()
            .entries(self.keys.iter().map(Key::id))
            .finish()
    }
}

/// Converts one entry of a key set into a key that is bound to one algorithm.
fn read_entry(entry: &Value) -> Result<Key, EntryError> {
    // `Jwk` drops private parts silently, and takes a damaged key for one of an unknown type.
    if entry["kty"] == "oct" || !entry["k"].is_null() || !entry["d"].is_null() {
        return Err(EntryError::Secret);
    }
    let kind = entry["kty"].as_str().ok_or(EntryError::Malformed)?;
    let jwk = Jwk::deserialize(entry).map_err(|_| EntryError::Malformed)?;
    let unsupported = |reason| Err(EntryError::Unsupported(reason));
    let purpose = jwk.common.public_key_use.as_ref();
    if purpose.is_some_and(|purpose| *purpose != PublicKeyUse::Signature) {
        return unsupported("its use is not sig");
    }
    let operations = jwk.common.key_operations.as_ref();
    if operations.is_some_and(|all| !all.contains(&KeyOperations::Verify)) {
        return unsupported("verify is not among its key_ops");
    }
    // The key's type implies an algorithm. An explicit `alg` must fit that type.
    let implied = match (kind, entry["crv"].as_str()) {
        ("RSA", _) => Algorithm::Rs256,
        ("EC", Some("P-256")) => Algorithm::Es256,
        ("EC", Some("P-384")) => Algorithm::Es384,
        ("OKP", Some("Ed25519")) => Algorithm::EdDsa,
        _ => return unsupported("keys of its kty and crv are not supported"),
    };
    let name = jwk.common.key_algorithm.map(|name| name.to_string());
    let algorithm = match name.as_deref().map(Algorithm::from_name) {
        None => implied,
        Some(Err(_)) => return unsupported("its alg is not supported"),
        Some(Ok(named)) if named == implied => named,
        // Only RSA keys can be used with several algorithms.
        Some(Ok(named))
            if implied.family() == KeyFamily::Rsa && named.family() == KeyFamily::Rsa =>
        {
            named
        }
        Some(Ok(_)) => return Err(EntryError::Algorithm),
    };
    let id = jwk.common.key_id.as_deref().unwrap_or_default();
    if id.len() > MAX_KEY_ID_BYTES {
        return Err(EntryError::KeyId);
    }
    Ok(public_key(&jwk, algorithm, id)?)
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
