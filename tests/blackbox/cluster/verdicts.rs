//! Members with slow or hung disks and bad links. A member's *verdict* says whether it is healthy,
//! degraded or unavailable. These tests check the verdicts, and their effects on the leadership and
//! on client connections.

use super::holdfastctl_in;
use holdfast_harness::{
    PATIENCE, RawWatch,
    cluster::{Cluster, ClusterOptions, Link, Tenant},
    eventually,
    fault_disk::{Fault, FaultDisk},
    holdfast_only, rss_bytes, server_binary, soon, watch_key,
    wire::{get, put},
};
use holdfast_proto::etcdserverpb::LeaseGrantRequest;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::{net::TcpStream, time::sleep};

/// Far above the delays of a busy machine.
const FAULT_DELAY: Duration = Duration::from_millis(800);
/// More than twice the time that a verdict takes.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(10);
/// Timeout for an automatic leadership transfer, including the waiting period before it.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(150);
const REFUSE_CLIENTS_FLAG: &str = "--refuse-clients-when-degraded";

/// Starts a cluster in which each member has a `FaultDisk`, and member 0 leads.
async fn start(size: usize, mut options: ClusterOptions) -> (Vec<FaultDisk>, Cluster) {
    let disks = Vec::from_iter((0..size).map(|_| FaultDisk::new()));
    for (member, disk) in disks.iter().enumerate() {
        options = options.disk(member, disk);
    }
    let cluster = Cluster::start(size, options.links().idle_neighbour());
    cluster.lead(0).await;
    (disks, cluster)
}

