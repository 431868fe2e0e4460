//! Each limit of a tenant applies only to that tenant, and takes effect at once.

use super::{create, get_tenant, tenants};
use holdfast_harness::{
    PATIENCE, Raw, RawWatch, eventually, refused,
    security::Site,
    watch_key,
    wire::{IntoOp, always, del, get, put, txn},
};
use holdfast_proto::{admin as pb, etcdserverpb::LeaseGrantRequest};
use tonic::{Code, Status};

/// Sets limits of the tenant `name`, and returns the tenant.
pub(crate) async fn limit(
    admin: &Raw,
    name: &str,
    limits: &[(&str, i64)],
) -> Result<pb::Tenant, Status> {
    let limits = limits.iter();
    let request = pb::TenantUpdateRequest {
        name: name.to_owned(),
        limits: limits
            .map(|(limit, value)| ((*limit).to_owned(), *value))
            .collect(),
        ..Default::default()
    };
    let response = tenants(admin).tenant_update(request).await?;
    Ok(response.into_inner().tenant.unwrap())
}

pub(super) const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const TOO_LARGE: &str = "etcdserver: request is too large";
const TOO_MANY_OPERATIONS: &str = "etcdserver: too many operations in txn request";
const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";

#[tokio::test]
async fn keys_and_requests_are_limited() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let (a, b) = (create(&admin, "a").await, create(&admin, "b").await);
    let (a, b) = (a.raw(&server, "root").await, b.raw(&server, "root").await);

    limit(&admin, "a", &[("keys", 2)]).await.unwrap();
    for raw in [&a, &b] {
        raw.put(put("1", "x")).await.unwrap();
        raw.put(put("2", "x")).await.unwrap();
    }
    refused(
        a.put(put("3", "x")).await,
        Code::ResourceExhausted,
        NO_SPACE,
    );
    let both = always(vec![put("2", "y").op(), put("3", "y").op()]);
    refused(a.txn(both.clone()).await, Code::ResourceExhausted, NO_SPACE);
    // Keys that exist can change, and there is no alarm that somebody would have to clear.
    let old = always(vec![put("1", "y").op(), put("2", "y").op()]);
    a.txn(old).await.unwrap();
    a.delete(del("1")).await.unwrap();
    a.txn(both).await.unwrap();
    assert!(a.status().await.unwrap().errors.is_empty());
    b.put(put("3", "x")).await.unwrap();

    limit(&admin, "a", &[("keys", 100), ("value-bytes", 10)])
        .await
        .unwrap();
    let long = "x".repeat(11);
    a.put(put("v", &long[1..])).await.unwrap();
    refused(
        a.put(put("v", &long)).await,
        Code::InvalidArgument,
        TOO_LARGE,
    );
    let nested = always(vec![always(vec![put("v", &long).op()]).op()]);
    refused(a.txn(nested).await, Code::InvalidArgument, TOO_LARGE);
    b.put(put("v", &long)).await.unwrap();

    limit(
        &admin,
        "a",
        &[("value-bytes", 10_000), ("request-bytes", 1_000)],
    )
    .await
    .unwrap();
    let long = "x".repeat(1_000);
    refused(
        a.put(put("v", &long)).await,
        Code::InvalidArgument,
        TOO_LARGE,
    );
    b.put(put("v", &long)).await.unwrap();

    // Comparisons and the operations of nested transactions count.
    limit(&admin, "a", &[("txn-operations", 3)]).await.unwrap();
    let nested = |count: usize| {
        let reads = vec![get("1").op(); count];
        always(vec![txn(vec![], reads, vec![]).op()])
    };
    a.txn(nested(2)).await.unwrap();
    refused(
        a.txn(nested(3)).await,
        Code::InvalidArgument,
        TOO_MANY_OPERATIONS,
    );
    b.txn(nested(3)).await.unwrap();
}

#[tokio::test]
async fn leases_watches_streams_users_and_roles_are_limited() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let (a, b) = (create(&admin, "a").await, create(&admin, "b").await);
    let (a, b) = (a.raw(&server, "root").await, b.raw(&server, "root").await);
    let limits = [
        ("leases", 1),
        ("watches", 2),
        ("streams", 2),
        ("users", 2),
        ("roles", 2),
    ];
    limit(&admin, "a", &limits).await.unwrap();

    let grant = |id| LeaseGrantRequest { ttl: 600, id };
    a.grant(grant(1)).await.unwrap();
    refused(
        a.grant(grant(2)).await,
        Code::ResourceExhausted,
        TOO_MANY_REQUESTS,
    );
    b.grant(grant(1)).await.unwrap();
    b.grant(grant(2)).await.unwrap();

    a.user_add("alice", "a password of hers").await.unwrap();
    refused(
        a.user_add("bob", "a password of his").await,
        Code::ResourceExhausted,
        "etcdserver: too many users",
    );
    a.role_add("reader").await.unwrap();
    refused(
        a.role_add("writer").await,
        Code::ResourceExhausted,
        "etcdserver: too many roles",
    );
    // A deleted user makes room for another.
    a.user_delete("alice").await.unwrap();
    a.user_add("bob", "a password of his").await.unwrap();

    let (_first, _) = RawWatch::on(&a, watch_key("1")).await;
    let (mut second, _) = RawWatch::on(&a, watch_key("2")).await;
    let third = second.create(watch_key("3")).await;
    assert!(third.canceled, "{third:?}");
    assert_eq!(third.cancel_reason, "etcdserver: too many watches");
    let stream = RawWatch::open(&a).message().await;
    refused(stream, Code::ResourceExhausted, TOO_MANY_REQUESTS);
    let (mut other, _) = RawWatch::on(&b, watch_key("1")).await;
    for _ in 0..3 {
        assert!(!other.create(watch_key("1")).await.canceled);
    }
    drop(second);
    eventually(PATIENCE, "the end of the stream", async || {
        let mut watch = RawWatch::open(&a);
        watch.request(watch_key("3")).await;
        let response = watch.message().await.ok()??;
        (!response.canceled).then_some(())
    })
    .await;
}

