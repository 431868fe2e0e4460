//! The root key of a running member: its probe and its rotation. No other request needs that key.

use holdfast_config::EncryptionConfig;
use holdfast_kms::{KmsError, RootKeys, describe, wrap_for_recovery};
use holdfast_login::unix_now;
use holdfast_storage::keyring::{Keyring, KeyringError, Secret, Wrapping, random_secret};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;

/// Key services charge for each call, and record it.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);

/// Why a root key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RootKeyError {
    /// The keyring is unchanged.
    #[error(transparent)]
    Provider(#[from] KmsError),
    /// A restart may find the old or the new keyring.
    #[error("{0}; keep both the old and the new root key")]
    Keyring(#[from] KeyringError),
    /// Nothing was done.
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
pub struct Rotation {
    /// Before it.
    pub previous: String,
    /// After it.
    pub current: String,
}

/// Replaces the keyring key by one that the configured keys wrap. Blocks.
///
/// # Errors
/// [`RootKeyError`]
pub fn rewrap(config: &EncryptionConfig, keyring: &Keyring) -> Result<Rotation, RootKeyError> {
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
    Ok(Rotation { previous, current })
}

/// The keys of an encrypted member.
pub struct Encryption {
    /// The data keys.
    pub keyring: Arc<Keyring>,
    config: EncryptionConfig,
    /// Held by the one thread that calls the provider.
    provider: Arc<tokio::sync::Mutex<()>>,
    has_probe_failed: AtomicBool,
}

impl Encryption {
    /// Calls no provider.
    pub fn new(config: &EncryptionConfig, keyring: Arc<Keyring>) -> Arc<Encryption> {
        Arc::new(Encryption {
            keyring,
            config: config.clone(),
            provider: Arc::default(),
            has_probe_failed: AtomicBool::new(false),
        })
    }

    /// Whether the root key failed to open the keyring at the last probe.
    pub fn has_probe_failed(&self) -> bool {
        self.has_probe_failed.load(Ordering::Relaxed)
    }

    /// Checks that a restart could open the keyring. Returns whether a rotation would keep its root key.
    ///
    /// # Errors
    /// [`RootKeyError`]
    pub async fn probe(self: &Arc<Self>) -> Result<bool, RootKeyError> {
        self.on_own_thread(|this| {
            this.decrypt()?;
            let wrapping = this.keyring.wrapping();
            let wrapped = wrapping.wrapped_keys.into_iter().next().unwrap_or_default();
            Ok(RootKeys::new(&this.config.keys).is_current(&wrapped)?)
        })
        .await
    }

    /// Keeps [`Encryption::has_probe_failed`] up to date. Never returns.
    pub async fn probe_periodically(self: Arc<Self>) {
        loop {
            if let Err(error) = self.on_own_thread(Encryption::decrypt).await {
                tracing::warn!(%error, "the root key is unavailable: this member could not start again now");
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Runs [`rewrap`]. It does not need the previous root key.
    ///
    /// # Errors
    /// [`RootKeyError`]
    pub async fn rotate(self: &Arc<Self>) -> Result<Rotation, RootKeyError> {
        self.on_own_thread(|this| {
            let rotation = rewrap(&this.config, &this.keyring);
            match &rotation {
                Ok(_) => this.has_probe_failed.store(false, Ordering::Relaxed),
                Err(error) => tracing::error!(%error, "cannot rotate the root key"),
            }
            rotation
        })
        .await
    }

    /// Encrypting would prove nothing: Vault then creates a deleted key anew.
    fn decrypt(&self) -> Result<(), RootKeyError> {
        let wrapping = self.keyring.wrapping();
        let unwrapped = RootKeys::new(&self.config.keys).unwrap_key(wrapped_by_root_key(&wrapping));
        self.has_probe_failed
            .store(unwrapped.is_err(), Ordering::Relaxed);
        unwrapped.map(drop).map_err(RootKeyError::from)
    }

    /// A provider that hangs must not occupy the blocking threads of requests. Once `work` has
    /// begun, it ends even if the caller is cancelled.
    async fn on_own_thread<T: Send + 'static>(
        self: &Arc<Self>,
        work: fn(&Encryption) -> Result<T, RootKeyError>,
    ) -> Result<T, RootKeyError> {
        let exclusive = self.provider.clone().lock_owned().await;
        let (this, (sender, result)) = (self.clone(), oneshot::channel());
        std::thread::Builder::new()
            .name("hf-root-key".to_owned())
            .spawn(move || {
                let _ = sender.send(work(&this));
                drop(exclusive);
            })?;
        result.await.map_err(io::Error::other)?
    }
}
