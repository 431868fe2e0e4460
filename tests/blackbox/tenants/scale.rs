//! Many tenants, and large ones. `HOLDFAST_FULL=1` creates 10,000, and one with 1,000,000 keys.

use super::{Owner, create, get_tenant, tenants};
use futures::future::join_all;
use holdfast_harness::{
    PATIENCE, Raw, cpu_time, full_size, put_delay, rss_bytes,
    security::{Site, TlsServer},
    wire::{IntoOp, always, get, put},
};
use holdfast_proto::admin as pb;
use std::time::Duration;

const KEYS: usize = 100;
/// Connections at a time.
const TOGETHER: usize = 8;

/// Creates a tenant and writes its keys.
async fn fill(server: &TlsServer<'_>, admin: &Raw, name: &str) -> Owner {
    let owner = create(admin, name).await;
    let raw = owner.raw(server, "root").await;
    let puts = (0..KEYS).map(|n| put(&format!("/registry/pods/{n}"), &"x".repeat(100)).op());
    raw.txn(always(puts.collect())).await.unwrap();
    owner
}

/// The server's CPU time for 50 connections with one request each.
async fn connect(server: &TlsServer<'_>, owner: &Owner) -> Duration {
    let shown = owner.client("root");
    let before = cpu_time(server.server.pid());
    for _ in 0..50 {
        server.raw(&shown).await.range(get("k")).await.unwrap();
    }
    cpu_time(server.server.pid()) - before
}

#[tokio::test]
async fn many_tenants_cost_little() {
    let count = if full_size() { 10_000 } else { 200 };
    let site = Site::new();
    let mut server = site.strict(&[]);
    let admin = server.root().await;
    let first = fill(&server, &admin, "first").await;
    let alone = connect(&server, &first).await;
    for from in (0..count).step_by(TOGETHER) {
        let names = (from..count.min(from + TOGETHER)).map(|n| format!("tenant-{n}"));
        let filled = names.map(|name| {
            let (server, admin) = (&server, &admin);
            async move { fill(server, admin, &name).await }
        });
        join_all(filled).await;
    }
    let among_many = connect(&server, &first).await;
    let before = rss_bytes(server.server.pid());
    server.server.terminate();
    server.server.restart();
    let restarted = cpu_time(server.server.pid());
    let rss = rss_bytes(server.server.pid());
    eprintln!(
        "{count} tenants: ready after {restarted:?} of CPU time, {} MB, {} MB after the restart, connected in {among_many:?}, with one tenant in {alone:?}",
        before >> 20,
        rss >> 20
    );
    let last = get_tenant(&server.root().await, &format!("tenant-{}", count - 1)).await;
    assert_eq!(last.unwrap().usage.unwrap().keys, KEYS as i64);
    first
        .raw(&server, "root")
        .await
        .range(get("k"))
        .await
        .unwrap();
    assert!(restarted < Duration::from_secs(10), "{restarted:?}");
    assert!(rss.max(before) < 1 << 30, "{before} {rss}");
    assert!(
        among_many < alone * 3 + Duration::from_millis(50),
        "{among_many:?} instead of {alone:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_deletion_of_a_large_tenant_delays_no_other_tenant() {
    const KEYS_OF_TXN: usize = 100;
    let keys = if full_size() { 1_000_000 } else { 20_000 };
    let site = Site::new();
    let server = site.strict(&["--unsafe-no-fsync"]);
    let admin = server.root().await;
    let large = create(&admin, "large").await.raw(&server, "root").await;
    let other = create(&admin, "other").await.raw(&server, "root").await;
    let from: Vec<usize> = (0..keys).step_by(KEYS_OF_TXN).collect();
    for some in from.chunks(TOGETHER) {
        let written = some.iter().map(|from| {
            let keys = *from..*from + KEYS_OF_TXN;
            let puts = keys.map(|n| put(&format!("/registry/pods/{n}"), &"x".repeat(100)).op());
            large.txn(always(puts.collect()))
        });
        for written in join_all(written).await {
            written.unwrap();
        }
    }
    let delete = pb::TenantDeleteRequest {
        name: "large".to_owned(),
        force: true,
        grace_seconds: Some(0),
    };
    let log = server.server.log().clone();
    let removed = async {
        tenants(&admin).tenant_delete(delete).await.unwrap();
        let removed = "erased a removed tenant";
        let logged = tokio::task::spawn_blocking(move || log.wait_after(0, removed, 9 * PATIENCE));
        assert!(logged.await.unwrap().is_some());
    };
    let ((), delay) = put_delay(server.server.pid(), &other, removed).await;
    assert!(delay < Duration::from_millis(500), "{delay:?}");
}
