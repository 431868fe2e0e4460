//! Selects the server binary to test.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
};

/// Environment variable with the path of another server to test, such as a real etcd.
const OTHER_SERVER: &str = "HOLDFAST_TEST_SERVER";
/// Environment variable with the path of a Holdfast binary.
const OUR_BINARY: &str = "HOLDFAST_BIN";

/// Whether the server under test is a real etcd instead of Holdfast.
pub fn is_reference() -> bool {
    env::var_os(OTHER_SERVER).is_some()
}

/// The binary under test: `HOLDFAST_TEST_SERVER`, else `HOLDFAST_BIN`, else `holdfast` from the
/// same build profile as the test. The latter is built first if it is missing or outdated.
pub fn server_binary() -> PathBuf {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY
        .get_or_init(|| match env::var_os(OTHER_SERVER) {
            Some(path) => PathBuf::from(path),
            None => our_binary(),
        })
        .clone()
}

/// A real etcd for comparison: `ETCD_BIN`, else `etcd` on `PATH`. Panics if there is none.
pub fn reference_etcd() -> PathBuf {
    env::var_os("ETCD_BIN").map_or_else(|| crate::require_program("etcd"), PathBuf::from)
}

fn our_binary() -> PathBuf {
    env::var_os(OUR_BINARY).map_or_else(|| built_programs().join("holdfast"), PathBuf::from)
}

/// `holdfastctl`: `HOLDFASTCTL_BIN`, else the one beside Holdfast's server.
pub fn holdfastctl() -> PathBuf {
    let beside_server = || our_binary().with_file_name("holdfastctl");
    env::var_os("HOLDFASTCTL_BIN").map_or_else(beside_server, PathBuf::from)
}

/// The folder of the server and the client, after cargo has brought them up to date. `cargo test`
/// builds only the programs of the packages whose tests it runs.
fn built_programs() -> &'static Path {
    static FOLDER: OnceLock<Option<PathBuf>> = OnceLock::new();
    let build = || {
        // This is target/<profile>/build/<package>/<hash>/out/<test>.
        let test = env::current_exe().ok()?;
        let folder = test.ancestors().nth(5)?;
        let profile = folder.file_name().filter(|name| *name != "debug");
        let mut cargo = Command::new(env!("CARGO"));
        // Some build scripts run again if they see the variables that cargo sets for a test.
        for (name, _) in env::vars_os() {
            let prefixes = ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"];
            if prefixes
                .iter()
                .any(|prefix| name.to_string_lossy().starts_with(prefix))
            {
                cargo.env_remove(name);
            }
        }
        cargo
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.."))
            .args(["build", "--quiet", "--profile"])
            .arg(profile.unwrap_or("dev".as_ref()))
            .arg("--target-dir")
            .arg(folder.parent()?);
        cargo.status().ok()?.success().then(|| folder.to_owned())
    };
    FOLDER
        .get_or_init(build)
        .as_ref()
        .expect("cargo builds the programs")
}
