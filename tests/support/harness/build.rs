//! Compiles `fault_disk/`, the preload library that `src/fault_disk` uses to inject disk faults.

#![expect(clippy::panic, reason = "a build that cannot go on says why")]

use std::{env, path::PathBuf, process::Command};

const SOURCES: [&str; 4] = ["clock.c", "files.c", "hooks.c", "names.c"];

fn main() {
    println!("cargo::rerun-if-changed=fault_disk");
    println!("cargo::rerun-if-env-changed=CC");
    let folder = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    let library = folder.join("fault_disk.so");
    let target = |name: &str| env::var(format!("CARGO_CFG_TARGET_{name}")).unwrap_or_default();
    let suits =
        target("OS") == "linux" && target("ENV") == "gnu" && target("POINTER_WIDTH") == "64";
    if !suits {
        // Tests that need the library are ignored on such a target.
        println!("cargo::rustc-env=FAULT_DISK_LIBRARY=");
        return;
    }
    let compiler = env::var_os("CC").unwrap_or_else(|| "cc".into());
    let status = Command::new(&compiler)
        .args(["-std=gnu23", "-O2", "-g", "-Wall", "-Wextra"])
        .args(["-shared", "-fPIC", "-pthread", "-o"])
        .arg(&library)
        .args(SOURCES.map(|name| format!("fault_disk/{name}")))
        .arg("-ldl")
        .status()
        .unwrap_or_else(|error| panic!("{} does not run: {error}", compiler.display()));
    assert!(
        status.success(),
        "tests/support/harness/fault_disk does not compile"
    );
    println!("cargo::rustc-env=FAULT_DISK_LIBRARY={}", library.display());
}
