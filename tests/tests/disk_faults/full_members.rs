//! Members with nearly full disks. A single one does not affect the cluster, but with two of three,
//! writes are refused on all members.

use holdfast_tests::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions},
    eventually,
    fault_disk::FaultDisk,
    wire::{del, put},
};
use std::time::{Duration, Instant};
use tonic::Code;

/// So little free space that a member reports its disk as nearly full at once.
const ROOM_BYTES: u64 = 10 << 20;
const DELETED_KEY_BYTES: usize = 60_000;
const DELETERS: usize = 12;
const DELETING: Duration = Duration::from_secs(10);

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
async fn writes_go_on_as_long_as_most_members_have_room() {
    let (disks, cluster) = start().await;
    let leader = cluster.leader().await;
    let other = (leader + 1) % 3;
    let fill = |member: usize| disks[member].set_capacity(disks[member].used() + ROOM_BYTES);
    let put_at = async |member: usize| cluster.raw(member).put(put("k", "v")).await;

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

    fill(other);
    for member in 0..3 {
        let refusal = eventually(PATIENCE, "a put is refused", async || {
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

/// Requests that free space are accepted while the log has room, and so fill the logs of all
/// members at the same time. The members must recover once their stores have written the entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs a load for 10 s"]
async fn full_logs_stop_no_cluster() {
    let (disks, cluster) = start().await;
    cluster.leader().await;
    for disk in &disks {
        disk.set_capacity(disk.used() + ROOM_BYTES);
    }
    let key = "nothing/".repeat(DELETED_KEY_BYTES / 8);
    let ended = Instant::now() + DELETING;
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
