//! Keys that verify signatures: public keys, and the secrets of HMAC algorithms.

use super::{Algorithm, AlgorithmError, TokenError, algorithm::KeyFamily, parsed::ParsedToken};
use aws_lc_rs::{
    digest,
    encoding::{AsDer, PublicKeyX509Der},
    hmac, rsa,
    signature::{ParsedPublicKey, RsaPublicKeyComponents},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use holdfast_runtime::input::pem::{self, PemError};
use jsonwebtoken::{DecodingKey, Validation, errors::ErrorKind};
use serde::de::IgnoredAny;
use std::{fmt, sync::Arc};
use zeroize::Zeroizing;

/// Minimum size of an RSA key in bits (RFC 7518, 3.3).
const MIN_RSA_BITS: usize = 2048;

/// Maximum size of an RSA key in bits that aws-lc accepts.
const MAX_RSA_BITS: usize = 8192;

/// Maximum size of a key file in bytes. An RSA key of 8,192 bits in PEM has less than 7 KiB.
const MAX_KEY_FILE_BYTES: usize = 64 * 1024;

/// Bytes of the digest in a key ID. 128 bits are unique in practice, and short enough for every
/// token.
const KEY_ID_BYTES: usize = 16;

/// Why a key cannot be used. Contains no key material.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The algorithm is not supported.
    #[error(transparent)]
    Algorithm(#[from] AlgorithmError),
    /// The file is too large.
    #[error("the key file is longer than 64 KiB")]
    TooLong,
    /// The file is not PEM.
    #[error("the key file is not PEM")]
    NotPem,
    /// The file does not contain exactly one key.
    #[error("the key file must hold exactly one {0}")]
    NotOneKey(&'static str),
    /// The key is encrypted, and its password cannot be entered.
    #[error("the private key is encrypted")]
    Encrypted,
    /// The key is damaged or has another type.
    #[error("the key is not a valid {0} key")]
    Invalid(Algorithm),
    /// The size of the RSA key is outside the limits.
    #[error("the RSA key has {0} bits; at least 2048 and at most 8192 are needed")]
    RsaBits(usize),
    /// The HMAC secret is shorter than the hash.
    #[error("the secret is too short: {0} needs at least {1} bytes")]
    ShortSecret(Algorithm, usize),
    /// The secret is a public key or a certificate, which is not secret.
    #[error("the secret is a public key or a certificate")]
    PublicSecret,
    /// The algorithm is symmetric and has no public keys.
    #[error("{0} has no public key")]
    NoPublicKey(Algorithm),
    /// Another key with the same ID and issuer exists.
    #[error("two different keys have the same id")]
    DuplicateKeyId,
    /// The limit on keys is exceeded.
    #[error("too many keys")]
    TooMany,
    /// The library failed to sign.
    #[error("the token could not be signed")]
    Signing,
}

/// A key, with its ID and the only algorithm it is used with.
#[derive(Clone)]
pub(super) struct Key {
    algorithm: Algorithm,
    id: Arc<str>,
    /// SHA-256 of the `SubjectPublicKeyInfo`; for a secret, an HMAC.
    digest: [u8; 32],
    material: Arc<DecodingKey>,
}

/// Identifies a key of an issuer, which may use one `kid` for several keys, or none.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyIdentity {
    id: Arc<str>,
    algorithm: &'static str,
    digest: [u8; 32],
}

impl Key {
    pub(super) fn identity(&self) -> KeyIdentity {
        KeyIdentity {
            id: self.id.clone(),
            algorithm: self.algorithm.name(),
            digest: self.digest,
        }
    }

    pub(super) fn id(&self) -> &Arc<str> {
        &self.id
    }

    pub(super) fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// Whether both keys verify the same tokens.
    pub(super) fn is_same(&self, other: &Key) -> bool {
        self.algorithm == other.algorithm && self.digest == other.digest
    }

    /// Creates a public key from DER (`SubjectPublicKeyInfo`, or PKCS#1 for RSA), from an
    /// uncompressed point, or from the raw bytes for Ed25519. Validates the key fully, so that
    /// errors occur now and not with the first token.
    ///
    /// `id` is the key's ID; without it, the ID is a digest of the key.
    pub(super) fn public(
        algorithm: Algorithm,
        bytes: &[u8],
        id: Option<&str>,
    ) -> Result<Key, KeyError> {
        let invalid = || KeyError::Invalid(algorithm);
        let verification = algorithm
            .verification()
            .ok_or(KeyError::NoPublicKey(algorithm))?;
        let parsed = ParsedPublicKey::new(verification, bytes).map_err(|_| invalid())?;
        let info: PublicKeyX509Der<'_> = parsed.as_der().map_err(|_| invalid())?;
        let material = match algorithm.family() {
            KeyFamily::Rsa => {
                let key = rsa::PublicKey::from_der(bytes).map_err(|_| invalid())?;
                let modulus = key.modulus().big_endian_without_leading_zero();
                let unused_bits = modulus.first().map_or(0, |byte| byte.leading_zeros());
                let bits = modulus.len() * 8 - unused_bits as usize;
                if !(MIN_RSA_BITS..=MAX_RSA_BITS).contains(&bits) {
                    return Err(KeyError::RsaBits(bits));
                }
                DecodingKey::from_rsa_der(key.as_ref())
            }
            KeyFamily::Ec => DecodingKey::from_ec_der(bytes),
            // The key is at the end (RFC 8410). The library parses it for every token, and 32 raw
            // bytes take half the time of DER.
            KeyFamily::Ed25519 => {
                let key = info.as_ref().last_chunk::<32>().ok_or_else(invalid)?;
                DecodingKey::from_ed_der(key)
            }
            KeyFamily::Hmac => return Err(KeyError::NoPublicKey(algorithm)),
        };
        let digest = digest_array(digest::digest(&digest::SHA256, info.as_ref()).as_ref());
        Ok(Key {
            algorithm,
            id: id.map_or_else(|| key_id(&digest), Arc::from),
            digest,
            material: Arc::new(material),
        })
    }

    /// Creates an RSA key from modulus and exponent, both big-endian.
    pub(super) fn rsa(algorithm: Algorithm, n: &[u8], e: &[u8], id: &str) -> Result<Key, KeyError> {
        // Some libraries write the sign byte of a big integer (RFC 7518, 6.3.1.1).
        let [n, e] =
            [n, e].map(|number| &number[number.iter().take_while(|byte| **byte == 0).count()..]);
        let info: PublicKeyX509Der<'_> = RsaPublicKeyComponents { n, e }
            .as_der()
            .map_err(|_| KeyError::Invalid(algorithm))?;
        Key::public(algorithm, info.as_ref(), Some(id))
    }

    /// Creates a key from the secret of an HMAC algorithm.
    pub(super) fn secret(algorithm: Algorithm, secret: &[u8]) -> Result<Key, KeyError> {
        let min_bytes = algorithm.min_secret_bytes();
        if !algorithm.is_symmetric() {
            return Err(KeyError::Invalid(algorithm));
        }
        if secret.len() > MAX_KEY_FILE_BYTES {
            return Err(KeyError::TooLong);
        }
        if secret.len() < min_bytes {
            return Err(KeyError::ShortSecret(algorithm, min_bytes));
        }
        // Prevents a known attack that uses a public key as the HMAC secret. An operator could
        // cause it by changing only `sign-method`.
        let text = String::from_utf8_lossy(secret);
        if ["PUBLIC KEY-----", "CERTIFICATE-----"]
            .iter()
            .any(|end| text.contains(end))
        {
            return Err(KeyError::PublicSecret);
        }
        // Use a keyed hash: with a plain digest in the key ID, secrets could be guessed offline.
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        let digest = digest_array(hmac::sign(&key, b"holdfast token key id").as_ref());
        let material =
            DecodingKey::from_secret(secret).map_err(|_| KeyError::Invalid(algorithm))?;
        Ok(Key {
            algorithm,
            id: key_id(&digest),
            digest,
            material: Arc::new(material),
        })
    }

    /// Checks the algorithm in the header, the signature, and the audience. Checks no times.
    pub(super) fn check(&self, parsed: &ParsedToken<'_>, audience: &str) -> Result<(), TokenError> {
        // The library would report `none` only as invalid JSON.
        if parsed.algorithm()? != self.algorithm.name() {
            return Err(TokenError::Algorithm);
        }
        let mut validation = Validation::new(self.algorithm.to_jsonwebtoken());
        validation.set_audience(&[audience]);
        validation.set_required_spec_claims(&["aud"]);
        // The library would read the system's clock.
        validation.validate_exp = false;
        validation.validate_nbf = false;
        let decoded = jsonwebtoken::decode::<IgnoredAny>(parsed.text, &self.material, &validation);
        decoded.map(drop).map_err(|error| match error.kind() {
            ErrorKind::InvalidAudience | ErrorKind::MissingRequiredClaim(_) => TokenError::Audience,
            ErrorKind::Json(_) => TokenError::Malformed,
            _ => TokenError::Signature,
        })
    }

    /// Whether `signature`, in base64url, is valid.
    pub(super) fn check_signature(&self, message: &[u8], signature: &str) -> bool {
        let algorithm = self.algorithm.to_jsonwebtoken();
        jsonwebtoken::crypto::verify(signature, message, &self.material, algorithm).unwrap_or(false)
    }
}

/// The 32 bytes of a SHA-256.
fn digest_array(digest: &[u8]) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes
        .iter_mut()
        .zip(digest)
        .for_each(|(to, from)| *to = *from);
    bytes
}

