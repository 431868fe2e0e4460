//! Settings of the continuous backup. The URL is checked when the archive is opened.

use std::time::Duration;

use crate::KeySource;
use crate::error::ConfigError;
use crate::settings::Settings;
use crate::table::Key;

/// Where and how often all tenants are backed up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupConfig {
    /// `file:///path`, or a bucket such as `s3://bucket/prefix`.
    pub url: String,
    /// Time between two increments.
    pub interval: Duration,
    /// Time between two full backups.
    pub full_interval: Duration,
    /// How far back every second can be restored.
    pub retention_age: Duration,
    /// Full backups of each tenant that stay, however old they are; never zero.
    pub retention_count: usize,
}

/// Whether `--backup-url` says that no continuous backup is wanted.
pub(crate) fn is_off(settings: &Settings) -> bool {
    settings.text(Key::BackupUrl) == "off"
}

/// `None` without `--backup-url`.
pub(crate) fn build(settings: &Settings) -> Result<Option<BackupConfig>, ConfigError> {
    let url = settings.text(Key::BackupUrl);
    let dependent = [
        Key::BackupInterval,
        Key::BackupFullInterval,
        Key::BackupRetentionAge,
        Key::BackupRetentionCount,
    ];
    if is_off(settings) {
        return Ok(None);
    } else if url.is_empty() {
        // An operator who gives one of these settings expects backups, so do not ignore it.
        return match dependent.into_iter().find(|key| settings.is_given(*key)) {
            Some(key) => Err(settings.invalid(key, "it needs --backup-url".to_owned())),
            None => Ok(None),
        };
    }
    Ok(Some(BackupConfig {
        url: url.to_owned(),
        interval: settings.time(Key::BackupInterval)?,
        full_interval: settings.time(Key::BackupFullInterval)?,
        retention_age: settings.time(Key::BackupRetentionAge)?,
        retention_count: settings.number(Key::BackupRetentionCount)?,
    }))
}

/// The sources of `--backup-key`, and then `--backup-key-file`.
pub(crate) fn keys(settings: &Settings) -> Result<Vec<KeySource>, ConfigError> {
    let parse = |text: String| {
        text.parse::<KeySource>()
            .map_err(|error| settings.invalid(Key::BackupKeys, error.to_string()))
    };
    let file = settings.path(Key::BackupKeyFile).map(KeySource::File);
    settings
        .list(Key::BackupKeys)
        .into_iter()
        .map(parse)
        .chain(file.map(Ok))
        .collect()
}
