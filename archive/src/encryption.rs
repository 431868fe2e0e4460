//! Encrypts objects in chunks with AES-256-GCM: the construction STREAM of Hoang, Reyhanitabar,
//! Rogaway and Vizár (2015). Chunks cannot be changed, moved or cut off. Each object has a key of its
//! own that depends on its name, so that it cannot take the place of another one either.

use crate::ArchiveError;
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::{hkdf, hmac, rand};
use std::io;
use std::path::Path;
use zeroize::Zeroizing;

pub(crate) const MAGIC: &[u8; 8] = b"HFCRYPT1";
const SALT_BYTES: usize = 32;
pub(crate) const HEADER_BYTES: usize = MAGIC.len() + SALT_BYTES;
/// The plaintext of each chunk but the last.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;
pub(crate) const TAG_BYTES: usize = 16;

/// The operator's key.
pub(crate) struct Key(Zeroizing<[u8; 32]>);

impl Key {
    pub(crate) fn read(path: &Path) -> Result<Key, ArchiveError> {
        let invalid = |reason: String| ArchiveError::Key {
            path: path.to_owned(),
            reason,
        };
        let text = Zeroizing::new(std::fs::read(path).map_err(|error| invalid(error.to_string()))?);
        let digit = |byte: u8| char::from(byte).to_digit(16).map(|digit| digit as u8);
        let (digits, mut key) = (text.trim_ascii(), Zeroizing::new([0; 32]));
        let fill = |(byte, pair): (&mut u8, &[u8])| {
            *byte = digit(pair[0])? << 4 | digit(pair[1])?;
            Some(())
        };
        match digits.len() == 64
            && key
                .iter_mut()
                .zip(digits.chunks(2))
                .try_for_each(fill)
                .is_some()
        {
            true => Ok(Key(key)),
            false => Err(invalid(
                "expected 64 hexadecimal digits, as from `openssl rand -hex 32`".to_owned(),
            )),
        }
    }

    /// The header and the cipher of a new object.
    pub(crate) fn seal(&self, name: &str) -> io::Result<(Vec<u8>, Cipher)> {
        let mut salt = [0; SALT_BYTES];
        rand::fill(&mut salt).map_err(io::Error::other)?;
        Ok(([&MAGIC[..], &salt].concat(), self.cipher(name, &salt)?))
    }

    /// The cipher of an object with this salt.
    pub(crate) fn cipher(&self, name: &str, salt: &[u8]) -> io::Result<Cipher> {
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

/// Identifies `parts` and the key. With a key, it reveals nothing about them.
pub(crate) fn fingerprint(key: Option<&Key>, parts: &[&[u8]]) -> u64 {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key.map_or(&[0; 32], |key| &key.0[..]));
    let mut context = hmac::Context::with_key(&key);
    context.update(b"fingerprint");
    parts.iter().for_each(|part| context.update(part));
    let first = context.sign().as_ref().first_chunk().copied();
    u64::from_be_bytes(first.unwrap_or_default())
}

/// Encrypts or decrypts the chunks of one object, in order.
pub(crate) struct Cipher {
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

    pub(crate) fn encrypt(&mut self, chunk: &mut Vec<u8>, is_last: bool) -> io::Result<()> {
        let nonce = self.nonce(is_last);
        (self
            .key
            .seal_in_place_append_tag(nonce, Aad::empty(), chunk))
        .map_err(io::Error::other)
    }

    /// `None` if the chunk is not authentic.
    pub(crate) fn decrypt<'a>(&mut self, chunk: &'a mut [u8], is_last: bool) -> Option<&'a [u8]> {
        let nonce = self.nonce(is_last);
        Some(self.key.open_in_place(nonce, Aad::empty(), chunk).ok()?)
    }
}
