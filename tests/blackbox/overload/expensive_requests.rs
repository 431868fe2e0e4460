//! Small requests with large responses must stay within the memory budget and must not delay other
//! clients.

use crate::tenants::limits::limit;
use holdfast_harness::{
    Raw, RawWatch, Server, ServerOptions, eventually, holdfast_only, peak_rss_bytes, put_delay,
    soon, unread_response,
    wire::{CompareOperand, IntoOp, b, cmp, del_range, get, put, txn},
    within,
};
use holdfast_proto::etcdserverpb::{self as pb, compare::CompareResult};
use prost::Message;
use std::time::Duration;
use tonic::Code;

const MIB: u64 = 1 << 20;
const BUDGET_BYTES: u64 = 256 * MIB;
/// Memory that a server may use in addition to the budget: its store, cache and buffers, and freed
/// memory that the allocator returns a second later, or more on a busy machine.
const OVERHEAD_BYTES: u64 = 600 * MIB;
/// Number of values of one megabyte.
const LARGE_VALUES: usize = 60;
/// Memory that a server may use in addition to the budget while clients do not read.
const UNREAD_OVERHEAD_BYTES: u64 = 150 * MIB;
/// Maximum delay of another client's put, in CPU time of a debug build.
const PUT_DELAY_MAX: Duration = Duration::from_secs(1);

/// Timeout for requests that wait for seconds of CPU time at low priority.
const LONG_TIMEOUT: Duration = Duration::from_secs(180);

fn options() -> ServerOptions {
    let budget = format!("--memory-budget-bytes={BUDGET_BYTES}");
    ServerOptions::new().flag(budget).flag("--unsafe-no-fsync")
}

fn start() -> Server {
    Server::start_with(options())
}

fn all_below(prefix: &str) -> pb::RangeRequest {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().unwrap() += 1;
    pb::RangeRequest {
        range_end: end.into(),
        ..get(prefix)
    }
}

/// Nested transactions with nearly as many reads as the limit of operations allows: 7 × 40 × 25.
fn many_times(read: &pb::RangeRequest) -> pb::TxnRequest {
    let reads = txn(vec![], vec![read.clone().op(); 25], vec![]);
    let middle = txn(vec![], vec![reads.op(); 40], vec![]);
    txn(vec![], vec![middle.op(); 7], vec![])
}

/// Sends a transaction while another client writes. Returns its status and the longest
/// delay of a write. If the transaction has a put, that client is in another tenant.
async fn beside_writes(
    server: &Server,
    request: pb::TxnRequest,
) -> (Result<(), tonic::Status>, Duration) {
    let mut requests = request.success.iter().map(|op| &op.request);
    let has_put = requests.any(|op| matches!(op, Some(pb::request_op::Request::RequestPut(_))));
    let writer = match has_put {
        true => server.admin().await,
        false => server.raw().await,
    };
    let mut kv = server.raw().await.kv;
    let asking = async {
        within(LONG_TIMEOUT, "the transaction", kv.txn(request))
            .await
            .map(drop)
    };
    put_delay(server.pid(), &writer, asking).await
}

