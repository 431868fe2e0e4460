//! The server process: start, monitoring and shutdown by supervisors
//! (docs/internals/etcd-behaviour.md §6), and the conditions under which it refuses to start.

use holdfast_harness::{
    Exit, Log, PATIENCE, Server, ServerOptions, free_port, holdfast_only, http_get, is_reference,
    require_root, server_binary,
    wire::{get, put, values},
};
use std::{
    fs,
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::Path,
    process::{Command, Output, Stdio},
};

fn run(arguments: &[&str]) -> Output {
    let folder = tempfile::tempdir().unwrap();
    Command::new(server_binary())
        .env_clear()
        .current_dir(folder.path())
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap()
}

/// Standard output, followed by standard error.
fn both(output: &Output) -> String {
    let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.push_str(&String::from_utf8_lossy(&output.stderr));
    text
}

#[test]
fn version_prints_the_line_that_wrappers_parse() {
    for spelling in ["--version", "-version"] {
        let output = run(&[spelling]);
        assert_eq!(output.status.code(), Some(0));
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(
            text.lines().any(|line| line == "etcd Version: 3.7.1"),
            "{text}"
        );
    }
}

#[test]
fn help_prints_the_usage() {
    let output = run(&["--help"]);
    assert_eq!(output.status.code(), Some(0));
    let text = both(&output);
    for flag in [
        "--data-dir",
        "--listen-client-urls",
        "--quota-backend-bytes",
    ] {
        assert!(text.contains(flag), "{flag}");
    }
}

#[test]
fn bad_command_lines_are_refused_with_a_reason() {
    for (arguments, reason) in [
        (&["--no-such-flag=1"][..], "no-such-flag"),
        (&["--heartbeat-interval=abc"], "heartbeat-interval"),
        (
            &["--client-cert-auth", "extra"],
            "'extra' is not a valid flag",
        ),
        (
            &["--listen-client-urls=http://127.0.0.1:1234", "--data-dir=d"],
            "advertise-client-urls",
        ),
        (&["--data-dir"], "data-dir"),
    ] {
        let output = run(arguments);
        assert!(
            output.status.code().is_some_and(|code| code != 0),
            "{arguments:?}"
        );
        let text = both(&output);
        // etcd does not always log the reason when it exits.
        assert!(
            is_reference() || text.contains(reason),
            "{arguments:?}: {text}"
        );
    }
}

#[test]
fn an_unknown_flag_gets_a_suggestion_of_the_closest_one() {
    holdfast_only!();
    let text = both(&run(&["--listen-client-url=http://127.0.0.1:1"]));
    assert!(text.contains("listen-client-urls"), "{text}");
    let text = both(&run(&["--quota-backend-byte", "5"]));
    assert!(text.contains("quota-backend-bytes"), "{text}");
}

#[test]
fn a_new_server_without_certificates_is_refused_unless_asked_for() {
    holdfast_only!();
    let url = format!("--listen-client-urls=http://127.0.0.1:{}", free_port());
    let advertised = url.replace("listen", "advertise");
    let output = run(&["--data-dir=data", &url, &advertised]);
    assert_eq!(output.status.code(), Some(78), "{}", both(&output));
    let text = both(&output);
    let refusal = text.lines().find(|line| line.contains("--initial-auth"));
    for flag in [
        "--listen-client-urls=https://",
        "--cert-file",
        "--key-file",
        "--trusted-ca-file",
        "--client-cert-auth",
        "--profile=etcd",
    ] {
        assert!(refusal.is_some_and(|line| line.contains(flag)), "{text}");
    }
}

#[test]
fn the_program_named_etcd_runs_the_server_in_its_directory() {
    holdfast_only!();
    let program = server_binary().with_file_name("etcd");
    assert!(program.exists(), "{} is not built", program.display());
    let output = Command::new(program)
        .env_clear()
        .arg("--print-config")
        .output()
        .unwrap();
    let text = both(&output);
    assert!(text.contains("started as etcd"), "{text}");
}

