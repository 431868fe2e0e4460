//! What one user takes of the server leaves room for the others, and administrators can see it.

use super::{Owner, create, look, tenants};
use futures::future::join_all;
use holdfast_proto::admin::{self as pb, admin_client::AdminClient};
use holdfast_proto::authpb::permission::Type::Readwrite;
use holdfast_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, RangeRequest,
    TxnRequest, WatchCreateRequest,
    compare::{CompareResult, CompareTarget, TargetUnion},
    range_request::{SortOrder, SortTarget},
};
use holdfast_tests::{
    PATIENCE, Raw, RawWatch,
    cluster::{Cluster, ClusterOptions},
    eventually,
    security::{Secured, Site},
    watch_key, watch_prefix,
    wire::{
        Against, IntoOp, always, cmp, del, del_range, exists, get, put, put_leased, range, txn,
    },
};
use std::time::{Duration, Instant};
use tonic::{Code, Status};

const SMALL_BUDGET: &str = "--memory-budget-bytes=16777216";

/// Adds a user who may use all keys from `k` on, and connects as that user.
pub(super) async fn user(server: &Secured<'_>, owner: &Owner, root: &Raw, name: &str) -> Raw {
    root.user_add_without_password(name).await.unwrap();
    root.role_add(name).await.unwrap();
    root.role_set(name, &[(Readwrite, "k", "z")]).await;
    root.user_grant_role(name, name).await.unwrap();
    owner.raw(server, name).await
}

pub(super) async fn top(raw: &Raw) -> Result<pb::TopResponse, Status> {
    let request = pb::TopRequest {
        order: pb::TopOrder::Watches.into(),
        limit: 0,
    };
    let mut admin = AdminClient::new(raw.carrier.clone());
    Ok(admin.top(request).await?.into_inner())
}

pub(super) fn retry_after_millis(status: &Status) -> u32 {
    let wait = status.metadata().get("retry-after-ms").unwrap();
    wait.to_str().unwrap().parse().unwrap()
}

/// Creates watches until one is refused. Returns their number and the reason.
async fn take_all_watches(stream: &mut RawWatch) -> (u64, String) {
    let (mut count, mut reason) = (0, String::new());
    while reason.is_empty() {
        for _ in 0..16 {
            stream.request(watch_key("many")).await;
        }
        for _ in 0..16 {
            reason = stream.next().await.cancel_reason;
            count += u64::from(reason.is_empty());
        }
        assert!(count < 32_768, "more watches than fit into the budget");
    }
    (count, reason)
}

#[tokio::test]
async fn one_user_cannot_take_all_watches_and_top_shows_who_tried() {
    let site = Site::new();
    let server = site.strict(&[SMALL_BUDGET]);
    let admin = server.root().await;
    let (a, b) = (create(&admin, "a").await, create(&admin, "b").await);
    let (root, other) = (a.raw(&server, "root").await, b.raw(&server, "root").await);
    let alice = user(&server, &a, &root, "alice").await;
    let bob = user(&server, &a, &root, "bob").await;
    let mut many = RawWatch::open(&alice);
    let (count, reason) = take_all_watches(&mut many).await;
    let expected = format!("etcdserver: too many watches: user alice holds {count} of ");
    assert!(count > 10_000 && reason.starts_with(&expected), "{reason}");
    for raw in [&bob, &other] {
        let (mut watch, _) = RawWatch::on(raw, watch_key("k")).await;
        raw.put(put("k", "v")).await.unwrap();
        watch.events(1).await;
    }

    for raw in [&admin, &root] {
        let first = &top(raw).await.unwrap().accounts[0];
        assert_eq!(
            (&*first.tenant, &*first.name, first.watches),
            ("a", "alice", count)
        );
    }
    let own = top(&other).await.unwrap();
    assert!(
        own.accounts
            .iter()
            .chain(&own.tenants)
            .all(|row| row.tenant == "b")
    );
    assert_eq!(top(&bob).await.unwrap_err().code(), Code::PermissionDenied);

    drop((many, alice));
    root.user_delete("alice").await.unwrap();
    let is_free = || async {
        let all = top(&admin).await.unwrap().accounts;
        all.iter().all(|row| row.memory_bytes == 0).then_some(())
    };
    eventually(PATIENCE, "the release of all memory", is_free).await;
}

