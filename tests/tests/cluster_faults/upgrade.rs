//! Rolling upgrades: from the previous release, if there is one, and to the next format level.
//!
//! They cover every change of a format: of the log, the store, snapshots and peer messages.

use super::{Kind, Work, number, snapshots, stop_and_check_all};
use holdfast_tests::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only, server_binary,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{path::PathBuf, time::Duration};

/// Path of the server of the previous release; unset until there is one.
const PREVIOUS: &str = "HOLDFAST_PREVIOUS_BIN";
/// Path of this server with the feature `next-level` of `holdfast-state`.
const NEXT: &str = "HOLDFAST_NEXT_BIN";
/// For that server, adding this role is a command of the next level.
const NEW_ROLE: &str = "next-level";

const MEMBERS: usize = 3;

/// How long a member is down: longer than the interval between two log compactions.
const AWAY: Duration = Duration::from_secs(4);

/// Number of requests served by members of both releases after each step.
const MIXED_CALLS: usize = 300;

fn next_release() -> PathBuf {
    let path = std::env::var_os(NEXT);
    path.expect("`cargo xtask suite upgrade` builds the next release")
        .into()
}

async fn restart_under_load(cluster: &mut Cluster, index: usize, work: &Work) {
    cluster.terminate(index);
    // Meanwhile, the other members compact their logs.
    tokio::time::sleep(AWAY).await;
    cluster.restart(index);
    cluster.wait_healthy().await;
    let before = work.load.recorder.answered();
    let answered = || work.load.recorder.answered() - before;
    eventually(PATIENCE, "the members answer calls", async || {
        (answered() >= MIXED_CALLS).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite upgrade"]
async fn a_cluster_is_upgraded_member_by_member_and_goes_back() {
    holdfast_only!();
    let mut releases = Vec::from_iter(std::env::var_os(PREVIOUS).map(PathBuf::from));
    releases.extend([server_binary(), next_release()]);
    let seed = number("HOLDFAST_SEED").unwrap_or_else(|| rand::rng().random());
    eprintln!("HOLDFAST_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    // Each restarted member gets a snapshot from a member with the other release.
    let options = ClusterOptions::new()
        .flag("--watch-progress-notify-interval=300ms")
        .flag("--snapshot-count=50")
        .short_log(10)
        .binary(releases[0].clone());
    let mut cluster = Cluster::start(MEMBERS, options);
    let mut works = Vec::new();
    for tenant in cluster.tenants() {
        works.push(Work::start(&cluster, *tenant, Kind::Kubernetes, &mut random).await);
    }
    for (older, newer) in releases.iter().zip(&releases[1..]) {
        // Members can go back until the last one is upgraded.
        for (binary, members) in [(newer, MEMBERS - 1), (older, MEMBERS - 1), (newer, MEMBERS)] {
            cluster.run_binary(Some(binary.clone()));
            for index in 0..members {
                restart_under_load(&mut cluster, index, &works[0]).await;
                eprintln!("m{index} runs {}", binary.display());
            }
        }
    }
    assert!(snapshots(&cluster) > 0, "no member got a snapshot");
    stop_and_check_all(works, &cluster).await;
}

async fn restart_as(cluster: &mut Cluster, index: usize, binary: PathBuf) {
    cluster.kill(index);
    cluster.run_binary(Some(binary));
    cluster.restart(index);
    cluster.wait_healthy().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite upgrade"]
async fn a_new_command_is_refused_until_all_members_can_read_it() {
    holdfast_only!();
    let mut cluster = Cluster::start(MEMBERS, ClusterOptions::new().steady());
    // m2 goes back, perhaps before its store has the higher level that it published.
    restart_as(&mut cluster, 2, next_release()).await;
    restart_as(&mut cluster, 2, server_binary()).await;
    for (index, advice) in [(0, "upgrade m"), (1, "upgrade m2 first")] {
        restart_as(&mut cluster, index, next_release()).await;
        let refusal = cluster.raw(index).role_add(NEW_ROLE).await.unwrap_err();
        assert!(refusal.message().contains(advice), "{refusal}");
    }

    // m2 does not know that the command is new, and forwards it. The leader checks it again.
    let leader = cluster.admin(cluster.leader().await);
    leader.move_leader(cluster.id(0).await).await.unwrap();
    cluster.wait_healthy().await;
    cluster.raw(2).role_add("old").await.unwrap();
    cluster.raw(2).role_add(NEW_ROLE).await.unwrap_err();

    restart_as(&mut cluster, 2, next_release()).await;
    cluster.raw(2).role_add(NEW_ROLE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite upgrade"]
async fn a_release_below_the_level_of_the_cluster_neither_restarts_nor_joins() {
    holdfast_only!();
    let options = ClusterOptions::new().steady().binary(next_release());
    let mut cluster = Cluster::start(MEMBERS, options);
    cluster.wait_healthy().await;
    let (joiner, _) = cluster.add_unstarted(false).await;
    cluster.run_binary(None);
    let exit = cluster.try_restart(joiner).unwrap_err();
    assert!(
        exit.says("format level is below the cluster's"),
        "{exit:#?}"
    );
    cluster.run_binary(Some(next_release()));
    cluster.restart(joiner);

    // The first has the level from its log, the second from a snapshot.
    for index in [0, joiner] {
        cluster.terminate(index);
        cluster.run_binary(None);
        let exit = cluster.try_restart(index).unwrap_err();
        assert!(
            exit.failed() && exit.says("the cluster has format level"),
            "{exit:#?}"
        );
        cluster.run_binary(Some(next_release()));
        cluster.restart(index);
    }
    cluster.wait_healthy().await;
    cluster.raw(joiner).role_add(NEW_ROLE).await.unwrap();
}
