//! Builds the server of the previous release, for the suite `upgrade`.

use crate::{
    Result,
    process::{command, root, run, target_dir},
};
use std::{env, fs, path::PathBuf};

const PREVIOUS: &str = "HOLDFAST_PREVIOUS_BIN";
/// Names the commit of the latest release.
const COMMIT_FILE: &str = "tests/previous-release";

/// Builds that server, unless the environment names it. Returns the variable with its path.
pub(crate) fn variable() -> Result<(&'static str, PathBuf)> {
    let path = match env::var_os(PREVIOUS) {
        Some(path) => path.into(),
        None => previous(fs::read_to_string(root().join(COMMIT_FILE))?.trim())?,
    };
    Ok((PREVIOUS, path))
}

/// The server of a commit. It is built once, and kept.
fn previous(commit: &str) -> Result<PathBuf> {
    let server = target_dir().join("previous").join(commit);
    if server.is_file() {
        return Ok(server);
    }
    let source = server.with_extension("source");
    fs::create_dir_all(&source)?;
    run(command("git archive --output")
        .arg(source.join("source.tar"))
        .arg(commit))
    .map_err(|error| format!("{error}; fetch the whole history, or set {PREVIOUS}"))?;
    run(command("tar -xf source.tar").current_dir(&source))?;
    // In a shared target folder, cargo would mistake the previous release's crates for ours.
    run(
        command("cargo build --locked --workspace --bin holdfast --target-dir target")
            .env("CARGO_INCREMENTAL", "0")
            .current_dir(&source),
    )?;
    fs::rename(source.join("target/debug/holdfast"), &server)?;
    fs::remove_dir_all(source)?;
    Ok(server)
}