/// Writes until the limit of units refuses it.
async fn exceed(raw: &Raw, whose: &str) {
    let value = "v".repeat(500_000);
    let write = || async { raw.put(put("k", &value)).await.err() };
    let status = eventually(PATIENCE, "a refusal", write).await;
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert_eq!(
        status.message(),
        format!(
            "etcdserver: too many requests: {whose} exceeds its limit of 1000 request units per second"
        )
    );
    let wait = status.metadata().get("retry-after-ms").unwrap();
    assert!((1..=60_001).contains(&wait.to_str().unwrap().parse::<u32>().unwrap()));
}

#[tokio::test]
async fn units_per_second_stop_only_whoever_uses_them_up() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let a = create(&admin, "a").await;
    let root = a.raw(&server, "root").await;
    let alice = user(&server, &a, &root, "alice").await;
    let bob = user(&server, &a, &root, "bob").await;
    let limits = || [("units-per-second".to_owned(), 1_000)].into();
    let mut client = AdminClient::new(root.carrier.clone());
    let mut request = pb::SetLimitsRequest {
        name: "alice".to_owned(),
        limits: limits(),
        reset_limits: Vec::new(),
    };
    client.set_user_limits(request.clone()).await.unwrap();
    exceed(&alice, "user alice").await;
    bob.put(put("k", &"v".repeat(500_000))).await.unwrap();
    assert!(look(&admin, "a").await.unwrap().usage.unwrap().units > 5_000);

    let update = pb::TenantUpdateRequest {
        name: "a".to_owned(),
        limits: limits(),
        reset_limits: Vec::new(),
    };
    tenants(&admin).tenant_update(update).await.unwrap();
    exceed(&root, "tenant a").await;
    bob.range(get("little")).await.unwrap();
    request.reset_limits = request.limits.drain().map(|(name, _)| name).collect();
    client.set_user_limits(request).await.unwrap();
    alice.range(get("little")).await.unwrap();
}

#[tokio::test]
async fn one_user_cannot_take_all_connections_of_a_tenant() {
    let site = Site::new();
    let server = site.strict(&["--max-connections=40"]);
    let admin = server.root().await;
    let a = create(&admin, "a").await;
    let root = a.raw(&server, "root").await;
    let mut held = vec![user(&server, &a, &root, "alice").await];
    let alice = a.client("alice");
    while let Ok(raw) = server.try_raw(Some(&alice)).await
        && raw.status().await.is_ok()
    {
        held.push(raw);
    }
    assert!(held.len() > 20, "{}", held.len());
    let bob = user(&server, &a, &root, "bob").await;
    bob.put(put("k", "v")).await.unwrap();
}

#[tokio::test]
async fn events_of_one_revision_that_exceed_the_budget_end_the_watch() {
    let site = Site::new();
    let server = site.strict(&[SMALL_BUDGET]);
    let root = server.root().await;
    for n in 0..6 {
        root.put(put(&format!("k{n}"), &"v".repeat(1_000_000)))
            .await
            .unwrap();
    }
    let from = |start_revision| WatchCreateRequest {
        start_revision,
        prev_kv: true,
        ..watch_prefix("k")
    };
    let (current, _) = RawWatch::on(&root, from(0)).await;
    let all = DeleteRangeRequest {
        range_end: "l".into(),
        ..del("k")
    };
    let revision = root.delete(all).await.unwrap().header.unwrap().revision;
    let (behind, _) = RawWatch::on(&root, from(revision)).await;
    for mut watch in [current, behind] {
        let end = watch.next().await;
        assert!(end.canceled && end.events.is_empty());
        assert_eq!(end.compact_revision, revision + 1);
    }
}

