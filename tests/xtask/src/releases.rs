//! Builds the other servers of the rolling upgrades.

use crate::{
    Result,
    process::{command, root, run, target_dir},
};
use std::{env, fs, path::PathBuf};

const PREVIOUS: &str = "HOLDFAST_PREVIOUS_BIN";
const NEXT: &str = "HOLDFAST_NEXT_BIN";
/// Names the commit of the latest release. The first release creates it.
const COMMIT_FILE: &str = "tests/previous-release";

/// Builds the servers that the environment does not name, and returns their variables.
pub(crate) fn variables() -> Result<Vec<(&'static str, PathBuf)>> {
    let mut variables = Vec::new();
    let commit_file = root().join(COMMIT_FILE);
    if env::var_os(PREVIOUS).is_none() && commit_file.try_exists()? {
        let commit = fs::read_to_string(commit_file)?;
        variables.push((PREVIOUS, previous(commit.trim())?));
    }
    if env::var_os(NEXT).is_none() {
        variables.push((NEXT, next()?));
    }
    Ok(variables)
}

/// This server with the next format level.
fn next() -> Result<PathBuf> {
    let build = || command("cargo build --workspace --bin holdfast");
    let server = target_dir().join("debug/holdfast-next-level");
    run(build().arg("--features=holdfast-state/next-level"))?;
    fs::copy(server.with_file_name("holdfast"), &server)?;
    // Puts the ordinary server back.
    run(&mut build())?;
    Ok(server)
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
        command("cargo build --locked --bin holdfast --target-dir target")
            .env("CARGO_INCREMENTAL", "0")
            .current_dir(&source),
    )?;
    fs::rename(source.join("target/debug/holdfast"), &server)?;
    fs::remove_dir_all(source)?;
    Ok(server)
}
