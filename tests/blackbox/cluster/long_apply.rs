//! A command that takes long to apply. Raft, serializable reads and other tenants must continue.

use crate::tenants::limits::limit;
use futures::future::join_all;
use holdfast_harness::{
    Raw, RawWatch,
    cluster::{Cluster, ClusterOptions, Tenant},
    event_text, holdfast_only, peak_rss_bytes, watch_key, watch_prefix,
    wire::{
        IntoOp, always, del_range, everything, get, numbered, put_leased, range_response, revision,
    },
    within,
};
use holdfast_proto::etcdserverpb::{LeaseGrantRequest, RangeRequest};
use std::cell::Cell;
use std::time::{Duration, Instant};

const KEYS: usize = 1_000_000;
const DELETE_TIMEOUT: Duration = Duration::from_secs(120);
/// Between two requests of a loop, so that the test leaves the CPU to the members.
const REQUEST_PAUSE: Duration = Duration::from_millis(5);
const LEASE: LeaseGrantRequest = LeaseGrantRequest { id: 1, ttl: 3 };

/// Reads three keys until they are deleted, which must happen to all at once, right after revision
/// `before`. Returns the number of reads that found the keys.
async fn read_until_deleted(member: &Raw, before: i64) -> usize {
    let samples = [0, KEYS / 2, KEYS - 1].map(|number| RangeRequest {
        serializable: true,
        ..get(&numbered("many/", number))
    });
    let request = always(samples.map(IntoOp::op).to_vec());
    let mut reads = 0;
    loop {
        let response = member.txn(request.clone()).await.unwrap();
        let counts = [0, 1, 2].map(|index| range_response(&response, index).count);
        let found = (revision(&response.header), counts);
        if found == (before + 1, [0; 3]) {
            return reads;
        }
        assert_eq!(found, (before, [1; 3]));
        reads += 1;
        tokio::time::sleep(REQUEST_PAUSE).await;
    }
}

/// Reads and watches on one member while it applies the delete.
async fn observe(cluster: &Cluster, index: usize, before: i64) {
    let (member, key) = (cluster.raw(index), numbered("many/", 0));
    cluster.wait_backlogs(index, 1).await;
    let (reads, (mut watch, watched_from)) = tokio::join!(
        read_until_deleted(&member, before),
        RawWatch::on(&member, watch_key(&key))
    );
    assert!(reads >= 5, "only {reads} reads during the delete");
    // A watch that starts during the delete misses no event.
    if watched_from == before {
        let texts: Vec<_> = watch.next().await.events.iter().map(event_text).collect();
        assert_eq!(texts, [format!("-{key}@{}", before + 1)]);
    }
    assert_eq!(member.range(everything()).await.unwrap().count, 0);
}

/// Writes and renews the lease, until one round after `is_done`. Returns the slowest put.
async fn write_and_renew(neighbour: &Raw, is_done: &Cell<bool>) -> Duration {
    let mut slowest = Duration::ZERO;
    loop {
        let (is_last, sent) = (is_done.get(), Instant::now());
        neighbour.put(put_leased("k", "v", LEASE.id)).await.unwrap();
        slowest = slowest.max(sent.elapsed());
        assert_eq!(neighbour.keep_alive(LEASE.id).await.unwrap(), LEASE.ttl);
        if is_last {
            return slowest;
        }
        tokio::time::sleep(REQUEST_PAUSE).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes a million keys"]
async fn a_delete_of_a_million_keys_is_atomic_and_costs_no_leader_or_lease() {
    holdfast_only!();
    let cluster = Cluster::start(3, ClusterOptions::new().idle_neighbour());
    limit(&cluster.admin(0), "neighbour", &[("bytes", 1 << 30)])
        .await
        .unwrap();
    let leader = cluster.leader().await;
    let raw = cluster.raw(leader);
    raw.fill("many/", KEYS, "v").await;
    cluster.wait_healthy().await;
    // A watcher makes the deletion slower on the leader than on the followers, which would then
    // miss its heartbeats. It has a separate connection, which the server closes if the client does
    // not read.
    let watcher = cluster.raw(leader);
    let (_watch, before) = RawWatch::on(&watcher, watch_prefix("many/")).await;
    let term = cluster.admin(leader).status().await.unwrap().raft_term;
    let neighbour = cluster.client(Tenant::Neighbour, (leader + 1) % 3, "root");
    neighbour.grant(LEASE).await.unwrap();

    let is_done = Cell::new(false);
    let observers = async {
        let all = join_all((0..3).map(|index| observe(&cluster, index, before)));
        within(DELETE_TIMEOUT, "the delete", all).await;
        is_done.set(true);
    };
    let (deleted, slowest, ()) = tokio::join!(
        raw.delete(del_range("many/", "many0")),
        write_and_renew(&neighbour, &is_done),
        observers
    );
    println!("the neighbour's slowest put took {slowest:?}");
    for index in 0..3 {
        let peak = peak_rss_bytes(cluster.member(index).pid());
        println!("peak RSS of m{index}: {} MiB", peak >> 20);
        let status = cluster.admin(index).status().await.unwrap();
        assert_eq!(status.raft_term, term, "m{index} has seen an election");
    }
    let deleted = deleted.unwrap();
    assert_eq!(deleted.deleted, KEYS as i64);
    assert_eq!(revision(&deleted.header), before + 1);
}
