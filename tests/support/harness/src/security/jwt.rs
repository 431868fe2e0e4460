//! Creates valid and invalid tokens.

use crate::{PATIENCE, Raw, bad_token, eventually, wire::get};
use aws_lc_rs::{
    hmac,
    signature::{Ed25519KeyPair, KeyPair},
};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use serde_json::{Value, json};
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

/// An Ed25519 key pair of the test.
pub struct TokenKey(Ed25519KeyPair);

impl TokenKey {
    /// Generates a key pair.
    pub fn generate() -> Self {
        Self(Ed25519KeyPair::generate().unwrap())
    }

    /// The private key in PEM (PKCS #8).
    pub fn private_pem(&self) -> String {
        pem("PRIVATE KEY", self.0.to_pkcs8v1().unwrap().as_ref())
    }

    /// The public key in PEM (SubjectPublicKeyInfo, RFC 8410).
    pub fn public_pem(&self) -> String {
        let mut der = vec![
            0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00,
        ];
        der.extend_from_slice(self.public());
        pem("PUBLIC KEY", &der)
    }

    /// The 32 bytes of the public key.
    pub fn public(&self) -> &[u8] {
        self.0.public_key().as_ref()
    }

    /// The public key as an entry of a key set (RFC 8037).
    pub fn jwk(&self, kid: &str) -> Value {
        let x = URL_SAFE_NO_PAD.encode(self.public());
        json!({ "kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "use": "sig", "kid": kid, "x": x })
    }

    /// Writes both keys to files and returns the value of `--auth-token` for them.
    pub fn flag(&self, folder: &Path) -> String {
        let private = write_private(folder, "jwt.key", &self.private_pem());
        let public = write_private(folder, "jwt.pub", &self.public_pem());
        format!(
            "--auth-token=jwt,sign-method=EdDSA,pub-key={},priv-key={},ttl=10m",
            public.display(),
            private.display()
        )
    }

    /// Creates a token with a valid signature.
    pub fn sign(&self, header: &Value, claims: &Value) -> String {
        let message = message(header, claims);
        let signature = self.0.sign(message.as_bytes());
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature.as_ref()))
    }
}

/// Creates a token signed with HMAC-SHA256 (`HS256`).
pub fn sign_hs256(secret: &[u8], header: &Value, claims: &Value) -> String {
    let message = message(header, claims);
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    let signature = hmac::sign(&key, message.as_bytes());
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature.as_ref()))
}

/// The signed part of a token: header and claims, separated by a dot.
pub fn message(header: &Value, claims: &Value) -> String {
    let encode = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
    format!("{}.{}", encode(header), encode(claims))
}

/// Decodes the header and the claims of a token.
pub fn decode_parts(token: &str) -> (Value, Value) {
    let mut parts = token.split('.').map(|part| {
        let bytes = URL_SAFE_NO_PAD.decode(part).unwrap();
        serde_json::from_slice(&bytes).unwrap_or_default()
    });
    (parts.next().unwrap(), parts.next().unwrap())
}

/// Replaces fields of `value`; `null` removes a field.
pub fn with(value: &Value, members: Value) -> Value {
    let mut changed = value.clone();
    let object = changed.as_object_mut().unwrap();
    for (name, member) in members.as_object().unwrap() {
        if member.is_null() {
            object.remove(name);
        } else {
            object.insert(name.clone(), member.clone());
        }
    }
    changed
}

/// Seconds since 1970.
pub fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap().as_secs()
}

/// Writes a file that only its owner can read.
pub fn write_private(folder: &Path, name: &str, text: &str) -> PathBuf {
    let path = folder.join(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    path
}

/// Waits until the token of `raw` is rejected.
pub async fn wait_until_rejected(raw: &Raw, what: &str) {
    let refused = || async { raw.range(get("a")).await.err() };
    let status = eventually(PATIENCE, what, refused).await;
    bad_token::<()>(Err(status));
}

fn pem(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n")
}
