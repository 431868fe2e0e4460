//! Checks which crates depend on which (`docs/internals/architecture.md`, "Layers"). The tables
//! name crates without the prefix `holdfast-`, and include dev-dependencies.

use super::{none, packages, root, rust_files, text, tracked_files};
use serde_json::Value;
use std::{collections::BTreeSet, fs, path::Path};

/// The top-level folders with crates, lowest first. A crate uses its own folder and lower layers.
const LAYERS: &[&[&str]] = &[
    &["runtime"],
    &["proto", "certs"],
    &["client", "config"],
    &["auth"],
    &["storage"],
    &["cluster"],
    &["server"],
    &["ctl", "operator"],
    &["tests"],
];

/// The only crates that lower layers may use against the order of [`LAYERS`], and only for their
/// tests.
const TEST_SUPPORT: [&str; 2] = ["doubles", "model"];

/// Maximum visible top-level folders, so that a reader can tell them apart.
const FOLDERS_MAX: usize = 14;

/// Each crate, and the workspace crates that it uses.
const ARROWS: &[&str] = &[
    // runtime/
    "runtime:",
    // proto/
    "proto: rpc",
    "rpc:",
    // certs/
    "certs: runtime",
    // client/
    "client: certs proto runtime",
    // config/
    "config: runtime",
    // auth/
    "audit: rpc runtime",
    "auth: model rpc runtime",
    // storage/
    "backup: auth config doubles kms proto runtime state storage",
    "kms: certs config runtime",
    "state: auth doubles model runtime storage",
    "storage: doubles runtime",
    // cluster/
    "consensus: doubles runtime storage",
    "peer: certs doubles proto runtime",
    "replica: auth consensus proto runtime state storage",
    // server/
    "api: auth consensus proto runtime state storage",
    "connections: certs config http2 runtime",
    "http2:",
    "login: auth certs config doubles peer runtime state storage",
    "node: api audit auth backup certs client config connections consensus kms login peer proto \
     replica runtime state storage",
    "server: api audit auth backup certs config connections consensus doubles login node peer \
     proto replica runtime state storage",
    // ctl/
    "ctl: api audit auth backup certs client config node proto replica runtime state storage",
    // operator/
    "operator: backup certs client proto runtime state",
    // tests/
    "bench: certs doubles harness proto runtime",
    "doubles: certs storage",
    "endurance: certs harness proto",
    "fuzz: api auth backup certs config connections consensus doubles harness http2 login peer \
     proto runtime simulator state storage",
    "harness: certs doubles proto",
    "model: auth state storage",
    "simulator: auth backup consensus doubles model proto replica state storage",
    "tests: backup certs client config doubles harness kms proto simulator storage",
    "xtask:",
];

/// Libraries, and the only crates that use them. `deny.toml` checks the same for indirect
/// dependencies where necessary.
const OWNERS: &[&str] = &[
    // TLS configurations built in a second place could miss the revocation list.
    "rustls: certs",
    "rustls-pki-types: certs",
    "rustls-webpki: certs",
    "tokio-rustls: certs",
    "rcgen: certs doubles",
    "x509-parser: certs doubles",
    // A second reader of text or PEM could drop a block, or quote a key in its error.
    "encoding_rs: runtime",
    "pem: runtime doubles",
    // Each of these can be replaced in one place.
    "fjall: storage",
    "lsm-tree: storage",
    "raft: consensus",
    "object_store: backup",
    "prometheus: runtime",
    "kube: operator",
    // Core crates are synchronous and do not use wire types, so that tests can run them in a single
    // thread with a seed.
    "tokio: api backup bench certs client connections ctl doubles endurance fuzz harness kms \
     login node operator peer runtime server tests",
    "tonic: api client connections ctl endurance harness kms node operator peer proto server \
     tests",
    "prost: api backup bench connections ctl fuzz harness kms node peer proto server tests",
];

/// Layers inside of crates: a folder, and the names that its code must not use.
const UNKNOWN_IN_FOLDER: &[&str] = &[
    // The simulator runs these in one thread, with its own clock and without metrics.
    "auth/src: holdfast_runtime::metrics holdfast_runtime::streams holdfast_runtime::traces",
    "storage/src: holdfast_runtime::metrics holdfast_runtime::streams holdfast_runtime::traces",
    "storage/state: holdfast_runtime::metrics holdfast_runtime::streams holdfast_runtime::traces",
    "cluster/consensus: holdfast_runtime::metrics holdfast_runtime::streams holdfast_runtime::traces",
    "cluster/replica: holdfast_runtime::metrics holdfast_runtime::streams holdfast_runtime::traces",
    "runtime/src/shares: tokio prometheus",
    "storage/backup/src/file: tokio object_store crate::continuous",
    "cluster/peer/src/health: tokio holdfast_certs holdfast_runtime",
    // These know only the wire format.
    "server/api/src/json: crate::grpc holdfast_auth holdfast_consensus holdfast_state holdfast_storage",
    "server/api/src/v2: holdfast_auth holdfast_consensus holdfast_state holdfast_storage",
    "ctl/src/console: crate::cli crate::commands holdfast_audit holdfast_backup holdfast_config",
    "server/node/src/bootstrap: crate::raft holdfast_consensus holdfast_replica",
];

