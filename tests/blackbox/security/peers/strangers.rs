//! Clients without a peer certificate.

use super::attacker::{PeerConnection, Target};
use holdfast_certs::{Issued, LeafRequest};
use holdfast_doubles::{TestCa, TestLeaf};
use holdfast_harness::security::Dial;
use holdfast_harness::{PATIENCE, eventually, holdfast_only};
use holdfast_proto::peer as pb;
use std::{path::Path, time::Duration};
use tokio::io::AsyncReadExt;

/// The CPU time to spend on handshakes: enough to show clearly which thread handles them.
const HANDSHAKES_TIME: Duration = Duration::from_millis(300);

/// Checks that the connection is refused, counted and logged.
async fn assert_handshake_refused(target: &Target, dial: &Dial, what: &str) {
    let log = target.cluster.member(0).log();
    let before = target.refused(0, "handshake").await;
    let mark = log.len();
    if let Ok(mut connection) = PeerConnection::open(dial).await {
        // With TLS 1.3, the rejection may arrive after the handshake has completed on the client.
        let request = super::attacker::frame(&pb::DescribeRequest {
            protocol: 2,
            about: 0,
        });
        let response = connection.call("Describe", request).await;
        assert!(response.is_err(), "{what}: {response:?}");
    }
    eventually(PATIENCE, "it is counted", async || {
        (target.refused(0, "handshake").await > before).then_some(())
    })
    .await;
    let log = log.clone();
    let look = move || log.wait_after(mark, "rejected connection on peer endpoint", PATIENCE);
    let logged = tokio::task::spawn_blocking(look).await.unwrap();
    assert!(logged.is_some(), "{what} in the log");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_without_a_peer_certificate_is_refused_at_the_handshake() {
    holdfast_only!();
    let mut target = Target::start().await;
    let certificates = target.cluster.certificates();
    let member = |name: &str| LeafRequest::peer(name, ["localhost", "127.0.0.1"]);
    let another = TestCa::new("another CA").unwrap();
    let user = LeafRequest {
        common_name: String::new(),
        uris: vec!["spiffe://holdfast/tenant/default/user/root".to_owned()],
        ..member("")
    };
    let shown: [(&str, Option<Issued>); 7] = [
        ("no certificate", None),
        (
            "a client's certificate",
            Some(certificates.issue_client("root")),
        ),
        (
            "a client's certificate with a member's name",
            Some(certificates.clients().issue(&member("m1")).unwrap()),
        ),
        ("a user's certificate", Some(target.certificate(&user))),
        (
            "a certificate for clients only",
            Some(target.certificate(&LeafRequest::client("m1"))),
        ),
        (
            "another CA",
            Some(another.issue(&TestLeaf::member("m1")).unwrap()),
        ),
        (
            "an expired one of another CA",
            Some(another.issue(&TestLeaf::member("m1").expired()).unwrap()),
        ),
    ];
    for (what, shown) in &shown {
        assert_handshake_refused(&target, &target.dial(0, shown.as_ref()), what).await;
    }
    target.assert_serving("strangers").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for the handshake timeout"]
async fn the_peer_port_refuses_plaintext() {
    holdfast_only!();
    let mut target = Target::start().await;
    let dial = Dial::plain(target.cluster.member(0).peer_port());
    assert_handshake_refused(&target, &dial, "plaintext").await;
    // Browsers and clients of other peer protocols are refused too.
    for path in ["/version", "/raft", "/members", "/metrics", "/"] {
        let response = holdfast_harness::security::get(&dial, path).await;
        assert!(response.is_err(), "{path}: {response:?}");
    }
    // An idle connection is closed after a timeout.
    let mut silent = dial.open().await.unwrap();
    let ended = tokio::time::timeout(PATIENCE, silent.read(&mut [0])).await;
    assert!(matches!(ended, Ok(Ok(0) | Err(_))), "it is still open");
    target.assert_serving("plaintext").await;
}

/// On a plaintext peer port, any client could claim to be a member. So every start with one is
/// refused, not only the first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_member_refuses_to_restart_with_a_plaintext_peer_port() {
    holdfast_only!();
    let mut target = Target::start().await;
    let port = target.cluster.member(2).peer_port();
    target.cluster.kill(2);
    let listen = format!("--listen-peer-urls=http://127.0.0.1:{port}");
    target.cluster.add_flag(&listen);
    let exit = target.cluster.try_restart(2).expect_err("it serves");
    let log = exit.log.join("\n");
    // The server refuses to start by itself, not because it cannot reach other members.
    assert!(exit.status.is_some_and(|status| !status.success()), "{log}");
    assert!(
        log.contains("profile strict needs certificates between members"),
        "{log}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn client_rpcs_are_unimplemented_on_the_peer_port() {
    holdfast_only!();
    let mut target = Target::start().await;
    let certificate = target.member_certificate(2);
    let mut connection = target.connect(0, &certificate).await.unwrap();
    for method in ["Put", "../../etcdserverpb.KV/Put", "", "Describe/"] {
        let response = connection.call(method, vec![0; 5]).await.unwrap();
        assert_eq!(response.code, 12, "{method}: {response:?}");
    }
    target.assert_serving("other methods").await;
}

/// CPU time of the thread with this name.
fn thread_time(pid: u32, name: &str) -> Duration {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    let read = |folder: &Path, file: &str| std::fs::read_to_string(folder.join(file)).ok();
    let of_thread = |folder: &Path| {
        let is_it = read(folder, "comm")?.trim() == name;
        let stat = read(folder, "schedstat").filter(|_| is_it)?;
        stat.split_whitespace().next()?.parse::<u64>().ok()
    };
    let nanoseconds = threads.filter_map(|folder| of_thread(&folder.unwrap().path()));
    Duration::from_nanos(nanoseconds.sum())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn unauthenticated_handshakes_do_not_keep_raft_busy() {
    holdfast_only!();
    let target = Target::start().await;
    let pid = target.cluster.member(0).pid();
    let dial = target.dial(0, None);
    // `hf-peer` serves the other members and drives Raft, so the work must fall on `hf-handshake`.
    let own = thread_time(pid, "hf-peer");
    assert!(own > Duration::ZERO);
    let others = thread_time(pid, "hf-handshake");
    let mut handshakes = 0;
    while thread_time(pid, "hf-handshake") < others + HANDSHAKES_TIME && handshakes < 2_000 {
        // The connection is refused or closed, because there is no certificate.
        let _ = dial.open().await;
        handshakes += 1;
    }
    let spent = thread_time(pid, "hf-peer").saturating_sub(own);
    let there = thread_time(pid, "hf-handshake").saturating_sub(others);
    assert!(
        there > spent,
        "{handshakes} handshakes: {spent:?} on raft's thread, {there:?} on theirs"
    );
}
