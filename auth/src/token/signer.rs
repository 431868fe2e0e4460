//! Issues tokens.

use super::{
    Algorithm, Claims, KeyError, MAX_TOKEN_BYTES, PublicKey,
    algorithm::KeyFamily,
    key::{Key, single_pem_block},
};
use aws_lc_rs::signature::{EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::EncodingKey;
use serde::Serialize;
use std::fmt;
use zeroize::Zeroizing;

/// A private key that signs tokens.
pub struct Signer {
    /// The key that verifies its tokens.
    key: Key,
    /// `None` for HMAC.
    public: Option<PublicKey>,
    private: EncodingKey,
    /// The encoded header, which is the same for every token.
    header: String,
}

/// The claims in their JSON form.
#[derive(Serialize)]
struct Payload<'a> {
    iss: &'a str,
    aud: &'a str,
    sub: &'a str,
    /// The user name, as in etcd's tokens; clients and tools read it.
    username: &'a str,
    tenant: &'a str,
    uid: u64,
    epoch: u64,
    credential: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    password: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<u64>,
    iat: u64,
    exp: u64,
}

#[derive(Serialize)]
struct Header<'a> {
    alg: &'a str,
    kid: &'a str,
    typ: &'a str,
}

impl Signer {
    /// Derives an Ed25519 key from a seed: 32 bytes from a cryptographic random source, as secret
    /// as the key itself. The same seed gives the same key.
    ///
    /// # Errors
    /// [`KeyError::Invalid`] if the library rejects the seed, which is not known to happen.
    pub fn generate(seed: [u8; 32]) -> Result<Signer, KeyError> {
        let seed = Zeroizing::new(seed);
        let invalid = |_| KeyError::Invalid(Algorithm::EdDsa);
        let pair = Ed25519KeyPair::from_seed_unchecked(seed.as_slice()).map_err(invalid)?;
        let mut bytes = [0; 32];
        let public = pair.public_key().as_ref();
        bytes
            .iter_mut()
            .zip(public)
            .for_each(|(to, from)| *to = *from);
        let der = pair
            .to_pkcs8v1()
            .map_err(|_| KeyError::Invalid(Algorithm::EdDsa))?;
        Signer::asymmetric(
            PublicKey::ed25519(bytes)?,
            EncodingKey::from_ed_der(der.as_ref()),
        )
    }

    /// Parses a PEM file with one unencrypted private key: PKCS#8, PKCS#1 (RSA) or SEC 1 (elliptic
    /// curves). For an HMAC algorithm, the file's bytes are the secret, as in etcd.
    ///
    /// # Errors
    /// [`KeyError`] if the file does not contain exactly one key of the algorithm's type, or if the
    /// key is too weak.
    pub fn from_pem(algorithm: Algorithm, file: &[u8]) -> Result<Signer, KeyError> {
        let invalid = || KeyError::Invalid(algorithm);
        let labels: &[&str] = match algorithm.family() {
            KeyFamily::Hmac => {
                let key = Key::secret(algorithm, file)?;
                let secret = EncodingKey::from_secret(file).map_err(|_| invalid())?;
                return Signer::new(key, None, secret);
            }
            KeyFamily::Ed25519 => &["PRIVATE KEY"],
            KeyFamily::Ec => &["PRIVATE KEY", "EC PRIVATE KEY"],
            KeyFamily::Rsa => &["PRIVATE KEY", "RSA PRIVATE KEY"],
        };
        let (label, der) = single_pem_block(file, labels, "private key")?;
        let (public, private) = match algorithm.family() {
            KeyFamily::Rsa => {
                // The library signs only with keys in PKCS#1 form.
                let pkcs1 = if label == "RSA PRIVATE KEY" {
                    der.as_slice()
                } else {
                    pkcs8_content(&der).ok_or_else(invalid)?
                };
                let pair = RsaKeyPair::from_der(pkcs1).map_err(|_| invalid())?;
                (
                    PublicKey::from_der(algorithm, pair.public_key().as_ref())?,
                    EncodingKey::from_rsa_der(pkcs1),
                )
            }
            KeyFamily::Ec => {
                let signing = algorithm.ec_signing().ok_or_else(invalid)?;
                let pair =
                    EcdsaKeyPair::from_private_key_der(signing, &der).map_err(|_| invalid())?;
                let pkcs8 = pair.to_pkcs8v1().map_err(|_| invalid())?;
                (
                    PublicKey::from_der(algorithm, pair.public_key().as_ref())?,
                    EncodingKey::from_ec_der(pkcs8.as_ref()),
                )
            }
            KeyFamily::Ed25519 | KeyFamily::Hmac => {
                let pair = Ed25519KeyPair::from_pkcs8(&der).map_err(|_| invalid())?;
                (
                    PublicKey::from_der(algorithm, pair.public_key().as_ref())?,
                    EncodingKey::from_ed_der(&der),
                )
            }
        };
        Signer::asymmetric(public, private)
    }

