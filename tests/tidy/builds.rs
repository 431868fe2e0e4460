//! Checks what the commands of the README and of `.ci/run` build.

use super::{cargo, none, packages, root, text};
use std::{collections::BTreeSet, fs};

/// The packages and values of the lines `PACKAGE.opt-level = VALUE` of a profile.
fn opt_levels<'a>(manifest: &'a str, profile: &str) -> Vec<(&'a str, &'a str)> {
    let heading = format!("[profile.{profile}.package]");
    let (_, rest) = manifest.split_once(&heading).unwrap();
    rest.lines()
        .take_while(|line| !line.starts_with('['))
        .filter_map(|line| line.split_once(".opt-level = "))
        .collect()
}

/// Packages must not inherit the settings that make the profile `release` quick to build.
#[test]
fn dist_fully_optimises_the_server_and_the_command_line() {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let [release, dist] = ["release", "dist"].map(|name| opt_levels(&manifest, name));
    assert!(!release.is_empty());
    let inherited: Vec<_> = release
        .into_iter()
        // Only the operator uses k8s-openapi.
        .filter(|(name, _)| *name != "k8s-openapi" && !dist.contains(&(name, "3")))
        .map(|(name, _)| name.to_owned())
        .collect();
    none("[profile.dist.package] lacks opt-level = 3 for", &inherited);
}

/// Each package that the default members need, with its features.
fn libraries(kinds_of_dependencies: &str) -> BTreeSet<String> {
    let edges = format!("--edges={kinds_of_dependencies}");
    let format = "--format={p} with [{f}]";
    let tree = cargo(&["tree", "--prefix=none", format, &edges]);
    let lines = tree.lines().map(|line| line.trim_end_matches(" (*)"));
    lines.map(str::to_owned).collect()
}

/// With one more feature, cargo would compile the library again, and everything that uses it.
#[test]
fn cargo_test_reuses_the_libraries_of_cargo_run() {
    let (of_run, of_test) = (libraries("normal,build"), libraries("normal,build,dev"));
    let changed: Vec<_> = of_run.difference(&of_test).cloned().collect();
    none("libraries that get more features in `cargo test`", &changed);
}

#[test]
fn every_crate_is_tested_by_cargo_test_or_by_tier_2() {
    let tested = cargo(&["tree", "--prefix=none", "--depth=0"]);
    let extra = fs::read_to_string(root().join("tests/support/xtask/src/packages.rs")).unwrap();
    let untested: Vec<_> = packages()
        .iter()
        .map(|package| text(package, "name").to_owned())
        .filter(|name| !tested.contains(&format!("{name} v")))
        // The runner itself has no tests.
        .filter(|name| !extra.contains(&format!("{name:?}")) && name != "xtask")
        .collect();
    none("neither default members nor in EXTRA_PACKAGES", &untested);
}
