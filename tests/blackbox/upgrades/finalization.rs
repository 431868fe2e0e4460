//! When the format level rises, and what an old release does afterwards.

use super::{
    NEW_ROLE,
    Release::{New, Old},
    assert_fails, ctl, finalize, is_finalized, wait_connected,
};
use holdfast_harness::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions},
    eventually,
    fault_disk::{Fault, FaultDisk},
    holdfast_only,
};
use holdfast_proto::admin::{FinalizeUpgradeRequest, admin_client::AdminClient};
use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

const ALL: [usize; 3] = [0, 1, 2];

/// The change times of a file or folder, and of everything in it.
pub(crate) fn change_times(path: &Path) -> BTreeMap<PathBuf, (i64, i64)> {
    let found = path.metadata().unwrap();
    let mut all = BTreeMap::from([(path.to_owned(), (found.ctime(), found.ctime_nsec()))]);
    if found.is_dir() {
        all.extend(
            path.read_dir()
                .unwrap()
                .flat_map(|entry| change_times(&entry.unwrap().path())),
        );
    }
    all
}

fn assert_old_release_refuses_untouched(cluster: &mut Cluster, index: usize) {
    cluster.kill(index);
    let before = change_times(cluster.member(index).data_dir());
    Old.install(cluster);
    let exit = cluster.try_restart(index).unwrap_err();
    assert!(
        exit.failed() && exit.logged("use a newer program"),
        "{exit:#?}"
    );
    assert_eq!(change_times(cluster.member(index).data_dir()), before);
    New.install(cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_level_rises_only_on_request_and_only_if_all_members_are_new_and_reachable() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, Old.with(ClusterOptions::new()));
    New.roll_out(&mut cluster, &[1, 2]);
    wait_connected(&cluster, 1).await;
    assert_fails(
        ctl(&cluster, &[1], "upgrade finalize"),
        "member m0 runs Holdfast 0.",
    );
    let status = ctl(&cluster, &[1], "upgrade status").unwrap();
    assert!(status.contains("cannot be finalized yet"), "{status}");

    New.roll_out(&mut cluster, &[0]);
    let refusal = cluster.raw(0).role_add(NEW_ROLE).await.unwrap_err();
    assert!(
        refusal.message().contains("holdfastctl upgrade finalize"),
        "{refusal}"
    );
    cluster.kill(2);
    cluster.wait_healthy().await;
    assert_fails(
        ctl(&cluster, &[0], "upgrade finalize"),
        "member m2 does not answer",
    );
    ctl(&cluster, &[0], "upgrade status").unwrap_err();
    cluster.restart(2);
    // The refused attempts have left nothing in the log that the old release cannot read.
    Old.roll_out(&mut cluster, &ALL);
    New.roll_out(&mut cluster, &ALL);
    assert!(!is_finalized(&cluster, 0).await);

    finalize(&cluster, cluster.follower().await).await;
    for index in ALL {
        assert_old_release_refuses_untouched(&mut cluster, index);
    }
    cluster.restart_all(&ALL);
    cluster.raw(0).role_add(NEW_ROLE).await.unwrap();
    finalize(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_refuses_a_command_of_the_new_level_that_an_old_member_forwards() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, Old.with(ClusterOptions::new().steady()));
    let old = cluster.leader().await;
    let new = (old + 1) % 3;
    New.roll_out(&mut cluster, &[new]);
    cluster
        .admin(old)
        .move_leader(cluster.id(new).await)
        .await
        .unwrap();
    cluster.wait_healthy().await;
    cluster.raw(old).role_add("old").await.unwrap();
    cluster.raw(old).role_add(NEW_ROLE).await.unwrap_err();
    assert!(
        !cluster
            .raw(new)
            .role_list()
            .await
            .unwrap()
            .contains(&NEW_ROLE.to_owned())
    );
}

