//! The settings of the discovery service.

use crate::{Input, check, check_args, config};
use std::time::Duration;

const SERVICE: &str = "--discovery-token=t0ken --discovery-endpoints=h:1,h:2";

#[test]
fn the_service_replaces_the_initial_cluster_and_its_token() {
    let args = format!("{SERVICE} --initial-cluster-token=other --discovery-user=u:a:b");
    let input = Input {
        args: &args,
        ..Input::default()
    };
    check(
        input,
        &["!t0ken", "notice: --initial-cluster-token has no effect"],
    );
    let config = config(input);
    assert!(!format!("{config:?}").contains("t0ken"));
    assert!(config.initial_cluster.is_empty());
    assert_eq!(config.bootstrap_token(), "t0ken");
    let service = config.discovery_service.expect("given");
    assert_eq!(service.endpoints, ["h:1", "h:2"]);
    assert!(!service.wants_tls);
    let (name, password) = service.login.expect("given");
    assert_eq!((&*name, password.expose()), ("u", "a:b"));
}

#[test]
fn the_file_has_the_sections_of_etcd() {
    let file = "discovery-config:\n  token: t\n  client:\n    endpoints: [h:1]\n    \
                dial-timeout: 3000000000\n    secure: {insecure-transport: false}\n    \
                auth: {username: u, password: p}\n";
    let config = config(Input {
        args: "--config-file=/etc/etcd.yml",
        file,
        ..Input::default()
    });
    let service = config.discovery_service.expect("given");
    assert_eq!(service.dial_timeout, Duration::from_secs(3));
    assert!(service.wants_tls && service.login.is_some());
}

#[test]
fn incomplete_and_contradicting_settings_are_refused_without_their_secrets() {
    for (more, expected) in [
        ("--discovery-endpoints=", "must be given together"),
        ("--discovery-token=", "must be given together"),
        ("--discovery-cert=c", "--discovery-key must be given"),
        ("--discovery-user=u", "--discovery-password must be given"),
        ("--discovery-password=t0ken", "must be given together"),
        ("--discovery-token=t0ken/..", "no part between slashes"),
        ("--discovery-endpoints=u:t0ken@h:1", "not contain a user"),
        ("--initial-cluster=a=http://h:1", "both name the members"),
        ("--discovery-srv=example.com", "both name the members"),
    ] {
        check_args(&format!("{SERVICE} {more}"), &["error", expected, "!t0ken"]);
    }
    check_args(
        "--discovery-cacert=c",
        &["notice: --discovery-cacert has no effect"],
    );
}
