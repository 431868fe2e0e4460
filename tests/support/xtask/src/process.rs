//! Runs programs in the root of the repository.

use crate::Result;
use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

pub(crate) fn root() -> &'static Path {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.ancestors().nth(3).unwrap_or(package)
}

pub(crate) fn target_dir() -> PathBuf {
    root().join(env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// Where programs are installed that are not Debian's. `.ci/run` also knows this folder.
pub(crate) fn tools_dir() -> PathBuf {
    root().join("target/tools")
}

/// A command whose words are separated by spaces, with the installed programs on its `PATH`.
pub(crate) fn command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).current_dir(root()).stdin(Stdio::null());

    let mut path = std::ffi::OsString::new();
    for folder in ["bin", "conda/bin"] {
        path.push(tools_dir().join(folder));
        path.push(":");
    }
    path.push(env::var_os("PATH").unwrap_or_default());
    // Go's official archive is usually unpacked in /usr/local.
    path.push(":/usr/sbin:/sbin:/usr/local/go/bin");
    command.env("PATH", path);

    // `cargo run` has set these. Build scripts watch them, so cargo would rebuild their crates.
    for name in env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
    command
}

/// Runs a command, which must succeed.
pub(crate) fn run(command: &mut Command) -> Result {
    output(command.stdout(Stdio::inherit())).map(drop)
}

/// The standard output of a command, which must succeed.
pub(crate) fn output(command: &mut Command) -> Result<Vec<u8>> {
    let reason = match command.stderr(Stdio::inherit()).output() {
        Ok(ended) if ended.status.success() => return Ok(ended.stdout),
        Ok(ended) => ended.status.to_string(),
        Err(error) => error.to_string(),
    };
    let words = [command.get_program()]
        .into_iter()
        .chain(command.get_args());
    let words: Vec<_> = words.map(|word| word.to_string_lossy()).collect();
    Err(format!("`{}` failed: {reason}", words.join(" ")).into())
}

/// Whether a line of `sh` succeeds. Its output is discarded.
pub(crate) fn succeeds(script: &str) -> bool {
    let ended = command("sh -c").arg(script).output();
    ended.is_ok_and(|ended| ended.status.success())
}
