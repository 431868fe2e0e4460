//! Random load, faults, restarts and power cuts. No acknowledged write may be lost, and every start
//! must succeed without manual repair.
//!
//! `HOLDFAST_FAULT_SECONDS` sets the duration in seconds (20; 600 with `HOLDFAST_FULL=1`).
//! `HOLDFAST_SEED` repeats a run.

use holdfast_harness::{
    Raw, Server,
    crash_load::{CrashModel, tenants_of},
    fault_disk::{Fault, FaultDisk},
    full_size,
};
use holdfast_proto::etcdserverpb as pb;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use rustix::io::Errno;
use std::{
    env,
    time::{Duration, Instant},
};

/// Maximum duration of a round. Some rounds are longer than the minimum interval between two
/// checkpoints (2 s), so that faults also affect checkpoints.
const ROUND_MS_MAX: u64 = 3_500;
/// A small number of entries between checkpoints, to test many of them.
const SNAPSHOT_COUNT: &str = "--snapshot-count=100";
/// Maximum free space after the disk size is reduced.
const ROOM_BYTES_MAX: u64 = 100 << 20;

/// Paths affected by faults, and the maximum number of calls before a fault starts. The store
/// writes and syncs rarely.
const FAULT_PATHS: [(&str, u64); 4] = [("", 30), ("/log/", 30), ("/store/", 6), ("/segments", 2)];

/// The value of a numeric environment variable.
pub(crate) fn number(name: &str) -> Option<u64> {
    env::var(name).ok()?.parse().ok()
}

/// Injects a random disk fault and returns its description.
fn inject_fault(disk: &FaultDisk, random: &mut StdRng) -> String {
    let (path, calls) = FAULT_PATHS[random.random_range(0..FAULT_PATHS.len())];
    let (after, times) = (random.random_range(0..calls), random.random_range(1..4));
    let fault = match random.random_range(0..9) {
        0..3 => return "no fault".to_owned(),
        3 | 4 => Fault::failed_sync(path),
        5 => Fault::failed_write(path, Errno::IO),
        6 => Fault::short_write(path),
        7 => Fault::slow_sync(path, Duration::from_millis(300)),
        _ => {
            let room = random.random_range(0..ROOM_BYTES_MAX);
            disk.set_capacity(disk.used() + room);
            return format!("a disk with room for {room} bytes");
        }
    };
    let fault = fault.after(after).times(times);
    disk.inject(&fault);
    format!("{fault:?}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite faults"]
async fn acknowledged_writes_survive_faults_and_power_cuts() {
    let disk = FaultDisk::new();
    let seconds = number("HOLDFAST_FAULT_SECONDS").unwrap_or(if full_size() { 600 } else { 20 });
    let seed = number("HOLDFAST_SEED").unwrap_or_else(|| rand::rng().random());
    eprintln!("HOLDFAST_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let started_at = Instant::now();
    let mut server = Server::start_with(disk.options().flag(SNAPSHOT_COUNT));
    let mut model = CrashModel::default();
    let mut round = 0;
    while started_at.elapsed() < Duration::from_secs(seconds) {
        round += 1;
        let tenants = tenants_of(&server).await;
        let load = model.start_load(&tenants);
        let fault = inject_fault(&disk, &mut random);
        let raw = tenants[0][0].clone();
        if random.random_ratio(1, 4) {
            model.compact(&tenants, random.random_range(0..20)).await;
        }
        let backup = random
            .random_ratio(1, 4)
            .then(|| tokio::spawn(save_snapshot(raw)));
        let moment = Duration::from_millis(random.random_range(10..ROUND_MS_MAX));
        let ended = server.wait_exit(moment).is_some();
        if !ended && random.random_ratio(1, 3) {
            server.terminate();
        }
        server.kill();
        disk.heal();
        disk.set_capacity(0);
        let observations = load.end().await;
        if let Some(backup) = backup {
            backup.await.unwrap();
        }
        // Some faults have an effect only after a clean restart and a much later power cut.
        let cut = random.random_ratio(1, 3);
        eprintln!(
            "round {round}: {fault}; {:?} writes acknowledged in {moment:?}; ended by itself: {ended}; power cut: {cut}",
            observations.writes(),
        );
        let unseen = disk.unseen_changes();
        assert!(unseen.is_empty(), "{unseen:#?}");
        if cut {
            disk.power_cut(random.random());
        }
        server.restart();
        model.check(&tenants_of(&server).await, &observations).await;
    }
}

/// Reads a snapshot until it ends or fails.
async fn save_snapshot(raw: Raw) {
    let call = raw
        .maintenance
        .clone()
        .snapshot(pb::SnapshotRequest {})
        .await;
    if let Ok(response) = call {
        let mut stream = response.into_inner();
        while let Ok(Some(_)) = stream.message().await {}
    }
}
