//! Builds the programs of the previous release, for the suites that upgrade from it.

use crate::{
    Result,
    process::{command, root, run, target_dir},
};
use std::{env, fs, path::PathBuf};

const PREVIOUS: &str = "HOLDFAST_PREVIOUS_BIN";
/// Names the commit of the release from which the tests upgrade.
const COMMIT_FILE: &str = "tests/previous-release";
/// The server is last, because its file shows that all were built.
const PROGRAMS: [&str; 3] = ["holdfastctl", "holdfast-operator", "holdfast"];

/// Returns the variable with the path of that server, and builds it unless the variable is set.
pub(crate) fn variable() -> Result<(&'static str, PathBuf)> {
    let path = match env::var_os(PREVIOUS) {
        Some(path) => path.into(),
        None => previous(fs::read_to_string(root().join(COMMIT_FILE))?.trim())?,
    };
    Ok((PREVIOUS, path))
}

/// The server of a commit, with the other programs beside it. They are built once, and kept.
fn previous(commit: &str) -> Result<PathBuf> {
    let programs = target_dir().join(format!("previous/{commit}.bin"));
    let server = programs.join("holdfast");
    if server.is_file() {
        return Ok(server);
    }
    let source = programs.with_extension("source");
    fs::create_dir_all(&source)?;
    run(command("git archive --output")
        .arg(source.join("source.tar"))
        .arg(commit))
    .map_err(|error| format!("{error}; fetch the whole history, or set {PREVIOUS}"))?;
    run(command("tar -xf source.tar").current_dir(&source))?;
    // In a shared target folder, cargo would mistake the previous release's crates for ours.
    run(
        command("cargo build --locked --workspace --target-dir target")
            .args(PROGRAMS.map(|name| format!("--bin={name}")))
            .env("CARGO_INCREMENTAL", "0")
            .current_dir(&source),
    )?;
    fs::create_dir_all(&programs)?;
    for name in PROGRAMS {
        fs::rename(source.join("target/debug").join(name), programs.join(name))?;
    }
    fs::remove_dir_all(source)?;
    Ok(server)
}
