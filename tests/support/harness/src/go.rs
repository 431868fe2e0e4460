//! Builds the Go programs of the tests.

use crate::require_program;
use std::{fs::File, path::Path, process::Command};

/// Runs `go build` with these arguments in the folder `module` of `tests/`, and writes the programs
/// into `output`. Panics if there is no Go toolchain on `PATH`.
pub fn go_build(module: &str, arguments: &[&str], output: &Path) {
    let module = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(module);
    // Builds that run together would each compile the packages that are not in Go's cache yet.
    // A file lock also excludes tests in other processes.
    let folder = File::open(&module).unwrap();
    folder.lock().unwrap();
    let built = Command::new(require_program("go"))
        .current_dir(module)
        .args(["build", "-buildvcs=false", "-o"])
        .arg(output)
        .args(arguments)
        .status()
        .unwrap();
    assert!(built.success(), "go build: {built}");
}
