//! The sandbox keeps the server from other files and programs, but not from its own.
//!
//! The tests preload a probe, `sandbox_probe.c`, into the server. In the server's threads, the
//! probe tries to read, write and execute the files named in `PROBE_*`, and prints each `errno`.

use crate::data::ctl_of;
use holdfast_doubles::{TestCa, TestLeaf};
use holdfast_harness::{
    PATIENCE, Running, Screen, Server, ServerOptions, eventually, free_port, holdfast_only,
    outcome, require_root, security::Site, server_binary,
};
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

/// Fails the calling test if the server would run without its sandbox.
fn require_landlock() {
    let required = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    assert!(
        required.handle_access(AccessFs::Refer).is_ok(),
        "this test needs Linux 5.19 or later, with Landlock enabled"
    );
}

fn build_probe(library: &Path) {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("blackbox/security/sandbox_probe.c");
    outcome(
        Command::new("cc")
            .args(["-std=gnu23", "-shared", "-fPIC", "-o"])
            .arg(library)
            .arg(source),
    )
    .unwrap();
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
    build_probe(Path::new(&library));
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
    // The allocator's first thread starts before `main`, outside of the sandbox. Only the thread
    // that replaces it must have the expected results.
    let mut of_allocator = lines
        .iter()
        .filter(|line| line.starts_with("probe jemalloc"));
    assert!(of_allocator.any(|line| line.ends_with(results)));
    lines.retain(|line| line.contains("the sandbox is"));
    assert!(lines.len() == 1 && lines[0].contains(state), "{lines:?}");
}

#[tokio::test]
#[ignore = "needs Landlock"]
async fn no_thread_reads_or_writes_outside_or_executes_a_file() {
    holdfast_only!();
    require_landlock();
    for options in [ServerOptions::new(), ServerOptions::etcd()] {
        check_threads(options, REFUSED, "is on");
    }
}