/// Kills the leader, or all members, while the leader syncs the finalization.
async fn kill_during_finalization(killed: &[usize]) {
    let disk = FaultDisk::new();
    let options = ClusterOptions::new().idle_neighbour().disk(0, &disk);
    let mut cluster = Cluster::start(3, Old.with(options));
    New.roll_out(&mut cluster, &ALL);
    let id = cluster.id(0).await;
    let leads = async || {
        cluster
            .admin(cluster.leader().await)
            .move_leader(id)
            .await
            .ok()
    };
    eventually(PATIENCE, "m0 leads", leads).await;
    cluster.wait_healthy().await;
    wait_connected(&cluster, 0).await;

    let slow = disk.inject(&Fault::slow_sync("log/0", PATIENCE));
    let mut admin = AdminClient::new(cluster.admin(0).carrier);
    let call = tokio::spawn(async move { admin.finalize_upgrade(FinalizeUpgradeRequest {}).await });
    let is_syncing = async || (disk.hits(slow) > 0).then_some(());
    eventually(PATIENCE, "the leader logs the finalization", is_syncing).await;
    killed.iter().for_each(|index| cluster.kill(*index));
    call.await.unwrap().unwrap_err();
    disk.heal();
    cluster.restart_all(killed);

    let has_risen = is_finalized(&cluster, 0).await;
    for index in ALL {
        assert_eq!(is_finalized(&cluster, index).await, has_risen, "m{index}");
    }
    finalize(&cluster, 0).await;
    assert_old_release_refuses_untouched(&mut cluster, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kill_of_the_leader_during_the_finalization_leaves_one_level() {
    holdfast_only!();
    Box::pin(kill_during_finalization(&[0])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kill_of_all_members_during_the_finalization_leaves_one_level() {
    holdfast_only!();
    Box::pin(kill_during_finalization(&ALL)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_has_the_newest_level_and_refuses_a_member_of_the_old_release() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, New.with(ClusterOptions::new().steady()));
    assert!(is_finalized(&cluster, 0).await);
    let (joiner, _) = cluster.add_unstarted(false).await;
    Old.install(&mut cluster);
    let exit = cluster.try_restart(joiner).unwrap_err();
    assert!(
        exit.logged("format level is below the cluster's"),
        "{exit:#?}"
    );
    // The old release has created the directory at its own oldest level.
    cluster.wipe(joiner);
    New.install(&mut cluster);
    cluster.restart(joiner);
    cluster.raw(joiner).role_add(NEW_ROLE).await.unwrap();
    // The new member got the level from a snapshot, and must record it, too.
    finalize(&cluster, joiner).await;
    assert_old_release_refuses_untouched(&mut cluster, joiner);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_a_replay_of_the_whole_log_nor_a_new_member_finalizes_an_upgrade() {
    holdfast_only!();
    let mut cluster = Cluster::start(1, Old.with(ClusterOptions::new()));
    // The store has no checkpoint yet, so it looks like that of a new cluster.
    New.roll_out(&mut cluster, &[0]);
    assert!(!is_finalized(&cluster, 0).await);
    let (joiner, _) = cluster.add_unstarted(false).await;
    assert_fails(
        ctl(&cluster, &[0], "upgrade finalize"),
        "it has not started yet",
    );
    cluster.restart(joiner);
    let first = cluster.id(0).await;
    let remove = async || ctl(&cluster, &[joiner], &format!("member remove {first:x}")).ok();
    eventually(PATIENCE, "the first member is removed", remove).await;
    assert!(!is_finalized(&cluster, joiner).await);
    Old.roll_out(&mut cluster, &[joiner]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_cannot_record_the_level_is_named_until_it_can() {
    holdfast_only!();
    let mut cluster = Cluster::start(1, Old.with(ClusterOptions::new().idle_neighbour()));
    let folder = cluster.member(0).data_dir().to_owned();
    // With a directory in its place, the member cannot write this file.
    fs::create_dir(folder.join("upgrade-started")).unwrap();
    New.roll_out(&mut cluster, &[0]);
    // The old release may have been killed before it recorded its own level.
    let is_recorded = async || {
        ctl(&cluster, &[0], "upgrade status")
            .ok()
            .filter(|status| !status.contains("cannot be finalized"))
    };
    eventually(PATIENCE, "the old level is recorded", is_recorded).await;
    let format = fs::read(folder.join("FORMAT")).unwrap();
    fs::write(folder.join("FORMAT"), "damaged").unwrap();
    assert_fails(
        ctl(&cluster, &[0], "upgrade finalize"),
        "m0 did not confirm it",
    );
    let (Ok(status) | Err(status)) = ctl(&cluster, &[0], "upgrade status");
    assert!(
        status.contains("m0 has not written format level"),
        "{status}"
    );
    fs::write(folder.join("FORMAT"), format).unwrap();
    let is_confirmed = async || ctl(&cluster, &[0], "upgrade finalize").ok();
    eventually(PATIENCE, "the confirmation", is_confirmed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_profile_etcd_the_level_rises_with_the_last_member() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, Old.with(ClusterOptions::etcd()));
    New.roll_out(&mut cluster, &[0, 1]);
    let refusal = cluster.raw(0).role_add(NEW_ROLE).await.unwrap_err();
    assert!(
        refusal.message().contains("upgrade all members"),
        "{refusal}"
    );
    New.roll_out(&mut cluster, &[2]);
    cluster.raw(2).role_add(NEW_ROLE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_shows_versions_and_reminds_of_an_upgrade_that_is_a_week_old() {
    holdfast_only!();
    let mut cluster = Cluster::start(1, Old.with(ClusterOptions::new()));
    let status = |cluster: &Cluster| {
        let output = super::ctl_command(cluster, &[0], "status -w json").output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    assert!(status(&cluster).contains(r#""version":"0."#));
    New.roll_out(&mut cluster, &[0]);
    let file = cluster.member(0).data_dir().join("upgrade-started");
    eventually(PATIENCE, "the start is recorded", async || {
        file.metadata().ok()
    })
    .await;
    let reminds = |cluster: &Cluster| status(cluster).contains("upgrade_not_finalized");
    assert!(!reminds(&cluster));

    let long_ago = UNIX_EPOCH.elapsed().unwrap() - Duration::from_hours(7 * 24 + 1);
    fs::write(&file, long_ago.as_secs().to_string()).unwrap();
    New.roll_out(&mut cluster, &[0]);
    eventually(PATIENCE, "the reminder", async || {
        reminds(&cluster).then_some(())
    })
    .await;
    finalize(&cluster, 0).await;
    assert!(!reminds(&cluster) && !file.exists());
}
