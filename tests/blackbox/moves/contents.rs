//! A moved tenant must arrive with its keys, history, leases, users and settings.

use super::{
    gate::Rule,
    side::{Side, pair, pair_with, succeeds},
    traffic::Traffic,
};
use holdfast_harness::{
    checker::Watcher,
    cluster::{ClusterOptions, Tenant},
    holdfast_only,
    wire::{del, everything, in_groups, numbered, put, put_leased, revision},
};
use holdfast_proto::{
    admin::MovePhase,
    etcdserverpb::LeaseGrantRequest,
    mvccpb::{Event, KeyValue},
};
use serde_json::Value;

const PASSWORD: &str = "long-enough-password";
const ADDRESS: &str = "https://inside.example:2379";
const LEASE: i64 = 77;
/// A lease without keys, which only its owner may use.
const KEYLESS_LEASE: i64 = 78;

/// The compacted revision, the hash, the keys, and all events that a watcher can still get.
async fn history(side: &Side) -> (i64, u32, Vec<KeyValue>, Vec<Event>) {
    let root = side.root();
    let found = root.range(everything()).await.unwrap();
    let last = revision(&found.header);
    let hash = root.hash_kv(last).await.unwrap();
    let watcher = Watcher::start(&[root], hash.compact_revision + 1);
    let events = watcher.through(last).await;
    (hash.compact_revision, hash.hash, found.kvs, events)
}

fn shown(side: &Side) -> Value {
    serde_json::from_str(&side.run(Tenant::Default, "tenant get inside -w json")).unwrap()
}

fn settings(side: &Side) -> Vec<String> {
    let tenant = shown(side);
    let fields = ["uid", "mode", "limits", "client_ca_pem", "client_url"];
    let commands = ["access export", "user limit alice", "lease list"];
    let mut all = fields
        .map(|field| tenant.get(field).unwrap().to_string())
        .to_vec();
    all.extend(commands.map(|command| side.run(Tenant::Inside, command)));
    all
}

async fn fill(side: &Side) {
    let users = [("alice", "a/"), ("bob", "a/")];
    Box::pin(side.cluster.enable_auth(&users)).await;
    side.run(Tenant::Inside, "user limit alice quota-bytes=100000");
    side.run(
        Tenant::Default,
        &format!("tenant update inside --limit=keys=999 --client-url={ADDRESS}"),
    );
    let (root, alice) = (side.root(), side.cluster.raw_as(0, "alice"));
    let lease = LeaseGrantRequest {
        id: LEASE,
        ttl: 900,
    };
    alice.grant(lease).await.unwrap();
    alice
        .grant(LeaseGrantRequest {
            id: KEYLESS_LEASE,
            ttl: 9_000,
        })
        .await
        .unwrap();
    alice.put(put_leased("a/leased", "x", LEASE)).await.unwrap();
    for value in ["1", "2", "3"] {
        root.put(put("changed", value)).await.unwrap();
        root.put(put("deleted", value)).await.unwrap();
        root.delete(del("deleted")).await.unwrap();
    }
    // This revision is a deletion.
    root.compact(8).await.unwrap();
}

/// Checks that passwords, owners of leases and the tenant's client URL have arrived.
async fn check_clients(side: &Side) {
    let client = |user| side.cluster.raw_as(0, user);
    client("").authenticate("carol", PASSWORD).await.unwrap();
    client("bob").revoke(KEYLESS_LEASE).await.unwrap_err();
    assert_eq!(
        client("alice").keep_alive(KEYLESS_LEASE).await.unwrap(),
        9_000
    );
    assert_eq!(client("alice").keep_alive(LEASE).await.unwrap(), 900);
    let members = side.run(Tenant::Inside, "member list");
    let of_member = side.cluster.member(0).endpoint();
    assert!(
        members.contains(ADDRESS) && !members.contains(&of_member),
        "{members}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_moves_there_and_back_with_all_that_it_has() {
    holdfast_only!();
    let (mut source, mut target) = pair(1).await;
    Box::pin(fill(&source)).await;
    // One round for each direction. The user and its key are added while the move is held.
    for user in ["carol", "dave"] {
        source.hold_for(&target).await;
        source.run(Tenant::Inside, &format!("user add {user}:{PASSWORD}"));
        let alice = source.cluster.raw_as(0, "alice");
        alice.put(put(&format!("a/{user}"), "x")).await.unwrap();
        target.refuses().await;
        let expected = (history(&source).await, settings(&source));
        succeeds(source.order("--finish")).await;
        // A repeated command finds its result.
        source.move_to(&target).await;
        assert_eq!((history(&target).await, settings(&target)), expected);
        Box::pin(check_clients(&target)).await;

        // The result survives a crash of both sides.
        source.crash();
        target.crash();
        target.serves().await;
        source.refuses().await;
        assert_eq!((history(&target).await, settings(&target)), expected);
        Box::pin(check_clients(&target)).await;
        assert_eq!(shown(&target)["last_move"]["phase"], "received");
        assert!(
            source
                .run(Tenant::Default, "tenant get inside")
                .contains("state: moved")
        );
        std::mem::swap(&mut source, &mut target);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "copies 12 MB"]
async fn large_transactions_arrive_although_the_source_compacts_during_the_copy() {
    holdfast_only!();
    let options = ClusterOptions::new().flag("--max-request-bytes=8000000");
    let (source, target) = pair_with(1, options.clone(), options).await;
    let root = source.root();
    let large = |prefix: &str| {
        let value = prefix.repeat(100_000);
        in_groups((0..60).map(|number| put(&numbered(prefix, number), &value)))
    };
    // The copy stops behind these rows, and before the rows that replace them.
    root.put(put("changed", "old")).await.unwrap();
    root.put(put("deleted", "old")).await.unwrap();
    root.txn(large("a")).await.unwrap();
    target.gate.set(Rule::CloseAfterBytes(5_000_000)).await;
    let command = source.order(&format!("{} --hold", target.to()));
    target.gate.wait_closed().await;
    source.reaches(MovePhase::Copying).await;
    root.delete(del("deleted")).await.unwrap();
    root.put(put("changed", "new")).await.unwrap();
    root.compact(root.revision().await).await.unwrap();
    target.gate.set(Rule::Open).await;
    succeeds(command).await;

    root.txn(large("b")).await.unwrap();
    let expected = history(&source).await;
    succeeds(source.order("--finish")).await;
    target.serves().await;
    assert!(history(&target).await == expected, "the histories differ");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writers_and_a_watcher_lose_nothing_during_a_move_and_the_move_back() {
    holdfast_only!();
    let (first, second) = pair(1).await;
    for (source, target) in [(&first, &second), (&second, &first)] {
        let traffic = Traffic::start(source, target).await;
        source.move_to(target).await;
        traffic.check(target).await;
    }
}
