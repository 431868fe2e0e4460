//! Members with nearly full disks. A single one does not affect the cluster, but with two of three,
//! writes are refused on all members. Before that, only the largest tenants are refused.

use holdfast_harness::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually,
    fault_disk::FaultDisk,
    wire::{del, put},
};
use holdfast_proto::admin::{HealthRequest, admin_client::AdminClient};
use rand::distr::{Alphanumeric, SampleString};
use std::time::{Duration, Instant};
use tonic::Code;

/// So little free space that a member reports its disk as nearly full at once.
const ROOM_BYTES: u64 = 10 << 20;
const DELETED_KEY_BYTES: usize = 60_000;
const DELETERS: usize = 12;
const DELETE_DURATION: Duration = Duration::from_secs(10);

/// Three members with separate disks.
async fn start() -> (Vec<FaultDisk>, Cluster) {
    let disks: Vec<_> = (0..3).map(|_| FaultDisk::new()).collect();
    let options = disks.iter().enumerate();
    let options = options.fold(ClusterOptions::new(), |options, (member, disk)| {
        options.disk(member, disk)
    });
    let cluster = Cluster::start(3, options);
    // A disk that is filled while a spare segment is made gets that segment's space back.
    let has_spares = |disk: &FaultDisk| {
        let files = disk.data().join("log").read_dir().unwrap().flatten();
        let names = files.map(|file| file.file_name().into_string().unwrap());
        let spares = names.filter(|name| name.starts_with("spare-") && name.ends_with(".log"));
        spares.count() >= 2
    };
    let are_ready = async || disks.iter().all(has_spares).then_some(());
    eventually(PATIENCE, "the spare segments are made", are_ready).await;
    (disks, cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_leader_with_a_nearly_full_disk_hands_over_only_when_a_silent_member_is_back() {
    let (disks, mut cluster) = start().await;
    cluster.lead(0).await;
    cluster.pause(2);
    // The leader counts a member as silent after half an election timeout.
    tokio::time::sleep(Duration::from_secs(2)).await;
    disks[0].set_capacity(disks[0].used() + ROOM_BYTES);
    let log = cluster.member(0).log();
    eventually(PATIENCE, "a refused transfer", async || {
        log.contains("keeping the leadership").then_some(())
    })
    .await;
    assert_eq!(cluster.leader().await, 0);
    cluster.resume(2);
    eventually(PATIENCE, "another member leads", async || {
        (cluster.leader().await != 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn writes_continue_while_a_majority_has_free_disk_space() {
    let (disks, cluster) = start().await;
    let leader = cluster.leader().await;
    let other = (leader + 1) % 3;
    let fill = |member: usize| disks[member].set_capacity(disks[member].used() + ROOM_BYTES);
    let put_at = async |member: usize| cluster.raw(member).put(put("k", "v")).await;

    // With one full disk, the leadership moves and all members accept puts.
    fill(leader);
    eventually(PATIENCE, "another member leads", async || {
        (cluster.leader().await != leader).then_some(())
    })
    .await;
    for member in 0..3 {
        eventually(PATIENCE, "a put is taken", async || {
            put_at(member).await.ok()
        })
        .await;
    }

    // With two full disks, all members refuse puts, but accept deletes.
    for member in 0..3 {
        let refusal = eventually(PATIENCE, "a put is refused", async || {
            // Before each attempt, because the members free space when it is short.
            fill(leader);
            fill(other);
            put_at(member).await.err()
        })
        .await;
        assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal}");
        cluster.raw(member).delete(del("k")).await.unwrap();
    }

    disks[leader].set_capacity(0);
    for member in 0..3 {
        eventually(PATIENCE, "a put is taken again", async || {
            put_at(member).await.ok()
        })
        .await;
    }
}

/// Leaves `bytes` free beyond the reserve for growth, whatever the member's files take now.
fn leave_spare(disk: &FaultDisk, bytes: u64) {
    const CAPACITY: u64 = 2 << 30;
    const RESERVE: u64 = 192 << 20;
    disk.set_capacity(CAPACITY);
    disk.set_foreign(CAPACITY - disk.used() - RESERVE - bytes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
async fn a_second_member_is_not_promoted_while_its_disk_is_nearly_full() {
    let disk = FaultDisk::new();
    let mut cluster = Cluster::start(1, ClusterOptions::new().disk(1, &disk));
    // There is room for the member's files, but not for the reserve.
    leave_spare(&disk, 0);
    let (second, _) = cluster.add_unstarted(false).await;
    cluster.launch(second);
    let page = eventually(PATIENCE, "the member waits or is ready", async || {
        let page = cluster.page(second, "/readyz").await.ok()?;
        (page.status == 200 || page.text.contains("waiting for disk space")).then_some(page)
    })
    .await;
    cluster.raw(0).put(put("k", "v")).await.unwrap();
    assert_eq!(page.status, 503);

    disk.set_foreign(0);
    eventually(PATIENCE, "the promotion", async || {
        let members = cluster.admin(0).member_list().await.ok()?;
        members.iter().all(|it| !it.is_learner).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
async fn the_largest_tenant_is_refused_first_through_every_member() {
    let disks = [FaultDisk::new(), FaultDisk::new()];
    let options = ClusterOptions::new().steady().idle_neighbour();
    let cluster = Cluster::start(3, options.disk(0, &disks[0]).disk(1, &disks[1]));
    let value = Alphanumeric.sample_string(&mut rand::rng(), 1 << 20);
    for _ in 0..8 {
        cluster.raw(2).put(put("large", &value)).await.unwrap();
    }
    // This runs before each attempt, because the members free space when it is short.
    let keep_short = || disks.iter().for_each(|disk| leave_spare(disk, 128 << 10));
    for member in 0..3 {
        let large = cluster.raw(member);
        let small = cluster.client(Tenant::Neighbour, member, "root");
        let admin = AdminClient::new(cluster.admin(member).carrier);
        eventually(PATIENCE, "only the large tenant is refused", async || {
            keep_short();
            let refusal = large.put(put("k", "v")).await.err()?;
            small.put(put("k", "v")).await.ok()?;
            let health = admin.clone().health(HealthRequest {}).await.ok()?;
            let problems = health.into_inner().platform?.problems;
            let short = problems.iter().find(|one| one.kind == "disk_short")?;
            (refusal.code() == Code::ResourceExhausted
                && refusal.message().contains("for a tenant of this size")
                && short.tenants == ["inside"]
                && cluster.member(member).log().contains("disk space is short"))
            .then_some(())
        })
        .await;
    }

    let large = cluster.raw(2);
    large.delete(del("large")).await.unwrap();
    large.compact(large.revision().await).await.unwrap();
    eventually(PATIENCE, "the tenant is small enough", async || {
        keep_short();
        large.put(put("k", "v")).await.ok()
    })
    .await;
}

/// Requests that free space are accepted while the log has room, and so fill the logs of all
/// members at the same time. The members must recover once their stores have written the entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs a load for 10 s"]
async fn the_cluster_recovers_after_the_logs_of_all_members_were_full() {
    let (disks, cluster) = start().await;
    cluster.leader().await;
    for disk in &disks {
        disk.set_capacity(disk.used() + ROOM_BYTES);
    }
    let key = "nothing/".repeat(DELETED_KEY_BYTES / 8);
    let ended = Instant::now() + DELETE_DURATION;
    let clients = (0..DELETERS).map(|client| {
        let (raw, key) = (cluster.raw(client % 3), key.clone());
        tokio::spawn(async move {
            let mut deletes = 0;
            while Instant::now() < ended {
                let delete = tokio::time::timeout(Duration::from_secs(1), raw.delete(del(&key)));
                deletes += u32::from(matches!(delete.await, Ok(Ok(_))));
            }
            deletes
        })
    });
    let mut deletes = 0;
    for client in clients.collect::<Vec<_>>() {
        deletes += client.await.unwrap();
    }
    eprintln!("{deletes} deletes");
    for member in 0..3 {
        eventually(PATIENCE, &format!("m{member} takes a delete"), async || {
            cluster.raw(member).delete(del("k")).await.ok()
        })
        .await;
    }
}
