//! Members whose data differs.

use super::{holdfastctl, restore::restore};
use holdfast_harness::{
    PATIENCE, Server, ServerOptions,
    cluster::{Cluster, ClusterOptions},
    copy_folder, holdfast_only,
    wire::{get, put, values},
};
use std::{fs, path::Path};

/// Saves one backup for each of `values`, in a file of that name in `folder`. The backups have the
/// same log position, and differ only in the value of the key `k`.
pub(super) async fn different_backups<const COUNT: usize>(folder: &Path, values: [&str; COUNT]) {
    let mut server = Server::start_with(ServerOptions::new().idle_neighbour());
    server.raw().await.put(put("a", "same")).await.unwrap();
    server.terminate();
    let (data, kept) = (server.data_dir(), folder.join("kept"));
    copy_folder(&data, &kept);
    for value in values {
        fs::remove_dir_all(&data).unwrap();
        copy_folder(&kept, &data);
        server.restart();
        server.raw().await.put(put("k", value)).await.unwrap();
        let endpoint = format!("--endpoints={}", server.endpoint());
        let file = folder.join(value);
        let file = file.to_str().unwrap();
        let saved = holdfastctl(&[&endpoint, "snapshot", "save", file]).await;
        saved.unwrap();
        server.terminate();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_member_whose_hash_differs_from_the_majority_is_refused() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    different_backups(folder.path(), ["right", "wrong"]).await;
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady().missing(3));
    for (member, value) in ["right", "right", "wrong"].into_iter().enumerate() {
        let file = folder.path().join(value);
        let restored = restore(&cluster, member, file.to_str().unwrap());
        restored.unwrap();
    }
    cluster.restart_all(&[0, 1, 2]);

    cluster.add_flag("--feature-gates=InitialCorruptCheck=true");
    cluster.add_flag("--auto-repair=false");
    for healthy in 0..2 {
        cluster.terminate(healthy);
        cluster.restart(healthy);
        let found = cluster.raw(healthy).range(get("k")).await.unwrap();
        assert_eq!(values(&found), ["right"]);
    }
    cluster.terminate(2);
    let exit = cluster.try_restart(2).unwrap_err();
    assert!(
        exit.failed() && exit.logged("its disk is damaged"),
        "{exit:#?}"
    );

    // After an outage, the damaged member may be the first that answers.
    cluster.terminate(0);
    cluster.terminate(1);
    cluster.launch(2);
    cluster.restart_all(&[0, 1]);
}

#[test]
#[ignore = "slow: starts a cluster for one more case"]
fn a_stopped_member_does_not_delay_the_hash_check_at_startup() {
    holdfast_only!();
    let options = ClusterOptions::new()
        .steady()
        .flag("--feature-gates=InitialCorruptCheck=true");
    let mut cluster = Cluster::start(3, options);
    cluster.terminate(2);
    cluster.terminate(0);
    let mark = cluster.member(0).log().len();
    cluster.launch(0);
    // A wait for the hash of the stopped member would last a minute.
    for text in ["cannot get a member's hash", "ready to serve"] {
        let logged = cluster.member(0).log().wait_after(mark, text, PATIENCE);
        assert!(logged.is_some(), "{text}");
    }
}