#[test]
fn print_config_names_the_origin_of_each_value() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new(server_binary())
        .env_clear()
        .env("ETCD_MAX_TXN_OPS", "77")
        .current_dir(folder.path())
        .args(["--print-config", "--quota-backend-bytes=12345"])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", both(&output));
    let text = String::from_utf8(output.stdout).unwrap();
    let line = |name: &str| {
        let found = text.lines().find(|line| line.contains(name));
        found
            .unwrap_or_else(|| panic!("no {name} in {text}"))
            .to_owned()
    };
    let flag = line("quota-backend-bytes");
    assert!(flag.contains("12345") && flag.contains("flag"), "{flag}");
    let environment = line("max-txn-ops");
    assert!(
        environment.contains("77") && environment.contains("ETCD_MAX_TXN_OPS"),
        "{environment}"
    );
    assert!(line("max-request-bytes").contains("default"));
    assert_eq!(
        fs::read_dir(folder.path()).unwrap().count(),
        0,
        "it only prints"
    );
}

#[tokio::test]
async fn readiness_is_a_log_line_of_json() {
    let mut server = Server::etcd();
    let raw = server.raw().await;
    raw.put(put("a", "1")).await.unwrap();
    let exit = server.terminate();
    let lines: Vec<_> = exit
        .log
        .iter()
        .filter(|line| line.starts_with('{'))
        .collect();
    assert!(!lines.is_empty());
    for line in &lines {
        let json: serde_json::Value = serde_json::from_str(line).unwrap();
        for field in ["level", "ts", "caller", "msg"] {
            assert!(json[field].is_string(), "{field} of {line}");
        }
        let ts = json["ts"].as_str().unwrap();
        assert!(ts.len() >= 20 && ts.as_bytes()[10] == b'T', "{ts}");
        let level = json["level"].as_str().unwrap();
        assert!(
            ["debug", "info", "warn", "error"].contains(&level),
            "{line}"
        );
        if !is_reference() {
            assert_ne!(level, "error", "normal life has no errors: {line}");
        }
        assert!(!line.contains('\u{1b}'), "no colours");
    }
    let ready = lines
        .iter()
        .filter(|line| line.contains("ready to serve client requests"))
        .count();
    assert_eq!(ready, 1, "once for each client listener");
    if !is_reference() {
        assert_eq!(
            lines.len(),
            exit.log.len(),
            "nothing but JSON: {:?}",
            exit.log
        );
    }
}

#[tokio::test]
async fn sigterm_and_sigint_cause_a_clean_shutdown() {
    for signal in [rustix::process::Signal::TERM, rustix::process::Signal::INT] {
        let mut server = Server::etcd();
        let raw = server.raw().await;
        raw.put(put("a", "1")).await.unwrap();
        let term = raw.status().await.unwrap().raft_term;
        server.signal(signal);
        let status = server.wait_exit(PATIENCE).expect("it ends");
        if !is_reference() {
            assert_eq!(status.code(), Some(0));
        }
        server.restart();
        let raw = server.raw().await;
        assert_eq!(values(&raw.range(get("a")).await.unwrap()), ["1"]);
        assert_eq!(
            raw.status().await.unwrap().raft_term,
            term + 1,
            "a restart costs one term"
        );
    }
}

#[tokio::test]
async fn open_streams_do_not_delay_the_shutdown() {
    holdfast_only!();
    let mut server = Server::etcd();
    let raw = server.raw().await;
    let (mut watch, _) =
        holdfast_harness::RawWatch::on(&raw, holdfast_harness::watch_key("a")).await;
    let silent = std::net::TcpStream::connect(("127.0.0.1", server.port())).unwrap();
    let exit = server.terminate();
    assert!(exit.status.is_some_and(|it| it.success()), "{exit:?}");
    let end = holdfast_harness::soon("the end of the stream", watch.message()).await;
    assert!(
        end.is_err()
            || end
                .is_ok_and(|response| response.is_none()
                    || response.is_some_and(|response| response.canceled))
    );
    drop(silent);
}

