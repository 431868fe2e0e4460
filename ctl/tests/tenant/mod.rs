//! Tests of the commands for tenants, with a server that records the requests.

mod certificates;
mod commands;
mod files;
use crate::grpc;
mod server;

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Command, Output, Stdio},
};

fn holdfastctl(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfastctl"));
    command
        .args(arguments)
        .env_clear()
        .envs(crate::LONG_TIMEOUTS)
        .stdin(Stdio::null());
    command
}

fn run(arguments: &[&str]) -> Output {
    holdfastctl(arguments).output().expect("the binary runs")
}

#[track_caller]
fn check(output: &Output, code: i32, stdout: &str, stderr: &str) {
    assert_eq!(String::from_utf8_lossy(&output.stderr), stderr);
    assert_eq!(String::from_utf8_lossy(&output.stdout), stdout);
    assert_eq!(output.status.code(), Some(code));
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).expect("the file")
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

/// The names of the files in a directory with their modes.
fn listing(dir: &Path) -> Vec<(String, u32)> {
    let entries = dir.read_dir().expect("readable");
    let mut files: Vec<_> = entries
        .map(|entry| {
            let entry = entry.expect("readable");
            let mode = entry.metadata().expect("readable").permissions().mode();
            let name = entry.file_name().into_string().expect("UTF-8");
            (name, mode & 0o777)
        })
        .collect();
    files.sort();
    files
}
