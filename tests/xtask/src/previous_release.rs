//! Builds the server from which the rolling upgrade starts.

use crate::{
    Result,
    process::{command, run, target_dir},
};
use std::{env, fs, path::PathBuf};

pub(crate) const VARIABLE: &str = "HOLDFAST_PREVIOUS_BIN";
const COMMIT: &str = include_str!("../../previous-release").trim_ascii();

/// The server in [`VARIABLE`], else that of the commit in `tests/previous-release`. The latter is
/// built once, and kept.
pub(crate) fn server() -> Result<PathBuf> {
    if let Some(path) = env::var_os(VARIABLE) {
        return Ok(path.into());
    }
    let server = target_dir().join("previous").join(COMMIT);
    if server.is_file() {
        return Ok(server);
    }
    let source = server.with_extension("source");
    fs::create_dir_all(&source)?;
    run(command("git archive --output")
        .arg(source.join("source.tar"))
        .arg(COMMIT))
    .map_err(|error| format!("{error}; fetch the whole history, or set {VARIABLE}"))?;
    run(command("tar -xf source.tar").current_dir(&source))?;
    // In a shared target folder, cargo would mistake the previous release's crates for ours.
    run(
        command("cargo build --locked --bin holdfast --target-dir target")
            .env("CARGO_INCREMENTAL", "0")
            .current_dir(&source),
    )?;
    fs::rename(source.join("target/debug/holdfast"), &server)?;
    fs::remove_dir_all(source)?;
    Ok(server)
}
