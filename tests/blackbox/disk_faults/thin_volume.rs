//! Failed write-back on a real kernel, without the preload library: ext4 on a thin volume that is
//! temporarily full. Only root can mount one.

use holdfast_harness::{
    PATIENCE, Server, ServerOptions, ThinDisk,
    wire::{get, put, random_value},
};
use std::time::{Duration, Instant};

const VALUE_BYTES: usize = 60_000;
/// Timeout until the volume is full. The kernel writes data back after some seconds.
const FILL_TIMEOUT: Duration = Duration::from_secs(90);
const PUTS_AFTER: usize = 300;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root and mkfs.ext4"]
async fn rows_that_a_full_thin_volume_has_lost_are_replayed_from_the_log() {
    let disk = ThinDisk::mount("300m");
    // The log is on another disk and is not affected.
    let log = tempfile::tempdir().unwrap();
    let options = ServerOptions::new()
        .data(disk.data())
        .flag(format!("--wal-dir={}", log.path().join("log").display()))
        .flag("--snapshot-count=50");
    let mut server = Server::start_with(options);
    let raw = server.raw().await;
    let mut taken = 0;
    let started_at = Instant::now();
    // Whether the server has run into the full volume.
    let met = |server: &mut Server| {
        let lines = server.log().lines();
        let has_stopped = lines
            .iter()
            .any(|line| line.contains("store stopped writing"));
        // The server may exit or keep retrying.
        has_stopped || server.wait_exit(Duration::ZERO).is_some()
    };
    while !met(&mut server) {
        assert!(
            started_at.elapsed() < FILL_TIMEOUT,
            "it did not meet the full volume"
        );
        let mut request = put(&format!("a/{taken:06}"), "");
        request.value = random_value(VALUE_BYTES);
        let response = tokio::time::timeout(PATIENCE, raw.put(request)).await;
        taken += usize::from(matches!(response, Ok(Ok(_))));
    }
    eprintln!("{taken} values were taken until a sync failed");

    server.kill();
    disk.grow("1500m");
    server.restart();
    let raw = server.raw().await;
    for index in 0..PUTS_AFTER {
        raw.put(put(&format!("b/{index}"), "v")).await.unwrap();
    }
    // A clean shutdown compacts the log up to the last checkpoint of the store.
    server.terminate();
    disk.remount();

    server.restart();
    let raw = server.raw().await;
    for (prefix, expected) in [("a/", taken), ("b/", PUTS_AFTER)] {
        let mut request = get(prefix);
        request.range_end = prefix.replace('/', "0").into();
        request.count_only = true;
        let count = raw.range(request).await.unwrap().count;
        assert!(
            count >= expected as i64,
            "{count} of {expected} in {prefix}"
        );
    }
    server.kill();
}