#[tokio::test]
async fn revisions_that_only_together_exceed_the_budget_are_delivered() {
    let site = Site::new();
    let server = site.strict(&[SMALL_BUDGET]);
    let root = server.root().await;
    for bytes in [1_500_000, 500_000, 1_500_000, 1_500_000] {
        let key = if bytes < 1_000_000 { "k1" } else { "k2" };
        root.put(put(key, &"v".repeat(bytes))).await.unwrap();
    }
    let all = WatchCreateRequest {
        start_revision: 1,
        prev_kv: true,
        ..watch_prefix("k")
    };
    RawWatch::on(&root, all).await.0.events(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_wait_on_a_stream_are_charged_to_their_user() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let a = create(&admin, "a").await;
    let root = a.raw(&server, "root").await;
    let mut alice = user(&server, &a, &root, "alice").await;
    // The server stops reading, because nobody reads its responses.
    let renewals = futures::stream::repeat(LeaseKeepAliveRequest { id: i64::MAX });
    let _unread = alice.lease.lease_keep_alive(renewals).await.unwrap();
    let memory_bytes = async || {
        let all = top(&admin).await.unwrap().accounts;
        all.iter().map(|row| row.memory_bytes).sum::<u64>()
    };
    let is_charged = async || (memory_bytes().await > 1_500_000).then_some(());
    eventually(3 * PATIENCE, "the charge", is_charged).await;
}

#[tokio::test]
async fn checks_of_the_keys_of_other_users_leases_are_charged() {
    const KEYS: usize = 2_000;
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let a = create(&admin, "a").await;
    let root = a.raw(&server, "root").await;
    let alice = user(&server, &a, &root, "alice").await;
    // No single permission covers the keys of the lease, so each key must be checked.
    root.role_grant("alice", (Readwrite, "a", "b"))
        .await
        .unwrap();
    root.grant(LeaseGrantRequest { id: 1, ttl: 600 })
        .await
        .unwrap();
    root.put(put_leased("a", "", 1)).await.unwrap();
    for first in (0..KEYS).step_by(100) {
        let puts = (first..first + 100).map(|n| put_leased(&format!("k{n}"), "", 1).op());
        root.txn(always(puts.collect())).await.unwrap();
    }
    let units = async || look(&admin, "a").await.unwrap().usage.unwrap().units as usize;

    let before = units().await;
    assert_eq!(alice.keep_alive(1).await.unwrap(), 600);
    let renewed = units().await;
    assert!(renewed - before >= KEYS, "{before} {renewed}");
    alice.put(put_leased("k", "", 1)).await.unwrap();
    let attached = units().await;
    assert!(attached - renewed >= KEYS / 2, "{renewed} {attached}");
}

#[tokio::test]
async fn a_flood_of_refused_requests_is_slowed_down_while_others_are_served() {
    let site = Site::new();
    let server = site.strict(&[]);
    let a = create(&server.root().await, "a").await;
    let root = a.raw(&server, "root").await;
    let alice = user(&server, &a, &root, "alice").await;
    let bob = user(&server, &a, &root, "bob").await;
    let refuse = || async {
        let begun = Instant::now();
        let status = alice.range(get("denied")).await.unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied);
        begun.elapsed()
    };
    // A slow machine would also delay the permitted reads.
    let are_delayed = || async {
        join_all((0..200).map(|_| alice.range(get("k")))).await;
        bob.range(get("k")).await.unwrap();
        let begun = Instant::now();
        let permitted = async { alice.range(get("k")).await.map(|_| begun.elapsed()) };
        let (refused, permitted) = tokio::join!(refuse(), permitted);
        refused >= permitted.unwrap() + Duration::from_millis(80)
    };
    let deadline = Instant::now() + PATIENCE;
    while !(are_delayed().await && are_delayed().await && are_delayed().await) {
        assert!(Instant::now() < deadline, "refusals are not delayed");
    }
    let is_prompt = || async { (refuse().await < Duration::from_millis(50)).then_some(()) };
    eventually(PATIENCE, "a refusal without delay", is_prompt).await;
}

/// A put of `key` after a number of compares with all keys from `k0` to `k9…`.
fn compare_all_and_put(times: usize, key: &str) -> TxnRequest {
    let all_exist = Compare {
        range_end: "k:".into(),
        ..exists("k0")
    };
    txn(vec![all_exist; times], vec![put(key, "").op()], vec![])
}

