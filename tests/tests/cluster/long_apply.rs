//! Commands that take long to apply. Raft and reads must continue meanwhile, so that the leader
//! keeps its role.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

use holdfast_tests::{
    PATIENCE, Raw, RawWatch,
    cluster::{Cluster, ClusterOptions},
    event_text, eventually, holdfast_only, watch_key, watch_prefix,
    wire::{IntoOp, always, b, del_range, get, put, revision},
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Number of keys whose deletion takes a debug build much longer than an election timeout.
const KEYS: usize = 600_000;
const KEYS_OF_A_TXN: usize = 4_000;

async fn fill(member: &Raw, keys: usize) {
    for first in (0..keys).step_by(KEYS_OF_A_TXN) {
        let numbers = first..(first + KEYS_OF_A_TXN).min(keys);
        let puts = numbers.map(|number| put(&format!("many/{number:08}"), "v").op());
        member.txn(always(puts.collect())).await.unwrap();
    }
}

/// Reads until stopped. Returns the most reads that were answered while one entry was applied.
async fn reads_during_one_entry(member: Raw, admin: Raw, done: Arc<AtomicBool>) -> usize {
    let (mut most, mut reads, mut applying) = (0, 0, None);
    while !done.load(Ordering::Relaxed) {
        let mut request = get("other");
        request.serializable = true;
        let answer = member.range(request).await.unwrap();
        assert_eq!(answer.kvs[0].key, b("other"));
        let status = admin.status().await.unwrap();
        let applied = status.raft_applied_index;
        reads = if applying == Some(applied) {
            reads + 1
        } else {
            0
        };
        most = most.max(reads);
        applying = (status.raft_index > applied).then_some(applied);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    most
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes 600,000 keys"]
async fn a_long_delete_changes_no_leader_and_holds_up_no_reader() {
    holdfast_only!();
    // Fast machines need more keys than the default: HOLDFAST_TEST_KEYS=3000000 with a release
    // build.
    let keys = std::env::var("HOLDFAST_TEST_KEYS").map_or(KEYS, |keys| keys.parse().unwrap());
    let options = ClusterOptions::new()
        .flag("--max-deleted-keys=0")
        .flag(format!("--max-txn-ops={KEYS_OF_A_TXN}"));
    let cluster = Cluster::start(3, options);
    let members: Vec<Raw> = (0..3).map(|index| cluster.raw(index)).collect();
    let leader = cluster.leader().await;
    fill(&members[leader], keys).await;
    members[leader].put(put("other", "1")).await.unwrap();
    cluster.wait_healthy().await;
    // A watcher makes the deletion slower on the leader than on the followers, which would then
    // miss its heartbeats. It has a separate connection, which the server closes if the client does
    // not read.
    let watcher = cluster.raw(leader);
    let _watch = RawWatch::on(&watcher, watch_prefix("many/")).await;
    let before = members[leader].status().await.unwrap();

    let done = Arc::new(AtomicBool::new(false));
    let mut readers = Vec::new();
    for index in 0..3 {
        let (member, done) = (cluster.raw(index), done.clone());
        let reader = reads_during_one_entry(member, cluster.admin(index), done);
        readers.push(tokio::spawn(reader));
    }
    let writer = {
        let (member, done) = (cluster.raw((leader + 1) % 3), done.clone());
        tokio::spawn(async move {
            while !done.load(Ordering::Relaxed) {
                // The response arrives only after the delete, possibly after the request timeout.
                let _ = member.put(put("another", "v")).await;
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
    };
    let deleting = {
        let member = cluster.raw(leader);
        tokio::spawn(async move { member.delete(del_range("many/", "many0")).await })
    };
    // A watch that starts during the delete misses no event.
    let follower = &members[(leader + 2) % 3];
    let admin = cluster.admin((leader + 2) % 3);
    eventually(PATIENCE, "a follower applies the delete", async || {
        let status = admin.status().await.ok()?;
        (status.raft_index > status.raft_applied_index).then_some(())
    })
    .await;
    let (mut late, watched_from) = RawWatch::on(follower, watch_key("many/00000000")).await;
    let deleted = deleting.await.unwrap();
    // Once every member has responded, all have applied the delete.
    for member in &members {
        assert!(
            member
                .range(get("many/00000000"))
                .await
                .unwrap()
                .kvs
                .is_empty()
        );
    }
    done.store(true, Ordering::Relaxed);
    for reader in readers {
        let reads = reader.await.unwrap();
        assert!(reads >= 5, "only {reads} reads during the delete");
    }
    writer.await.unwrap();
    let deleted = deleted.unwrap();
    assert_eq!(deleted.deleted, keys as i64);
    if watched_from < revision(&deleted.header) {
        let events = late.next().await.events;
        let texts: Vec<String> = events.iter().map(event_text).collect();
        let expected = format!("-many/00000000@{}", revision(&deleted.header));
        assert_eq!(texts, [expected]);
    }
    for (index, member) in members.iter().enumerate() {
        let after = member.status().await.unwrap();
        assert_eq!(
            (after.leader, after.raft_term),
            (before.leader, before.raft_term),
            "the leader changed, as m{index} knows"
        );
    }
}
