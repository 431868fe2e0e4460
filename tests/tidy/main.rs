//! Checks the structure of the workspace: what may depend on what, and what files must not contain.
//!
//! Reads only the manifests and the tracked files; runs no server.

#![expect(
    clippy::panic,
    reason = "test code: a panic is the report of a failure"
)]

mod alerts;
mod builds;
mod clients;
mod console_styles;
mod guards;
mod imports;
mod layers;
mod pages;
mod promises;
mod references;
mod security_cases;
mod shared_code;

use serde_json::Value;
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// Module names without meaning, which would collect unrelated code.
const EMPTY_NAMES: &[&str] = &[
    "utils", "util", "common", "helpers", "helper", "misc", "manager",
];

/// Maximum length of a source file. A longer one has more than one purpose.
const MAX_LINES: usize = 700;

/// Paths that exist only on one machine, which no tracked file may contain. They are split here,
/// because this file is tracked too.
const MACHINE_PATHS: &[&str] = &[concat!("/ho", "me/"), concat!("/ro", "ot/")];

/// The only allowed source of dependencies.
const REGISTRY: &str = "registry+https://github.com/rust-lang/crates.io-index";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .to_owned()
}

/// The output of a cargo command that only reads the manifests.
fn cargo(arguments: &[&str]) -> String {
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(cargo)
        .current_dir(root())
        .args(arguments)
        .args(["--offline", "--color=never"])
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    assert!(output.status.success(), "cargo {arguments:?} failed");
    String::from_utf8(output.stdout).unwrap()
}

/// The packages of the workspace, from `cargo metadata`.
fn packages() -> Vec<Value> {
    let metadata = cargo(&["metadata", "--no-deps", "--format-version=1"]);
    let metadata: Value = serde_json::from_str(&metadata).unwrap();
    let packages = metadata["packages"].as_array().unwrap().clone();
    assert!(packages.len() > 1, "{packages:?}");
    packages
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

/// Tracked and untracked files that git does not ignore. Without git, all files except build
/// output. Relative to the root.
fn tracked_files() -> Vec<PathBuf> {
    let git = Command::new("git")
        .current_dir(root())
        // The repository may belong to another user than the one who runs the tests.
        .args(["-c", "safe.directory=*", "ls-files", "-z"])
        .args(["--cached", "--others", "--exclude-standard"])
        .stderr(Stdio::null())
        .output();
    let files: Vec<PathBuf> = match git {
        Ok(output) if output.status.success() => String::from_utf8(output.stdout)
            .unwrap()
            .split_terminator('\0')
            .map(PathBuf::from)
            .filter(|path| root().join(path).is_file())
            .collect(),
        _ => {
            let mut files = Vec::new();
            walk(&root(), &mut files);
            files
        }
    };
    assert!(
        files.contains(&PathBuf::from("Cargo.toml")),
        "no files found: {files:?}"
    );
    files
}

fn walk(folder: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap();
        if path.is_dir() {
            if name != "target"
                && name != ".git"
                && name != "holdfast-data"
                && name != "holdfast-keys"
            {
                walk(&path, files);
            }
        } else {
            files.push(path.strip_prefix(root()).unwrap().to_owned());
        }
    }
}

fn rust_files() -> Vec<PathBuf> {
    let mut files = tracked_files();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "rs"));
    files
}

/// Fails with the heading `what` and a list of the violations, unless `found` is empty.
#[track_caller]
fn none(what: &str, found: &[String]) {
    assert!(found.is_empty(), "{what}:\n  {}", found.join("\n  "));
}

#[test]
fn every_crate_takes_the_workspaces_lints() {
    let mut wrong = Vec::new();
    for package in packages() {
        let manifest = fs::read_to_string(text(&package, "manifest_path")).unwrap();
        let mut lines = manifest.lines().skip_while(|line| *line != "[lints]");
        lines.next();
        let section = lines.take_while(|line| !line.starts_with('['));
        if !section.into_iter().any(|line| line == "workspace = true") {
            wrong.push(text(&package, "name").to_owned());
        }
    }
    none("crates without `[lints] workspace = true`", &wrong);
}

#[test]
fn every_crate_root_begins_with_its_purpose() {
    let mut wrong = Vec::new();
    for package in packages() {
        for target in package["targets"].as_array().unwrap() {
            let path = text(target, "src_path");
            let source = fs::read_to_string(path).unwrap();
            let first = source.lines().find(|line| !line.is_empty());
            if !first.is_some_and(|line| line.starts_with("//! ")) {
                wrong.push(path.to_owned());
            }
        }
    }
    none("crate roots without a doc comment at their start", &wrong);
}

#[test]
fn source_files_are_short_and_their_names_say_something() {
    let mut wrong = Vec::new();
    for path in rust_files() {
        if path.components().any(|part| part.as_os_str() == "src") {
            let source = fs::read_to_string(root().join(&path)).unwrap();
            let lines = source.lines().count();
            if lines > MAX_LINES {
                wrong.push(format!("{} has {lines} lines", path.display()));
            }
        }
        let parts = path.with_extension("");
        for part in parts.iter().filter_map(|part| part.to_str()) {
            if EMPTY_NAMES.contains(&part) {
                wrong.push(format!("{}: {part} says nothing", path.display()));
            }
        }
    }
    none(
        &format!("at most {MAX_LINES} lines, and no empty names"),
        &wrong,
    );
}

#[test]
fn no_file_names_a_machine_path_or_a_private_registry() {
    let mut wrong = Vec::new();
    for path in tracked_files() {
        // Skip binary files.
        let Ok(content) = fs::read_to_string(root().join(&path)) else {
            continue;
        };
        for (number, line) in content.lines().enumerate() {
            if let Some(found) = MACHINE_PATHS.iter().find(|bad| line.contains(**bad)) {
                wrong.push(format!("{}:{}: {found}", path.display(), number + 1));
            }
        }
        let is_cargo_config = path.starts_with(".cargo");
        for line in content.lines().filter(|_| is_cargo_config) {
            if ["[source", "[registr", "replace-with"]
                .iter()
                .any(|bad| line.trim_start().starts_with(bad))
            {
                wrong.push(format!("{}: {line}", path.display()));
            }
        }
    }
    let lock = fs::read_to_string(root().join("Cargo.lock")).unwrap();
    for line in lock.lines() {
        if let Some(source) = line.strip_prefix("source = ")
            && source.trim_matches('"') != REGISTRY
        {
            wrong.push(format!("Cargo.lock: {source}"));
        }
    }
    none("what only one machine has", &wrong);
}

#[test]
fn the_wire_tables_are_not_empty() {
    // proto/tests/wire.rs compares the API with these tables. If they were empty, it would compare
    // nothing.
    for (name, rows) in [("services", 40), ("messages", 200), ("enums", 30)] {
        let path = root().join(format!("proto/tests/tables/{name}.tsv"));
        let table = fs::read_to_string(&path).unwrap();
        let found = table.lines().filter(|line| !line.is_empty()).count();
        assert!(found >= rows, "{}: {found} rows", path.display());
    }
}
