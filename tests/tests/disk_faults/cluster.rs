//! Like `random.rs`, with three members. One disk fails at a time, and each round ends with a crash
//! of all members.

use super::random::{SNAPSHOT_COUNT, inject_fault, number};
use holdfast_tests::{
    Raw,
    cluster::{Cluster, ClusterOptions},
    crash_load::CrashModel,
    fault_disk::FaultDisk,
    full_size,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;
/// Maximum duration of a disk fault; long enough that some faults overlap a checkpoint.
const FAULT_MS_MAX: u64 = 2_500;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite faults"]
async fn a_cluster_loses_nothing_on_failing_disks() {
    let disks: Vec<_> = (0..MEMBERS).map(|_| FaultDisk::new()).collect();
    let seconds = number("HOLDFAST_FAULT_SECONDS").unwrap_or(if full_size() { 600 } else { 20 });
    let seed = number("HOLDFAST_SEED").unwrap_or_else(|| rand::rng().random());
    eprintln!("HOLDFAST_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let started_at = Instant::now();
    let options = ClusterOptions::new().flag(SNAPSHOT_COUNT);
    let options = (0..MEMBERS).fold(options, |options, member| {
        options.disk(member, &disks[member])
    });
    let mut cluster = Cluster::start(MEMBERS, options);
    let mut model = CrashModel::default();
    while started_at.elapsed() < Duration::from_secs(seconds) {
        let load = model.start_load(&tenants_of(&cluster));
        for _ in 0..random.random_range(0..3) {
            let member = random.random_range(0..MEMBERS);
            let fault = inject_fault(&disks[member], &mut random);
            let moment = Duration::from_millis(random.random_range(10..FAULT_MS_MAX));
            let ended = cluster.wait_exit(member, moment);
            eprintln!("m{member}: {fault}; ended by itself: {ended}");
            if !ended {
                cluster.kill(member);
            }
            recover(&disks[member], &mut random);
            cluster.restart(member);
        }
        tokio::time::sleep(Duration::from_millis(random.random_range(10..1_000))).await;
        for member in 0..MEMBERS {
            cluster.kill(member);
        }
        let observations = load.end().await;
        eprintln!(
            "all are killed after {:?} acknowledged writes",
            observations.writes()
        );
        for disk in &disks {
            recover(disk, &mut random);
        }
        cluster.restart_all(&[0, 1, 2]);
        cluster.wait_healthy().await;
        model.check(&tenants_of(&cluster), &observations).await;
        cluster.same_hash().await;
    }
}

/// Removes the faults of a disk whose member has stopped, with or without a power cut.
fn recover(disk: &FaultDisk, random: &mut StdRng) {
    disk.heal();
    disk.set_capacity(0);
    let unseen = disk.unseen_changes();
    assert!(unseen.is_empty(), "{unseen:#?}");
    if random.random_ratio(1, 3) {
        disk.power_cut(random.random());
    }
}

fn tenants_of(cluster: &Cluster) -> Vec<Vec<Raw>> {
    let tenants = cluster.tenants().iter();
    tenants
        .map(|tenant| cluster.clients(*tenant, "root"))
        .collect()
}
