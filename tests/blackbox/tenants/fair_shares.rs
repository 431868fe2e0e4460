//! One user cannot exhaust the server's watches, connections or memory, and administrators can see
//! each user's usage.

use super::{Owner, create, get_tenant, tenants};
use futures::future::join_all;
use holdfast_harness::{
    PATIENCE, Raw, RawWatch, denied, eventually,
    security::{Site, TlsServer},
    watch_key, watch_prefix,
    wire::{CompareOperand, IntoOp, cmp, del, get, in_groups, put, put_leased, range, txn},
};
use holdfast_proto::admin::{self as pb, admin_client::AdminClient};
use holdfast_proto::authpb::permission::Type::Readwrite;
use holdfast_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, RangeRequest,
    WatchCreateRequest,
    compare::CompareResult,
    range_request::{SortOrder, SortTarget},
};
use tonic::{Code, Status};

const SMALL_BUDGET: &str = "--memory-budget-bytes=16777216";

/// Adds a user who may use all keys from `k` on, and connects as that user.
pub(super) async fn user(server: &TlsServer<'_>, owner: &Owner, root: &Raw, name: &str) -> Raw {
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

    // The platform and Alice's tenant see her usage. Another tenant and an ordinary user do not.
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

/// Writes until the rate limit refuses a write. The error must name the account `whose`.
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
async fn a_limit_of_units_per_second_refuses_only_the_account_that_exceeds_it() {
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
    assert!(get_tenant(&admin, "a").await.unwrap().usage.unwrap().units > 5_000);

    // At the tenant's limit, users that have used little are still served.
    let update = pb::TenantUpdateRequest {
        name: "a".to_owned(),
        limits: limits(),
        ..Default::default()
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
async fn the_lease_of_another_user_is_not_checked_key_by_key() {
    const KEYS: usize = 2_000;
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let a = create(&admin, "a").await;
    let root = a.raw(&server, "root").await;
    let alice = user(&server, &a, &root, "alice").await;
    // No single permission covers the keys of the lease.
    root.role_grant("alice", (Readwrite, "a", "b"))
        .await
        .unwrap();
    root.grant(LeaseGrantRequest { id: 1, ttl: 600 })
        .await
        .unwrap();
    root.put(put_leased("a", "", 1)).await.unwrap();
    root.fill_leased("k", KEYS, "", 1).await;
    let units = async || get_tenant(&admin, "a").await.unwrap().usage.unwrap().units as usize;

    let before = units().await;
    assert_eq!(alice.keep_alive(1).await.unwrap(), 600);
    let renewed = units().await;
    assert!(renewed - before < KEYS / 10, "{before} {renewed}");
    alice.put(put_leased("k", "", 1)).await.unwrap();
    let attached = units().await;
    assert!(attached - renewed < KEYS / 10, "{renewed} {attached}");

    // This key lies between the two permissions.
    root.put(put_leased("c", "", 1)).await.unwrap();
    denied(alice.put(put_leased("k", "", 1)).await);
}

#[tokio::test]
async fn reads_and_compares_in_writes_are_refused_only_beyond_their_limits() {
    const KEYS: usize = 3_000;
    let site = Site::new();
    let server = site.strict(&[]);
    let a = create(&server.root().await, "a").await;
    let root = a.raw(&server, "root").await;
    let alice = user(&server, &a, &root, "alice").await;
    let bob = user(&server, &a, &root, "bob").await;
    root.fill("k", KEYS, "").await;
    // Alice sends a transaction with `reads` and a put, right after a write of Bob.
    let write_and = async |reads: Vec<RangeRequest>| {
        bob.put(put("m", "")).await?;
        let steps = reads.into_iter().map(IntoOp::op);
        alice.txn(in_groups(steps.chain([put("m", "").op()]))).await
    };

    // etcd's lock recipe finds a lock's owner with this read.
    let owner_of_lock = RangeRequest {
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..range("k", "l")
    };
    for result in join_all((0..10).map(|_| write_and(vec![owner_of_lock.clone()]))).await {
        result.unwrap();
    }

    let too_many = write_and(vec![range("k", "l"); 400]).await.unwrap_err();
    assert_eq!(too_many.code(), Code::InvalidArgument);
    // The tenant also has the key `m`.
    let text = format!("may read {} keys", (1 << 20) + 8 * (KEYS + 1));
    assert!(too_many.message().contains(&text), "{too_many}");
    write_and(vec![range("k", "l"); 20]).await.unwrap();
    for result in join_all((0..10).map(|_| write_and(vec![range("k", "l"); 3]))).await {
        result.unwrap();
    }

    let are_empty = Compare {
        range_end: "l".into(),
        ..cmp("k", CompareResult::Equal, CompareOperand::Value("".into()))
    };
    let guarded = txn(vec![are_empty], vec![put("m", "").op()], vec![]);
    assert!(alice.txn(guarded).await.unwrap().succeeded);
}