#[tokio::test]
async fn a_restart_keeps_everything() {
    let mut server = Server::etcd();
    let raw = server.raw().await;
    for index in 0..500 {
        raw.put(put(&format!("k{}", index % 50), &index.to_string()))
            .await
            .unwrap();
    }
    let before = raw
        .range(holdfast_harness::wire::everything())
        .await
        .unwrap();
    let hash = raw.hash_kv(0).await.unwrap().hash;
    for kill in [true, false, true, true] {
        if kill {
            server.kill();
        } else {
            server.terminate();
        }
        server.restart();
        let raw = server.raw().await;
        let after = raw
            .range(holdfast_harness::wire::everything())
            .await
            .unwrap();
        assert_eq!((after.kvs, after.count), (before.kvs.clone(), 50));
        assert_eq!(raw.revision().await, 501);
        assert_eq!(raw.hash_kv(0).await.unwrap().hash, hash);
    }
}

#[test]
fn a_second_process_on_the_directory_is_refused() {
    holdfast_only!();
    let server = Server::etcd();
    let exit = Server::refusal(ServerOptions::etcd().data(server.data_dir()));
    assert!(exit.failed(), "{exit:#?}");
    assert!(
        exit.logged(&server.data_dir().display().to_string()) && exit.logged("another process"),
        "{exit:#?}"
    );
}

#[test]
fn a_directory_of_an_older_version_is_refused_untouched() {
    holdfast_only!();
    let mut server = Server::etcd();
    server.terminate();
    fs::write(server.data_dir().join("FORMAT"), "holdfast-data 4\n").unwrap();
    let before = contents(&server.data_dir());
    let exit = server.try_restart().expect_err("an older format");
    assert!(
        exit.failed() && exit.logged("holdfastctl upgrade convert"),
        "{exit:#?}"
    );
    assert_eq!(contents(&server.data_dir()), before);
}

#[test]
fn a_directory_of_a_newer_version_is_refused_untouched() {
    holdfast_only!();
    let mut server = Server::etcd();
    server.terminate();
    let file = server.data_dir().join("FORMAT");
    let text = fs::read_to_string(&file).unwrap();
    let newer: String = text
        .chars()
        .map(|c| if c.is_ascii_digit() { '9' } else { c })
        .collect();
    fs::write(&file, &newer).unwrap();
    let before = contents(&server.data_dir());
    let exit = server.try_restart().expect_err("a newer format");
    assert!(exit.failed(), "{exit:#?}");
    assert!(exit.logged("format 9"), "{exit:#?}");
    assert_eq!(contents(&server.data_dir()), before);
    fs::write(&file, text).unwrap();
    server.restart();
}

#[test]
fn a_directory_without_its_identity_is_refused_untouched() {
    holdfast_only!();
    let mut server = Server::etcd();
    server.terminate();
    let file = server.data_dir().join("identity");
    let kept = fs::read(&file).unwrap();
    fs::remove_file(&file).unwrap();
    let before = contents(&server.data_dir());
    let exit = server.try_restart().expect_err("nobody knows who it is");
    assert!(
        exit.failed() && exit.logged("file identity is missing"),
        "{exit:#?}"
    );
    assert_eq!(contents(&server.data_dir()), before);
    fs::write(&file, kept).unwrap();
    server.restart();
}

/// A user deletes `LOCK`, believing that a dead process left it. Each start repairs the end of the
/// log, which must never happen while another process writes to it.
#[tokio::test]
async fn a_second_process_is_refused_although_the_lock_file_was_removed() {
    holdfast_only!();
    let mut server = Server::etcd();
    let raw = server.raw().await;
    fs::remove_file(server.data_dir().join("LOCK")).unwrap();
    for number in 0..5 {
        let exit = Server::refusal(ServerOptions::etcd().data(server.data_dir()));
        let holder = format!("(pid {})", server.pid());
        assert!(exit.failed() && exit.logged(&holder), "{exit:#?}");
        raw.put(put(&format!("k{number}"), "v")).await.unwrap();
    }
    server.kill();
    server.restart();
    let raw = server.raw().await;
    assert_eq!(raw.range(get("k4")).await.unwrap().count, 1);
}

