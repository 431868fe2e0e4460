//! Small requests with large responses must stay within the memory budget and must not delay other
//! clients.

use crate::tenants::limits::limit;
use futures::future::join_all;
use holdfast_harness::{
    Call, MIB, Raw, RawWatch, Server, ServerOptions, assert_peak_rss_below,
    attacks::Attack,
    eventually, holdfast_only, put_delay, soon, unread_response, watch_key,
    wire::{
        IntoOp, always, b, del_range, get, numbered, put, put_leased, range, range_response, txn,
    },
    within,
};
use holdfast_proto::{Rpc, etcdserverpb as pb};
use prost::Message;
use std::time::Duration;
use tonic::Code;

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

/// The request of an attack on the keys that begin with `k/`.
fn attack(name: &str) -> Call {
    Attack::named(name).on("k/", "k0")
}

fn txn_of(attack: Call) -> pb::TxnRequest {
    match attack {
        Call::Txn(request) => request,
        other => panic!("not a transaction: {other:?}"),
    }
}

async fn fill_large(raw: &Raw, count: usize) {
    raw.fill("k/", count, &"v".repeat(1_000_000)).await;
}

#[track_caller]
fn assert_within_budget(server: &Server) {
    assert_peak_rss_below(server.pid(), BUDGET_BYTES + OVERHEAD_BYTES);
}

/// Sends a transaction that must be refused with `code`, while another client writes. Returns the
/// longest delay of a write. If the transaction has a put, that client is in another tenant.
async fn refused_beside_writes(server: &Server, request: pb::TxnRequest, code: Code) -> Duration {
    let mut requests = request.success.iter().map(|op| &op.request);
    let has_put = requests.any(|op| matches!(op, Some(pb::request_op::Request::RequestPut(_))));
    let writer = if has_put {
        server.admin().await
    } else {
        server.raw().await
    };
    let mut kv = server.raw().await.kv;
    let asking = within(LONG_TIMEOUT, "the transaction", kv.txn(request));
    let (response, longest) = put_delay(server.pid(), &writer, asking).await;
    let refusal = response.map(drop).unwrap_err();
    assert_eq!(refusal.code(), code, "{refusal}");
    longest
}

/// Sends a read from all clients at once, and returns the number of rows that each one gets. The
/// calls have no timeout: if the budget suffices for one at a time, the last waits for all others.
async fn rows_for_each(clients: Vec<Raw>, read: Call) -> Vec<usize> {
    async fn rows(mut raw: Raw, read: Call) -> usize {
        match read {
            Call::Range(request) => raw.kv.range(request).await.unwrap().get_ref().kvs.len(),
            Call::Txn(request) => range_response(raw.kv.txn(request).await.unwrap().get_ref(), 0)
                .kvs
                .len(),
            Call::Stream(request) => {
                let chunks = raw.range_chunks(request).await.unwrap();
                chunks.iter().map(|chunk| chunk.kvs.len()).sum()
            }
            other => panic!("not a read: {other:?}"),
        }
    }
    let calls = clients.into_iter().map(|raw| rows(raw, read.clone()));
    let calls: tokio::task::JoinSet<usize> = calls.collect();
    within(LONG_TIMEOUT, "all responses", calls.join_all()).await
}