#[test]
#[ignore = "needs Landlock"]
fn the_quick_start_cannot_change_the_files_that_administrators_source_or_trust() {
    holdfast_only!();
    require_landlock();
    for (file, flag, expected) in [
        ("root.env", None, "read=0 write=13"),
        ("ca.crt", None, "read=0 write=13"),
        (
            "root.env",
            Some("--sandbox-writable-paths=."),
            "read=0 write=0",
        ),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let library = folder.path().join("probe.so");
        build_probe(&library);
        let mut command = Command::new(server_binary());
        command
            .env_clear()
            .env("LD_PRELOAD", library)
            .current_dir(&folder);
        command.arg(format!("--port={}", free_port())).args(flag);
        for name in ["PROBE_READ", "PROBE_WRITE", "PROBE_PROGRAM"] {
            command.env(name, format!("holdfast-keys/{file}"));
        }
        let screen = Screen::start(command, None);
        let log = &screen.errors;
        log.wait_after(0, "probe hf-worker-0", PATIENCE).unwrap();
        assert!(
            log.contains(&format!("probe hf-worker-0: {expected}")),
            "{file}: {}",
            log.tail(9)
        );
        assert_eq!(log.contains("the sandbox cannot protect"), flag.is_some());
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
#[ignore = "needs Landlock"]
async fn certificates_are_reloaded_through_swapped_links_unless_they_lead_outside() {
    holdfast_only!();
    require_landlock();
    let (site, folder) = (Site::new(), tempfile::tempdir().unwrap());
    let volume = folder.path().join("volume");
    publish(&site.ca, &volume, &volume.join("..1"));
    symlink("..data/tls", volume.join("tls")).unwrap();
    let tls_server = site.strict(&[
        &format!("--cert-file={}/tls/server.crt", volume.display()),
        &format!("--key-file={}/tls/server.key", volume.display()),
    ]);
    let log = tls_server.server.log();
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
#[ignore = "needs Landlock"]
async fn status_reports_a_replaced_directory_or_invalid_file_that_is_not_loaded() {
    holdfast_only!();
    require_landlock();
    let (site, folder) = (Site::new(), tempfile::tempdir().unwrap());
    let [current, old] = ["current", "old"].map(|name| folder.path().join(name));
    fs::create_dir(&current).unwrap();
    let file = site.ca.write_cert(&current, "ca").unwrap();
    let tls_server = site.strict(&[&format!("--trusted-ca-file={}", file.display())]);
    // Waits until `holdfastctl status` shows the text, or no longer shows it if `expected` is
    // false.
    let status_has = async |text: &str, expected: bool| {
        let probe = || {
            let output = ctl_of(&site, &tls_server, "default", "status -w json").output();
            let printed = String::from_utf8(output.unwrap().stdout).unwrap();
            std::future::ready(
                (!printed.is_empty() && printed.contains(text) == expected).then_some(()),
            )
        };
        eventually(PATIENCE, text, probe).await;
    };

    // Landlock permits the original directory, not its path, so a replacement cannot be read.
    fs::rename(&current, &old).unwrap();
    fs::create_dir(&current).unwrap();
    TestCa::new("next")
        .unwrap()
        .write_cert(&current, "ca")
        .unwrap();
    status_has("the sandbox refuses", true).await;

    // Put the original directory back, first with an invalid file and then with a valid one.
    fs::write(old.join("ca.crt"), "no certificate").unwrap();
    fs::remove_dir_all(&current).unwrap();
    fs::rename(&old, &current).unwrap();
    status_has("cannot load its TLS files for clients", true).await;
    site.ca.write_cert(&current, "ca").unwrap();
    status_has("cannot load", false).await;
}

/// Starts a server whose root key needs a token in the missing directory `agent`. No Vault runs.
///
/// Once the server waits for the root key, this function creates the directory and the token.
fn start_before_agent(folder: &Path, agent: &Path) -> Running {
    fs::remove_dir(agent).unwrap();
    let [own, vault] = [(); 2].map(|()| format!("http://127.0.0.1:{}", free_port()));
    let server = Running::start(Command::new(server_binary()).current_dir(folder).args([
        "--profile=etcd".to_owned(),
        format!("--listen-client-urls={own}"),
        format!("--advertise-client-urls={own}"),
        format!(
            "--encryption-key=vault:{vault}/transit/key?token-file={}/token",
            agent.display()
        ),
    ]));
    let log = &server.errors;
    log.wait_after(0, "waiting for the root key", PATIENCE)
        .unwrap();
    fs::create_dir(agent).unwrap();
    fs::write(agent.join("token"), "token").unwrap();
    server
}

#[test]
#[ignore = "needs root and Landlock"]
fn a_token_is_read_from_a_runtime_directory_that_appears_after_the_start() {
    holdfast_only!();
    require_landlock();
    require_root();
    let [folder, agent] = ["/tmp", "/run"].map(|parent| tempfile::tempdir_in(parent).unwrap());
    let server = start_before_agent(folder.path(), agent.path());
    let log = &server.errors;
    // The server tries to reach Vault, so it has read the token.
    log.wait_after(0, "Connection refused", PATIENCE).unwrap();
}

#[test]
#[ignore = "needs Landlock"]
fn a_start_that_waits_for_a_hidden_token_exits_for_a_restart() {
    holdfast_only!();
    require_landlock();
    let [folder, agent] = [(); 2].map(|()| tempfile::tempdir_in("/tmp").unwrap());
    let mut server = start_before_agent(folder.path(), agent.path());
    let log = &server.errors;
    log.wait_after(0, "until a restart, the sandbox refuses", PATIENCE)
        .unwrap();
    assert_eq!(server.process.wait().unwrap().code(), Some(1));
}

#[tokio::test]
async fn core_dumps_need_a_setting() {
    holdfast_only!();
    // The soft limit for core files and the dump filter of a process.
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
    // With the flag, the server keeps what it inherits from this process.
    let server = Server::start_with(ServerOptions::new().flag("--core-files"));
    assert_eq!(of(server.pid()), of(std::process::id()));
}