async fn wait_verdict(cluster: &Cluster, member: usize, verdict: &str, cause: &str) {
    let series = format!(r#"holdfast_member_health{{cause="{cause}",verdict="{verdict}"}} 1"#);
    eventually(2 * PATIENCE, &series, async || {
        let page = cluster.page(member, "/metrics").await.ok()?;
        page.text.contains(&series).then_some(())
    })
    .await;
}

async fn wait_leader(cluster: &Cluster, is_wanted: impl Fn(usize) -> bool) {
    eventually(TRANSFER_TIMEOUT, "a transfer", async || {
        is_wanted(cluster.leader().await).then_some(())
    })
    .await;
}

/// Whether a client that waits for the server's `SETTINGS` gets them, as gRPC's balancers do.
async fn completes_connection(cluster: &Cluster, member: usize) -> bool {
    let tls = cluster.certificates().client(Tenant::Default, "root", "h2");
    let socket = TcpStream::connect(("127.0.0.1", cluster.member(member).port()))
        .await
        .unwrap();
    let mut stream = holdfast_certs::connect(&tls, socket, "localhost")
        .await
        .unwrap();
    stream
        .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        .await
        .unwrap();
    stream.flush().await.unwrap();
    soon("a frame or the end", stream.read_u8()).await.is_ok()
}

/// What `holdfastctl status` prints, if it is given only this member.
async fn status(cluster: &Cluster, member: usize) -> String {
    let mut command = tokio::process::Command::new(server_binary().with_file_name("holdfastctl"));
    command.args(cluster.certificates().client_flags(Tenant::Default, "root"));
    command.args(["status", "--endpoints", &cluster.member(member).endpoint()]);
    let output = command.output().await.unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

async fn assert_ok(cluster: &Cluster, path: &str) {
    let page = cluster.page(0, path).await.unwrap().text;
    assert!(page.starts_with("HTTP/1.1 200"), "{page}");
}

async fn assert_all_stayed_healthy(cluster: &Cluster) {
    for member in cluster.running() {
        let page = cluster.page(member, "/metrics").await.unwrap();
        assert!(
            !page.text.contains("holdfast_connections_drained_total{"),
            "member {member}"
        );
        assert!(completes_connection(cluster, member).await);
    }
}

/// Opens connections that a verdict would drain.
async fn watch_all(cluster: &Cluster) -> Vec<RawWatch> {
    let mut watches = Vec::new();
    for member in cluster.running() {
        watches.push(RawWatch::on(&cluster.raw(member), watch_key("k")).await.0);
    }
    watches
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for verdicts"]
async fn a_slow_leader_hands_over_drains_once_keeps_serving_and_recovers() {
    holdfast_only!();
    let (disks, cluster) = start(3, ClusterOptions::new()).await;
    let (mut watch, _) = RawWatch::on(&cluster.raw(0), watch_key("k")).await;
    disks[0].inject(&Fault::slow_sync("log/", FAULT_DELAY));
    wait_verdict(&cluster, 0, "degraded", "log_disk").await;
    wait_leader(&cluster, |leader| leader != 0).await;
    while soon("the drain", watch.message()).await.is_ok() {}
    let ready = cluster.page(0, "/readyz").await.unwrap().text;
    assert!(ready.contains("[-]member_health failed"), "{ready}");
    assert_ok(&cluster, "/livez").await;
    let (status, name) = (status(&cluster, 1).await, cluster.member(0).name());
    assert!(
        status.contains(&format!("{name} is degraded: the disk of its raft log")),
        "{status}"
    );

    // The degraded member accepts new connections, and does not drain them.
    assert!(completes_connection(&cluster, 0).await);
    let (mut watch, _) = RawWatch::on(&cluster.raw(0), watch_key("k")).await;
    cluster.raw(0).range(get("k")).await.unwrap();
    disks[0].heal();
    wait_verdict(&cluster, 0, "healthy", "").await;
    cluster.raw(0).put(put("k", "v")).await.unwrap();
    assert_eq!(watch.next().await.events.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for verdicts"]
async fn a_member_with_lossy_links_refuses_clients_if_it_is_set_to() {
    holdfast_only!();
    let (_disks, cluster) = start(3, ClusterOptions::new().flag(REFUSE_CLIENTS_FLAG)).await;
    cluster.network().set_all_links(
        2,
        Link {
            loss_percent: 70,
            ..Link::default()
        },
    );
    wait_verdict(&cluster, 2, "degraded", "links").await;
    assert!(!completes_connection(&cluster, 2).await);
    let arguments = [
        "endpoint",
        "status",
        "--endpoints",
        &cluster.member(2).endpoint(),
    ];
    holdfastctl_in(&cluster, Tenant::Default, &arguments)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
async fn a_member_whose_disk_hangs_refuses_clients_and_returns() {
    holdfast_only!();
    Box::pin(hang_each_disk(1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes more than a member may keep in memory"]
async fn memory_is_bounded_while_a_disk_hangs_under_load() {
    holdfast_only!();
    Box::pin(hang_each_disk(700)).await;
}

/// Makes the leader's log disk hang, and then, in a new cluster, its store disk. Clients write
/// `written_mib` MiB meanwhile.
async fn hang_each_disk(written_mib: usize) {
    for (folder, cause) in [("log/", "log_disk"), ("store/", "store_disk")] {
        let (disks, cluster) = start(3, ClusterOptions::platform()).await;
        disks[0].inject(&Fault::hung_sync(folder));
        wait_verdict(&cluster, 0, "unavailable", cause).await;
        wait_leader(&cluster, |leader| leader != 0).await;
        assert!(!completes_connection(&cluster, 0).await);
        let status = status(&cluster, 0).await;
        assert!(status.contains("is unavailable: the disk"), "{status}");

        // A client moves on to the next endpoint, and no healthy member can be removed.
        let endpoints = [0, 1]
            .map(|member| cluster.member(member).endpoint())
            .join(",");
        let arguments = ["put", "k", "v", "--endpoints", &endpoints];
        holdfastctl_in(&cluster, Tenant::Default, &arguments)
            .await
            .unwrap();
        let refusal = cluster
            .admin(1)
            .member_remove(cluster.id(2).await)
            .await
            .unwrap_err();
        assert!(refusal.message().contains("unhealthy cluster"), "{refusal}");

        let (value, pid) = ("v".repeat(1 << 20), cluster.member(0).pid());
        let (before, writer) = (rss_bytes(pid), cluster.raw(1));
        for _ in 0..written_mib {
            eventually(PATIENCE, "a put", async || {
                writer.put(put("k", &value)).await.ok()
            })
            .await;
        }
        let grown = rss_bytes(pid).saturating_sub(before) >> 20;
        assert!(grown < 500, "{cause}: {grown} MiB");
        disks[0].heal();
        eventually(TRANSFER_TIMEOUT, "its return", async || {
            completes_connection(&cluster, 0).await.then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for verdicts that must not come"]
async fn no_member_is_degraded_if_all_have_the_same_fault() {
    holdfast_only!();
    let (disks, cluster) = start(3, ClusterOptions::new().flag(REFUSE_CLIENTS_FLAG)).await;
    let _watches = watch_all(&cluster).await;
    for (fault, hangs) in [
        (Fault::slow_sync("", FAULT_DELAY), 0.0),
        (Fault::hung_sync(""), 1.0),
    ] {
        for disk in &disks {
            disk.inject(&fault);
        }
        let writer = cluster.raw(1);
        let _ = tokio::join!(writer.put(put("other", "v")), sleep(OBSERVATION_PERIOD));
        assert_all_stayed_healthy(&cluster).await;
        let series = r#"holdfast_health_problems{kind="disk_hangs",tenant=""}"#;
        assert!(cluster.metric(1, series).await >= hangs);
        disks.iter().for_each(FaultDisk::heal);
    }
    for member in cluster.all() {
        cluster.network().set_all_links(
            member,
            Link {
                delay: Duration::from_millis(100),
                ..Link::default()
            },
        );
    }
    sleep(OBSERVATION_PERIOD).await;
    assert_all_stayed_healthy(&cluster).await;
}

/// An election would need the leader's disk, but reads and renewals do not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for verdicts that must not come"]
async fn reads_and_renewals_go_on_if_a_member_is_silent_and_the_leader_has_slow_syncs() {
    holdfast_only!();
    let (disks, mut cluster) = start(3, ClusterOptions::new().flag(REFUSE_CLIENTS_FLAG)).await;
    let lease = LeaseGrantRequest { ttl: 600, id: 1 };
    cluster.raw(0).grant(lease).await.unwrap();
    let _watches = watch_all(&cluster).await;
    // As after a power loss, the member's connections stay open.
    cluster.pause(2);
    for fault in [
        Fault::slow_sync("", Duration::from_secs(4)),
        Fault::hung_sync(""),
    ] {
        disks[0].inject(&fault);
        let started_at = Instant::now();
        while started_at.elapsed() < OBSERVATION_PERIOD {
            for member in [0, 1] {
                let client = cluster.raw(member);
                soon("a read", client.range(get("k"))).await.unwrap();
                assert_eq!(soon("a renewal", client.keep_alive(1)).await.unwrap(), 600);
            }
            sleep(Duration::from_millis(200)).await;
        }
        assert_all_stayed_healthy(&cluster).await;
        disks[0].heal();
    }

    // The leader hands over as soon as the others have a majority without it.
    disks[0].inject(&Fault::hung_sync(""));
    cluster.resume(2);
    wait_leader(&cluster, |leader| leader != 0).await;
    disks[0].heal();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for a transfer"]
async fn a_leader_with_a_quarantine_hands_over_only_when_a_silent_member_is_back() {
    holdfast_only!();
    let (_disks, mut cluster) = start(3, ClusterOptions::new()).await;
    cluster.terminate(1);
    cluster.restart_with(1, "--quarantine-tenants=inside");
    cluster.pause(2);
    // The leader counts a member as silent after half an election timeout.
    sleep(Duration::from_secs(2)).await;
    cluster.lead(1).await;
    let log = cluster.member(1).log();
    eventually(PATIENCE, "a refused transfer", async || {
        log.contains("keeping the leadership").then_some(())
    })
    .await;
    assert_eq!(cluster.leader().await, 1);
    cluster.resume(2);
    wait_leader(&cluster, |leader| leader != 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for verdicts that must not come"]
async fn a_single_member_and_the_last_running_one_keep_their_clients() {
    holdfast_only!();
    let (disks, single) = start(1, ClusterOptions::new().flag(REFUSE_CLIENTS_FLAG)).await;
    let mut three = Cluster::start(3, ClusterOptions::new().idle_neighbour());
    let _watches = (watch_all(&single).await, watch_all(&three).await);
    disks[0].inject(&Fault::hung_sync(""));
    three.kill(1);
    three.kill(2);
    sleep(OBSERVATION_PERIOD).await;
    assert_all_stayed_healthy(&single).await;
    assert_all_stayed_healthy(&three).await;
    disks[0].heal();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for verdicts"]
async fn profile_etcd_moves_the_leadership_but_keeps_its_clients() {
    holdfast_only!();
    let (disks, cluster) = start(3, ClusterOptions::etcd().tls()).await;
    let mut watches = watch_all(&cluster).await;
    disks[0].inject(&Fault::hung_sync("store/"));
    wait_verdict(&cluster, 0, "unavailable", "store_disk").await;
    wait_leader(&cluster, |leader| leader != 0).await;
    assert_ok(&cluster, "/readyz").await;
    cluster.raw(0).put(put("k", "v")).await.unwrap();
    assert_eq!(watches[0].next().await.events.len(), 1);
    disks[0].heal();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for a transfer"]
async fn the_member_with_the_highest_priority_gets_the_leadership() {
    holdfast_only!();
    let options = ClusterOptions::new().member_env(2, "HOLDFAST_LEADER_PRIORITY", "5");
    let (_disks, cluster) = start(3, options).await;
    wait_leader(&cluster, |leader| leader == 2).await;
}