#[tokio::test]
async fn connections_and_rates_are_limited() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let (owner, b) = (create(&admin, "a").await, create(&admin, "b").await);
    let (a, b) = (
        owner.raw(&server, "root").await,
        b.raw(&server, "root").await,
    );

    limit(&admin, "a", &[("connections", 1)]).await.unwrap();
    a.range(get("k")).await.unwrap();
    assert!(owner.is_unknown(&server).await.is_some(), "a second one");
    limit(&admin, "a", &[("connections", 2)]).await.unwrap();
    assert!(owner.is_unknown(&server).await.is_none());

    limit(&admin, "a", &[("requests-per-second", 5)])
        .await
        .unwrap();
    let mut served = 0;
    let refusal = loop {
        match a.range(get("k")).await {
            Ok(_) => served += 1,
            Err(status) => break status,
        }
        assert!(served < 1_000);
    };
    assert!(served >= 5, "{served}");
    refused::<()>(Err(refusal), Code::ResourceExhausted, TOO_MANY_REQUESTS);
    for _ in 0..100 {
        b.range(get("k")).await.unwrap();
    }
    eventually(PATIENCE, "the next second", async || {
        a.range(get("k")).await.ok()
    })
    .await;
}

/// Transactions that are sent at once do not exceed the limit together.
#[tokio::test]
async fn concurrent_txns_cannot_exceed_the_key_limit() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let a = create(&admin, "a").await.raw(&server, "root").await;
    limit(&admin, "a", &[("keys", 10)]).await.unwrap();
    let txns = (0..100).map(|n| {
        let puts = (0..5).map(|key| put(&format!("{n}/{key}"), "x").op());
        a.txn(always(puts.collect()))
    });
    let responses = futures::future::join_all(txns).await;
    assert!(responses.iter().any(Result::is_ok));
    let usage = get_tenant(&admin, "a").await.unwrap().usage.unwrap();
    assert!((5..=10).contains(&usage.keys), "{usage:?}");
}

/// Streams would otherwise be a way around the limit.
#[tokio::test]
async fn requests_of_streams_count_for_the_rate() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let a = create(&admin, "a").await.raw(&server, "root").await;
    let grant = LeaseGrantRequest { ttl: 600, id: 1 };
    a.grant(grant).await.unwrap();
    let (mut watch, _) = RawWatch::on(&a, watch_key("k")).await;
    limit(&admin, "a", &[("requests-per-second", 5)])
        .await
        .unwrap();
    let mut renewed = 0;
    while a.keep_alive(1).await.is_ok() {
        renewed += 1;
        assert!(renewed < 1_000);
    }
    let mut created = 0;
    while !watch.create(watch_key("k")).await.canceled {
        created += 1;
        assert!(created < 1_000);
    }
}

/// The tenant `default` cannot get a limit that would refuse the request to remove that limit.
#[tokio::test]
async fn no_limit_locks_out_the_administrators() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    for name in [
        "request-bytes",
        "requests-per-second",
        "connections",
        "streams",
    ] {
        refused(
            limit(&admin, "default", &[(name, 0)]).await,
            Code::FailedPrecondition,
            "etcdserver: this cannot be changed for tenant default",
        );
    }
    limit(&admin, "default", &[("keys", 0), ("value-bytes", 0)])
        .await
        .unwrap();
    refused(
        admin.put(put("k", "")).await,
        Code::ResourceExhausted,
        NO_SPACE,
    );
    limit(&admin, "default", &[("keys", 1)]).await.unwrap();
    admin.put(put("k", "")).await.unwrap();
}

/// Default limits apply to all tenants without limits of their own, except `default`.
#[tokio::test]
async fn default_limits_are_inherited() {
    let site = Site::new();
    let mut server = site.strict(&[]);
    let admin = server.root().await;
    let a = create(&admin, "a").await;
    let changed = limit(&admin, "default-limits", &[("keys", 1)]).await;
    assert_eq!(changed.unwrap().limits["keys"], 1);
    let b = create(&admin, "b").await;
    limit(&admin, "b", &[("keys", 2)]).await.unwrap();
    server.server.kill();
    server.server.restart();

    let admin = server.root().await;
    let (a, b) = (a.raw(&server, "root").await, b.raw(&server, "root").await);
    assert_eq!(
        get_tenant(&admin, "default-limits").await.unwrap().limits["keys"],
        1
    );
    for raw in [&a, &b, &admin] {
        raw.put(put("1", "x")).await.unwrap();
    }
    refused(
        a.put(put("2", "x")).await,
        Code::ResourceExhausted,
        NO_SPACE,
    );
    b.put(put("2", "x")).await.unwrap();
    refused(
        b.put(put("3", "x")).await,
        Code::ResourceExhausted,
        NO_SPACE,
    );
    admin.put(put("2", "x")).await.unwrap();
    let request = pb::TenantUpdateRequest {
        name: "default-limits".to_owned(),
        reset_limits: vec!["keys".to_owned()],
        ..pb::TenantUpdateRequest::default()
    };
    tenants(&admin).tenant_update(request).await.unwrap();
    a.put(put("2", "x")).await.unwrap();
    // The name `default-limits` is reserved.
    let taken = super::create_request("default-limits", &super::Owner::new().ca);
    let taken = tenants(&admin).tenant_create(taken).await;
    refused(
        taken,
        Code::AlreadyExists,
        "etcdserver: tenant already exists",
    );
}
