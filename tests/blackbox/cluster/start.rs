//! The behaviour of a member between its start and readiness.

use holdfast_certs::LeafRequest;
use holdfast_harness::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only, http_get,
    wire::get,
};
use std::time::Duration;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// A cluster of three in which only one member has been restarted.
async fn one_of_three(options: ClusterOptions) -> Cluster {
    let mut cluster = Cluster::start(3, options);
    for member in 0..3 {
        cluster.kill(member);
    }
    cluster.launch(0);
    connection(&cluster).await;
    cluster
}

async fn connection(cluster: &Cluster) -> TcpStream {
    let port = cluster.member(0).port();
    let connect = async || TcpStream::connect(("127.0.0.1", port)).await.ok();
    eventually(PATIENCE, "the member listens", connect).await
}

#[tokio::test]
async fn health_and_metrics_are_answered_while_a_member_waits() {
    holdfast_only!();
    let mut cluster = one_of_three(ClusterOptions::etcd()).await;
    let port = cluster.member(0).port();
    // gRPC clients use another endpoint until the server sends its HTTP/2 preface.
    let mut client = connection(&cluster).await;
    let greeting = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    client.write_all(greeting).await.unwrap();

    let alive = http_get(port, "/livez").await;
    assert_eq!((alive.status, &*alive.body), (200, "ok\n"));
    let reason = "waiting for a majority: 1 of 3 members, cannot reach m1, m2";
    let ready = http_get(port, "/readyz").await;
    assert_eq!(ready.status, 503);
    assert!(ready.body.contains(reason), "{}", ready.body);
    assert_eq!(http_get(port, "/health").await.status, 503);
    let metrics = http_get(port, "/metrics").await.body;
    assert!(
        metrics.contains("\netcd_server_has_leader 0\n"),
        "{metrics}"
    );
    // tonic sends its request without waiting for the preface, and gets an error with the reason.
    let refused = cluster.raw(0).range(get("a")).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::Unavailable);
    assert!(refused.message().contains(reason), "{refused}");

    // The first client gets the preface only once the member has a majority.
    let mut greeted = [0; 9];
    let early = tokio::time::timeout(Duration::from_millis(200), client.read(&mut greeted)).await;
    assert!(early.is_err(), "greeted too early");
    cluster.restart(1);
    let greeted = tokio::time::timeout(PATIENCE, client.read_exact(&mut greeted)).await;
    greeted.expect("greeted when it is ready").unwrap();
    cluster.launch(2);
    cluster.wait_healthy().await;
    assert_eq!(http_get(port, "/readyz").await.status, 200);
}

#[tokio::test]
#[ignore = "slow: starts a cluster for one more case"]
async fn new_certificates_end_an_outage_without_a_restart() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new());
    for member in 0..3 {
        cluster.kill(member);
    }
    let name = |member: usize| format!("m{member}");
    for member in 0..3 {
        // A certificate issued by the wrong CA.
        let request = LeafRequest::peer(&name(member), ["127.0.0.1"]);
        let certificates = cluster.certificates();
        let wrong = certificates.clients().issue(&request).unwrap();
        certificates.write_peer(&name(member), &wrong);
        cluster.launch(member);
    }
    for member in 0..3 {
        let refused = async || {
            let log = cluster.member(member).log();
            log.contains("rejected connection on peer endpoint")
                .then_some(())
        };
        eventually(PATIENCE, "members refuse each other", refused).await;
    }
    // Without the reason, an operator could believe that the other members are lost.
    let reason = r#""unreachable":"m1: certificate of 127.0.0.1 refused"#;
    let logged = cluster.member(0).log().wait_after(0, reason, PATIENCE);
    assert!(logged.is_some(), "the log does not say why");
    for member in 0..3 {
        let certificates = cluster.certificates();
        certificates.write_peer(&name(member), &certificates.peer(&name(member)));
    }
    cluster.wait_healthy().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a member behind a slow link"]
async fn a_member_becomes_ready_although_the_proposal_of_its_token_key_is_lost() {
    holdfast_only!();
    // Only this profile shows metrics before the member is ready.
    let options = ClusterOptions::etcd().flag("--election-timeout=5000");
    let mut cluster = Cluster::start(3, options.links());
    let (leader, member) = (cluster.leader().await, cluster.follower().await);
    cluster.terminate(member);
    std::fs::remove_file(cluster.member(member).data_dir().join("token-key")).unwrap();
    let (network, delay) = (cluster.network(), Duration::from_secs(1));
    network.update(member, leader, |link| link.delay = delay);
    let mark = cluster.member(member).log().len();
    cluster.launch(member);
    let (network, log) = (cluster.network(), cluster.member(member).log());
    let has_streams = || {
        let is_stream = |line: &&String| line.contains("established a stream");
        log.lines()[mark..].iter().filter(is_stream).count() >= 2
    };
    let port = cluster.member(member).port();
    eventually(3 * PATIENCE, "the key is proposed", async || {
        has_streams().then_some(())?;
        let metrics = http_get(port, "/metrics").await.body;
        let is_pending = metrics.contains("etcd_server_proposals_pending 1\n");
        is_pending.then_some(())
    })
    .await;

    let is_logged = |text| log.wait_after(mark, text, 2 * PATIENCE).is_some();
    network.update(member, leader, |link| link.refused = true);
    assert!(is_logged("lost the stream to a member"));
    network.heal();
    assert!(is_logged("ready to serve client requests"));
}
