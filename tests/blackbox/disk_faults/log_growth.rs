//! The size of the Raft log is bounded under any load, and an idle server does not write.

use super::log_bytes;
use bytes::Bytes;
use holdfast_harness::{
    AuthServer, Kind, PATIENCE, Raw, Server, eventually,
    fault_disk::FaultDisk,
    wire::{CompareOperand, IntoOp, always, cmp, put, txn},
};
use holdfast_proto::etcdserverpb as pb;
use pb::compare::CompareResult::Equal;
use std::{
    future::ready,
    time::{Duration, Instant},
};

/// Segments of 64 MiB: two spare ones, the active one, one that waits for the next checkpoint, and
/// two for entries that arrive during a checkpoint.
pub(crate) const LOG_BYTES_MAX: u64 = 6 * (64 << 20);
/// Much more than [`LOG_BYTES_MAX`].
const LOAD_BYTES: usize = 640 << 20;
/// Less than the maximum request size (1.5 MiB).
const REQUEST_BYTES: usize = 1_000_000;
/// Timeout for two checkpoints on a slow machine. There is one at least every 10 s.
pub(crate) const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a server must not write to count as idle.
const IDLE_PERIOD: Duration = Duration::from_secs(2);

/// Repeats `request`, which changes no key, and checks that the log shrinks to its bound.
async fn stays_bounded(disk: &FaultDisk, server: &mut Server, raw: &Raw, request: pb::TxnRequest) {
    // A clean shutdown creates a checkpoint. From now on, only the load can cause one.
    server.terminate();
    server.restart();
    for _ in 0..LOAD_BYTES / REQUEST_BYTES {
        raw.txn(request.clone()).await.unwrap();
    }
    eprintln!("the log takes {} MiB after the load", log_bytes(disk) >> 20);
    eventually(CHECKPOINT_TIMEOUT, "the log is cut", async || {
        (log_bytes(disk) <= LOG_BYTES_MAX).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes hundreds of megabytes"]
async fn transactions_that_fail_do_not_fill_the_disk() {
    let disk = FaultDisk::new();
    let mut server = Server::start_with(disk.options().idle_neighbour());
    let raw = server.raw().await;
    raw.put(put("lock", "another")).await.unwrap();
    let compare = cmp("lock", Equal, CompareOperand::Version(0));
    let large = "v".repeat(REQUEST_BYTES);
    let request = txn(vec![compare], vec![put("lock", &large).op()], vec![]);
    stays_bounded(&disk, &mut server, &raw, request).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes hundreds of megabytes"]
async fn a_user_who_may_read_one_key_does_not_fill_the_disk() {
    let disk = FaultDisk::new();
    let mut auth_server = AuthServer::start_with(disk.options().idle_neighbour()).await;
    let reader = auth_server.user("reader", &[(Kind::Read, "a", "")]).await;
    let large = Bytes::from(vec![b'v'; REQUEST_BYTES]);
    let compare = cmp("a", Equal, CompareOperand::Value(large));
    let empty = always(vec![]).op();
    let request = txn(vec![compare], vec![empty.clone()], vec![empty]);
    stays_bounded(&disk, &mut auth_server.server, &reader, request).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for checkpoints"]
async fn an_idle_server_writes_nothing() {
    let disk = FaultDisk::new();
    let server = Server::start_with(disk.options().idle_neighbour());
    let raw = server.raw().await;
    raw.put(put("a", "v")).await.unwrap();
    let calls = || (disk.writes(), disk.syncs());
    let mut last = (calls(), Instant::now());
    eventually(CHECKPOINT_TIMEOUT.max(PATIENCE), "the server rests", || {
        let now = calls();
        if now != last.0 {
            last = (now, Instant::now());
        }
        ready((last.1.elapsed() >= IDLE_PERIOD).then_some(()))
    })
    .await;
}
