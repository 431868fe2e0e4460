//! Settings of the encryption at rest.

use std::path::PathBuf;

use crate::KeySource;
use crate::error::ConfigError;
use crate::settings::Settings;
use crate::table::Key;

/// What protects the keyring of the data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EncryptionConfig {
    /// The root keys. The first one encrypts the keyring, and any of them may decrypt it. Empty for
    /// an unencrypted directory.
    pub keys: Vec<KeySource>,
    /// The public half of a key that also opens the keyring.
    pub recovery_key_file: Option<PathBuf>,
}

/// Parses the settings. The quick start needs no root key here, because it creates one.
pub(crate) fn build(
    settings: &Settings,
    quick_start: bool,
) -> Result<EncryptionConfig, ConfigError> {
    let parse = |text: &String| {
        text.parse::<KeySource>()
            .map_err(|error| settings.invalid(Key::EncryptionKeys, error.to_string()))
    };
    let config = EncryptionConfig {
        keys: settings
            .list(Key::EncryptionKeys)
            .iter()
            .map(parse)
            .collect::<Result<_, _>>()?,
        recovery_key_file: settings.path(Key::EncryptionRecoveryKeyFile),
    };
    if config.recovery_key_file.is_some() && config.keys.is_empty() && !quick_start {
        let reason = "it needs --encryption-key".to_owned();
        return Err(settings.invalid(Key::EncryptionRecoveryKeyFile, reason));
    }
    Ok(config)
}
