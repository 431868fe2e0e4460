//! Packages must not inherit the settings that make the profile `release` quick to build.

use super::{none, root};

/// The packages and values of the lines `PACKAGE.opt-level = VALUE` of a profile.
fn opt_levels<'a>(manifest: &'a str, profile: &str) -> Vec<(&'a str, &'a str)> {
    let heading = format!("[profile.{profile}.package]");
    let (_, rest) = manifest.split_once(&heading).unwrap();
    rest.lines()
        .take_while(|line| !line.starts_with('['))
        .filter_map(|line| line.split_once(".opt-level = "))
        .collect()
}

#[test]
fn dist_fully_optimises_the_server_and_the_command_line() {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).unwrap();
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