async fn connections(server: &Server, count: usize) -> Vec<Raw> {
    join_all((0..count).map(|_| server.raw())).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: reads millions of rows"]
async fn reads_in_a_transaction_that_writes_are_bounded() {
    holdfast_only!();
    let server = start();
    let raw = server.raw().await;
    raw.fill("k/", 1_000, "v").await;
    for (name, code) in [
        ("nested-reads", Code::ResourceExhausted),
        ("put-nested-reads", Code::InvalidArgument),
    ] {
        let longest = refused_beside_writes(&server, txn_of(attack(name)), code).await;
        assert!(longest < PUT_DELAY_MAX, "{name}: a put took {longest:?}");
    }
    assert_eq!(raw.range(range("k/", "k0")).await.unwrap().count, 1_000);
    assert_within_budget(&server);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_large_value_read_many_times_uses_bounded_memory() {
    holdfast_only!();
    let server = start();
    let raw = server.raw().await;
    raw.put(put("large", &"v".repeat(1_400_000))).await.unwrap();
    let on_one_key = |name| txn_of(Attack::named(name).on("large", ""));
    let code = Code::ResourceExhausted;
    refused_beside_writes(&server, on_one_key("nested-reads"), code).await;
    // Few enough keys for a proposal, but with a response of 10 GB.
    let longest = refused_beside_writes(&server, on_one_key("put-nested-reads"), code).await;
    assert!(longest < PUT_DELAY_MAX, "a put took {longest:?}");
    // The write was executed, and the error message says so.
    assert_eq!(raw.range(get("large/0")).await.unwrap().count, 1);
    assert_within_budget(&server);
}

/// The average value size of a tenant says nothing about a single range.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: reads 800 MB"]
async fn large_values_among_small_ones_are_charged_by_their_real_size() {
    holdfast_only!();
    let server = start();
    let raw = server.raw().await;
    raw.fill("small/", 50_000, "v").await;
    raw.fill("k/", 70, &"v".repeat(1_400_000)).await;
    let rows = rows_for_each(connections(&server, 8).await, attack("long-reads")).await;
    assert_eq!(rows, [70; 8]);
    assert_within_budget(&server);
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
    admin.fill("k/", 601, "v").await;
    admin.delete(del_range("k/", "k0")).await.unwrap();
}

async fn deletes_at_most_600_keys(server: &Server) {
    let raw = server.raw().await;
    raw.fill("k/", 601, "v").await;
    let all = del_range("k/", "k0");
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
    let halves = [some("k/00000300", true), {
        let mut rest = all.clone();
        rest.key = b("k/00000300");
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
    let one_more = || put_leased("one more", "v", lease);
    raw.fill_leased("leased/", 600, "v", lease).await;
    let full = "a lease may have at most 600 keys";
    let exhausted = Code::ResourceExhausted;
    refused(raw.put(one_more()).await.unwrap_err(), exhausted, full);
    let in_txn = txn(vec![], vec![one_more().op()], vec![]);
    refused(raw.txn(in_txn).await.unwrap_err(), exhausted, full);
    raw.revoke(lease).await.unwrap();

    for half in halves {
        raw.delete(half).await.unwrap();
    }
    assert!(raw.range(range("k/", "k0")).await.unwrap().kvs.is_empty());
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
    let mut watches = RawWatch::open(&raw);
    assert!(!watches.create(watch_key(&fits)).await.canceled);
    assert!(watches.create(watch_key(&long)).await.canceled);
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
    fill_large(&raw, LARGE_VALUES).await;
    let keep = |count| {
        let kept = |number| pb::PutRequest {
            ignore_value: true,
            ..put(&numbered("k/", number), "")
        };
        always((0..count).map(|number| kept(number).op()).collect())
    };
    let [writes, reads] = ["put-compares", "compares"].map(attack).map(txn_of);
    for request in [writes, reads, keep(LARGE_VALUES)] {
        let longest = refused_beside_writes(&server, request, Code::InvalidArgument).await;
        assert!(longest < PUT_DELAY_MAX, "a put took {longest:?}");
    }
    // With `ignore_value`, a transaction may keep 16 MiB of existing values.
    raw.txn(keep(16)).await.unwrap();
}

/// The size of a write's response is unknown before the write is applied.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: reads 1 GB"]
async fn large_responses_to_concurrent_writes_take_turns_for_memory() {
    holdfast_only!();
    let server = start();
    let raw = server.raw().await;
    fill_large(&raw, 40).await;
    let rows = rows_for_each(vec![raw; 24], attack("put-read")).await;
    assert!(rows.iter().all(|rows| *rows >= 40), "{rows:?}");
    assert_within_budget(&server);
}

/// Each stream reserves memory for what it reads. No stream may wait for memory reserved by
/// finished ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_range_streams_share_a_connection() {
    holdfast_only!();
    let server = Server::start();
    let raw = server.raw().await;
    raw.fill("k/", 1_000, &"v".repeat(1_000)).await;
    let rows = rows_for_each(vec![raw; 20], attack("range-streams"));
    assert_eq!(soon("all streams end", rows).await, [1_000; 20]);
}

/// Sends the same request on many connections without reading the responses, then once more with
/// reading.
async fn beside_unread<Q, A>(path: &'static str, request: Q)
where
    Q: Message + Clone + 'static,
    A: Message + Default + 'static,
{
    const UNREAD: usize = 6;
    const LIMIT: Duration = Duration::from_secs(100);
    let server = start();
    fill_large(&server.raw().await, LARGE_VALUES).await;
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
    assert_peak_rss_below(server.pid(), BUDGET_BYTES + UNREAD_OVERHEAD_BYTES);
}

/// Unread responses occupy the memory budget for large responses, so reading clients must wait for
/// it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits until six clients are disconnected"]
async fn unread_ranges_delay_other_clients_only_for_seconds() {
    holdfast_only!();
    beside_unread::<_, pb::RangeResponse>(Rpc::Range.row().path, range("k/", "k0")).await;
}

/// The response to a write exists as soon as the write is applied, whether the client reads it or
/// not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits until six clients are disconnected"]
async fn unread_responses_to_writes_use_bounded_memory() {
    holdfast_only!();
    beside_unread::<_, pb::TxnResponse>(Rpc::Txn.row().path, txn_of(attack("put-read"))).await;
}

/// The page size adapts to short rows first, so the next pages contain many long rows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: reads 700 MB"]
async fn range_stream_pages_stay_bounded_when_long_rows_follow_short_ones() {
    holdfast_only!();
    let server = start();
    let raw = server.raw().await;
    raw.fill("k/!", 200, "v").await;
    fill_large(&raw, LARGE_VALUES).await;
    let rows = rows_for_each(connections(&server, 12).await, attack("range-streams")).await;
    assert_eq!(rows, [200 + LARGE_VALUES; 12]);
    assert_within_budget(&server);
}

/// Each response is below the limit. When the clients disconnect, the waiting requests must not all
/// start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: reads 1 GB"]
async fn many_writes_that_return_a_few_long_rows_use_bounded_memory() {
    const CALLS: usize = 100;
    holdfast_only!();
    let server = start();
    let raw = server.raw().await;
    raw.put(put("large", &"v".repeat(1_400_000))).await.unwrap();
    let request = Attack::named("put-8-reads").on("large", "");
    let mut calls = tokio::task::JoinSet::new();
    for raw in connections(&server, 5).await {
        for _ in 0..CALLS {
            let (raw, request) = (raw.clone(), request.clone());
            calls.spawn(async move { drop(request.by(&raw).await) });
        }
    }
    for _ in 0..CALLS {
        calls.join_next().await.unwrap().unwrap();
    }
    calls.shutdown().await;
    // Requests that were in flight are complete after this put.
    raw.put(put("other", "v")).await.unwrap();
    assert_within_budget(&server);
}
