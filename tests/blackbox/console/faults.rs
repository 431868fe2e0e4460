//! What the console does when something is wrong with the cluster, the login or the browser.

use super::{Browser, Console, ServerKind, etcd, holdfast, kinds, open_as_root, put, root};
use holdfast_harness::{
    AuthServer, PATIENCE, ROOT_PASSWORD,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, free_port, outcome, rss_bytes,
};
use holdfast_proto::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};
use std::{
    io::{BufRead, BufReader, Write},
    net::TcpStream,
};

#[tokio::test]
#[ignore = "needs Chromium and etcd"]
async fn the_overview_names_a_fault_and_its_command_and_survives_a_restart() {
    let mut browser = Browser::start();
    for (_, options) in kinds() {
        let (mut auth_server, _console) = open_as_root(&mut browser, options).await;
        let status = auth_server.root.status().await.unwrap();
        let alarm = AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: status.header.unwrap().member_id,
            alarm: AlarmType::Nospace.into(),
        };
        auth_server.root.alarm(alarm).await.unwrap();
        browser.sees(&[
            "Critical: ",
            "NOSPACE is raised",
            "holdfastctl alarm disarm",
        ]);
        auth_server.server.kill();
        browser.sees(&[
            "Member default does not answer",
            "holdfastctl endpoint health",
        ]);
        browser.go("key?key=k");
        browser.sees(&["There is no answer"]);
        auth_server.server.restart();
        browser.click("Overview");
        browser.sees(&["Members that answer: 1 of 1"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_overview_has_the_alarms_and_the_size_of_all_tenants() {
    let cluster = Cluster::start(1, ClusterOptions::new().steady().idle_neighbour());
    put(&cluster.raw(0), "k", vec![0; 1 << 20]).await;
    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: 1,
        alarm: AlarmType::Corrupt.into(),
    };
    cluster.raw(0).alarm(alarm).await.unwrap();
    let console = Console::with_certificate(&cluster, Tenant::Default, "root");
    let session = console.sign_in();
    let text = "CORRUPT is raised in tenant inside";
    let sampled = async || Some(session.get("overview")).filter(|page| page.contains(text));
    let page = eventually(PATIENCE, text, sampled).await;
    assert!(
        page.contains("\"figure\">1 MiB") && !page.contains("Healthy"),
        "{page}"
    );
    assert!(session.get("tenants").contains(">CORRUPT<"));
}

#[tokio::test]
async fn a_refused_token_is_renewed_until_the_password_changes() {
    check_renewal(holdfast()).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_refused_token_is_renewed_until_the_password_changes_on_etcd() {
    check_renewal(etcd()).await;
}

async fn check_renewal((kind, options): ServerKind) {
    let auth_server = AuthServer::start_with(options).await;
    let console = Console::as_root(&auth_server.server);
    let session = console.sign_in();
    put(&auth_server.root, "k", "the value").await;
    // Setting a password ends the user's tokens.
    auth_server
        .root
        .change_password("root", ROOT_PASSWORD)
        .await
        .unwrap();
    let page = session.get("key?key=k");
    assert!(page.contains("the value"), "{kind}: {page}");
    let root = root(&auth_server).await;
    root.change_password("root", "another long password")
        .await
        .unwrap();
    let page = session.get("key?key=k");
    assert!(
        page.contains("does not accept your login"),
        "{kind}: {page}"
    );
}

#[test]
fn without_a_server_the_command_fails_at_the_terminal() {
    let endpoint = format!("http://127.0.0.1:{}", free_port());
    let mut command = Console::command(&endpoint, "root", "none");
    let error = outcome(command.arg("--dial-timeout=100ms")).unwrap_err();
    assert!(error.contains("Error: "), "{error}");
}

#[tokio::test]
async fn unread_watches_are_limited_in_number_and_memory() {
    let auth_server = AuthServer::start().await;
    let console = Console::as_root(&auth_server.server);
    let session = console.sign_in();
    let open = || {
        let mut stream = TcpStream::connect(&console.host).unwrap();
        let (base, host, cookie) = (&session.base, &console.host, &session.cookie);
        write!(
            stream,
            "GET {base}events HTTP/1.1\r\nHost: {host}\r\n{cookie}\r\n\r\n"
        )
        .unwrap();
        let mut lines = BufReader::new(&stream).lines().map(Result::unwrap);
        let first = lines.find(|line| line.starts_with("data:")).unwrap();
        (stream, first)
    };
    let watches = [open(), open(), open(), open()];
    assert!(watches.iter().all(|(_, first)| first.contains("Watching.")));
    assert!(open().1.contains("Four watches are open already"));
    let before = rss_bytes(console.running.process.id());
    for _ in 0..64 {
        put(&auth_server.root, "k", vec![b'x'; 1 << 20]).await;
    }
    assert!(session.get("keys").contains(">k<"));
    let growth = rss_bytes(console.running.process.id()).saturating_sub(before);
    // The watches have received 256 MiB.
    assert!(growth < 100 << 20, "{growth}");
}
