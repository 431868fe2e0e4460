//! The usability of both programs: help that fits the terminal, suggestions for mistyped arguments,
//! and errors for addresses that are in use.

use holdfast_harness::{
    SCREEN_WIDTHS, Screen, Server, ServerOptions, free_port, holdfast_only, outcome,
    security::holdfastctl, server_binary,
};
use std::{net::TcpListener, os::unix::net::UnixListener, path::Path, process::Command};

/// The output of a successful run, which must fit the terminal.
#[track_caller]
fn shown(program: &Path, arguments: &[&str], columns: Option<u16>) -> String {
    let mut command = Command::new(program);
    command.args(arguments);
    let mut screen = Screen::start(command, columns);
    assert!(screen.wait(), "{arguments:?}");
    screen.fitting_text()
}

/// The number of flags that a help text lists. Lines with more indentation are descriptions.
fn flags_in(help: &str) -> usize {
    let is_flag = |line: &&str| {
        let words = line.trim_start();
        words.starts_with('-') && line.len() - words.len() <= 6
    };
    help.lines().filter(is_flag).count()
}

#[test]
fn the_help_of_the_server_fits_the_terminal() {
    holdfast_only!();
    for columns in SCREEN_WIDTHS {
        let help = |arguments: &[&str]| shown(&server_binary(), arguments, columns);
        assert!((25..=35).contains(&flags_in(&help(&["--help"]))));
        let all = help(&["--help-all"]);
        assert!(flags_in(&all) > 150);
        let is_wide = all.lines().any(|line| line.chars().count() > 100);
        assert_eq!(is_wide, columns == Some(120));
    }
}

#[test]
fn the_help_of_every_command_of_the_client_fits_the_terminal() {
    holdfast_only!();
    for columns in SCREEN_WIDTHS {
        let help = |arguments: &[&str]| shown(&holdfastctl(), arguments, columns);
        assert!(flags_in(&help(&["options"])) > 20);
        // Visit all subcommands, which each help text lists under "Commands", or by task.
        let (mut waiting, mut seen) = (vec![String::new()], 0);
        while let Some(path) = waiting.pop() {
            let words: Vec<&str> = path.split_whitespace().chain(["--help"]).collect();
            let text = help(&words);
            seen += 1;
            let lists = text.split("\n\n").filter_map(|part| part.split_once(":\n"));
            for (_, list) in lists.filter(|(title, _)| path.is_empty() || *title == "Commands") {
                let names = list.lines().filter_map(|line| line[2..].split(' ').next());
                let names = names.filter(|name| !["", "help"].contains(name));
                waiting.extend(names.map(|name| format!("{path} {name}")));
            }
        }
        assert!(seen > 80, "{seen}");
    }
}

#[test]
fn an_unknown_argument_gets_a_suggestion_of_the_closest_one() {
    holdfast_only!();
    let (server, client) = (server_binary(), holdfastctl());
    for (program, line, meant) in [
        (&server, "snapshot status", "restores use holdfastctl"),
        (&server, "--prot=1", "one is --port"),
        (&client, "gte k", "'get'"),
        (&client, "delete k", "'del'"),
        (&client, "member lsit", "'list'"),
        (&client, "get --prefxi k", "exists: '--prefix'"),
        (&client, "get --endpoint=a:1 k", "exists: '--endpoints'"),
        (&client, "get -cacert c k", "exists: '--cacert'"),
    ] {
        let output = outcome(Command::new(program).args(line.split(' '))).unwrap_err();
        assert!(output.contains(meant), "{line}: {output}");
    }
}

#[test]
fn a_listener_whose_address_is_taken_names_the_flag_that_changes_it() {
    holdfast_only!();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let tcp = format!("http://{}", taken.local_addr().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("socket");
    let _taken = UnixListener::bind(&path).unwrap();
    let unix = format!("unix://{}", path.display());
    for (flag, url, what) in [
        ("--listen-client-urls", &tcp, "port"),
        ("--listen-client-http-urls", &tcp, "port"),
        ("--listen-metrics-urls", &tcp, "port"),
        ("--listen-peer-urls", &tcp, "port"),
        ("--listen-client-urls", &unix, "path"),
    ] {
        let exit = Server::refusal(ServerOptions::etcd().flag(format!("{flag}={url}")));
        let advice = format!("or choose another {what} with {flag}");
        assert!(exit.logged(&advice), "{exit:#?}");
    }
}

#[test]
fn the_port_of_the_quick_start_is_refused_for_other_servers() {
    holdfast_only!();
    let exit = Server::refusal(ServerOptions::etcd().flag(format!("--port={}", free_port())));
    assert!(
        exit.logged("--port is only for the quick start"),
        "{exit:#?}"
    );
    // Kubernetes sets this variable for a service called holdfast.
    Server::start_with(ServerOptions::etcd().env("HOLDFAST_PORT", "tcp://10.0.0.1:2379"));
}

#[test]
fn a_configuration_file_without_an_end_is_refused() {
    holdfast_only!();
    let mut command = Command::new(server_binary());
    let ended = command.arg("--config-file=/dev/zero").output().unwrap();
    let output = String::from_utf8(ended.stderr).unwrap();
    assert!(output.contains("it is larger than"), "{output}");
}
