//! Reads the backup keys, and follows the rotations of their key service on `hf-backup-key`.

use holdfast_backup::file::encryption::{KeyError, KeySet};
use holdfast_config::Config;
use std::time::Duration;

/// After a rotation, the members' keys differ for at most this long.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The interval while there is no key, and thus no backup.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Reads the key files. It starts no thread, so it may precede the sandbox.
pub(crate) fn read(config: &Config) -> Result<Option<KeySet>, KeyError> {
    KeySet::new(
        &config.backup_keys,
        config.encryption.recovery_key_file.clone(),
    )
}

/// If the key comes from a service, starts the thread that refreshes it until the process ends.
pub(crate) fn start(keys: Option<KeySet>) -> std::io::Result<()> {
    if let Some(keys) = keys.filter(KeySet::is_wrapping) {
        std::thread::Builder::new()
            .name("hf-backup-key".to_owned())
            .spawn(move || refresh_periodically(&keys))?;
    }
    Ok(())
}

fn refresh_periodically(keys: &KeySet) {
    let mut has_failed = false;
    loop {
        std::thread::sleep(keys.id().map_or(RETRY_INTERVAL, |_| REFRESH_INTERVAL));
        let refreshed = keys.refresh();
        match (&refreshed, has_failed) {
            (Err(error), false) => {
                tracing::warn!(%error, "cannot renew the backup key; trying again")
            }
            (Ok(()), true) => tracing::info!("the service of the backup key answers again"),
            _ => {}
        }
        has_failed = refreshed.is_err();
    }
}