fn key_id(digest: &[u8; 32]) -> Arc<str> {
    URL_SAFE_NO_PAD.encode(&digest[..KEY_ID_BYTES]).into()
}

/// A public key for tokens of this cluster. It cannot issue tokens.
#[derive(Clone)]
pub struct PublicKey {
    pub(super) key: Key,
    ed25519: Option<[u8; 32]>,
}

impl PublicKey {
    /// Creates an Ed25519 key from its 32 bytes (RFC 8032), as stored in the log.
    ///
    /// # Errors
    /// [`KeyError::Invalid`] if the library rejects the key.
    pub fn ed25519(bytes: [u8; 32]) -> Result<PublicKey, KeyError> {
        Ok(PublicKey {
            key: Key::public(Algorithm::EdDsa, &bytes, None)?,
            ed25519: Some(bytes),
        })
    }

    /// Parses a PEM file with one `PUBLIC KEY` or `RSA PUBLIC KEY`.
    ///
    /// # Errors
    /// [`KeyError`] if the file does not contain exactly one key of the algorithm's type, or if the
    /// key is too weak.
    pub fn from_pem(algorithm: Algorithm, file: &[u8]) -> Result<PublicKey, KeyError> {
        if algorithm.is_symmetric() {
            return Err(KeyError::NoPublicKey(algorithm));
        }
        let labels: &[&str] = match algorithm.family() {
            KeyFamily::Rsa => &["PUBLIC KEY", "RSA PUBLIC KEY"],
            _ => &["PUBLIC KEY"],
        };
        let (_, der) = single_pem_block(file, labels, "public key")?;
        PublicKey::from_der(algorithm, &der)
    }

