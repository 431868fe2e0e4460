//! Tests of tokens: how many are requested, what happens when one is rejected, and that secrets are
//! never printed.

use std::{
    io::Write,
    process::{Command, Output, Stdio},
};

use super::server::{Behavior, PASSWORD, Server};

fn holdfastctl(server: &Server, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfastctl"));
    command
        .args(["--endpoints", &server.address, "--debug"])
        .args(arguments)
        .env_clear()
        .envs(crate::LONG_TIMEOUTS);
    command
}

/// Runs the program and checks that its output contains no secret.
fn run(server: &Server, arguments: &[&str]) -> Output {
    let output = holdfastctl(server, arguments)
        .stdin(Stdio::null())
        .output()
        .expect("the binary runs");
    let printed = [&output.stdout[..], &output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed);
    assert!(!printed.contains(PASSWORD), "{printed}");
    assert!(
        !printed.replace("--token-file", "").contains("token-"),
        "{printed}"
    );
    output
}

#[track_caller]
fn check(output: &Output, code: i32, stdout: &str, error: &str) {
    let printed = String::from_utf8_lossy(&output.stderr);
    let printed: Vec<&str> = printed
        .lines()
        .filter(|line| !line.starts_with("ETCDCTL_") && !line.starts_with("Log in with"))
        .collect();
    assert_eq!(printed.join("\n"), error);
    assert_eq!(String::from_utf8_lossy(&output.stdout), stdout);
    assert_eq!(output.status.code(), Some(code));
}

const USER: &str = "--user=alice:open sesame";

#[test]
fn one_login_serves_all_requests_of_a_command() {
    let server = Server::start(Behavior::AcceptsAll);
    let output = run(&server, &[USER, "user", "get", "alice", "--detail"]);
    let role = |name: &str| format!("\nRole {name}\nKV Read:\n\tk\nKV Write:\n");
    let expected = format!("User: alice\n{}{}", role("one"), role("two"));
    check(&output, 0, &expected, "");
    assert_eq!(server.logins(), 1);
    assert_eq!(server.requests(), ["token-1", "token-1", "token-1"]);
}

#[test]
fn a_rejected_token_is_renewed_once() {
    for reason in [
        "etcdserver: invalid auth token",
        "etcdserver: revision of auth store is old",
        "etcdserver: user name is empty",
    ] {
        for (arguments, stdout) in [
            (&["get", "k"][..], "k\nv\n"),
            (&["put", "k", "v"], "OK\n"),
            (
                &["lease", "keep-alive", "1", "--once"],
                "lease 0000000000000001 keepalived with TTL(9)\n",
            ),
        ] {
            let server = Server::start(Behavior::RefusesFirst(reason));
            let output = run(&server, &[&[USER], arguments].concat());
            check(&output, 0, stdout, "");
            assert_eq!(server.logins(), 2, "{arguments:?}");
            assert_eq!(server.requests(), ["token-1", "token-2"], "{arguments:?}");
        }
        // If the new token is rejected, too, the command fails.
        let server = Server::start(Behavior::RefusesAll(reason));
        let output = run(&server, &[USER, "put", "k", "v"]);
        check(&output, 1, "", &format!("Error: {reason}"));
        assert_eq!(server.requests(), ["token-1", "token-2"]);
    }
    // Other errors do not cause a new login.
    let server = Server::start(Behavior::RefusesFirst("etcdserver: permission denied"));
    let output = run(&server, &[USER, "put", "k", "v"]);
    let error = "Error: etcdserver: permission denied\n\
        `holdfastctl whoami` shows your user and roles, and `holdfastctl can-i` checks a key.";
    check(&output, 1, "", error);
    assert_eq!(server.requests(), ["token-1"]);
}

