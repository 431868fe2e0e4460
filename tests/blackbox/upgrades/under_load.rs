//! A whole upgrade beside writers, watchers and the continuous backup. It covers the formats of
//! the log, the store, snapshots, peer messages and the archive.

use super::{
    Release::{self, New, Old},
    backups::{Backups, restore},
    finalize, is_finalized,
};
use holdfast_harness::{
    Kind,
    checker::Load,
    cluster::{Cluster, ClusterOptions},
    holdfast_only,
    wire::everything,
};
use std::time::Duration;

const ALL: [usize; 3] = [0, 1, 2];
/// How long a member is down: longer than the interval between two log cuts.
const DOWNTIME: Duration = Duration::from_secs(4);
const REQUESTS_PER_SECOND: u32 = 300;
/// The number of writes that each tenant makes after each step.
const WRITES_PER_STEP: usize = 300;

/// Checks each tenant's load after further writes. Then compacts the tenant, and adds a user.
async fn serve_calls(cluster: &Cluster, loads: &[Load]) {
    cluster.wait_healthy().await;
    for (tenant, load) in cluster.tenants().iter().zip(loads) {
        load.wait_for_writes(WRITES_PER_STEP).await;
        let root = cluster.client(*tenant, 0, "root");
        let revision = load.check(&root).await;
        root.compact(revision - 1).await.unwrap();
        let name = format!("user-{revision}");
        root.user_add_without_password(&name).await.unwrap();
        root.role_add(&name).await.unwrap();
        root.role_grant(&name, (Kind::Read, &name, ""))
            .await
            .unwrap();
        root.user_grant_role(&name, &name).await.unwrap();
    }
}

/// Checks that all members have the keys that the loads have written, and the same users and roles.
async fn compare_members(cluster: &Cluster, loads: &[Load]) {
    for (tenant, load) in cluster.tenants().iter().zip(loads) {
        let mut states = Vec::new();
        for root in cluster.clients(*tenant, "root") {
            load.check_with_hash(&root).await;
            let (mut users, mut roles) = (Vec::new(), Vec::new());
            for user in root.user_list().await.unwrap() {
                users.push((root.user_get(&user).await.unwrap(), user));
            }
            for role in root.role_list().await.unwrap() {
                roles.push((root.role_get(&role).await.unwrap(), role));
            }
            states.push((
                root.auth_status().await.unwrap().auth_revision,
                users,
                roles,
            ));
        }
        assert!(states.iter().all(|state| *state == states[0]), "{states:?}");
    }
}

/// The number of snapshots that members have installed.
fn snapshots(cluster: &Cluster) -> usize {
    let lines = ALL
        .into_iter()
        .flat_map(|index| cluster.member(index).log().lines());
    lines
        .filter(|line| line.contains("\"installed a snapshot\""))
        .count()
}

/// Each member is down until it needs a snapshot.
async fn roll_out_slowly(release: Release, cluster: &mut Cluster, loads: &[Load]) {
    release.install(cluster);
    let before = snapshots(cluster);
    for index in ALL {
        cluster.terminate(index);
        tokio::time::sleep(DOWNTIME).await;
        cluster.restart(index);
        serve_calls(cluster, loads).await;
        eprintln!("m{index} runs the release {release:?}");
    }
    assert!(snapshots(cluster) > before, "no member got a snapshot");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite upgrade"]
async fn a_cluster_goes_forward_and_back_and_is_finalized_without_losing_a_write() {
    holdfast_only!();
    let backups = Backups::new();
    let options = backups.options().flag("--snapshot-count=50").short_log(10);
    let mut cluster = Cluster::start(ALL.len(), Old.with(options));
    let mut restored = Cluster::start(1, Old.with(ClusterOptions::new().idle_neighbour()));
    assert!(cluster.encryption_key().is_some());
    let mut loads = Vec::new();
    for tenant in cluster.tenants() {
        loads.push(Load::start(&cluster.clients(*tenant, "root"), REQUESTS_PER_SECOND).await);
    }
    let mut seconds = vec![backups.wait_restorable(Old).await];
    for release in [New, Old, New] {
        roll_out_slowly(release, &mut cluster, &loads).await;
        seconds.push(backups.wait_restorable(release).await);
    }
    seconds.iter().for_each(|it| backups.assert_covers(it));
    // Before the finalization, the old release can restore the new release's backups.
    let revision = cluster.raw(0).revision().await;
    for command in &backups.of(&cluster).await {
        restore(Old, command, &mut restored).unwrap();
        restored.restart(0);
        assert!(restored.raw(0).revision().await >= revision, "{command}");
    }

    // With rare checkpoints, each release replays many entries that the other has written.
    cluster.add_flag("--snapshot-count=100000");
    for release in [New, Old, New] {
        ALL.into_iter().for_each(|index| cluster.kill(index));
        release.install(&mut cluster);
        cluster.restart_all(&ALL);
        serve_calls(&cluster, &loads).await;
    }
    assert!(!is_finalized(&cluster, 0).await);
    finalize(&cluster, 0).await;
    serve_calls(&cluster, &loads).await;
    for load in &mut loads {
        load.stop().await;
    }
    compare_members(&cluster, &loads).await;

    // Leaders of both releases have taken turns in this timeline.
    let keys = cluster.raw(0).range(everything()).await.unwrap().kvs;
    for command in backups.of(&cluster).await {
        restore(New, &command, &mut restored).unwrap();
        New.roll_out(&mut restored, &[0]);
        assert!(
            restored.raw(0).range(everything()).await.unwrap().kvs == keys,
            "{command}"
        );
    }
}