/// Otherwise, the server would continue with the files of another node.
#[tokio::test]
async fn a_server_whose_directory_is_replaced_ends_at_once() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let [data, moved] = ["data", "moved"].map(|name| folder.path().join(name));
    let mut server = Server::start_with(ServerOptions::etcd().data(data.clone()));
    let raw = server.raw().await;
    raw.put(put("k", "v")).await.unwrap();
    fs::rename(&data, &moved).unwrap();
    fs::create_dir(&data).unwrap();
    let ended = server.wait_exit(PATIENCE);
    assert_eq!(ended.and_then(|status| status.code()), Some(1));
    assert!(server.log().contains("was moved or replaced"));
    assert_eq!(fs::read_dir(&data).unwrap().count(), 0, "untouched");
    fs::remove_dir(&data).unwrap();
    fs::rename(&moved, &data).unwrap();
    server.restart();
    let raw = server.raw().await;
    assert_eq!(raw.range(get("k")).await.unwrap().count, 1);
}

/// The names and sizes of all files below a directory, except the lock file.
fn contents(folder: &Path) -> Vec<(String, u64)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let entry = entry.unwrap();
        let path = entry.path();
        if path.is_dir() {
            found.extend(contents(&path));
        } else if entry.file_name() != "LOCK" {
            found.push((path.display().to_string(), entry.metadata().unwrap().len()));
        }
    }
    found.sort();
    found
}

fn refused_for(exit: &Exit, path: &Path) {
    assert!(exit.failed(), "{exit:#?}");
    assert!(
        exit.logged(&path.display().to_string()),
        "the log names {}: {exit:#?}",
        path.display()
    );
    assert!(!exit.logged("panicked"), "{exit:#?}");
}

#[test]
fn directories_that_cannot_be_used_are_named() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    fs::write(&file, "x").unwrap();
    refused_for(
        &Server::refusal(ServerOptions::etcd().data(file.clone())),
        &file,
    );
    let foreign = folder.path().join("foreign");
    fs::create_dir(&foreign).unwrap();
    fs::write(foreign.join("thesis.txt"), "years of work").unwrap();
    refused_for(
        &Server::refusal(ServerOptions::etcd().data(foreign.clone())),
        &foreign,
    );
    assert_eq!(
        fs::read_to_string(foreign.join("thesis.txt")).unwrap(),
        "years of work"
    );
    assert_eq!(fs::read_dir(&foreign).unwrap().count(), 1, "untouched");
    let etcds = folder.path().join("etcds");
    fs::create_dir_all(etcds.join("member/wal")).unwrap();
    fs::create_dir_all(etcds.join("member/snap")).unwrap();
    refused_for(
        &Server::refusal(ServerOptions::etcd().data(etcds.clone())),
        &etcds,
    );
}

#[test]
fn a_read_only_directory_is_refused() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let locked = folder.path().join("locked");
    fs::create_dir(&locked).unwrap();
    fs::set_permissions(&locked, fs::Permissions::from_mode(0o500)).unwrap();
    let data = locked.join("data");
    if fs::create_dir(&data).is_ok() {
        // File modes do not restrict root, but /proc is read-only for everyone.
        let data = Path::new("/proc/holdfast-test").to_owned();
        refused_for(
            &Server::refusal(ServerOptions::etcd().data(data.clone())),
            &data,
        );
        return;
    }
    refused_for(
        &Server::refusal(ServerOptions::etcd().data(data.clone())),
        &data,
    );
    fs::set_permissions(&locked, fs::Permissions::from_mode(0o700)).unwrap();
}

#[tokio::test]
async fn the_data_directory_is_private() {
    let server = Server::etcd();
    let mode = fs::metadata(server.data_dir())
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o700);
}