async fn fill(raw: &Raw, prefix: &str, count: usize, value: &str) {
    for first in (0..count).step_by(100) {
        let puts = (first..count.min(first + 100))
            .map(|index| put(&format!("{prefix}{index:06}"), value).op());
        let puts = txn(vec![], puts.collect(), vec![]);
        raw.txn(puts).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: reads millions of rows"]
async fn reads_in_a_transaction_that_writes_are_bounded() {
    holdfast_only!();
    let server = start();
    let raw = server.raw().await;
    fill(&raw, "k/", 1_000, "v").await;
    let reads = many_times(&all_below("k/"));
    let (response, longest) = beside_writes(&server, reads.clone()).await;
    assert_eq!(response.unwrap_err().code(), Code::ResourceExhausted);
    assert!(
        longest < PUT_DELAY_MAX,
        "a put took {longest:?} beside reads"
    );
    // The same with a write, which makes it a Raft proposal.
    let mut writes = reads;
    writes.success.push(put("mine", "v").op());
    let (response, longest) = beside_writes(&server, writes).await;
    let refusal = response.unwrap_err();
    assert_eq!(refusal.code(), Code::InvalidArgument, "{refusal}");
    assert!(
        longest < PUT_DELAY_MAX,
        "a put took {longest:?} beside a write"
    );
    assert!(raw.range(get("mine")).await.unwrap().kvs.is_empty());
    let peak = peak_rss_bytes(server.pid());
    assert!(peak < BUDGET_BYTES + OVERHEAD_BYTES, "{} MiB", peak / MIB);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_large_value_read_many_times_uses_bounded_memory() {
    holdfast_only!();
    let server = start();
    let raw = server.raw().await;
    raw.put(put("large", &"v".repeat(1_400_000))).await.unwrap();
    let mut reads = many_times(&get("large"));
    let (response, _) = beside_writes(&server, reads.clone()).await;
    assert_eq!(response.unwrap_err().code(), Code::ResourceExhausted);
    // Few enough keys for a proposal, but with a response of 10 GB.
    reads.success.push(put("mine", "v").op());
    let (response, longest) = beside_writes(&server, reads).await;
    assert_eq!(response.unwrap_err().code(), Code::ResourceExhausted);
    assert!(longest < PUT_DELAY_MAX, "a put took {longest:?}");
    // The write was executed, and the error message says so.
    assert_eq!(raw.range(get("mine")).await.unwrap().kvs[0].value, b("v"));
    let peak = peak_rss_bytes(server.pid());
    assert!(peak < BUDGET_BYTES + OVERHEAD_BYTES, "{} MiB", peak / MIB);
}

/// The average value size of a tenant says nothing about a single range.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: reads 800 MB"]
async fn large_values_among_small_ones_are_charged_by_their_real_size() {
    holdfast_only!();
    let server = start();
    let raw = server.raw().await;
    fill(&raw, "small/", 50_000, "v").await;
    for index in 0..70 {
        let value = "v".repeat(1_400_000);
        raw.put(put(&format!("large/{index}"), &value))
            .await
            .unwrap();
    }
    let mut reads = Vec::new();
    for _ in 0..8 {
        // No client timeout: the budget suffices for one read at a time, so the last read waits for
        // all others.
        let mut kv = server.raw().await.kv;
        reads.push(tokio::spawn(
            async move { kv.range(all_below("large/")).await },
        ));
    }
    for read in reads {
        let read = within(LONG_TIMEOUT, "a read", read).await;
        assert_eq!(read.unwrap().unwrap().get_ref().kvs.len(), 70);
    }
    let peak = peak_rss_bytes(server.pid());
    eprintln!("peak RSS {} MiB", peak / MIB);
    assert!(peak < BUDGET_BYTES + OVERHEAD_BYTES, "{} MiB", peak / MIB);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_number_of_keys_that_one_request_deletes_is_limited() {
    holdfast_only!();
    let server = Server::start_with(ServerOptions::new().flag("--max-deleted-keys=600"));
    deletes_at_most_600_keys(&server).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_can_have_its_own_limit_of_deleted_keys() {
    holdfast_only!();
    let server = Server::start();
    let admin = server.admin().await;
    limit(&admin, "inside", &[("deleted-keys", 600)])
        .await
        .unwrap();
    deletes_at_most_600_keys(&server).await;
    fill(&admin, "k/", 601, "v").await;
    admin.delete(del_range("k/", "k0")).await.unwrap();
}

async fn deletes_at_most_600_keys(server: &Server) {
    let raw = server.raw().await;
    fill(&raw, "k/", 601, "v").await;
    let all = pb::DeleteRangeRequest {
        key: b("k/"),
        range_end: b("k0"),
        prev_kv: false,
    };
    let some = |end: &str, prev_kv| pb::DeleteRangeRequest {
        range_end: b(end),
        prev_kv,
        ..all.clone()
    };
    let refused = |status: tonic::Status, code: Code, found: &str| {
        assert_eq!(status.code(), code, "{status}");
        assert!(status.message().contains(found), "{status}");
    };
    let many = "one request may delete 600 keys, and this one would delete 601: split the range";
    let invalid = Code::InvalidArgument;
    refused(raw.delete(all.clone()).await.unwrap_err(), invalid, many);
    // The limit applies at every nesting level. Previous values do not count.
    let halves = [some("k/000300", true), {
        let mut rest = all.clone();
        rest.key = b("k/000300");
        rest
    }];
    let [first, second] = halves.clone().map(IntoOp::op);
    let nested = txn(
        vec![],
        vec![first, txn(vec![], vec![second], vec![]).op()],
        vec![],
    );
    refused(raw.txn(nested).await.unwrap_err(), invalid, many);

    // Revoking a lease deletes all its keys.
    let lease = raw.grant(pb::LeaseGrantRequest { ttl: 600, id: 7 }).await;
    let lease = lease.unwrap().id;
    let leased = |key: usize| pb::PutRequest {
        lease,
        ..put(&format!("leased/{key}"), "v")
    };
    for first in (0..600).step_by(100) {
        let puts = (first..first + 100).map(|key| leased(key).op());
        raw.txn(txn(vec![], puts.collect(), vec![])).await.unwrap();
    }
    let full = "a lease may have at most 600 keys";
    let exhausted = Code::ResourceExhausted;
    refused(raw.put(leased(600)).await.unwrap_err(), exhausted, full);
    let in_txn = txn(vec![], vec![leased(600).op()], vec![]);
    refused(raw.txn(in_txn).await.unwrap_err(), exhausted, full);
    raw.revoke(lease).await.unwrap();

    for half in halves {
        raw.delete(half).await.unwrap();
    }
    assert!(raw.range(all_below("k/")).await.unwrap().kvs.is_empty());
}

/// Key names are kept in memory, and deleting a key writes its name again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_length_of_written_keys_is_limited() {
    holdfast_only!();
    let server = Server::start();
    let admin = server.admin().await;
    limit(&admin, "inside", &[("key-bytes", 100)])
        .await
        .unwrap();
    let raw = server.raw().await;
    let (fits, long) = ("k".repeat(100), "k".repeat(101));
    raw.put(put(&fits, "v")).await.unwrap();
    admin.put(put(&long, "v")).await.unwrap();
    let nested = txn(vec![], vec![put(&long, "v").op()], vec![]).op();
    for refused in [
        raw.put(put(&long, "v")).await.unwrap_err(),
        raw.txn(txn(vec![], vec![], vec![nested]))
            .await
            .unwrap_err(),
    ] {
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
        assert!(
            refused.message().contains("longer than 100 bytes"),
            "{refused}"
        );
    }
    let watch = |key: &str| pb::WatchCreateRequest {
        key: b(key),
        ..pb::WatchCreateRequest::default()
    };
    let mut watches = RawWatch::open(&raw);
    assert!(!watches.create(watch(&fits)).await.canceled);
    assert!(watches.create(watch(&long)).await.canceled);
    // Reading and deleting have no limit, because a tenant may contain longer keys from before.
    assert_eq!(raw.range(get(&long)).await.unwrap().count, 0);
}

/// A small request can read and write large existing values.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: compares 1 GiB"]
async fn values_that_are_compared_or_kept_count_by_their_length() {
    holdfast_only!();
    // The request timeout grows with the election timeout.
    let server = Server::start_with(options().flag("--election-timeout=10000"));
    let raw = server.raw().await;
    for index in 0..60 {
        let value = "v".repeat(1_000_000);
        raw.put(put(&format!("large/{index:02}"), &value))
            .await
            .unwrap();
    }
    let greater = pb::Compare {
        range_end: b("large0"),
        ..cmp(
            "large/",
            CompareResult::Greater,
            CompareOperand::Value(b("a")),
        )
    };
    let refused = async |txn: pb::TxnRequest| {
        let (response, longest) = beside_writes(&server, txn).await;
        let refusal = response.unwrap_err();
        assert_eq!(refusal.code(), Code::InvalidArgument, "{refusal}");
        assert!(longest < PUT_DELAY_MAX, "a put took {longest:?}");
    };
    refused(txn(
        vec![greater.clone(); 100],
        vec![put("mine", "v").op()],
        vec![],
    ))
    .await;
    refused(txn(vec![greater; 100], vec![get("mine").op()], vec![])).await;
    let kept = |index: usize| pb::PutRequest {
        ignore_value: true,
        ..put(&format!("large/{index:02}"), "")
    };
    let all = (0..60).map(|index| kept(index).op()).collect();
    refused(txn(vec![], all, vec![])).await;
    // With `ignore_value`, a transaction may keep 16 MiB of existing values.
    let few = (0..16).map(|index| kept(index).op()).collect();
    raw.txn(txn(vec![], few, vec![])).await.unwrap();
}

/// The size of a write's response is unknown before the write is applied.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: reads 1 GB"]
async fn large_responses_to_concurrent_writes_take_turns_for_memory() {
    const REQUESTS: usize = 24;
    holdfast_only!();
    let server = start();
    let raw = server.raw().await;
    for index in 0..40 {
        let value = "v".repeat(1_000_000);
        raw.put(put(&format!("large/{index:02}"), &value))
            .await
            .unwrap();
    }
    let both = vec![put("mine", "v").op(), all_below("large/").op()];
    let request = txn(vec![], both, vec![]);
    let mut responses = Vec::new();
    for _ in 0..REQUESTS {
        let (mut kv, request) = (raw.kv.clone(), request.clone());
        // All requests use one connection, and each response is dropped after reading.
        responses.push(tokio::spawn(async move {
            let response = within(LONG_TIMEOUT, "a response", kv.txn(request)).await;
            response.unwrap().get_ref().responses.len()
        }));
    }
    for response in responses {
        assert_eq!(response.await.unwrap(), 2);
    }
    let peak = peak_rss_bytes(server.pid());
    eprintln!("peak RSS {} MiB", peak / MIB);
    assert!(peak < BUDGET_BYTES + OVERHEAD_BYTES, "{} MiB", peak / MIB);
}

async fn fill_large(raw: &Raw) {
    let value = "v".repeat(1_000_000);
    for index in 0..LARGE_VALUES {
        let key = format!("large/{index:02}");
        raw.put(put(&key, &value)).await.unwrap();
    }
}

/// Each stream reserves memory for what it reads. No stream may wait for memory reserved by
/// finished ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_range_streams_share_a_connection() {
    const STREAMS: usize = 20;
    holdfast_only!();
    let server = Server::start();
    let raw = server.raw().await;
    fill(&raw, "k/", 1_000, &"v".repeat(1_000)).await;
    let mut reading = tokio::task::JoinSet::new();
    for _ in 0..STREAMS {
        let raw = raw.clone();
        reading.spawn(async move {
            let chunks = raw.range_chunks(all_below("k/")).await.unwrap();
            chunks.iter().map(|chunk| chunk.kvs.len()).sum::<usize>()
        });
    }
    let read = soon("all streams end", reading.join_all()).await;
    assert_eq!(read, [1_000; STREAMS]);
}

/// Sends the same request on many connections without reading the responses, then once more with
/// reading.
async fn beside_unread<Q, A>(server: &Server, path: &'static str, request: Q)
where
    Q: Message + Clone + 'static,
    A: Message + Default + 'static,
{
    const UNREAD: usize = 6;
    const LIMIT: Duration = Duration::from_secs(100);
    let mut unread = Vec::new();
    for _ in 0..UNREAD {
        let (endpoint, request) = (server.endpoint(), request.clone());
        unread.push(tokio::spawn(async move {
            unread_response::<Q, A>(&endpoint, None, path, request, LIMIT).await
        }));
    }
    // Some of the requests have their response, and the others are waiting.
    eventually(LIMIT, "an answer begins", async || {
        unread
            .iter()
            .any(|response| response.is_finished())
            .then_some(())
    })
    .await;
    let response = unread_response::<Q, A>(&server.endpoint(), None, path, request, LIMIT).await;
    let read = tokio::time::timeout(LIMIT, response.unwrap().message()).await;
    read.unwrap().unwrap().unwrap();
    for response in unread {
        response.await.unwrap().unwrap();
    }
    let peak = peak_rss_bytes(server.pid());
    eprintln!("peak RSS {} MiB", peak / MIB);
    assert!(
        peak < BUDGET_BYTES + UNREAD_OVERHEAD_BYTES,
        "{} MiB",
        peak / MIB
    );
}

/// Unread responses occupy the memory budget for large responses, so reading clients must wait for
/// it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits until six clients are disconnected"]
async fn unread_ranges_delay_other_clients_only_for_seconds() {
    holdfast_only!();
    let server = start();
    fill_large(&server.raw().await).await;
    let range = "/etcdserverpb.KV/Range";
    let list = all_below("large/");
    beside_unread::<_, pb::RangeResponse>(&server, range, list).await;
}

/// The response to a write exists as soon as the write is applied, whether the client reads it or
/// not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits until six clients are disconnected"]
async fn unread_responses_to_writes_use_bounded_memory() {
    holdfast_only!();
    let server = start();
    fill_large(&server.raw().await).await;
    let both = vec![put("mine", "v").op(), all_below("large/").op()];
    let both = txn(vec![], both, vec![]);
    let txn = "/etcdserverpb.KV/Txn";
    beside_unread::<_, pb::TxnResponse>(&server, txn, both).await;
}

/// The page size adapts to short rows first, so the next pages contain many long rows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: reads 700 MB"]
async fn range_stream_pages_stay_bounded_when_long_rows_follow_short_ones() {
    const STREAMS: usize = 12;
    holdfast_only!();
    let server = start();
    let raw = server.raw().await;
    fill(&raw, "large/!", 200, "v").await;
    fill_large(&raw).await;
    let mut reading = Vec::new();
    for _ in 0..STREAMS {
        let raw = server.raw().await;
        reading.push(tokio::spawn(async move {
            let chunks = raw.range_chunks(all_below("large/")).await.unwrap();
            chunks.iter().map(|chunk| chunk.kvs.len()).sum::<usize>()
        }));
    }
    for reading in reading {
        assert_eq!(reading.await.unwrap(), 200 + LARGE_VALUES);
    }
    let peak = peak_rss_bytes(server.pid());
    eprintln!("peak RSS {} MiB", peak / MIB);
    assert!(peak < BUDGET_BYTES + OVERHEAD_BYTES, "{} MiB", peak / MIB);
}

/// Each response is below the limit. When the clients disconnect, the waiting requests must not all
/// start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: reads 1 GB"]
async fn many_writes_that_return_a_few_long_rows_use_bounded_memory() {
    const CONNECTIONS: usize = 5;
    const CALLS: usize = 100;
    holdfast_only!();
    let server = start();
    let raw = server.raw().await;
    raw.put(put("large", &"v".repeat(1_400_000))).await.unwrap();
    let mut ops = vec![get("large").op(); 8];
    ops.push(put("mine", "v").op());
    let request = txn(vec![], ops, vec![]);
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..CONNECTIONS {
        let raw = server.raw().await;
        for _ in 0..CALLS {
            let (raw, request) = (raw.clone(), request.clone());
            calls.spawn(async move { drop(raw.txn(request).await) });
        }
    }
    for _ in 0..CALLS {
        calls.join_next().await.unwrap().unwrap();
    }
    calls.shutdown().await;
    // Requests that were in flight are complete after this put.
    raw.put(put("other", "v")).await.unwrap();
    let peak = peak_rss_bytes(server.pid());
    eprintln!("peak RSS {} MiB", peak / MIB);
    assert!(peak < BUDGET_BYTES + OVERHEAD_BYTES, "{} MiB", peak / MIB);
}
