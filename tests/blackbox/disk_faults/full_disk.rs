//! A full disk: requests that free space always work, and the member recovers by itself when there
//! is space again.

use super::log_bytes;
use holdfast_harness::{
    Raw, Server, ServerOptions, SmallDisk, eventually,
    fault_disk::{Fault, FaultDisk},
    free_port,
    security::{Dial, get as get_page, sample},
    wire::{CompareOperand, IntoOp, b, cmp, del, get, put, txn},
};
use holdfast_proto::etcdserverpb as pb;
use pb::compare::CompareResult::Equal;
use rand::RngExt;
use rustix::io::Errno;
use std::time::Duration;

const MIB: u64 = 1 << 20;
const VALUE_BYTES: usize = 1_000_000;
/// Timeout for the recovery once there is space. The server checks every second, and a checkpoint
/// takes some time on a slow machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of a write, after which it counts as refused.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Size of the log that a checkpoint would compact. Far more than the active and spare segments
/// (192 MiB).
const FILLING_LOG_BYTES: u64 = 400 * MIB;
/// Each round writes 100 MB.
const FILLING_ROUNDS: usize = 5;
const WRITERS: usize = 4;
/// Long enough for several retries of the store.
const RETRY_PERIOD: Duration = Duration::from_secs(8);
/// The snapshot must be larger than a log segment, so that deleting it frees space for one.
const BACKUP_VALUES: usize = 150;

/// A value that cannot be compressed.
fn large_value() -> String {
    let mut random = rand::rng();
    (0..VALUE_BYTES)
        .map(|_| char::from(random.random_range(b'0'..b'z')))
        .collect()
}

async fn try_put(raw: &Raw, key: &str, value: &str) -> bool {
    let response = tokio::time::timeout(WRITE_TIMEOUT, raw.put(put(key, value))).await;
    matches!(response, Ok(Ok(_)))
}

/// Writes values of one megabyte until one is refused or `max_values` are accepted. Returns all
/// accepted keys, and whether a write was refused.
async fn fill(
    server: &Server,
    mut accepted: Vec<String>,
    max_values: usize,
) -> (Vec<String>, bool) {
    let value = large_value();
    let (mut writers, first) = (Vec::new(), accepted.len());
    for writer in 0..WRITERS {
        let (raw, value) = (server.raw().await, value.clone());
        writers.push(tokio::spawn(async move {
            let mut accepted = Vec::new();
            for index in 0..max_values / WRITERS {
                let key = format!("k/{writer}/{:04}", first + index);
                if !try_put(&raw, &key, &value).await {
                    return (accepted, true);
                }
                accepted.push(key);
            }
            (accepted, false)
        }));
    }
    let mut refused = false;
    for writer in writers {
        let (keys, full) = writer.await.unwrap();
        accepted.extend(keys);
        refused |= full;
    }
    eprintln!("{} values were taken; refused: {refused}", accepted.len());
    (accepted, refused)
}