#[test]
fn the_profile_of_a_data_directory_is_not_changed_silently() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let options = || ServerOptions::etcd().data(folder.path().join("data"));
    let mut server = Server::start_with(options().flag("--profile=etcd"));
    server.terminate();
    let exit = Server::refusal(options().flag("--profile=strict"));
    let log = exit.log.join("\n");
    assert!(log.contains("was created with profile etcd"), "{log}");
    // Settings that are not given do not conflict.
    Server::start_with(options()).terminate();
}

/// Most shells and service managers set a low soft limit for descriptors.
#[test]
fn a_server_raises_its_descriptor_limit_and_disables_core_dumps() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let script = folder.path().join("holdfast");
    let binary = server_binary();
    let lines = format!(
        "#!/bin/sh\nulimit -S -n 256\nulimit -S -c $(ulimit -H -c)\nexec {} \"$@\"\n",
        binary.display()
    );
    fs::write(&script, lines).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let server = Server::start_with(
        ServerOptions::etcd()
            .holdfast_binary(script)
            .flag("--profile=etcd"),
    );
    let limits = fs::read_to_string(format!("/proc/{}/limits", server.pid())).unwrap();
    let limit = |name: &str| {
        let line = limits.lines().find(|line| line.starts_with(name)).unwrap();
        let values: Vec<_> = line[name.len()..].split_whitespace().take(2).collect();
        [values[0].to_owned(), values[1].to_owned()]
    };
    let [soft, hard] = limit("Max open files");
    assert_eq!(soft, hard);
    let [core, _] = limit("Max core file size");
    assert!(["0", "1"].contains(&core.as_str()), "{core}");
}

/// A cluster bootstrapped as `strict` and used without users must not enable authentication at a
/// later start.
#[tokio::test]
async fn a_restart_does_not_enable_auth_in_a_cluster_that_is_used_without_users() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let options = ServerOptions::etcd().data(data.clone());
    let founded = options
        .flag("--profile=strict")
        .flag("--initial-auth=false");
    let server = Server::start_with(founded);
    server.raw().await.put(put("a", "1")).await.unwrap();
    drop(server);
    let server = Server::start_with(ServerOptions::etcd().data(data));
    let found = server.raw().await.range(get("a")).await.unwrap();
    assert_eq!(values(&found), ["1"]);
}

#[tokio::test]
async fn the_log_names_the_port_that_the_system_chose() {
    holdfast_only!();
    let options = ServerOptions::etcd().flag("--listen-metrics-urls=http://127.0.0.1:0");
    let server = Server::start_with(options);
    let lines = server.log().lines();
    let logged = lines.iter().find(|line| line.contains("serving metrics"));
    let (_, address) = logged.unwrap().split_once("http://127.0.0.1:").unwrap();
    let port = address.split(|c: char| !c.is_ascii_digit()).next().unwrap();
    let alive = http_get(port.parse().unwrap(), "/livez").await;
    assert_eq!(alive.status, 200);
}

#[test]
fn feature_gates_that_make_no_difference_are_named() {
    holdfast_only!();
    let gates = "--feature-gates=StopGRPCServiceOnDefrag=true,CompactHashCheck=true";
    let server = Server::start_with(ServerOptions::etcd().flag(gates));
    let lines = server.log().lines();
    let logged: Vec<_> = lines
        .iter()
        .filter(|line| line.contains("feature gate"))
        .collect();
    assert!(
        logged.len() == 1 && logged[0].contains("StopGRPC"),
        "{logged:?}"
    );
}