    fn asymmetric(public: PublicKey, private: EncodingKey) -> Result<Signer, KeyError> {
        Signer::new(public.key.clone(), Some(public), private)
    }

    fn new(key: Key, public: Option<PublicKey>, private: EncodingKey) -> Result<Signer, KeyError> {
        let header = encode(&Header {
            alg: key.algorithm().name(),
            kid: key.id(),
            typ: "JWT",
        })?;
        let signer = Signer {
            key,
            public,
            private,
            header,
        };
        // Sign a test message now: a damaged key, or one that does not match its public key, must
        // not fail only at the first login.
        let message = b"holdfast token self test";
        let signature = signer.sign(message)?;
        if !signer.key.check_signature(message, &signature) {
            return Err(KeyError::Invalid(signer.algorithm()));
        }
        Ok(signer)
    }

    /// The key's ID.
    pub fn kid(&self) -> &str {
        self.key.id()
    }

    /// The signature algorithm.
    pub fn algorithm(&self) -> Algorithm {
        self.key.algorithm()
    }

    /// The public key that verifies its tokens; `None` for HMAC, whose secret must not be shared.
    pub fn public(&self) -> Option<&PublicKey> {
        self.public.as_ref()
    }

    pub(super) fn verifying(&self) -> &Key {
        &self.key
    }

    /// Issues a token with these claims.
    ///
    /// # Errors
    /// [`KeyError::Signing`] if the library fails, or if the token would exceed the maximum length.
    pub fn mint(&self, claims: &Claims, issuer: &str, audience: &str) -> Result<String, KeyError> {
        let claims = encode(&Payload {
            iss: issuer,
            aud: audience,
            sub: &claims.user,
            username: &claims.user,
            tenant: &claims.tenant,
            uid: claims.user_id,
            epoch: claims.epoch,
            credential: claims.credential,
            password: claims.password,
            member: claims.member,
            iat: claims.issued_at,
            exp: claims.expires_at,
        })?;
        let mut token = format!("{}.{claims}", self.header);
        let signature = self.sign(token.as_bytes())?;
        token.push('.');
        token.push_str(&signature);
        (token.len() <= MAX_TOKEN_BYTES)
            .then_some(token)
            .ok_or(KeyError::Signing)
    }

    /// Returns the signature in base64url.
    fn sign(&self, message: &[u8]) -> Result<String, KeyError> {
        let algorithm = self.algorithm().to_jsonwebtoken();
        jsonwebtoken::crypto::sign(message, &self.private, algorithm).map_err(|_| KeyError::Signing)
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signer")
            .field("kid", &self.kid())
            .field("algorithm", &self.algorithm())
            .finish_non_exhaustive()
    }
}

fn encode(part: &impl Serialize) -> Result<String, KeyError> {
    let json = serde_json::to_vec(part).map_err(|_| KeyError::Signing)?;
    Ok(URL_SAFE_NO_PAD.encode(json))
}

/// The key inside a PKCS#8 `PrivateKeyInfo` (RFC 5208): the octet string after version and
/// algorithm. The content is not validated here.
fn pkcs8_content(der: &[u8]) -> Option<&[u8]> {
    const INTEGER: u8 = 0x02;
    const OCTET_STRING: u8 = 0x04;
    const SEQUENCE: u8 = 0x30;
    let (info, _) = der_element(der, SEQUENCE)?;
    let (_, rest) = der_element(info, INTEGER)?;
    let (_, rest) = der_element(rest, SEQUENCE)?;
    Some(der_element(rest, OCTET_STRING)?.0)
}

/// Returns the content of the first DER element if it has this tag, and the bytes after the
/// element.
fn der_element(bytes: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    let (&found, rest) = bytes.split_first()?;
    let (&length, rest) = rest.split_first()?;
    let (length, rest) = match length {
        0..=0x7f => (usize::from(length), rest),
        // One or two bytes of length are enough: a key file has at most 64 KiB.
        0x81 | 0x82 => {
            let (bytes, rest) = rest.split_at_checked(usize::from(length & 0x0f))?;
            let length = bytes
                .iter()
                .fold(0, |sum, byte| sum << 8 | usize::from(*byte));
            (length, rest)
        }
        _ => return None,
    };
    (found == tag).then_some(())?;
    rest.split_at_checked(length)
}
