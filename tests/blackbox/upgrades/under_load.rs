//! A whole upgrade beside writers, watchers and the continuous backup. It covers the formats of
//! the log, the store, snapshots, peer messages and the archive.

use super::{
    Release::{self, New, Old},
    backups::{Backups, restore},
    finalize, is_finalized,
};
use crate::cluster_faults::{Work, number, snapshots, stop_and_check_all, traffic::Kind};
use holdfast_harness::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only,
    wire::everything,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::time::Duration;

const ALL: [usize; 3] = [0, 1, 2];
/// How long a member is down: longer than the interval between two log cuts.
const DOWNTIME: Duration = Duration::from_secs(4);
/// The number of requests that are served after each step.
const CALLS_PER_STEP: usize = 300;

async fn serve_calls(cluster: &Cluster, work: &Work) {
    cluster.wait_healthy().await;
    let wanted = work.completed() + CALLS_PER_STEP;
    let are_completed = async || (work.completed() >= wanted).then_some(());
    eventually(3 * PATIENCE, "the members answer calls", are_completed).await;
}

/// Each member is down until it needs a snapshot.
async fn roll_out_slowly(release: Release, cluster: &mut Cluster, work: &Work) {
    release.install(cluster);
    let before = snapshots(cluster);
    for index in ALL {
        cluster.terminate(index);
        tokio::time::sleep(DOWNTIME).await;
        cluster.restart(index);
        serve_calls(cluster, work).await;
        eprintln!("m{index} runs the release {release:?}");
    }
    assert!(snapshots(cluster) > before, "no member got a snapshot");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite upgrade"]
async fn a_cluster_goes_forward_and_back_and_is_finalized_without_losing_a_write() {
    holdfast_only!();
    let seed = number("HOLDFAST_SEED").unwrap_or_else(|| rand::rng().random());
    eprintln!("HOLDFAST_SEED={seed}");
    let (mut random, backups) = (StdRng::seed_from_u64(seed), Backups::new());
    let options = backups
        .options()
        .flag("--watch-progress-notify-interval=300ms")
        .flag("--snapshot-count=50")
        .short_log(10);
    let mut cluster = Cluster::start(ALL.len(), Old.with(options));
    let mut restored = Cluster::start(1, Old.with(ClusterOptions::new().idle_neighbour()));
    assert!(cluster.encryption_key().is_some());
    let mut works = Vec::new();
    for tenant in cluster.tenants() {
        works.push(Work::start(&cluster, *tenant, Kind::Kubernetes, &mut random).await);
    }
    for release in [New, Old, New] {
        roll_out_slowly(release, &mut cluster, &works[0]).await;
    }
    // Before the finalization, the old release can restore the new release's backups.
    let revision = cluster.raw(0).revision().await;
    for command in backups.of(&cluster).await {
        restore(Old, &command, &mut restored).unwrap();
        restored.restart(0);
        assert!(restored.raw(0).revision().await >= revision, "{command}");
    }

    // With rare checkpoints, each release replays many entries that the other has written.
    cluster.add_flag("--snapshot-count=100000");
    for release in [New, Old, New] {
        ALL.into_iter().for_each(|index| cluster.kill(index));
        release.install(&mut cluster);
        cluster.restart_all(&ALL);
        serve_calls(&cluster, &works[0]).await;
    }
    assert!(!is_finalized(&cluster, 0).await);
    finalize(&cluster, 0).await;
    serve_calls(&cluster, &works[0]).await;
    stop_and_check_all(works, &cluster).await;

    // Leaders of both releases have written this timeline.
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
