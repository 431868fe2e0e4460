//! Three members on disks of 1 GiB under maximum write load, while one member is down, snapshots
//! are saved, and other files fill the disks.
//!
//! `HOLDFAST_FAULT_SECONDS` sets the duration in seconds (40; 600 with `HOLDFAST_FULL=1`).

use super::random::number;
use holdfast_harness::{
    Raw, SmallDisk,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, full_size,
    wire::{get, put},
};
use holdfast_proto::etcdserverpb as pb;
use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

const MEMBERS: usize = 3;
/// The number of writers in each of two tenants.
const WRITERS: usize = 3;
const KEYS_PER_WRITER: u64 = 300;
const VALUE_BYTES: usize = 20_000;
/// Number of revisions kept by compactions. Old revisions use most of the disk space.
const REVISIONS_KEPT: i64 = 1_000;
const COMPACTION_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for a restarted member to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum lag of a member that has caught up.
const LAG_MAX: Duration = Duration::from_secs(2);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// The last acknowledged number for each key.
type Acknowledged = Arc<Mutex<HashMap<String, u64>>>;

/// Writes increasing numbers to its own keys, rotating through the members.
async fn write(writer: usize, members: Vec<Raw>, accepted: Acknowledged, done: Arc<AtomicBool>) {
    let filler: String = (0..VALUE_BYTES)
        .map(|_| char::from(rand::random_range(b'0'..b'z')))
        .collect();
    let mut number = 0_u64;
    while !done.load(Ordering::Relaxed) {
        number += 1;
        let key = format!("k/{writer}/{}", number % KEYS_PER_WRITER);
        let request = put(&key, &format!("{number} {filler}"));
        let member = &members[(writer + number as usize / 100) % members.len()];
        match tokio::time::timeout(WRITE_TIMEOUT, member.put(request)).await {
            Ok(Ok(_)) => {
                accepted.lock().unwrap().insert(key, number);
            }
            // The write may still take effect later.
            _ => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Compacts periodically.
async fn compact(members: Vec<Raw>, done: Arc<AtomicBool>) {
    while !done.load(Ordering::Relaxed) {
        tokio::time::sleep(COMPACTION_INTERVAL).await;
        for member in &members {
            let Ok(Ok(status)) = tokio::time::timeout(WRITE_TIMEOUT, member.status()).await else {
                continue;
            };
            let revision = status.header.map_or(0, |header| header.revision);
            let compaction = member.compact(revision - REVISIONS_KEPT);
            if let Ok(Ok(_)) = tokio::time::timeout(WRITE_TIMEOUT, compaction).await {
                break;
            }
        }
    }
}

async fn back_up(member: &Raw) -> Result<usize, tonic::Status> {
    let mut client = member.maintenance.clone();
    let mut response = client.snapshot(pb::SnapshotRequest {}).await?.into_inner();
    let mut bytes = 0;
    while let Some(message) = response.message().await? {
        bytes += message.blob.len();
    }
    Ok(bytes)
}

/// Waits until a member has caught up with the others, under load.
async fn wait_caught_up(cluster: &Cluster, member: usize) {
    let started_at = Instant::now();
    let (here, other) = (cluster.admin(member), cluster.admin((member + 1) % MEMBERS));
    eventually(CATCH_UP_TIMEOUT, "the member is in step", async || {
        let target = other.status().await.ok()?.raft_index;
        let asked = Instant::now();
        while asked.elapsed() < LAG_MAX {
            let status = here.status().await.ok()?;
            if status.raft_applied_index >= target {
                return Some(());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        None
    })
    .await;
    eprintln!("m{member} is in step after {:?}", started_at.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite faults"]
async fn members_on_small_disks_lose_no_write_and_need_no_manual_repair() {
    let disks: Vec<_> = (0..MEMBERS).map(|_| SmallDisk::mount("1g")).collect();
    let seconds = number("HOLDFAST_FAULT_SECONDS").unwrap_or(if full_size() { 600 } else { 40 });
    let end = Instant::now() + Duration::from_secs(seconds);
    // One member is down for half of each period.
    let turn = Duration::from_secs((seconds / 5).min(120));
    let options = ClusterOptions::new().flag("--snapshot-catchup-entries=500");
    let options = (0..MEMBERS).fold(options, |options, member| {
        options.data(member, disks[member].data())
    });
    let mut cluster = Cluster::start(MEMBERS, options);
    let raws: Vec<_> = (0..MEMBERS).map(|member| cluster.raw(member)).collect();
    let done = Arc::new(AtomicBool::new(false));
    let (mut tasks, mut written) = (Vec::new(), Vec::new());
    for &tenant in cluster.tenants() {
        let (roots, accepted) = (cluster.clients(tenant, "root"), Acknowledged::default());
        tasks.push(tokio::spawn(compact(roots.clone(), done.clone())));
        for writer in 0..WRITERS {
            let load = write(writer, roots.clone(), accepted.clone(), done.clone());
            tasks.push(tokio::spawn(load));
        }
        written.push((tenant, accepted));
    }
    let mut member = 0;
    while Instant::now() < end {
        let (away, full) = (member % MEMBERS, (member + 1) % MEMBERS);
        member += 1;
        cluster.kill(away);
        tokio::time::sleep(turn / 2).await;
        let saved = back_up(&raws[full]).await;
        eprintln!("a backup of m{full}: {saved:?} bytes");
        cluster.launch(away);
        wait_caught_up(&cluster, away).await;
        disks[full].fill();
        tokio::time::sleep(turn / 6).await;
        disks[full].remove_ballast();
        wait_caught_up(&cluster, full).await;
        for index in 0..MEMBERS {
            let ended = cluster.wait_exit(index, Duration::ZERO);
            assert!(
                !ended,
                "m{index} ended: {}",
                cluster.member(index).log().tail(5)
            );
        }
    }
    done.store(true, Ordering::Relaxed);
    for task in tasks {
        task.await.unwrap();
    }
    cluster.wait_healthy().await;
    for (tenant, accepted) in written {
        check(&cluster, tenant, &accepted).await;
    }
}

async fn check(cluster: &Cluster, tenant: Tenant, accepted: &Acknowledged) {
    let root = cluster.client(tenant, 0, "root");
    let accepted = std::mem::take(&mut *accepted.lock().unwrap());
    eprintln!("{} keys were written", accepted.len());
    for (key, number) in accepted {
        let found = root.range(get(&key)).await.unwrap();
        let value = found.kvs.first().map_or(&[][..], |kv| &kv.value);
        let text = String::from_utf8_lossy(value);
        let found: Option<u64> = text.split(' ').next().and_then(|n| n.parse().ok());
        assert!(
            found >= Some(number),
            "{key}: {found:?}, and {number} was acknowledged"
        );
    }
    cluster.same_hash_in(tenant).await;
}
