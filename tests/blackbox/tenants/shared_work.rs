//! What one tenant's requests may cost in the parts that all share: Raft's thread, the catalog
//! and checkpoints.

use super::create;
use crate::disk_faults::reclaiming::contains;
use holdfast_harness::cluster::{Cluster, ClusterOptions};
use holdfast_harness::wire::{IntoOp, always, del_range, everything, put, revision};
use holdfast_harness::{ApplyBarrier, PATIENCE, Raw, eventually, holdfast_only, security::Site};
use holdfast_proto::etcdserverpb::{DefragmentRequest, RangeRequest};
use std::time::{Duration, Instant};

/// Removes a key's present value from the store's files, which needs a checkpoint.
async fn overwrite_and_defragment(raw: &Raw, key: &str) {
    let replaced = raw.put(put(key, "")).await.unwrap();
    raw.compact_physically(revision(&replaced.header))
        .await
        .unwrap();
    let mut maintenance = raw.maintenance.clone();
    maintenance.defragment(DefragmentRequest {}).await.unwrap();
}

/// A server whose tenant has 10,000 keys, and which applies no queued command.
async fn held(options: ClusterOptions) -> (Cluster, ApplyBarrier) {
    let cluster = Cluster::start(1, options.steady().idle_neighbour());
    let raw = cluster.raw(0);
    for group in 0..100 {
        let puts = (0..100).map(|key| put(&format!("k{group}/{key}"), "v").op());
        raw.txn(always(puts.collect())).await.unwrap();
    }
    cluster.wait_backlogs(0, 0).await;
    let barrier = ApplyBarrier::hold(cluster.member(0).pid()).await;
    (cluster, barrier)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ptrace"]
async fn a_put_with_thousands_of_limited_ranges_is_queued() {
    holdfast_only!();
    let (cluster, _barrier) = held(ClusterOptions::new()).await;
    let first = RangeRequest {
        limit: 1,
        ..everything()
    };
    // Nested transactions with 56 × 35 × 4 = 7,840 ranges.
    let ranges = [56, 35, 4]
        .into_iter()
        .fold(first.op(), |op, count| always(vec![op; count]).op());
    let raw = cluster.raw(0);
    tokio::select! {
        response = raw.txn(always(vec![put("k", "v").op(), ranges])) => panic!("answered at once: {:?}", response.map(drop)),
        () = cluster.wait_backlogs(0, 1) => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ptrace"]
async fn no_file_of_the_store_keeps_a_queued_command_after_a_defragmentation() {
    // The text has no repetition that compression could shorten.
    const SECRET: &str = "Zq8Xw3Jr7Tn1Vb5Hy9Mc";
    holdfast_only!();
    let (cluster, barrier) = held(ClusterOptions::new().unencrypted()).await;
    let (raw, store) = (cluster.raw(0), cluster.member(0).data_dir().join("store"));
    let long = always(vec![del_range("k", "l").op(), put("secret", SECRET).op()]);
    let release = async {
        let is_stored = async || contains(&store, SECRET).then_some(());
        eventually(6 * PATIENCE, "a checkpoint has the command", is_stored).await;
        drop(barrier);
    };
    // The call may time out while its command waits.
    let _ = tokio::join!(raw.txn(long), release);
    overwrite_and_defragment(&raw, "secret").await;
    assert!(!contains(&store, SECRET));
}

#[tokio::test]
#[ignore = "slow: waits for checkpoints"]
async fn a_loop_of_defragmentations_waits_for_the_syncs_that_it_causes() {
    const TENANTS: u32 = 20;
    const ROUNDS: u32 = 12;
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let (admin, mut writers) = (server.root().await, Vec::new());
    for number in 0..TENANTS {
        let owner = create(&admin, &format!("t{number}")).await;
        writers.push(owner.raw(&server, "root").await);
    }
    let started_at = Instant::now();
    for _ in 0..ROUNDS {
        for raw in &writers {
            raw.put(put("k", "v")).await.unwrap();
        }
        overwrite_and_defragment(&writers[0], "k").await;
    }
    // The limit is 50 syncs a second. Each round syncs two files of each tenant, and the first two
    // rounds need not wait. A slow machine only lowers the rate.
    let syncs = (ROUNDS - 2) * 2 * TENANTS;
    assert!(
        started_at.elapsed() >= Duration::from_secs(1) * syncs / 50,
        "{:?}",
        started_at.elapsed()
    );
}
