//! A single sync fails. The server restarts and continues, and much later there is a power cut.

use holdfast_harness::{
    PATIENCE, Raw, Server, eventually,
    fault_disk::{Fault, FaultDisk},
    wire::{put, range, values},
};

/// A small number of entries between checkpoints, so that each step of the test includes one.
const SNAPSHOT_COUNT: &str = "--snapshot-count=50";
const PUTS: usize = 60;
/// Each seed gives another result of the power cut.
const SEEDS: u64 = 3;

async fn put_many(raw: &Raw, part: &str) {
    for index in 0..PUTS {
        let request = put(&format!("{part}/{index:04}"), &format!("{part}{index}"));
        raw.put(request).await.unwrap();
    }
}

async fn check(raw: &Raw, parts: &[&str]) {
    for part in parts {
        let request = range(&format!("{part}/"), &format!("{part}0"));
        let found = values(&raw.range(request).await.unwrap());
        let expected: Vec<_> = (0..PUTS).map(|index| format!("{part}{index}")).collect();
        assert_eq!(found, expected);
    }
}

/// Fails one sync of a file whose path contains `path`. The server must stop, and must lose no
/// write in a power cut after its restart.
async fn survives_a_failed_sync(path: &str) {
    for seed in 0..SEEDS {
        let disk = FaultDisk::new();
        let mut server = Server::start_with(disk.options().flag(SNAPSHOT_COUNT));
        let raw = server.raw().await;
        put_many(&raw, "before").await;
        let fault = disk.inject(&Fault::failed_sync(path).times(1));
        eventually(PATIENCE, "a sync meets the fault", async || {
            let _ = raw.put(put("during", "v")).await;
            (disk.hits(fault) == 1).then_some(())
        })
        .await;
        let ended = server.wait_exit(PATIENCE);
        assert!(ended.is_some(), "it goes on after a failed sync of {path}");
        disk.heal();

        server.restart();
        let raw = server.raw().await;
        put_many(&raw, "after").await;
        check(&raw, &["before", "after"]).await;
        if seed > 0 {
            // A clean shutdown creates a checkpoint and compacts the log.
            server.terminate();
        }
        server.kill();
        assert_eq!(disk.unseen_changes(), [""; 0]);
        disk.power_cut(seed);

        server.restart();
        check(&server.raw().await, &["before", "after"]).await;
    }
}

#[tokio::test]
#[ignore = "slow: waits for checkpoints"]
async fn a_failed_sync_of_the_stores_rows_loses_nothing_later() {
    survives_a_failed_sync(".rows").await;
}

#[tokio::test]
#[ignore = "slow: waits for checkpoints"]
async fn a_failed_sync_of_the_stores_catalog_loses_nothing_later() {
    survives_a_failed_sync("/catalog").await;
}

#[tokio::test]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
async fn a_failed_sync_of_the_log_loses_nothing_later() {
    survives_a_failed_sync("/log/").await;
}

/// Raft would panic if it used the log after the failure.
#[tokio::test]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
async fn a_failed_sync_during_log_truncation_stops_the_server_without_a_panic() {
    let disk = FaultDisk::new();
    let mut server = Server::start_with(disk.options().idle_neighbour().flag(SNAPSHOT_COUNT));
    let raw = server.raw().await;
    put_many(&raw, "before").await;
    // No write follows, so the next sync of the log is that of the cut.
    let fault = disk.inject(&Fault::failed_sync("/log/0"));
    eventually(PATIENCE, "the log is cut", async || {
        (disk.hits(fault) > 0).then_some(())
    })
    .await;
    // After the failure, no write may be acknowledged.
    raw.put(put("late", "v")).await.unwrap_err();
    let ended = server.wait_exit(PATIENCE).expect("the server stops");
    assert_eq!(ended.code(), Some(1), "{ended}");
    disk.heal();

    server.restart();
    check(&server.raw().await, &["before"]).await;
}
