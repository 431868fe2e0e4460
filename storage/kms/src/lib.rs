//! Wraps keys with a root key from a file, Vault's transit engine or a Kubernetes KMS v2 plugin.
//!
//! All calls block, have a timeout, and work on any thread. Nothing is cached, so a replaced key
//! file or token takes effect with the next call.
//!
//! **Invariant:** addresses, paths and names of transit keys come only from the configuration. A
//! wrapped key is untrusted input, and only selects the kind of source that is tried.
//!
//! **Must not know:** what the wrapped keys protect, or where they are stored.

mod bounded;
mod error;
mod key_file;
mod plugin;
mod recovery;
#[cfg(test)]
mod tests;
mod vault;
mod wrapped;

pub use error::KmsError;
pub use holdfast_config::KeySource;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use bounded::block_on;
use std::path::Path;
use wrapped::{Provider, WrappedKey};
use zeroize::Zeroizing;

/// The maximum number of wrapped copies that are tried, because each can cost a timeout. Keyrings
/// and backups have one or two.
const CANDIDATES_MAX: usize = 8;

/// The configured sources. The first one wraps, and all unwrap.
#[derive(Clone, Debug)]
pub struct RootKeys {
    sources: Vec<KeySource>,
}

impl RootKeys {
    /// Reads nothing and starts no thread.
    pub fn new(sources: &[KeySource]) -> RootKeys {
        RootKeys {
            sources: sources.to_vec(),
        }
    }

    fn first(&self) -> Result<&KeySource, KmsError> {
        self.sources
            .first()
            .ok_or_else(|| KmsError::permanent("no key was given"))
    }

    /// Wraps `key` with the first source, and verifies the result by unwrapping it.
    ///
    /// # Errors
    /// The source is unavailable, or cannot do both.
    pub fn wrap(&self, key: &[u8; 32]) -> Result<Vec<u8>, KmsError> {
        let source = self.first()?;
        wrap_with(source, key).map_err(|error| error.context(source))
    }

    /// Returns the key from any of its wrapped copies.
    ///
    /// # Errors
    /// No source unwraps any copy. The error is transient if one of the attempts may succeed later.
    pub fn unwrap_key(&self, wrapped: &[Vec<u8>]) -> Result<Zeroizing<[u8; 32]>, KmsError> {
        let copies = || wrapped.iter().take(CANDIDATES_MAX);
        let mut failures = Vec::new();
        for source in &self.sources {
            let valid = copies().filter_map(|bytes| WrappedKey::decode(bytes).ok());
            let candidates: Vec<_> = valid
                .filter(|copy| copy.provider == Provider::of(source))
                .collect();
            if candidates.is_empty() {
                failures.push(
                    KmsError::permanent(
                        "this is another kind of key; to change the source, give both as NEW,OLD",
                    )
                    .context(source),
                );
            }
            for candidate in &candidates {
                match unwrap_with(source, candidate) {
                    Ok(key) => return Ok(key),
                    Err(error) => failures.push(error.context(source)),
                }
            }
        }
        failures.extend(self.first().err());
        let needed: Vec<_> = copies().map(|bytes| describe(bytes)).collect();
        let reasons: Vec<_> = failures.iter().map(KmsError::to_string).collect();
        Err(KmsError::of_all(
            &failures,
            format!("{} is needed; {}", needed.join(" or "), reasons.join("; ")),
        ))
    }

    /// Whether the first source is a service that has a successor of the key in `wrapped`. An
    /// unrelated key is no successor, because a wrong service may be answering.
    ///
    /// # Errors
    /// The source is unavailable or has no key, or `wrapped` is invalid.
    pub fn has_rotated(&self, wrapped: &[u8]) -> Result<bool, KmsError> {
        let source = self.first()?;
        has_rotated_in(source, &WrappedKey::decode(wrapped)?).map_err(|error| error.context(source))
    }

