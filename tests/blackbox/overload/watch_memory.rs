//! Watches with previous values. A small delete can cause very large responses, a separate one for
//! each watch.

use holdfast_harness::{
    MIB, Raw, RawWatch, Server, ServerOptions, assert_peak_rss_below, holdfast_only, put_delay,
    watch_prefix,
    wire::{del, del_range, numbered},
};
use holdfast_proto::etcdserverpb as pb;
use holdfast_proto::mvccpb::{Event, event::EventType};
use std::time::Duration;

const BUDGET_BYTES: u64 = 512 * MIB;
/// Memory in addition to the budget: buffers, and freed memory that the allocator returns a second
/// later.
const OVERHEAD_BYTES: u64 = 300 * MIB;
const VALUES: usize = 60;
const VALUE_BYTES: usize = 1_000_000;
/// Maximum delay of a reading client because of many others that do not read.
const READ_DELAY_MAX: Duration = Duration::from_secs(60);
/// Maximum delay of another client's put, in CPU time of a debug build.
const PUT_DELAY_MAX: Duration = Duration::from_secs(1);

fn start() -> Server {
    let budget = format!("--memory-budget-bytes={BUDGET_BYTES}");
    Server::start_with(ServerOptions::new().flag(budget).flag("--unsafe-no-fsync"))
}

/// Writes large values and deletes them, all at once or one by one. Returns the revision of the
/// first delete.
async fn delete_large_values(raw: &Raw, at_once: bool) -> i64 {
    raw.fill("large/", VALUES, &"v".repeat(VALUE_BYTES)).await;
    let last = raw.revision().await;
    if at_once {
        raw.delete(del_range("large/", "large0")).await.unwrap();
    } else {
        for index in 0..VALUES {
            raw.delete(del(&numbered("large/", index))).await.unwrap();
        }
    }
    last + 1
}

/// Runs `work` while another client writes, and checks its delay and the server's memory.
async fn beside_writes(server: &Server, work: impl Future<Output = ()>) {
    let ((), longest) = put_delay(server.pid(), &server.raw().await, work).await;
    assert_peak_rss_below(server.pid(), BUDGET_BYTES + OVERHEAD_BYTES);
    assert!(longest < PUT_DELAY_MAX, "a put took {longest:?}");
}

fn with_previous(start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        start_revision,
        prev_kv: true,
        ..watch_prefix("large/")
    }
}

/// Reads until all deletes were received, and returns the total size of their previous values. A
/// response may have the last puts, too.
async fn read_all(watch: &mut RawWatch) -> usize {
    let (mut events, mut bytes) = (0, 0);
    while events < VALUES {
        let response = watch.next_within(READ_DELAY_MAX).await.unwrap();
        let is_delete = |event: &Event| event.r#type() == EventType::Delete;
        for event in response.events.into_iter().filter(is_delete) {
            events += 1;
            bytes += event.prev_kv.unwrap().value.len();
        }
    }
    bytes
}

async fn watchers_that_do_not_read(at_once: bool) {
    const WATCHERS: usize = 14;
    let server = start();
    let from = delete_large_values(&server.raw().await, at_once).await;
    let mut silent = Vec::new();
    let work = async {
        for _ in 0..WATCHERS {
            // Create the watches one after the other, so that each reads from the store separately.
            silent.push(RawWatch::on(&server.raw().await, with_previous(from)).await);
        }
        let (mut reader, _) = RawWatch::on(&server.raw().await, with_previous(from)).await;
        let bytes = read_all(&mut reader).await;
        assert_eq!(bytes, VALUES * VALUE_BYTES);
    };
    beside_writes(&server, Box::pin(work)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits until 14 clients are disconnected"]
async fn one_large_delete_uses_bounded_memory_for_watchers_that_do_not_read() {
    holdfast_only!();
    watchers_that_do_not_read(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_deletes_of_large_values_use_bounded_memory_for_watchers_that_do_not_read() {
    holdfast_only!();
    watchers_that_do_not_read(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: reads 2 GB"]
async fn many_readers_of_one_large_delete_are_served_one_after_the_other() {
    const WATCHERS: usize = 16;
    holdfast_only!();
    let server = start();
    let raw = server.raw().await;
    let mut watches = Vec::new();
    for _ in 0..WATCHERS {
        let (watch, _) = RawWatch::on(&server.raw().await, with_previous(0)).await;
        watches.push(watch);
    }
    let read = |mut watch: RawWatch| tokio::spawn(async move { read_all(&mut watch).await });
    let late = watches.split_off(WATCHERS / 2);
    let mut reading: Vec<_> = watches.into_iter().map(read).collect();
    let work = async {
        delete_large_values(&raw, true).await;
        // The late watchers are behind: they get the last puts and the deletes in one response.
        reading.extend(late.into_iter().map(read));
        for reading in reading {
            assert_eq!(reading.await.unwrap(), VALUES * VALUE_BYTES);
        }
    };
    beside_writes(&server, Box::pin(work)).await;
}
