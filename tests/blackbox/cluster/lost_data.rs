//! A member whose data is lost in part must not run: it may have voted, and it acknowledged entries.

use holdfast_harness::{
    Exit, PATIENCE,
    cluster::{Cluster, ClusterOptions},
    holdfast_only,
    wire::{get, put, values},
    within,
};
use std::{fs, path::Path};

/// What the operator must do.
const ADVICE: &str = "remove the member from the cluster";

fn empty(folder: &Path) {
    fs::remove_dir_all(folder).unwrap();
    fs::create_dir(folder).unwrap();
}

fn refused(exit: &Exit) {
    assert!(exit.failed() && exit.logged(ADVICE), "{exit:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_member_without_log_and_store_does_not_vote_again() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady());
    cluster.kill(0);
    cluster.wait_healthy().await;
    let raw = cluster.raw(1);
    let write = within(PATIENCE, "a put", raw.put(put("k", "v")));
    write.await.unwrap();
    cluster.kill(1);
    cluster.kill(2);

    // Member 1 loses its data. With member 0, it would form a majority that lacks the write.
    let data = cluster.member(1).data_dir().to_owned();
    empty(&data.join("log"));
    empty(&data.join("store"));
    cluster.launch(0);
    refused(&cluster.try_restart(1).unwrap_err());

    cluster.restart(2);
    let found = cluster.raw(2).range(get("k")).await.unwrap();
    assert_eq!(values(&found), ["v"]);
}

/// Only the other members know that this member once had data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_member_that_joined_does_not_start_without_log_and_store() {
    holdfast_only!();
    let mut cluster = Cluster::start(1, ClusterOptions::new().steady());
    let (joined, _) = cluster.add(true).await;
    cluster.terminate(joined);
    let data = cluster.member(joined).data_dir().to_owned();
    empty(&data.join("log"));
    empty(&data.join("store"));
    refused(&cluster.try_restart(joined).unwrap_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_its_store_does_not_start() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady());
    cluster.raw(0).put(put("k", "v")).await.unwrap();
    cluster.terminate(1);
    fs::remove_dir_all(cluster.member(1).data_dir().join("store")).unwrap();
    // The first start creates an empty store. The second one must not take it for the member's.
    for _ in 0..2 {
        refused(&cluster.try_restart(1).unwrap_err());
    }
}

/// The first member created the cluster alone, so its log has every entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn the_first_member_of_a_grown_cluster_rebuilds_its_store() {
    holdfast_only!();
    let mut cluster = Cluster::start(1, ClusterOptions::new().steady());
    cluster.raw(0).put(put("k", "1")).await.unwrap();
    cluster.add(false).await;
    cluster.add(false).await;
    cluster.terminate(0);
    cluster.wait_healthy().await;
    cluster.raw(1).put(put("k", "2")).await.unwrap();

    fs::remove_dir_all(cluster.member(0).data_dir().join("store")).unwrap();
    cluster.restart(0);
    let raw = cluster.raw(0);
    assert_eq!(values(&raw.range(get("k")).await.unwrap()), ["2"]);
    assert_eq!(raw.member_list().await.unwrap().len(), 3);
    cluster.wait_healthy().await;
    cluster.same_hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_wiped_majority_creates_no_empty_cluster_while_a_member_remembers_it() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady());
    // The replacement has a new id, so the cluster no longer lists the initial id of member 2.
    cluster.replace(2).await;
    cluster.raw(0).put(put("k", "v")).await.unwrap();
    for wiped in [1, 2] {
        cluster.kill(wiped);
        cluster.wipe(wiped);
    }
    for wiped in [1, 2] {
        let exit = cluster
            .try_restart_with(wiped, "--initial-cluster-state=new")
            .unwrap_err();
        assert!(exit.logged("ran on another data directory"), "{exit:#?}");
        assert!(
            exit.code() == Some(86) && exit.logged("lost_member"),
            "{exit:#?}"
        );
        // With an identity file, a wiped member could vote for the other wiped member.
        assert!(!cluster.member(wiped).data_dir().join("identity").exists());
    }
}