    /// Whether the first source would now wrap with the same key and version. It changes nothing.
    ///
    /// # Errors
    /// The source is unavailable or has no key, or `wrapped` is invalid.
    pub fn is_current(&self, wrapped: &[u8]) -> Result<bool, KmsError> {
        let source = self.first()?;
        is_current_in(source, &WrappedKey::decode(wrapped)?).map_err(|error| error.context(source))
    }
}

/// Names the root key that unwraps `wrapped`, in one line without secrets.
pub fn describe(wrapped: &[u8]) -> String {
    match WrappedKey::decode(wrapped) {
        Ok(wrapped) => wrapped.to_string(),
        Err(error) => format!("an unknown key ({error})"),
    }
}

/// Wraps `key` for the owner of a private RSA key, who unwraps it with [`KeySource::Recovery`].
///
/// # Errors
/// The file has no public RSA key.
pub fn wrap_for_recovery(public_pem: &Path, key: &[u8; 32]) -> Result<Vec<u8>, KmsError> {
    let wrapped = recovery::wrap(public_pem, key);
    wrapped
        .map_err(|error| error.context(public_pem.display()))?
        .encode()
}

fn wrap_with(source: &KeySource, key: &[u8; 32]) -> Result<Vec<u8>, KmsError> {
    let wrapped = match source {
        KeySource::File(path) => key_file::wrap(path, key),
        KeySource::Vault(transit) => block_on(|| vault::wrap(transit, key)),
        KeySource::Plugin(socket) => block_on(|| plugin::wrap(socket, key)),
        KeySource::Recovery(_) => Err(KmsError::permanent(
            "a recovery key only unwraps; name a new root key before it",
        )),
    };
    let bytes = wrapped?.encode()?;
    let unwrapped = unwrap_with(source, &WrappedKey::decode(&bytes)?)?;
    verify_slices_are_equal(unwrapped.as_slice(), key)
        .map_err(|_| KmsError::permanent("unwrapping returned another key than was wrapped"))?;
    Ok(bytes)
}

fn unwrap_with(source: &KeySource, wrapped: &WrappedKey) -> Result<Zeroizing<[u8; 32]>, KmsError> {
    let plaintext = Zeroizing::new(match source {
        KeySource::File(path) => key_file::unwrap_key(path, wrapped)?,
        KeySource::Vault(transit) => block_on(|| vault::unwrap_key(transit, wrapped))?,
        KeySource::Plugin(socket) => block_on(|| plugin::unwrap_key(socket, wrapped))?,
        KeySource::Recovery(path) => recovery::unwrap_key(path, wrapped)?,
    });
    let key = <[u8; 32]>::try_from(plaintext.as_slice()).map(Zeroizing::new);
    key.map_err(|_| KmsError::permanent("the unwrapped key does not have 32 bytes"))
}

fn has_rotated_in(source: &KeySource, wrapped: &WrappedKey) -> Result<bool, KmsError> {
    match (source, wrapped.provider) {
        (KeySource::Vault(transit), Provider::Vault) => {
            block_on(|| vault::has_newer_version(transit, wrapped))
        }
        // Key ids have no order, so the plugin must still have the old key.
        (KeySource::Plugin(socket), Provider::Plugin)
            if block_on(|| plugin::current_id(socket))? != wrapped.key_id =>
        {
            unwrap_with(source, wrapped).map(|_| true)
        }
        _ => Ok(false),
    }
}

fn is_current_in(source: &KeySource, wrapped: &WrappedKey) -> Result<bool, KmsError> {
    // The source is queried even if the key is from another provider, so that a misconfigured new
    // source is reported.
    let current_id = match source {
        KeySource::File(path) => key_file::current_id(path)?,
        KeySource::Vault(transit) => block_on(|| vault::current_id(transit))?,
        KeySource::Plugin(socket) => block_on(|| plugin::current_id(socket))?,
        KeySource::Recovery(_) => return Ok(false),
    };
    if wrapped.provider != Provider::of(source) || current_id != wrapped.key_id {
        return Ok(false);
    }
    // A key on another server, or one that was deleted and created again, can have the same id.
    match unwrap_with(source, wrapped) {
        Err(error) if error.is_transient() => Err(error),
        outcome => Ok(outcome.is_ok()),
    }
}