/// As Kubernetes prepares volumes with `fsGroup`.
#[test]
#[ignore = "needs root"]
fn a_group_writable_data_directory_owned_by_root_is_accepted() {
    const USER: u32 = 65_534;
    holdfast_only!();
    require_root();
    let folder = tempfile::tempdir().unwrap();
    let binary = folder.path().join("holdfast");
    fs::copy(server_binary(), &binary).unwrap();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let data = folder.path().join("volume");
    fs::create_dir(&data).unwrap();
    let start = || {
        let port = free_port();
        let mut server = Command::new(&binary)
            .uid(USER)
            .gid(USER)
            .env_clear()
            .current_dir("/")
            .args(["--profile=etcd", "--listen-peer-urls=http://127.0.0.1:0"])
            .arg(format!("--data-dir={}", data.display()))
            .arg(format!("--listen-client-urls=http://127.0.0.1:{port}"))
            .arg(format!("--advertise-client-urls=http://127.0.0.1:{port}"))
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let log = Log::default();
        log.follow(server.stderr.take().unwrap());
        let ready = log.wait_after(0, "ready to serve", PATIENCE);
        server.kill().unwrap();
        server.wait().unwrap();
        (ready.is_some(), log)
    };
    let (is_ready, log) = start();
    assert!(!is_ready && log.contains("choose a subdirectory"));
    std::os::unix::fs::chown(&data, None, Some(USER)).unwrap();
    fs::set_permissions(&data, fs::Permissions::from_mode(0o2775)).unwrap();
    for _ in 0..2 {
        let (is_ready, log) = start();
        assert!(is_ready, "{}", log.tail(20));
        assert!(log.contains("belongs to root and group 65534"));
    }
}

/// The port is in use too, but the error must be about the data directory.
#[test]
fn a_second_start_names_the_first_process() {
    holdfast_only!();
    let server = Server::etcd();
    let second = run(&[
        "--profile=etcd",
        "--force-new-cluster",
        &format!("--data-dir={}", server.data_dir().display()),
        &format!("--listen-client-urls={}", server.endpoint()),
        &format!("--advertise-client-urls={}", server.endpoint()),
    ]);
    assert!(!second.status.success());
    let pid = format!("(pid {})", server.pid());
    assert!(both(&second).contains(&pid), "{}", both(&second));
}

/// One of three members was bootstrapped with a wrong token, which was corrected later.
#[test]
fn a_directory_bootstrapped_with_another_cluster_token_is_reported() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let ports = [free_port(), free_port()];
    let peer = format!("http://127.0.0.1:{}", ports[1]);
    let start = |token: &str, until: &str| {
        let client = format!("http://127.0.0.1:{}", ports[0]);
        let others = "b=http://127.0.0.1:1,c=http://127.0.0.1:2";
        let mut server = Command::new(server_binary())
            .env_clear()
            .current_dir(folder.path())
            .args(["--profile=etcd", "--name=a", "--data-dir=data"])
            .arg(format!("--listen-client-urls={client}"))
            .arg(format!("--advertise-client-urls={client}"))
            .arg(format!("--listen-peer-urls={peer}"))
            .arg(format!("--initial-advertise-peer-urls={peer}"))
            .arg(format!("--initial-cluster=a={peer},{others}"))
            .arg(format!("--initial-cluster-token={token}"))
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let log = Log::default();
        log.follow(server.stderr.take().unwrap());
        let logged = log.wait_after(0, until, PATIENCE);
        server.kill().unwrap();
        server.wait().unwrap();
        assert!(logged.is_some(), "{}", log.tail(20));
        log
    };
    let waits = "waiting for a majority";
    start("wrong", waits);
    let same = start("wrong", waits);
    assert!(!same.contains("differ from those that the data directory was created with"));
    start(
        "right",
        "differ from those that the data directory was created with",
    );
}

/// Bootstrapping fixes the profile of a cluster, and `--force-new-cluster` removes members. A start
/// that fails must do neither.
#[test]
fn a_first_start_with_invalid_audit_rules_does_not_bootstrap() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (rules, data) = (folder.path().join("rules.yaml"), folder.path().join("data"));
    fs::write(&rules, "nonsense: []").unwrap();
    let flag = format!("--audit-rules-file={}", rules.display());
    let exit = Server::refusal(ServerOptions::etcd().data(data.clone()).flag(flag));
    assert!(exit.failed() && exit.logged("audit"), "{exit:#?}");
    assert!(data.join("store").exists() && !data.join("identity").exists());
}