/// Checks that the member accepts writes without a restart and has all acknowledged data.
async fn assert_recovers(server: &Server, accepted: &[String]) {
    let raw = server.raw().await;
    eventually(RECOVERY_TIMEOUT, "writes are taken again", async || {
        try_put(&raw, "again", "v").await.then_some(())
    })
    .await;
    let request = pb::RangeRequest {
        range_end: b("k0"),
        keys_only: true,
        ..get("k/")
    };
    let found = holdfast_harness::wire::keys(&raw.range(request).await.unwrap());
    for key in accepted {
        assert!(found.contains(key), "{key} was acknowledged");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes hundreds of megabytes"]
async fn a_member_recovers_after_its_log_has_filled_the_disk() {
    let disk = FaultDisk::new();
    let mut server = Server::start_with(disk.options());
    let mut accepted = Vec::new();
    for _ in 0..FILLING_ROUNDS {
        if log_bytes(&disk) < FILLING_LOG_BYTES {
            accepted = fill(&server, accepted, 100).await.0;
        }
    }
    let is_filled_by_log = log_bytes(&disk) >= FILLING_LOG_BYTES;
    disk.set_capacity(disk.used() + 20 * MIB);
    let (accepted, _) = fill(&server, accepted, 200).await;
    if !is_filled_by_log {
        // The log was compacted in time, so the disk is full of data and must be enlarged.
        disk.set_capacity(disk.used() + 500 * MIB);
    }
    assert_recovers(&server, &accepted).await;
    server.kill();
    server.restart();
    assert_recovers(&server, &accepted).await;
}

/// Starts a server on a disk filled by other files. Returns it with the keys written before it
/// refused writes.
async fn start_full(disk: &FaultDisk) -> (Server, Vec<String>) {
    let server = Server::start_with(disk.options());
    let raw = server.raw().await;
    raw.put(put("old", "v")).await.unwrap();
    disk.set_capacity(disk.used() + 10 * MIB);
    let (accepted, refused) = fill(&server, vec![], 600).await;
    assert!(
        refused,
        "600 MB went onto a disk of {} MiB",
        disk.used() / MIB
    );
    (server, accepted)
}

/// The disk reports free space, but the quota of the server's user is exhausted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes hundreds of megabytes"]
async fn an_exhausted_file_system_quota_is_handled_like_a_full_disk() {
    let disk = FaultDisk::new();
    let mut server = Server::start_with(disk.options());
    let (accepted, _) = fill(&server, vec![], 40).await;
    disk.set_quota(disk.used() + 10 * MIB);
    let (accepted, refused) = fill(&server, accepted, 600).await;
    assert!(
        refused,
        "600 MB went into a quota of {} MiB",
        disk.used() / MIB
    );
    for _ in 0..2 {
        server.kill();
        server.restart();
    }
    assert!(server.wait_exit(RETRY_PERIOD).is_none(), "it ended");
    disk.set_quota(0);
    assert_recovers(&server, &accepted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_disk_without_free_inodes_is_handled_like_a_full_disk() {
    let disk = SmallDisk::mount("1500m,nr_inodes=400");
    let mut server = Server::start_with(ServerOptions::new().data(disk.data()));
    let (accepted, _) = fill(&server, vec![], 40).await;
    disk.exhaust_inodes();
    let (accepted, _) = fill(&server, accepted, 400).await;
    for _ in 0..2 {
        server.kill();
        server.restart();
    }
    disk.free_inodes();
    assert_recovers(&server, &accepted).await;
}

/// The marker for a missing snapshot record in the Raft log is removed once there is space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
async fn a_member_with_a_new_snapshot_starts_on_a_full_disk() {
    let disk = FaultDisk::new();
    let mut server = Server::start_with(disk.options());
    let (accepted, _) = fill(&server, vec![], 4).await;
    server.terminate();
    // Write the file `store/current` with that marker set, and with its checksum. `cp` runs with
    // the fault library, so that the simulated disk knows of the file.
    let note = [b"HFCURR\0\x01".as_slice(), &[0; 8], &[1]].concat();
    let note = [&note[..], &crc32c::crc32c(&note).to_be_bytes()].concat();
    let written = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(written.path(), note).unwrap();
    let copied = std::process::Command::new("cp")
        .envs(disk.environment())
        .args([written.path(), &disk.data().join("store/current")])
        .status();
    assert!(copied.unwrap().success());
    disk.set_capacity(disk.used());
    server.restart();
    disk.set_capacity(0);
    assert_recovers(&server, &accepted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
async fn a_member_with_a_full_disk_accepts_deletes_and_compactions() {
    let disk = FaultDisk::new();
    let (server, _) = start_full(&disk).await;
    let raw = server.raw().await;
    let deleted = raw
        .delete(del("old"))
        .await
        .map(|response| response.deleted);
    let compacted = raw.compact(2).await.map(drop);
    assert!(
        matches!((&deleted, &compacted), (Ok(1), Ok(()))),
        "deleted: {deleted:?}; compacted: {compacted:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
async fn a_full_disk_needs_no_restart_when_there_is_space_again() {
    let disk = FaultDisk::new();
    let (server, accepted) = start_full(&disk).await;
    disk.set_capacity(0);
    assert_recovers(&server, &accepted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
async fn a_member_starts_on_a_full_disk_and_accepts_deletes() {
    let disk = FaultDisk::new();
    let audit = disk.data().join("audit/audit.log");
    let options = disk
        .options()
        .flag(format!("--audit-log=file:{}", audit.display()));
    let mut server = Server::start_with(options);
    server.raw().await.put(put("old", "v")).await.unwrap();
    disk.set_capacity(disk.used());
    server.kill();
    server.restart();
    let deleted = server.raw().await.delete(del("old")).await;
    assert_eq!(deleted.unwrap().deleted, 1);
}

/// The incomplete file must neither stay on the disk, nor be taken for data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes hundreds of megabytes"]
async fn a_store_whose_disk_was_full_in_the_middle_of_a_write_continues() {
    for file in [
        ".rows",
        ".headers",
        "/fjall/keyspaces/1/tables/",
        "/fjall/keyspaces/1/v",
    ] {
        let disk = FaultDisk::new();
        let mut server = Server::start_with(disk.options().flag("--snapshot-count=5"));
        let (mut accepted, _) = fill(&server, vec![], 12).await;
        let fault = disk.inject(&Fault::failed_write(file, Errno::NOSPC).times(2));
        while disk.hits(fault) < 2 {
            accepted = fill(&server, accepted, WRITERS).await.0;
        }
        assert_recovers(&server, &accepted).await;
        server.terminate();
        server.kill();
        disk.power_cut(1);
        server.restart();
        assert_recovers(&server, &accepted).await;
        server.raw().await.hash_kv(0).await.unwrap();
    }
}

/// The store may need the space of log entries whose rows it has, but has not synced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes hundreds of megabytes"]
async fn the_log_is_truncated_even_while_the_store_cannot_write_rows() {
    let disk = FaultDisk::new();
    let metrics_port = free_port();
    let metrics = format!("--listen-metrics-urls=http://127.0.0.1:{metrics_port}");
    let mut server = Server::start_with(disk.options().flag(metrics));
    // More than one segment, and too little for a checkpoint.
    let (accepted, _) = fill(&server, vec![], 40).await;
    eventually(RECOVERY_TIMEOUT, "the store has all rows", async || {
        let page = get_page(&Dial::plain(metrics_port), "/metrics").await;
        (sample(page.unwrap().body(), "holdfast_staged_bytes") == Some(0.0)).then_some(())
    })
    .await;
    disk.inject(&Fault::failed_write(".rows", Errno::NOSPC));
    let fill_up = async {
        let has_stopped = async || server.log().contains("store's disk is full").then_some(());
        eventually(RECOVERY_TIMEOUT, "the store stops", has_stopped).await;
        disk.set_capacity(disk.used() + 10 * MIB);
        let oldest = disk.data().join("log/0000000000000001.log");
        let is_cut = async || (!oldest.exists()).then_some(());
        eventually(RECOVERY_TIMEOUT, "the oldest segment is removed", is_cut).await;
    };
    let ((accepted, _), ()) = tokio::join!(fill(&server, accepted, 80), fill_up);
    server.kill();
    disk.power_cut(1);
    disk.heal();
    disk.set_capacity(0);
    server.restart();
    assert_recovers(&server, &accepted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes hundreds of megabytes"]
async fn a_member_survives_a_backup_that_fills_its_disk() {
    let disk = FaultDisk::new();
    let mut server = Server::start_with(disk.options());
    let (accepted, _) = fill(&server, vec![], BACKUP_VALUES).await;
    // A shutdown writes the staged rows. Otherwise they would take the space that the backup frees.
    server.terminate();
    server.restart();
    let raw = server.raw().await;
    // The snapshot file occupies space until the client has read it.
    let before = disk.used();
    let mut client = server.raw().await.maintenance;
    let response = client.snapshot(pb::SnapshotRequest {}).await;
    let mut backup = response.unwrap().into_inner();
    backup.message().await.expect("the disk has room for it");
    // The file may still be growing. Without its whole size, the disk could be too small for the
    // store's pending work even after the backup.
    let with_backup = before + (BACKUP_VALUES * VALUE_BYTES) as u64;
    disk.set_capacity(disk.used().max(with_backup) + 20 * MIB);
    // These requests change nothing, but the log needs segments for them.
    let compare = cmp("k", Equal, CompareOperand::Version(1));
    let request = txn(vec![compare], vec![put("k", &large_value()).op()], vec![]);
    for index in 0..400 {
        let call = tokio::time::timeout(WRITE_TIMEOUT, raw.txn(request.clone())).await;
        if !matches!(call, Ok(Ok(_))) {
            eprintln!("transaction {index} beside the backup is refused");
            break;
        }
    }
    drop(backup);
    assert_recovers(&server, &accepted).await;
}
