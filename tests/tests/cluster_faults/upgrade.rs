//! A rolling upgrade from the previous release, and a downgrade, under load.
//!
//! This test covers every change of a format: of the log, the store, snapshots and peer messages.

use super::{Kind, Work, number, snapshots, stop_and_check_all};
use holdfast_tests::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{path::PathBuf, time::Duration};

/// Path of the server binary of the previous release. `cargo xtask` builds it from the commit in
/// `tests/previous-release`.
const PREVIOUS: &str = "HOLDFAST_PREVIOUS_BIN";

const MEMBERS: usize = 3;

/// How long a member is down: longer than the interval between two log compactions.
const AWAY: Duration = Duration::from_secs(4);

/// Number of requests served by members of both releases after each step.
const MIXED_CALLS: usize = 300;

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
    let Some(previous) = std::env::var_os(PREVIOUS).map(PathBuf::from) else {
        panic!("this test needs the previous release's server in {PREVIOUS}");
    };
    let seed = number("HOLDFAST_SEED").unwrap_or_else(|| rand::rng().random());
    eprintln!("HOLDFAST_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    // Each restarted member gets a snapshot from a member with the other release.
    let options = ClusterOptions::new()
        .flag("--watch-progress-notify-interval=300ms")
        .flag("--snapshot-count=50")
        .short_log(10)
        .binary(previous.clone());
    let mut cluster = Cluster::start(MEMBERS, options);
    let mut works = Vec::new();
    for tenant in cluster.tenants() {
        works.push(Work::start(&cluster, *tenant, Kind::Kubernetes, &mut random).await);
    }
    // Upgrade, downgrade before any new feature is used, and upgrade again.
    for binary in [None, Some(previous), None] {
        cluster.run_binary(binary.clone());
        for index in 0..MEMBERS {
            restart_under_load(&mut cluster, index, &works[0]).await;
            eprintln!("m{index} runs {binary:?}");
        }
    }
    assert!(snapshots(&cluster) > 0, "no member got a snapshot");
    stop_and_check_all(works, &cluster).await;
}