#[test]
fn a_watch_goes_on_with_a_new_token() {
    let server = Server::start(Behavior::RefusesFirst("etcdserver: invalid auth token"));
    let output = run(&server, &[USER, "watch", "k"]);
    let ended = "watch was canceled (enough)\nError: watch is canceled by the server";
    check(&output, 5, "PUT\nk\nv\n", ended);
    assert_eq!(server.requests(), ["token-1", "token-2"]);

    // If the new token is rejected, too, the watch ends.
    let server = Server::start(Behavior::RefusesAll("etcdserver: invalid auth token"));
    let output = run(&server, &[USER, "watch", "k"]);
    let reason = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
    let ended = format!("watch was canceled ({reason})\nError: watch is canceled by the server");
    check(&output, 5, "", &ended);
    assert_eq!(server.requests(), ["token-1", "token-2"]);
}

#[test]
fn a_snapshot_starts_again_with_a_new_token() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("snapshot");
    let path = path.to_str().expect("UTF-8");
    let server = Server::start(Behavior::RefusesFirst("etcdserver: invalid auth token"));
    let output = run(&server, &[USER, "snapshot", "save", path]);
    check(&output, 0, &format!("Snapshot saved at {path}\n"), "");
    assert_eq!(std::fs::read(path).expect("the file"), b"blob");
    assert_eq!(server.requests(), ["token-1", "token-2"]);
}

#[test]
fn a_token_given_by_the_user_is_sent_unchanged() {
    let server = Server::start(Behavior::RefusesAll("etcdserver: invalid auth token"));
    let output = run(&server, &["--auth-jwt-token=token-x", "get", "k"]);
    check(&output, 1, "", "Error: etcdserver: invalid auth token");
    assert_eq!(server.logins(), 0);
    assert_eq!(server.requests(), ["token-x"]);

    let output = run(&server, &["--auth-jwt-token=token-x\n", "get", "k"]);
    check(
        &output,
        128,
        "",
        "Error: the token has characters that are not allowed in a header",
    );
}

#[test]
fn a_wrong_password_is_tried_once() {
    let server = Server::start(Behavior::AcceptsAll);
    let endpoints = [&*server.address, &*server.address].join(",");
    let output = run(
        &server,
        &["--user=alice:wrong", "--endpoints", &endpoints, "get", "k"],
    );
    let error = "Error: etcdserver: authentication failed, invalid user ID or password";
    check(&output, 2, "", error);
    assert_eq!(server.logins(), 1);
    assert_eq!(server.requests(), [""; 0]);
}

#[test]
fn requests_have_no_token_if_authentication_is_disabled() {
    let server = Server::start(Behavior::AuthDisabled);
    let output = run(&server, &[USER, "get", "k"]);
    check(&output, 0, "k\nv\n", "");
    assert_eq!(server.requests(), [""]);
}

#[test]
fn a_status_says_that_authentication_is_off() {
    let warning = "warning: authentication is off: anyone who can connect to this cluster can read and change everything";
    for (behavior, printed) in [
        (Behavior::AuthDisabled, warning),
        (Behavior::AcceptsAll, ""),
    ] {
        let server = Server::start(behavior);
        let output = run(&server, &["endpoint", "status", "-w", "json"]);
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(stdout.starts_with('['), "{stdout}");
        check(&output, 0, &stdout, printed);
    }
}

#[test]
fn credentials_come_from_variables_and_standard_input() {
    for (variables, input) in [
        (&[("ETCDCTL_USER", "alice:open sesame")][..], ""),
        (
            &[("ETCDCTL_USER", "alice"), ("ETCDCTL_PASSWORD", PASSWORD)],
            "",
        ),
        (&[("ETCDCTL_USER", "alice")], "open sesame\n"),
    ] {
        let server = Server::start(Behavior::AcceptsAll);
        let mut child = holdfastctl(&server, &["get", "k"])
            .envs(variables.iter().copied())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary runs");
        let mut stdin = child.stdin.take().expect("stdin is piped");
        // The program may exit without reading its input.
        let _ = stdin.write_all(input.as_bytes());
        drop(stdin);
        let output = child.wait_with_output().expect("the binary ends");
        check(&output, 0, "k\nv\n", "");
        assert_eq!(server.requests(), ["token-1"], "{variables:?}");
        assert!(!String::from_utf8_lossy(&output.stderr).contains(PASSWORD));
    }
}
