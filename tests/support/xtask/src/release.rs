//! `cargo xtask release`: builds the packages of this commit, and runs the checks that only a
//! release needs. CONTRIBUTING.md, "Release", has the steps around it.

use crate::{
    Result,
    process::{command, output, run, target_dir},
    suites::{
        Part::{Packages, Script, Upgrade, UpgradeScript, WithPackages},
        Suite, blackbox,
    },
    tools::{
        DEBIAN_ROOT, ETCD, GO, KUBERNETES, KUBERNETES_NODE, MINIO, PACKAGING, PROMETHEUS,
        SCRIPTING, VAULT,
    },
};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The nightly suite `kubernetes` has the operator's other scenarios.
pub(crate) const RELEASE: Suite = Suite {
    name: "release",
    about: "the packages of this commit, and their checks",
    tools: &[
        KUBERNETES_NODE,
        &[SCRIPTING, ETCD, GO, KUBERNETES, MINIO],
        &[DEBIAN_ROOT, PACKAGING, PROMETHEUS, VAULT],
    ],
    parts: &[
        // These two need no packages, so their failures come before the long build.
        Upgrade(blackbox("upgrades::")),
        Script("tests/fuzz/run 60 http2 http2_differential client_port"),
        Packages,
        WithPackages("tests/drills/packages $PACKAGES"),
        WithPackages("tests/operator/run upgrade-previous fleet-lost walk-kamaji"),
        // Disk faults need a preloaded library, which the static programs do not load.
        UpgradeScript("tests/endurance/run --duration=8m --tenants=12"),
    ],
};

/// The packages of each commit have a folder of their own, so that no check uses older ones.
fn folder() -> Result<PathBuf> {
    let commit = String::from_utf8(output(&mut command("git rev-parse HEAD"))?)?;
    Ok(target_dir().join("packages").join(commit.trim()))
}

fn file_ending_with(folder: &Path, ending: &str) -> Option<PathBuf> {
    let mut paths = fs::read_dir(folder).ok()?.flatten().map(|it| it.path());
    paths.find(|path| path.to_string_lossy().ends_with(ending))
}

/// Builds the packages, and unpacks their programs beside them.
pub(crate) fn build_packages() -> Result {
    let folder = folder()?;
    let mut package = command("deploy/package --out");
    package.arg(&folder);
    // The training takes half an hour. A fix changes few functions, so the counts still serve.
    let name = concat!("holdfast-", env!("CARGO_PKG_VERSION"), ".profdata");
    let counts = folder.with_file_name(name);
    if counts.is_file() {
        package.arg("--counts").arg(&counts);
    }
    run(&mut package)?;
    let built = |ending| file_ending_with(&folder, ending).ok_or(format!("no {ending} was built"));
    fs::copy(built(".profdata")?, counts)?;
    let programs = folder.with_extension("bin");
    fs::create_dir_all(&programs)?;
    run(command("tar --extract --strip-components=1 --file")
        .arg(built(".tar.gz")?)
        .current_dir(programs))?;
    println!("the packages are in {}", folder.display());
    Ok(())
}

/// The command `line`, with the packages' folder for `$PACKAGES`, their image in `HOLDFAST_IMAGE`,
/// and their server in `HOLDFAST_BIN`.
pub(crate) fn with_packages(line: &str) -> Result<Command> {
    let folder = folder()?;
    let image = file_ending_with(&folder, ".oci.tar")
        .ok_or("this commit has no packages: run `cargo xtask release --only deploy/package`")?;
    let mut script = command(line.trim_end_matches("$PACKAGES"));
    script
        .args(line.ends_with("$PACKAGES").then_some(&folder))
        .env("HOLDFAST_IMAGE", image)
        .env(
            "HOLDFAST_BIN",
            folder.with_extension("bin").join("holdfast"),
        );
    Ok(script)
}