#[tokio::test]
async fn long_compares_in_writes_are_spaced_but_reads_and_those_of_a_lock_are_not() {
    const KEYS: usize = 3_000;
    let site = Site::new();
    let server = site.strict(&[]);
    let a = create(&server.root().await, "a").await;
    let root = a.raw(&server, "root").await;
    let alice = user(&server, &a, &root, "alice").await;
    let bob = user(&server, &a, &root, "bob").await;
    for first in (0..KEYS).step_by(100) {
        let puts = (first..first + 100).map(|n| put(&format!("k{n}"), "").op());
        root.txn(always(puts.collect())).await.unwrap();
    }
    let write_and = async |reads: Vec<RangeRequest>| {
        bob.put(put("m", "")).await?;
        let steps = reads.into_iter().map(IntoOp::op);
        alice
            .txn(always(steps.chain([put("m", "").op()]).collect()))
            .await
    };

    let owner_of_lock = RangeRequest {
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..range("k", "l")
    };
    for result in join_all((0..10).map(|_| write_and(vec![owner_of_lock.clone()]))).await {
        result.unwrap();
    }

    let too_many = write_and(vec![range("k", "l"); 100]).await.unwrap_err();
    assert_eq!(too_many.code(), Code::InvalidArgument);
    for result in join_all((0..10).map(|_| write_and(vec![range("k", "l"); 3]))).await {
        result.unwrap();
    }

    let compare_values = |end: &'static str| {
        let are_empty = Compare {
            range_end: end.into(),
            ..cmp("k0", CompareResult::Equal, Against::Value("".into()))
        };
        txn(vec![are_empty], vec![put("m", "").op()], vec![])
    };
    let status = alice.txn(compare_values("k:")).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
    let text = "may compare or sort the values of 2000 keys, and this one has 3000";
    assert!(status.message().ends_with(text), "{status}");
    assert!(alice.txn(compare_values("k1")).await.unwrap().succeeded);

    bob.put(put("m", "")).await.unwrap();
    alice.txn(compare_all_and_put(30, "m")).await.unwrap();
    bob.put(put("m", "")).await.unwrap();
    let status = alice.txn(compare_all_and_put(1, "m")).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert!(
        status
            .message()
            .contains("user alice sends too many writes")
    );
    assert!((4_500..=23_000).contains(&retry_after_millis(&status)));
    write_and(vec![get("k0")]).await.unwrap();
    bob.txn(compare_all_and_put(1, "m")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_command_through_one_member_delays_the_next_through_all() {
    let options = ClusterOptions::new().tls().flag("--max-deleted-keys=25000");
    let cluster = Cluster::start(3, options);
    cluster.enable_auth(&[("alice", "k"), ("bob", "k")]).await;
    let bob = cluster.raw_as(1, "bob");
    let alice = [0, 1, 2].map(|member| cluster.raw_as(member, "alice"));
    for first in (0..3_000).step_by(100) {
        let puts = (first..first + 100).map(|n| put(&format!("k{n}"), "").op());
        bob.txn(always(puts.collect())).await.unwrap();
    }
    for member in &alice {
        member.put(put("k", "")).await.unwrap();
    }
    let long = || compare_all_and_put(30, "k");

    bob.put(put("k", "")).await.unwrap();
    alice[0].txn(long()).await.unwrap();
    for member in &alice {
        bob.put(put("k", "")).await.unwrap();
        member.put(put("k", "")).await.unwrap();
        let status = member.txn(long()).await.unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
        // One gap is 22.5 s.
        assert!(retry_after_millis(&status) < 23_000);
    }
    bob.txn(long()).await.unwrap();
}

#[tokio::test]
async fn reads_of_large_values_in_writes_are_spaced_afterwards() {
    let site = Site::new();
    let server = site.strict(&[]);
    let a = create(&server.root().await, "a").await;
    let root = a.raw(&server, "root").await;
    let alice = user(&server, &a, &root, "alice").await;
    let bob = user(&server, &a, &root, "bob").await;
    root.put(put("k", &"v".repeat(1 << 20))).await.unwrap();
    let write_and_compare = async |times: usize| {
        bob.put(put("m", "")).await?;
        let mut txn = always(vec![put("m", "").op()]);
        let is_not_empty = Compare {
            key: "k".into(),
            result: CompareResult::NotEqual.into(),
            target: CompareTarget::Value.into(),
            target_union: Some(TargetUnion::Value(Default::default())),
            ..Compare::default()
        };
        txn.compare = vec![is_not_empty; times];
        alice.txn(txn).await
    };

    // Each earns a gap of 1.9 s.
    let deadline = Instant::now() + PATIENCE;
    let status = loop {
        assert!(Instant::now() < deadline, "nothing is refused");
        if let Err(status) = write_and_compare(15).await {
            break status;
        }
    };
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    let text = "user alice sends too many writes that each read megabytes";
    assert!(status.message().contains(text), "{status}");
    assert!((1..=2_000).contains(&retry_after_millis(&status)));
    write_and_compare(1).await.unwrap();
}

#[tokio::test]
async fn a_refused_command_earns_no_gap() {
    let site = Site::new();
    let server = site.strict(&["--max-deleted-keys=3000"]);
    let a = create(&server.root().await, "a").await;
    let root = a.raw(&server, "root").await;
    let alice = user(&server, &a, &root, "alice").await;
    for first in (0..4_000).step_by(100) {
        let puts = (first..first + 100).map(|n| put(&format!("k{n}"), "").op());
        root.txn(always(puts.collect())).await.unwrap();
    }
    alice.put(put("m", "")).await.unwrap();
    let deletions = (0..10).map(|_| alice.delete(del_range("k", "l")));
    for result in join_all(deletions).await {
        assert_eq!(result.unwrap_err().code(), Code::InvalidArgument);
    }
    let too_many_keys = vec![del_range("k", "l").op()];
    let duplicate_key = vec![range("k", "l").op(), put("m", "").op(), put("m", "").op()];
    for steps in [too_many_keys, duplicate_key] {
        for result in join_all((0..10).map(|_| alice.txn(always(steps.clone())))).await {
            assert_eq!(result.unwrap_err().code(), Code::InvalidArgument);
        }
    }
}

#[tokio::test]
async fn an_owner_leaves_a_gap_after_the_end_of_each_large_lease() {
    let site = Site::new();
    let server = site.strict(&[]);
    let a = create(&server.root().await, "a").await;
    let root = a.raw(&server, "root").await;
    let alice = user(&server, &a, &root, "alice").await;
    for id in 1..=4 {
        alice
            .grant(LeaseGrantRequest { id, ttl: 600 })
            .await
            .unwrap();
        for first in (0..10_000).step_by(100) {
            let puts = (first..first + 100).map(|n| put_leased(&format!("k{id}/{n}"), "", id).op());
            alice.txn(always(puts.collect())).await.unwrap();
        }
    }
    let begun = Instant::now();
    root.user_delete("alice").await.unwrap();
    let have_ended = async || (root.range(get("k4/0")).await.unwrap().count == 0).then_some(());
    eventually(3 * PATIENCE, "the leases end", have_ended).await;
    let took = begun.elapsed();
    assert!(took >= 3 * Duration::from_millis(399), "{took:?}");
    assert_eq!(root.range(range("k", "l")).await.unwrap().count, 0);
}

#[tokio::test]
async fn large_leases_expire_with_the_gaps_of_revocations_but_a_lock_does_not_wait() {
    const TTL: Duration = Duration::from_secs(10);
    const LOCK: i64 = 5;
    let site = Site::new();
    let server = site.strict(&[]);
    let a = create(&server.root().await, "a").await;
    let root = a.raw(&server, "root").await;
    let alice = user(&server, &a, &root, "alice").await;
    let bob = user(&server, &a, &root, "bob").await;
    let ttl = TTL.as_secs() as i64;
    for id in 1..=LOCK {
        alice.grant(LeaseGrantRequest { id, ttl }).await.unwrap();
    }
    alice.put(put_leased("lock", "", LOCK)).await.unwrap();
    let mut renewed_at = Instant::now();
    for first in (0..6_000).step_by(100) {
        for id in 1..LOCK {
            let puts = (first..first + 100).map(|n| put_leased(&format!("k{id}/{n}"), "", id).op());
            alice.txn(always(puts.collect())).await.unwrap();
        }
        renewed_at = Instant::now();
        for id in 1..=LOCK {
            assert_eq!(alice.keep_alive(id).await.unwrap(), ttl);
        }
    }

    // Alice is silent from here on, so that only the expiry shows that two users write.
    let count = async |from: &str, to: &str| {
        let request = RangeRequest {
            count_only: true,
            ..range(from, to)
        };
        bob.put(put("m", "")).await.unwrap();
        bob.range(request).await.unwrap().count
    };
    let is_unlocked = async || (count("l", "m").await == 0).then_some(());
    eventually(TTL + PATIENCE, "the lock ends", is_unlocked).await;
    assert!(count("k", "l").await > 0, "the lock has waited");
    assert_eq!(alice.keep_alive(LOCK - 1).await.unwrap(), 0);
    assert!(count("k", "l").await > 0, "the keep-alive has waited");
    let have_ended = async || (count("k", "l").await == 0).then_some(());
    eventually(3 * PATIENCE, "the leases end", have_ended).await;
    // The first gap is a short one.
    let took = renewed_at.elapsed();
    assert!(took >= TTL + 2 * Duration::from_millis(1_500), "{took:?}");
}
