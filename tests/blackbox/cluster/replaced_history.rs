//! An old copy of a member's data is restored, and committed entries are replaced.

use holdfast_harness::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions},
    copy_folder, holdfast_only,
    wire::{get, put, values},
    within,
};
use std::fs;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn the_member_that_still_has_the_lost_writes_stops_and_says_what_to_do() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady());
    let folder = tempfile::tempdir().unwrap();
    let old = folder.path().join("old");
    let data = cluster.member(1).data_dir().to_owned();
    cluster.terminate(1);
    copy_folder(&data, &old);
    cluster.restart(1);
    // Entries are compared by their terms. Member 2 must know the term of the lost write, and there
    // must be no later one: otherwise the new history may use the same terms at the same indexes.
    cluster.wait_healthy().await;
    cluster.lead(0).await;
    cluster.raw(2).put(put("kept", "v")).await.unwrap();
    cluster.terminate(2);
    cluster.wait_healthy().await;
    let write = put("lost", "v");
    within(PATIENCE, "a put", cluster.raw(0).put(write))
        .await
        .unwrap();
    let found = cluster.raw(1).range(get("lost")).await.unwrap();
    assert_eq!(found.count, 1, "both have it");

    // Member 1 returns with its old data. With member 2, it forms a majority without the write.
    cluster.kill(1);
    cluster.terminate(0);
    fs::remove_dir_all(&data).unwrap();
    copy_folder(&old, &data);
    cluster.restart_all(&[1, 2]);
    let raw = cluster.raw(1);
    assert_eq!(raw.range(get("lost")).await.unwrap().count, 0);
    raw.put(put("new", "v")).await.unwrap();

    // Member 0 still has the write, so its committed entries differ from the leader's.
    cluster.launch(0);
    let ended = cluster.wait_exit(0, PATIENCE);
    let log = cluster.member(0).log();
    assert!(ended, "it goes on: {}", log.tail(10));
    assert!(
        log.contains("committed history was replaced"),
        "{}",
        log.tail(10)
    );
    assert_eq!(values(&raw.range(get("new")).await.unwrap()), ["v"]);
    raw.put(put("new", "w")).await.unwrap();
}
