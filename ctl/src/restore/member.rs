//! The settings of the member whose backup a command reads or restores.

use super::Error;
use holdfast_config::{Config, Outcome, UNIT_DATA_DIR};
use holdfast_node::bootstrap::settings;
use std::path::Path;

/// Whether a flag names a file of settings.
fn names_settings_file(flag: &str) -> bool {
    flag.starts_with("--env-file=") || flag.starts_with("--config-file=")
}

/// Whether these flags name no member, or name the data directory of the systemd unit.
fn selects_systemd_unit(flags: &[String]) -> bool {
    let data_dir = flags
        .iter()
        .rev()
        .find_map(|flag| flag.strip_prefix("--data-dir="));
    !flags.iter().any(|flag| names_settings_file(flag))
        && data_dir.map_or(flags.is_empty(), |path| {
            Path::new(path) == Path::new(UNIT_DATA_DIR)
        })
}

/// Merges the member's settings file and `flags`.
pub(super) fn load(mut flags: Vec<String>) -> Result<Box<Config>, Error> {
    if selects_systemd_unit(&flags) {
        flags.extend(settings::unit_flag());
    }
    // A restore does not discover its members, so the flag must be able to replace a discovery.
    if flags
        .iter()
        .any(|flag| flag.starts_with("--initial-cluster="))
    {
        flags.extend(["srv", "token", "endpoints"].map(|name| format!("--discovery-{name}=")));
    }
    // Ignore environment variables: they may configure another server on this machine.
    let Outcome::Serve(config) =
        holdfast_config::load("holdfast".as_ref(), flags, [], settings::read_file)?
    else {
        return Err("the settings describe no member".into());
    };
    settings::adopt_service_variables(&config)
        .map_err(|error| format!("cannot apply --env-file: {error}"))?;
    Ok(config)
}

/// The settings of the member to restore.
pub(super) fn load_for_restore(flags: Vec<String>) -> Result<Box<Config>, Error> {
    let has_only_files = !flags.is_empty() && flags.iter().all(|flag| names_settings_file(flag));
    let config = load(flags)?;
    // A client's settings file, for example, would restore a single member without encryption.
    if has_only_files && config.name == "default" && config.data_dir == Path::new(UNIT_DATA_DIR) {
        return Err(
            "that file of settings names no member: give the member's own file, or add --name"
                .into(),
        );
    }
    let is_expected =
        std::env::var_os("HOLDFAST_ENCRYPTION_KEY").is_some_and(|key| !key.is_empty());
    if is_expected && config.encryption.keys.is_empty() {
        return Err("a restore ignores HOLDFAST_ENCRYPTION_KEY: give --env-file or --encryption-key, or unset the variable to write plaintext".into());
    }
    Ok(config)
}
