//! Tests of the names and URLs that members advertise.

use std::{io, net::TcpListener, os::unix::net::UnixListener, process::Command};

use holdfast_certs::{DevCertificates, ServerTls, ServerTlsSettings};
use holdfast_proto::etcdserverpb::*;
use hyper::body::Incoming;
use tonic::{Status, body::Body};

use super::{
    grpc::{self, unary},
    server::{Behavior, PASSWORD, Server},
};

/// Starts a follower of `leader`, and returns its address.
fn follower(tls: Option<ServerTls>, leader: Member) -> String {
    grpc::start(tls, move |request| respond(request, leader.clone()))
}

async fn respond(
    request: http::Request<Incoming>,
    leader: Member,
) -> io::Result<http::Response<Body>> {
    let path = request.uri().path().to_owned();
    Ok(match path.rsplit('/').next() {
        Some("Authenticate") => {
            let response = AuthenticateResponse {
                token: "of-the-follower".to_owned(),
                ..AuthenticateResponse::default()
            };
            unary(request, |_: AuthenticateRequest| Ok(response)).await
        }
        Some("MemberList") => {
            let response = MemberListResponse {
                members: vec![leader],
                ..MemberListResponse::default()
            };
            unary(request, |_: MemberListRequest| Ok(response)).await
        }
        Some("Status") => {
            let response = StatusResponse {
                leader: leader.id,
                ..StatusResponse::default()
            };
            unary(request, |_: StatusRequest| Ok(response)).await
        }
        _ => Status::failed_precondition(leader.name).into_http(),
    })
}

fn leader_at(url: &str) -> Member {
    Member {
        id: 2,
        name: "leader".to_owned(),
        client_ur_ls: vec![url.to_owned()],
        ..Member::default()
    }
}

/// Runs a command as alice, and returns whether it has succeeded, and all that it has printed.
fn run(endpoint: &str, flags: &[&str], line: &str) -> (bool, String) {
    let dir = tempfile::tempdir().expect("a directory");
    let output = Command::new(env!("CARGO_BIN_EXE_holdfastctl"))
        .args([
            "--endpoints",
            endpoint,
            "--user",
            &format!("alice:{PASSWORD}"),
        ])
        .args(["--dial-timeout=20s", "--command-timeout=20s"])
        .args(flags)
        .args(line.split(' '))
        .current_dir(&dir)
        .env_clear()
        .output()
        .expect("the binary runs");
    let printed = [output.stdout, output.stderr].concat();
    (
        output.status.success(),
        String::from_utf8_lossy(&printed).into_owned(),
    )
}

#[test]
fn an_advertised_url_gets_a_renewed_token_but_never_the_password() {
    for (line, succeeds) in [
        ("endpoint status --cluster", true),
        ("move-leader 2", false),
    ] {
        let leader = Server::start(Behavior::RefusesFirst("etcdserver: invalid auth token"));
        let given = follower(None, leader_at(&format!("http://{}", leader.address)));
        let (has_succeeded, printed) = run(&given, &[], line);
        assert_eq!(has_succeeded, succeeds, "{printed}");
        assert_eq!(leader.logins(), 0, "{line}");
        assert_eq!(leader.requests()[..2], ["of-the-follower"; 2], "{line}");
    }
}

#[test]
fn an_advertised_url_that_is_less_safe_than_the_given_one_gets_no_connection() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = DevCertificates::open_or_create(&dir.path().join("ca")).expect("a CA");
    let tls = ServerTlsSettings::new(&ca.server_cert, &ca.server_key);
    let tls = ServerTls::load(tls).expect("valid files");
    let port = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", port.local_addr().expect("bound"));
    let with_tls = format!("https://{}", follower(Some(tls), leader_at(&url)));
    let path = dir.path().join("socket");
    let socket = UnixListener::bind(&path).expect("a socket");
    let with_tcp = follower(None, leader_at(&format!("unix://{}", path.display())));
    port.set_nonblocking(true).expect("a socket");
    socket.set_nonblocking(true).expect("a socket");

    // The leader advertises plaintext to a client with TLS, and a Unix socket to a client with TCP.
    let ca = format!("--cacert={}", ca.ca_cert.display());
    for (given, flags, reason) in [
        (with_tls, &[ca.as_str()][..], "has no TLS"),
        (with_tcp, &[], "is a Unix socket"),
    ] {
        for line in [
            "endpoint status --cluster",
            "endpoint health --cluster",
            "endpoint hashkv --cluster",
            "defrag --cluster",
            "move-leader 2",
        ] {
            let (has_succeeded, printed) = run(&given, flags, line);
            assert!(
                !has_succeeded && printed.contains(reason),
                "{line}: {printed}"
            );
        }
        assert!(port.accept().is_err() && socket.accept().is_err());
    }
}

#[test]
fn control_characters_of_a_server_do_not_reach_the_terminal() {
    let leader = Member {
        name: "etcdserver: \x1b[2J".to_owned(),
        ..leader_at("http://\x1b[2J")
    };
    let given = follower(None, leader);
    for line in [
        "member list",
        "member list -w table",
        "member remove 2",
        "endpoint status --cluster",
        "endpoint health --cluster",
        "defrag --cluster",
        "move-leader 2",
        "lock a",
    ] {
        let (_, printed) = run(&given, &[], line);
        assert!(
            printed.contains("[2J") && !printed.contains('\x1b'),
            "{line}: {printed:?}"
        );
    }
}
