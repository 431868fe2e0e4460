//! Envelope encryption: each process generates a random backup key, which Vault or a KMS plugin
//! wraps.
//!
//! An *envelope* is a sequence of `length u16 BE | wrapped key`. Each object has one in its header.

use holdfast_config::KeySource;
use holdfast_kms::{KmsError, RootKeys, wrap_for_recovery};
use holdfast_storage::keyring::{Secret, random_secret};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::path::PathBuf;

/// The maximum number of unwrapped keys in memory. An archive has one key for each process that has
/// been the leader, and its objects are read in order.
const CACHED_KEYS_MAX: usize = 256;

/// Why a key cannot be wrapped or unwrapped.
#[derive(Clone, Debug, thiserror::Error)]
#[error("--backup-key: {reason}")]
pub struct ServiceError {
    reason: String,
    /// Whether the service is sealed or stopped, or the token has expired.
    pub is_transient: bool,
    /// See [`KmsError::is_permanent`].
    pub is_permanent: bool,
}

impl ServiceError {
    fn permanent(reason: &str) -> ServiceError {
        ServiceError {
            reason: reason.to_owned(),
            is_transient: false,
            is_permanent: true,
        }
    }
}

impl From<KmsError> for ServiceError {
    fn from(error: KmsError) -> ServiceError {
        ServiceError {
            reason: error.to_string(),
            is_transient: error.is_transient(),
            is_permanent: error.is_permanent(),
        }
    }
}

/// The wrapped key of an envelope, and that for the recovery key.
fn wrapped_keys(mut envelope: &[u8]) -> Vec<Vec<u8>> {
    let next = || {
        let length = u16::from_be_bytes(envelope.split_off(..2)?.try_into().ok()?);
        Some(envelope.split_off(..usize::from(length))?.to_vec())
    };
    std::iter::from_fn(next).take(2).collect()
}

/// The service's key and its version.
pub(crate) fn describe(envelope: &[u8]) -> String {
    let first = wrapped_keys(envelope)
        .into_iter()
        .next()
        .unwrap_or_default();
    holdfast_kms::describe(&first)
}

/// A backup key, with the envelope that holds its wrapped form.
#[derive(Clone)]
pub(crate) struct WrappedKey {
    pub(crate) secret: Secret,
    pub(crate) envelope: Vec<u8>,
}

/// Wraps and unwraps backup keys, and caches them. No lock is held during a call to the service.
pub(crate) struct KeyService {
    roots: RootKeys,
    recovery_key_file: Option<PathBuf>,
    /// The key that encrypts, or why there is none.
    current: Mutex<Result<WrappedKey, ServiceError>>,
    /// Unwrapped keys, the newest first.
    cached: Mutex<VecDeque<WrappedKey>>,
}

impl KeyService {
    pub(crate) fn new(sources: &[KeySource], recovery_key_file: Option<PathBuf>) -> KeyService {
        KeyService {
            roots: RootKeys::new(sources),
            recovery_key_file,
            current: Mutex::new(Err(ServiceError::permanent("no key is wrapped yet"))),
            cached: Mutex::default(),
        }
    }

    /// The key that encrypts. Never waits for the service.
    pub(crate) fn current(&self) -> Result<WrappedKey, ServiceError> {
        self.current.lock().clone()
    }

    /// Generates and wraps a new backup key if there is none, or if the service has rotated or lost
    /// its root key.
    pub(crate) fn refresh(&self) -> Result<(), ServiceError> {
        let old = self
            .current()
            .ok()
            .and_then(|key| wrapped_keys(&key.envelope).into_iter().next());
        match old.as_ref().map(|old| self.roots.is_current(old)) {
            Some(Ok(true)) => return Ok(()),
            Some(Err(error)) if error.is_transient() => return Err(error.into()),
            _ => {}
        }
        let new = self.wrap_new().inspect(|key| self.cache(key.clone()));
        // After a permanent error, further backups with the old key might be unreadable.
        if old.is_none() || !new.as_ref().is_err_and(|error| error.is_transient) {
            *self.current.lock() = new.clone();
        }
        new.map(drop)
    }

    fn wrap_new(&self) -> Result<WrappedKey, ServiceError> {
        let secret = random_secret().map_err(|error| ServiceError::permanent(error.reason()))?;
        let (mut wrapped, mut envelope) = (vec![self.roots.wrap(&secret)?], Vec::new());
        if let Some(path) = &self.recovery_key_file {
            wrapped.push(wrap_for_recovery(path, &secret)?);
        }
        for one in wrapped {
            envelope.extend((one.len() as u16).to_be_bytes());
            envelope.extend(one);
        }
        match u16::try_from(envelope.len()) {
            Ok(_) => Ok(WrappedKey { secret, envelope }),
            Err(_) => Err(ServiceError::permanent("the wrapped key exceeds 64 KiB")),
        }
    }

    /// Waits for the service, unless the key is cached.
    pub(crate) fn unwrap_key(&self, envelope: &[u8]) -> Result<Secret, ServiceError> {
        if let Some(key) = self
            .cached
            .lock()
            .iter()
            .find(|key| key.envelope == envelope)
        {
            return Ok(key.secret.clone());
        }
        let secret = self.roots.unwrap_key(&wrapped_keys(envelope))?;
        self.cache(WrappedKey {
            secret: secret.clone(),
            envelope: envelope.to_vec(),
        });
        Ok(secret)
    }

    fn cache(&self, key: WrappedKey) {
        let mut cached = self.cached.lock();
        cached.truncate(CACHED_KEYS_MAX - 1);
        cached.push_front(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_read_each_others_keys_and_follow_a_rotation() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let [old, new] = ["a", "b"].map(|digit| digit.repeat(64) + "\n");
        std::fs::write(&file, &old).unwrap();
        let sources = [KeySource::File(file.path().to_owned())];
        let [one, other] = [(); 2].map(|()| KeyService::new(&sources, None));
        let refreshed =
            |service: &KeyService| service.refresh().and_then(|()| service.current()).unwrap();
        let first = refreshed(&one);
        assert!(refreshed(&one).secret == first.secret);
        assert_eq!(
            describe(&refreshed(&other).envelope),
            describe(&first.envelope)
        );

        // After a rotation of the root key, there is a new backup key, and the old one stays
        // readable.
        std::fs::write(&file, new + old.as_str()).unwrap();
        let second = refreshed(&one);
        assert!(second.secret != first.secret);
        assert_ne!(describe(&second.envelope), describe(&first.envelope));
        assert!(other.unwrap_key(&first.envelope).unwrap() == first.secret);

        // Without the root key, only cached keys can be read.
        drop(file);
        assert!(other.unwrap_key(&first.envelope).is_ok());
        assert!(other.unwrap_key(&second.envelope).is_err());
    }
}