/// The name before the colon of each row, and the names after it.
fn rows(table: &[&'static str]) -> Vec<(&'static str, BTreeSet<&'static str>)> {
    let rows = table.iter().map(|row| row.split_once(':').unwrap());
    rows.map(|(name, list)| (name, list.split_whitespace().collect()))
        .collect()
}

fn short_name(package: &Value) -> &str {
    text(package, "name").trim_start_matches("holdfast-")
}

fn dependencies(package: &Value) -> impl Iterator<Item = &Value> {
    package["dependencies"].as_array().unwrap().iter()
}

fn workspace_dependencies(package: &Value) -> impl Iterator<Item = &Value> {
    dependencies(package).filter(|used| used["path"].is_string())
}

fn is_dev_dependency(used: &Value) -> bool {
    used["kind"] == "dev"
}

fn differences(row: &str, listed: &BTreeSet<&str>, actual: &BTreeSet<&str>) -> Vec<String> {
    let differing = listed.symmetric_difference(actual);
    differing
        .map(|name| match listed.contains(name) {
            true => format!("{row}: {name} is listed, but unused"),
            false => format!("{row}: {name} is not listed"),
        })
        .collect()
}

/// The top-level folder of an absolute path, and its position in [`LAYERS`].
fn layer_of(path: &str) -> (&str, usize) {
    let relative = Path::new(path).strip_prefix(root()).unwrap();
    let folder = relative.iter().next().unwrap().to_str().unwrap();
    let layer = LAYERS.iter().position(|layer| layer.contains(&folder));
    (
        folder,
        layer.unwrap_or_else(|| panic!("{folder} is not in LAYERS")),
    )
}

#[test]
fn crates_have_exactly_the_listed_workspace_dependencies() {
    let (packages, arrows) = (packages(), rows(ARROWS));
    let listed = arrows.iter().map(|(name, _)| *name).collect();
    let mut wrong = differences(
        "crates",
        &listed,
        &packages.iter().map(short_name).collect(),
    );
    for (name, listed) in &arrows {
        let package = packages
            .iter()
            .filter(|package| short_name(package) == *name);
        let used = package.flat_map(workspace_dependencies).map(short_name);
        wrong.extend(differences(name, listed, &used.collect()));
    }
    none("ARROWS differs from the manifests", &wrong);
}

#[test]
fn crates_use_only_their_own_folder_and_lower_layers() {
    let mut wrong = Vec::new();
    for package in &packages() {
        let (folder, layer) = layer_of(text(package, "manifest_path"));
        for used in workspace_dependencies(package) {
            let (used_folder, used_layer) = layer_of(text(used, "path"));
            let is_exempt = TEST_SUPPORT.contains(&short_name(used)) && is_dev_dependency(used);
            if used_folder != folder && used_layer >= layer && !is_exempt {
                wrong.push(format!("{} -> {}", short_name(package), short_name(used)));
            }
        }
    }
    none("dependencies against the order of LAYERS", &wrong);
}

#[test]
fn no_crate_of_the_tests_is_compiled_into_the_programs() {
    let is_in_tests = |path: &str| layer_of(path).0 == "tests";
    let mut wrong = Vec::new();
    for package in &packages() {
        if is_in_tests(text(package, "manifest_path")) {
            continue;
        }
        for used in workspace_dependencies(package) {
            if is_in_tests(text(used, "path")) && !is_dev_dependency(used) {
                wrong.push(format!("{} -> {}", short_name(package), short_name(used)));
            }
        }
    }
    none("product crates that depend on a crate of tests/", &wrong);
}

#[test]
fn only_the_listed_crates_depend_on_restricted_libraries() {
    let packages = packages();
    let mut wrong = Vec::new();
    for (library, owners) in rows(OWNERS) {
        let is_user = |package: &&Value| dependencies(package).any(|used| used["name"] == library);
        let users = packages.iter().filter(is_user).map(short_name);
        wrong.extend(differences(library, &owners, &users.collect()));
    }
    none("OWNERS differs from the manifests", &wrong);
}

#[test]
fn modules_do_not_use_the_layers_above_them() {
    let (files, mut wrong) = (rust_files(), Vec::new());
    for (folder, names) in rows(UNKNOWN_IN_FOLDER) {
        assert!(root().join(folder).is_dir(), "{folder} does not exist");
        for file in files.iter().filter(|file| file.starts_with(folder)) {
            let source = fs::read_to_string(root().join(file)).unwrap();
            let used = names.iter().filter(|name| source.contains(*name));
            wrong.extend(used.map(|name| format!("{}: {name}", file.display())));
        }
    }
    none("names that UNKNOWN_IN_FOLDER forbids", &wrong);
}

#[test]
fn the_top_level_has_the_layers_and_few_other_folders() {
    let files = tracked_files();
    let folders: BTreeSet<&str> = files
        .iter()
        .filter_map(|file| file.parent()?.iter().next()?.to_str())
        .filter(|folder| !folder.starts_with('.'))
        .collect();
    assert!(folders.len() <= FOLDERS_MAX, "too many: {folders:?}");
    for folder in LAYERS.concat() {
        assert!(folders.contains(folder), "{folder} is missing");
    }
}
