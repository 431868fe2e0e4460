//! Builds the Go programs in this crate's folder.

use crate::skip_without;
use std::{env, path::Path, process::Command, sync::Mutex};

/// Builds that run together would each compile the packages that are not in Go's cache yet.
static ONE_BUILD: Mutex<()> = Mutex::new(());

/// Runs `go build` with these arguments in the folder of a module, and writes the programs into
/// `output`. Returns false, with a message, if there is no Go toolchain on `PATH`.
pub fn go_build(module: &str, arguments: &[&str], output: &Path) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    if !env::split_paths(&path).any(|folder| folder.join("go").is_file()) {
        skip_without("go on PATH");
        return false;
    }
    let _alone = ONE_BUILD.lock();
    let built = Command::new("go")
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(module))
        .args(["build", "-buildvcs=false", "-o"])
        .arg(output)
        .args(arguments)
        .status()
        .unwrap();
    assert!(built.success(), "go build: {built}");
    true
}
