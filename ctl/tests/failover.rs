//! Tests which requests are sent to a second endpoint after the first has failed.

use std::{
    io,
    process::{Command, Output},
    sync::mpsc,
};

use tonic::{Code, Status};

use crate::grpc;

/// Runs a command against two members that fail each KV request with `error`, or else reset its
/// stream. Returns the number of these requests.
fn count_attempts(line: &str, error: Option<(Code, &'static str)>) -> usize {
    let (sender, attempts) = mpsc::channel();
    let endpoints = [sender.clone(), sender].map(|sender| {
        grpc::start(None, move |request| {
            let mut error = error;
            match request.uri().path().starts_with("/etcdserverpb.KV/") {
                true => sender.send(()).expect("the test waits"),
                false => error = Some((Code::Unimplemented, "")),
            }
            let response = error.map(|(code, text)| Status::new(code, text).into_http());
            std::future::ready(response.ok_or_else(|| io::Error::other("reset")))
        })
    });
    let output = Command::new(env!("CARGO_BIN_EXE_holdfastctl"))
        .args(["--endpoints", &endpoints.join(",")])
        .args(line.split(' '))
        .env_clear()
        .envs(crate::LONG_TIMEOUTS)
        .output()
        .expect("the binary runs");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    attempts.try_iter().count()
}

#[test]
fn a_write_fails_over_only_if_it_was_certainly_not_executed() {
    let put = |text| count_attempts("put k v", Some((Code::Unavailable, text)));
    assert_eq!(put("etcdserver: not ready: starting"), 2);
    assert_eq!(put("etcdserver: request timed out"), 1);
    assert_eq!(count_attempts("put k v", None), 1);
}

#[test]
fn a_read_fails_over_after_a_broken_stream_but_not_after_a_rate_limit() {
    assert_eq!(count_attempts("get k", None), 2);
    let limited = (Code::ResourceExhausted, "etcdserver: too many requests");
    assert_eq!(count_attempts("get k", Some(limited)), 1);
}

#[test]
fn only_a_read_fails_over_after_a_timeout() {
    let timeout = Some((Code::DeadlineExceeded, "context deadline exceeded"));
    assert_eq!(count_attempts("get k", timeout), 2);
    assert_eq!(count_attempts("put k v", timeout), 1);
}

/// A member that waits for a majority, and an address at which nothing listens.
fn starting_and_stopped_members() -> [String; 2] {
    let starting = grpc::start(None, |_| {
        let status = Status::unavailable("etcdserver: not ready: waiting for a majority");
        std::future::ready(Ok(status.into_http()))
    });
    [starting, "127.0.0.1:1".to_owned()]
}

fn run_at(endpoints: [&str; 2], line: &str) -> Output {
    Command::new(env!("CARGO_BIN_EXE_holdfastctl"))
        .args(["--endpoints", &endpoints.join(",")])
        .args(line.split(' '))
        .env_clear()
        .envs(crate::LONG_TIMEOUTS)
        .env("ETCDCTL_DIAL_TIMEOUT", "2s")
        .output()
        .expect("the binary runs")
}

#[test]
fn the_error_of_a_running_member_is_preferred_to_a_failed_connection() {
    let [starting, stopped] = starting_and_stopped_members();
    for line in ["get k", "put k v", "--user=ann:secret get k"] {
        for endpoints in [[&*starting, &stopped], [&*stopped, &starting]] {
            let error = String::from_utf8(run_at(endpoints, line).stderr).unwrap();
            assert!(error.contains("waiting for a majority"), "{line}: {error}");
        }
    }
}

#[test]
fn without_a_list_of_members_status_shows_each_endpoint_with_its_own_error() {
    let [starting, stopped] = starting_and_stopped_members();
    let output = run_at([&starting, &stopped], "status");
    let text = String::from_utf8(output.stdout).unwrap();
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    for (endpoint, cause) in [
        (starting, "The server says: not ready"),
        (stopped, "There is no answer"),
    ] {
        let problem = format!("Member {endpoint} does not answer. {cause}");
        assert!(text.contains(&problem), "{text}");
    }
}