    /// Parses a `SubjectPublicKeyInfo` in DER.
    ///
    /// # Errors
    /// The same as [`PublicKey::from_pem`].
    pub fn from_der(algorithm: Algorithm, der: &[u8]) -> Result<PublicKey, KeyError> {
        if algorithm.is_symmetric() {
            return Err(KeyError::NoPublicKey(algorithm));
        }
        Ok(PublicKey {
            key: Key::public(algorithm, der, None)?,
            ed25519: None,
        })
    }

    /// The key's ID: 128 bits of the SHA-256 of its `SubjectPublicKeyInfo`, in base64url. It is the
    /// same on every member.
    pub fn kid(&self) -> &str {
        self.key.id()
    }

    /// The algorithm of its signatures.
    pub fn algorithm(&self) -> Algorithm {
        self.key.algorithm()
    }

    /// The 32 bytes from which the key was created; `None` for keys from files.
    pub fn ed25519_bytes(&self) -> Option<[u8; 32]> {
        self.ed25519
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PublicKey")
            .field("kid", &self.kid())
            .field("algorithm", &self.algorithm())
            .finish_non_exhaustive()
    }
}

/// Returns label and content of the only PEM block with one of these labels.
pub(super) fn single_pem_block(
    file: &[u8],
    labels: &[&str],
    wanted: &'static str,
) -> Result<(String, Zeroizing<Vec<u8>>), KeyError> {
    if file.len() > MAX_KEY_FILE_BYTES {
        return Err(KeyError::TooLong);
    }
    let mut found = None;
    let blocks = pem::blocks(file).map_err(|error| match error {
        PemError::Encrypted => KeyError::Encrypted,
        _ => KeyError::NotPem,
    })?;
    for block in blocks {
        let label = block.tag().to_owned();
        let content = Zeroizing::new(block.into_contents());
        match label.as_str() {
            "ENCRYPTED PRIVATE KEY" => return Err(KeyError::Encrypted),
            // `openssl ecparam -genkey` writes the curve in a separate block. The key also contains
            // it.
            "EC PARAMETERS" => {}
            _ if labels.contains(&label.as_str()) && found.is_none() => {
                found = Some((label, content));
            }
            _ => return Err(KeyError::NotOneKey(wanted)),
        }
    }
    found.ok_or(KeyError::NotOneKey(wanted))
}
