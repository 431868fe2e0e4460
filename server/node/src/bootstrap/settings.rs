//! Loads the settings from the files of this machine.

use holdfast_config::{Config, UNIT_ENV_FILE};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::{env, io};

/// The flag that reads the settings of the systemd unit, if it has any.
pub fn unit_flag() -> Option<String> {
    holdfast_config::unit_has_settings(read_file).then(|| format!("--env-file={UNIT_ENV_FILE}"))
}

/// Whether `--print-config` is all that was given, so that the user means the unit's settings.
pub fn prints_unit_settings(arguments: &[String]) -> bool {
    let is_setting = |name: &[u8]| name.starts_with(b"ETCD_") || name.starts_with(b"HOLDFAST_");
    arguments == ["--print-config"]
        && !env::vars_os().any(|(name, _)| is_setting(name.as_encoded_bytes()))
}

/// Executes the program again if its environment lacks variables of `--env-file`. Libraries read
/// credentials from the environment, which safe code cannot change. Call it before anything with
/// side effects.
pub fn adopt_service_variables(config: &Config) -> io::Result<()> {
    let all = config.service_variables().iter();
    let mut missing = all
        .filter(|(name, _)| env::var_os(name).is_none())
        .peekable();
    if missing.peek().is_none() {
        return Ok(());
    }
    let mut arguments = env::args_os();
    Err(Command::new(env::current_exe()?)
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .envs(missing.map(|(name, value)| (name, value.expose())))
        .exec())
}

/// Reads a file of settings. It may be a device without an end, so this stops well above the length
/// that the configuration accepts.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    const READ_BYTES_MAX: u64 = 16 << 20;
    holdfast_runtime::input::read(path, READ_BYTES_MAX)
}
