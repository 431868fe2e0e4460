//! Probes and rotates the root key of a running member (docs/internals/encryption.md).
//!
//! The *keyring* holds the data keys, and is encrypted with the *keyring key*. The *root key*, from
//! a file or a key service, wraps (encrypts) the keyring key. Requests never need the root key, so
//! without a periodic probe its loss would show only at the next start.

use holdfast_config::EncryptionConfig;
use holdfast_kms::{KmsError, RootKeys, describe, wrap_for_recovery};
use holdfast_login::unix_now;
use holdfast_storage::keyring::{Keyring, KeyringError, Secret, Wrapping, random_secret};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// Probes are rare, because key services charge for each call, and record it.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);

/// Why a root key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RootKeyError {
    /// The key file or key service has failed. The keyring is unchanged.
    #[error(transparent)]
    Provider(#[from] KmsError),
    /// The keyring cannot be replaced. A restart may find the old or the new one.
    #[error("{0}; keep both the old and the new root key")]
    Keyring(#[from] KeyringError),
    /// No thread was available, so nothing was done.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] io::Error),
}

/// Wraps a keyring key: first with the root key, then with the recovery key if there is one.
///
/// # Errors
/// [`KmsError`]
pub fn wrap(config: &EncryptionConfig, key: &Secret) -> Result<Wrapping, KmsError> {
    let mut wrapped_keys = vec![RootKeys::new(&config.keys).wrap(key)?];
    if let Some(path) = &config.recovery_key_file {
        wrapped_keys.push(wrap_for_recovery(path, key)?);
    }
    Ok(Wrapping {
        wrapped_keys,
        rotated_at: unix_now(),
    })
}

/// The part of a result of [`wrap`] that the root key unwraps.
pub fn wrapped_by_root_key(wrapping: &Wrapping) -> &[Vec<u8>] {
    wrapping.wrapped_keys.get(..1).unwrap_or_default()
}

/// Describes the root key of a result of [`wrap`].
pub fn root_key_of(wrapping: &Wrapping) -> String {
    wrapping
        .wrapped_keys
        .first()
        .map(|key| describe(key))
        .unwrap_or_default()
}

/// Describes the recovery key of a result of [`wrap`].
pub fn recovery_key_of(wrapping: &Wrapping) -> Option<String> {
    wrapping.wrapped_keys.get(1).map(|key| describe(key))
}

/// The descriptions of the root keys before and after a rotation.
pub struct RootKeyRotation {
    /// The root key before the rotation.
    pub previous: String,
    /// The root key after the rotation.
    pub current: String,
}

/// Replaces the keyring key by one that the configured keys wrap. Blocks.
///
/// # Errors
/// [`RootKeyError`]
pub fn rewrap(
    config: &EncryptionConfig,
    keyring: &Keyring,
) -> Result<RootKeyRotation, RootKeyError> {
    let key = random_secret().map_err(KeyringError::from)?;
    let wrapping = wrap(config, &key)?;
    let (previous, current) = (root_key_of(&keyring.wrapping()), root_key_of(&wrapping));
    let removed =
        recovery_key_of(&keyring.wrapping()).filter(|_| config.recovery_key_file.is_none());
    keyring.rotate(key, wrapping)?;
    if let Some(recovery_key) = removed {
        tracing::warn!(
            recovery_key,
            "removed the recovery key, because --encryption-recovery-key-file is not set"
        );
    }
    tracing::info!(
        previous,
        current,
        "wrapped the keyring with the current root key"
    );
    Ok(RootKeyRotation { previous, current })
}

/// The keys of an encrypted member.
pub struct Encryption {
    /// The data keys.
    pub keyring: Arc<Keyring>,
    config: EncryptionConfig,
    /// Held by the one thread that calls the provider.
    provider_lock: Arc<tokio::sync::Mutex<()>>,
    has_probe_failed: AtomicBool,
    has_rewrap_failed: AtomicBool,
    probe_requests: Notify,
}

impl Encryption {
    /// Takes an unlocked keyring. Does not call the provider of the root key.
    pub fn new(config: &EncryptionConfig, keyring: Arc<Keyring>) -> Arc<Encryption> {
        Arc::new(Encryption {
            keyring,
            config: config.clone(),
            provider_lock: Arc::default(),
            has_probe_failed: AtomicBool::new(false),
            has_rewrap_failed: AtomicBool::new(false),
            probe_requests: Notify::new(),
        })
    }

    /// Whether the root key failed to open the keyring at the last probe.
    pub fn has_probe_failed(&self) -> bool {
        self.has_probe_failed.load(Ordering::Relaxed)
    }

    /// Whether the keyring still opens, but the last attempt to wrap it with the key service's
    /// newest key version failed.
    pub fn has_rewrap_failed(&self) -> bool {
        self.has_rewrap_failed.load(Ordering::Relaxed)
    }

    /// Ends the pause of [`Encryption::probe_periodically`].
    pub fn request_probe(&self) {
        self.probe_requests.notify_one();
    }

    /// Checks that a restart could open the keyring. Returns whether a rotation would keep its root
    /// key.
    ///
    /// # Errors
    /// [`RootKeyError`]
    pub async fn probe(self: &Arc<Self>) -> Result<bool, RootKeyError> {
        self.run_on_own_thread(|this| {
            this.check_unwrap()?;
            let wrapping = this.keyring.wrapping();
            let wrapped = wrapping.wrapped_keys.into_iter().next().unwrap_or_default();
            Ok(RootKeys::new(&this.config.keys).is_current(&wrapped)?)
        })
        .await
    }

    /// Follows the rotations of a key service, and checks that the keyring opens. Never returns.
    pub async fn probe_periodically(self: Arc<Self>) {
        loop {
            let followed = self.run_on_own_thread(Encryption::follow_rotation).await;
            if let Err(error) = self.run_on_own_thread(Encryption::check_unwrap).await {
                tracing::warn!(%error, "the root key is unavailable: this member could not start again now");
            } else if let Err(error) = &followed {
                tracing::warn!(%error, "the keyring cannot follow the rotations of the root key");
            }
            self.has_rewrap_failed.store(
                followed.is_err() && !self.has_probe_failed(),
                Ordering::Relaxed,
            );
            let _ = tokio::time::timeout(PROBE_INTERVAL, self.probe_requests.notified()).await;
        }
    }

    /// Runs [`rewrap`]. It does not need the previous root key.
    ///
    /// # Errors
    /// [`RootKeyError`]
    pub async fn rotate(self: &Arc<Self>) -> Result<RootKeyRotation, RootKeyError> {
        self.run_on_own_thread(|this| {
            let rotation = rewrap(&this.config, &this.keyring);
            match &rotation {
                Ok(_) => {
                    this.has_probe_failed.store(false, Ordering::Relaxed);
                    this.has_rewrap_failed.store(false, Ordering::Relaxed);
                }
                Err(error) => tracing::error!(%error, "cannot rotate the root key"),
            }
            rotation
        })
        .await
    }

    /// Wraps the keyring again if the key service has rotated its key. Services rotate on a
    /// schedule, and later retire the old versions.
    fn follow_rotation(&self) -> Result<(), RootKeyError> {
        if let Some(wrapped) = self.keyring.wrapping().wrapped_keys.first()
            && RootKeys::new(&self.config.keys).has_rotated(wrapped)?
        {
            rewrap(&self.config, &self.keyring)?;
        }
        Ok(())
    }

    /// Checks that the root key unwraps the keyring key. A test that encrypts would prove nothing:
    /// Vault then creates a deleted key anew.
    fn check_unwrap(&self) -> Result<(), RootKeyError> {
        let wrapping = self.keyring.wrapping();
        let unwrapped = RootKeys::new(&self.config.keys).unwrap_key(wrapped_by_root_key(&wrapping));
        self.has_probe_failed
            .store(unwrapped.is_err(), Ordering::Relaxed);
        unwrapped.map(drop).map_err(RootKeyError::from)
    }

    /// Runs `work` on a new thread, one at a time: a provider that hangs must not occupy the
    /// blocking threads of requests. Once `work` has begun, it completes even if the caller is
    /// cancelled.
    async fn run_on_own_thread<T: Send + 'static>(
        self: &Arc<Self>,
        work: fn(&Encryption) -> Result<T, RootKeyError>,
    ) -> Result<T, RootKeyError> {
        let exclusive = self.provider_lock.clone().lock_owned().await;
        let (this, (responder, result)) = (self.clone(), oneshot::channel());
        std::thread::Builder::new()
            .name("hf-root-key".to_owned())
            .spawn(move || {
                let _ = responder.send(work(&this));
                drop(exclusive);
            })?;
        result.await.map_err(io::Error::other)?
    }
}
