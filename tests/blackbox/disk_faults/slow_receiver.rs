//! A follower receives its snapshot slowly. The old data that the leader's store must keep for it
//! must not fill the leader's disk.

use holdfast_harness::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions},
    eventually,
    fault_disk::{Fault, FaultDisk},
    wire::{put, random_value},
};
use std::time::{Duration, Instant};

const DISK_BYTES: u64 = 1 << 30;
const SYNC_DELAY: Duration = Duration::from_secs(10);
const VALUE_BYTES: usize = 500_000;
const KEYS: usize = 40;
/// Long enough to fill the disk several times with replaced data.
const LOAD_DURATION: Duration = Duration::from_secs(40);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs a load for 40 s"]
async fn a_slow_receiver_does_not_fill_the_leaders_disk() {
    let (leading, slow) = (FaultDisk::new(), FaultDisk::new());
    let options = ClusterOptions::new()
        .flag("--snapshot-count=50")
        .flag("--auto-compaction-mode=revision")
        .short_log(10)
        .disk(0, &leading)
        .disk(1, &slow);
    let mut cluster = Cluster::start(3, options);
    cluster.lead(0).await;
    leading.set_capacity(DISK_BYTES);
    let raw = cluster.raw(0);
    let values: Vec<_> = (0..KEYS).map(|_| random_value(VALUE_BYTES)).collect();
    cluster.kill(1);
    let (started_at, mut slowest, mut written, mut is_back) =
        (Instant::now(), Duration::ZERO, 0, false);
    while started_at.elapsed() < LOAD_DURATION {
        let mut request = put(&format!("k/{}", written % KEYS), "");
        request.value = values[written % KEYS].clone();
        let at = Instant::now();
        let response = eventually(PATIENCE, "a put is taken", async || {
            raw.put(request.clone()).await.ok()
        })
        .await;
        slowest = slowest.max(at.elapsed());
        written += 1;
        if written % 100 == 0 {
            let revision = response.header.unwrap().revision;
            raw.compact(revision).await.unwrap();
        }
        if !is_back && started_at.elapsed() > LOAD_DURATION / 8 {
            slow.inject(&Fault::slow_sync("/generation-", SYNC_DELAY));
            cluster.launch(1);
            is_back = true;
        }
    }
    eprintln!(
        "{written} puts, the slowest in {slowest:?}; the leader's files take {} MiB",
        leading.used() >> 20
    );
    slow.heal();
    cluster.wait_healthy().await;
    cluster.same_hash().await;
}
