//! The sandbox keeps the server from other files and programs, but not from its own.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

use holdfast_certs::testing::{TestCa, TestLeaf};
use holdfast_tests::{PATIENCE, Server, ServerOptions, holdfast_only, outcome, security::Site};
use landlock::{AccessFs, CompatLevel, Compatible, Ruleset, RulesetAttr};
use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
    process::Command,
};

/// 13 is `EACCES`.
const REFUSED: &str = "read=13 write=13 execute=13";
/// 8 is `ENOEXEC`: the kernel has opened the file for execution, and found it empty.
const PERMITTED: &str = "read=0 write=0 execute=8";

macro_rules! landlock_only {
    () => {
        holdfast_only!();
        let required = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
        if required.handle_access(AccessFs::Refer).is_err() {
            eprintln!("skipped: the kernel lacks Landlock 2");
            return;
        }
    };
}

/// Starts a server whose threads read a file outside of the sandbox, write to a readable file, and
/// execute a writable one. Checks their results, and the one log line about the sandbox.
fn check_threads(options: ServerOptions, results: &str, state: &str) {
    let folder = tempfile::tempdir().unwrap();
    let [outside, readable, writable, library] = ["outside", "readable", "writable", "probe.so"]
        .map(|name| folder.path().join(name).display().to_string());
    for file in [&outside, &readable, &writable] {
        fs::write(file, "").unwrap();
        fs::set_permissions(file, fs::Permissions::from_mode(0o700)).unwrap();
    }
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/security/sandbox_probe.c");
    outcome(
        Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .arg(&library)
            .arg(source),
    )
    .unwrap();
    let server = Server::start_with(
        options
            .flag(format!("--sandbox-readable-paths={readable}"))
            .flag(format!("--sandbox-writable-paths={writable}"))
            .env("LD_PRELOAD", &library)
            .env("PROBE_READ", &outside)
            .env("PROBE_WRITE", &readable)
            .env("PROBE_PROGRAM", &writable),
    );
    server
        .log()
        .wait_after(0, "probe hf-worker", PATIENCE)
        .unwrap();
    let mut lines = server.log().lines();
    for line in lines.iter().filter(|line| line.starts_with("probe hf-")) {
        assert!(line.ends_with(results), "{line}");
    }
    // The allocator's first thread precedes `main`, and is replaced.
    let mut of_allocator = lines
        .iter()
        .filter(|line| line.starts_with("probe jemalloc"));
    assert!(of_allocator.any(|line| line.ends_with(results)));
    lines.retain(|line| line.contains("the sandbox is"));
    assert!(lines.len() == 1 && lines[0].contains(state), "{lines:?}");
}

#[tokio::test]
async fn no_thread_reads_or_writes_outside_or_executes_a_file() {
    landlock_only!();
    for options in [ServerOptions::new(), ServerOptions::etcd()] {
        check_threads(options, REFUSED, "is on");
    }
}

#[tokio::test]
async fn the_sandbox_can_be_turned_off() {
    holdfast_only!();
    let options = ServerOptions::new().flag("--sandbox=false");
    check_threads(options, PERMITTED, "is off (--sandbox=false)");
}

#[tokio::test]
async fn without_landlock_the_server_starts_and_says_so() {
    holdfast_only!();
    let options = ServerOptions::new().env("PROBE_HIDE_LANDLOCK", "1");
    check_threads(options, PERMITTED, "is off: it needs Linux 5.19");
}

/// Writes a new certificate to `version`, and swaps the link `..data` as the kubelet does.
fn publish(ca: &TestCa, volume: &Path, version: &Path) {
    fs::create_dir_all(version.join("tls")).unwrap();
    let issued = ca
        .issue(&TestLeaf::server(&["localhost", "127.0.0.1"]))
        .unwrap();
    issued.write(&version.join("tls"), "server").unwrap();
    symlink(version, volume.join("..new")).unwrap();
    fs::rename(volume.join("..new"), volume.join("..data")).unwrap();
}

#[tokio::test]
async fn certificates_are_reloaded_through_swapped_links_unless_they_lead_outside() {
    landlock_only!();
    let (site, folder) = (Site::new(), tempfile::tempdir().unwrap());
    let volume = folder.path().join("volume");
    publish(&site.ca, &volume, &volume.join("..1"));
    symlink("..data/tls", volume.join("tls")).unwrap();
    let secured = site.strict(&[
        &format!("--cert-file={}/tls/server.crt", volume.display()),
        &format!("--key-file={}/tls/server.key", volume.display()),
    ]);
    let log = secured.server.log();
    for (version, expected) in [
        (volume.join("..2"), "reloaded TLS files"),
        (folder.path().join("outside"), "the sandbox refused it"),
    ] {
        let mark = log.len();
        publish(&site.ca, &volume, &version);
        assert!(
            log.wait_after(mark, expected, PATIENCE).is_some(),
            "{expected}"
        );
    }
}

#[tokio::test]
async fn core_dumps_need_a_setting() {
    holdfast_only!();
    let of = |pid: u32| {
        let read = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap();
        let limits = read("limits");
        let (_, rest) = limits.split_once("Max core file size").unwrap();
        let limit = rest.split_whitespace().next().unwrap().to_owned();
        (limit, read("coredump_filter"))
    };
    let server = Server::start();
    let (limit, filter) = of(server.pid());
    assert!(limit == "0" || limit == "1", "{limit}");
    assert_eq!(filter.trim(), "00000000");
    let server = Server::start_with(ServerOptions::new().flag("--core-files"));
    assert_eq!(of(server.pid()), of(std::process::id()));
}
