//! A call that loses its majority leaves no wrong result behind.

use super::holdfastctl_in;
use crate::gateway::elections::candidate;
use crate::gateway::locks::{grant, lock, queue, unlock, until_exists};
use holdfast_harness::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, holdfast_only,
    wire::{get, put},
};
use tonic::Code;

fn others(cluster: &Cluster, member: usize) -> Vec<usize> {
    let mut all = cluster.all();
    all.retain(|index| *index != member);
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_that_fail_without_a_majority_do_not_get_the_lock_later() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new().links());
    let leader = cluster.leader().await;
    let cut_off = cluster.raw(leader);
    let elsewhere = cluster.raw(others(&cluster, leader)[0]);
    grant(&cut_off, 1..=4).await;
    for name in ["m", "e"] {
        lock(&cut_off, name, 1).await.unwrap();
    }
    let locker = queue(&cut_off, "m", 2).await;
    let campaigner = candidate(&cut_off, "e", 2).await;
    cluster.network().isolate(leader);
    assert_eq!(
        locker.response().await.unwrap_err().code(),
        Code::Unavailable
    );
    assert_eq!(
        campaigner.response().await.unwrap_err().code(),
        Code::Unavailable
    );
    // The keys of the failed calls become the oldest before their member can delete them.
    for key in ["m/1", "e/1"] {
        eventually(PATIENCE, "an unlock", async || {
            unlock(&elsewhere, key).await.ok()
        })
        .await;
    }
    cluster.network().heal();
    for name in ["m", "e"] {
        lock(&elsewhere, name, 3).await.unwrap();
    }

    // Paused members would receive the write of this call when they continue.
    cluster.wait_healthy().await;
    let leader = cluster.leader().await;
    let raw = cluster.raw(leader);
    raw.range(get("free")).await.unwrap();
    others(&cluster, leader)
        .into_iter()
        .for_each(|index| cluster.pause(index));
    assert_eq!(
        lock(&raw, "free", 2).await.unwrap_err().code(),
        Code::Unavailable
    );
    others(&cluster, leader)
        .into_iter()
        .for_each(|index| cluster.resume(index));
    cluster.wait_healthy().await;
    lock(&cluster.raw(leader), "free", 4).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_call_does_not_take_the_lock_from_its_retry_on_another_member() {
    holdfast_only!();
    let cluster = Cluster::start(3, ClusterOptions::new().links());
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let raw = cluster.raw(leader);
    let cut_off = cluster.raw(follower);
    grant(&raw, 1..=2).await;
    lock(&raw, "m", 1).await.unwrap();
    let first_try = queue(&cut_off, "m", 2).await;
    // This member's other key shows when it has cleaned up.
    lock(&raw, "witness", 1).await.unwrap();
    let witness = queue(&cut_off, "witness", 2).await;
    cluster.network().isolate(follower);
    for waiter in [first_try, witness] {
        assert_eq!(
            waiter.response().await.unwrap_err().code(),
            Code::Unavailable
        );
    }
    unlock(&raw, "m/1").await.unwrap();
    lock(&raw, "m", 2).await.unwrap();
    cluster.network().heal();
    until_exists(&raw, "witness/2", false).await;
    cluster.wait_healthy().await;
    assert_eq!(raw.range(get("m/2")).await.unwrap().count, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_member_deletes_the_key_of_its_waiter_who_loses_the_permission_or_the_member() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new());
    cluster.enable_auth(&[("alice", "m/")]).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let root = cluster.raw(leader);
    let alice = cluster.raw_as(follower, "alice");
    grant(&root, [1, 3]).await;
    grant(&alice, [2]).await;
    lock(&root, "m", 1).await.unwrap();
    let waiter = queue(&alice, "m", 2).await;
    root.user_revoke_role("alice", "alice").await.unwrap();
    waiter.response().await.unwrap_err();
    until_exists(&root, "m/2", false).await;

    let waiter = queue(&root, "m", 3).await;
    cluster.terminate(leader);
    waiter.response().await.unwrap_err();
    until_exists(&cluster.raw(follower), "m/3", false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_cut_off_saves_a_snapshot_only_on_request() {
    holdfast_only!();
    let cluster = Cluster::start(3, ClusterOptions::new().links());
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("snapshot.db");
    let endpoint = format!("--endpoints={}", cluster.member(follower).endpoint());
    let save = async |flags: &[&str]| {
        let command = [&endpoint, "snapshot", "save", file.to_str().unwrap()];
        holdfastctl_in(&cluster, Tenant::Inside, &[&command, flags].concat()).await
    };
    cluster.raw(follower).range(get("k")).await.unwrap();
    cluster.network().isolate(follower);
    cluster
        .raw(leader)
        .put(put("k", "acknowledged"))
        .await
        .unwrap();
    // First the member still believes in its leader, and then it has none.
    for _ in 0..2 {
        let error = save(&[]).await.unwrap_err();
        assert!(error.contains("--allow-stale"), "{error}");
        assert!(!file.exists());
    }
    save(&["--allow-stale"]).await.unwrap();
    cluster.network().heal();
    cluster.wait_healthy().await;
    save(&[]).await.unwrap();
    assert!(holdfast_harness::security::holds(
        &std::fs::read(&file).unwrap(),
        b"acknowledged"
    ));
}
