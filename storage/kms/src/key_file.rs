//! Root keys in a file. They wrap with AES-KWP (RFC 5649), which needs no nonce.

use crate::bounded::read_file;
use crate::error::{KmsError, printable};
use crate::wrapped::{Provider, WrappedKey};
use aws_lc_rs::hmac;
use aws_lc_rs::key_wrap::{AES_256, AesKek, KeyWrapPadded};
use std::{fs::File, io, path::Path};
use zeroize::Zeroizing;

/// The key and the integrity check value.
const PAYLOAD_BYTES: usize = 32 + 8;

struct RootKey(hmac::Key);

impl RootKey {
    fn parse(digits: &str) -> Option<Self> {
        let mut key = Zeroizing::new([0_u8; 32]);
        hex::decode_to_slice(digits, key.as_mut_slice()).ok()?;
        Some(Self(hmac::Key::new(hmac::HMAC_SHA256, key.as_slice())))
    }

    fn id(&self) -> String {
        hex::encode(&hmac::sign(&self.0, b"key id").as_ref()[..8])
    }

    fn cipher(&self) -> Result<AesKek, KmsError> {
        Ok(AesKek::new(
            &AES_256,
            hmac::sign(&self.0, b"key wrap").as_ref(),
        )?)
    }
}

/// Returns at least one key.
fn read(path: &Path) -> Result<Vec<RootKey>, KmsError> {
    const EXPECTED: &str =
        "expected lines of 64 hexadecimal digits, as from `openssl rand -hex 32`";
    let text = read_file(path).map_err(KmsError::uncertain)?;
    let keys: Option<Vec<_>> = text.split_ascii_whitespace().map(RootKey::parse).collect();
    // An agent may have written only a part of the file so far.
    keys.filter(|keys| !keys.is_empty())
        .ok_or_else(|| KmsError::uncertain(EXPECTED))
}

pub(crate) fn current_id(path: &Path) -> Result<String, KmsError> {
    Ok(read(path)?[0].id())
}

/// A key that an editor has just written must be durable before a keyring depends on it.
fn sync(path: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    for path in path.canonicalize()?.ancestors().take(2) {
        match File::open(path).and_then(|file| file.sync_all()) {
            // Some file systems cannot sync, and the directory need not be readable.
            Err(error)
                if matches!(
                    error.kind(),
                    InvalidInput | PermissionDenied | ReadOnlyFilesystem | Unsupported
                ) => {}
            synced => synced?,
        }
    }
    Ok(())
}

pub(crate) fn wrap(path: &Path, key: &[u8; 32]) -> Result<WrappedKey, KmsError> {
    let root = read(path)?.swap_remove(0);
    sync(path).map_err(KmsError::uncertain)?;
    // The library asks for room for padding.
    let mut output = [0; PAYLOAD_BYTES + 7];
    Ok(WrappedKey {
        provider: Provider::File,
        key_id: root.id(),
        payload: root.cipher()?.wrap_with_padding(key, &mut output)?.to_vec(),
    })
}

pub(crate) fn unwrap_key(path: &Path, wrapped: &WrappedKey) -> Result<Vec<u8>, KmsError> {
    let keys = read(path)?;
    let Some(root) = keys.iter().find(|key| key.id() == wrapped.key_id) else {
        let ids: Vec<_> = keys.iter().map(RootKey::id).collect();
        let ids = printable(&ids.join(", "));
        return Err(KmsError::permanent(format!("the file has only {ids}")));
    };
    if wrapped.payload.len() != PAYLOAD_BYTES {
        return Err(KmsError::damaged());
    }
    let mut output = Zeroizing::new([0_u8; PAYLOAD_BYTES]);
    let key = root
        .cipher()?
        .unwrap_with_padding(&wrapped.payload, output.as_mut_slice());
    Ok(key.map_err(|_| KmsError::damaged())?.to_vec())
}
