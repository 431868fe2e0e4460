//! Many tenants, and large ones. `HOLDFAST_FULL=1` creates 10,000, and one with 1,000,000 keys.

use super::{Owner, create, creation, look, tenants};
use futures::future::join_all;
use holdfast_certs::testing::TestLeaf;
use holdfast_proto::admin as pb;
use holdfast_tests::{
    PATIENCE, Raw, full_size, rss_bytes,
    security::{Secured, Site},
    wire::{IntoOp, always, get, put},
};
use std::time::{Duration, Instant};

const KEYS: usize = 100;
/// Connections at a time.
const TOGETHER: usize = 8;

/// Creates a tenant and writes its keys. Returns how long the creation took.
async fn fill(server: &Secured<'_>, admin: &Raw, name: &str) -> (Owner, Duration) {
    let owner = Owner::new();
    let begun = Instant::now();
    let created = tenants(admin)
        .tenant_create(creation(name, &owner.ca))
        .await;
    created.unwrap();
    let took = begun.elapsed();
    let raw = owner.raw(server, "root").await;
    let puts = (0..KEYS).map(|n| put(&format!("/registry/pods/{n}"), &"x".repeat(100)).op());
    raw.txn(always(puts.collect())).await.unwrap();
    (owner, took)
}

/// The median time from the first byte of a connection to its first answer.
async fn connect(server: &Secured<'_>, owner: &Owner) -> Duration {
    let mut times = Vec::new();
    let shown = owner.ca.issue(&TestLeaf::client("root")).unwrap();
    for _ in 0..21 {
        let begun = Instant::now();
        server.raw(&shown).await.range(get("k")).await.unwrap();
        times.push(begun.elapsed());
    }
    // The fastest, which depends least on what else the machine does.
    times.into_iter().min().unwrap()
}

#[tokio::test]
async fn many_tenants_cost_little() {
    let count = if full_size() { 10_000 } else { 200 };
    let site = Site::new();
    let mut server = site.strict(&[]);
    let admin = server.root().await;
    let (first, _) = fill(&server, &admin, "first").await;
    let alone = connect(&server, &first).await;
    let mut created = Vec::new();
    for from in (0..count).step_by(TOGETHER) {
        let names = (from..count.min(from + TOGETHER)).map(|n| format!("tenant-{n}"));
        let filled = names.map(|name| {
            let (server, admin) = (&server, &admin);
            async move { fill(server, admin, &name).await.1 }
        });
        created.extend(join_all(filled).await);
    }
    created.sort_unstable();
    let p99 = created[created.len() * 99 / 100];
    // Above, a creation also waits for the test's own work on certificates, and for seven writers.
    let mut single = Vec::new();
    for n in 0..count / 20 {
        single.push(fill(&server, &admin, &format!("single-{n}")).await.1);
    }
    single.sort_unstable();
    let single = single[single.len() * 99 / 100];
    let among_many = connect(&server, &first).await;
    let before = rss_bytes(server.server.pid());
    server.server.terminate();
    let begun = Instant::now();
    server.server.restart();
    let restarted = begun.elapsed();
    let rss = rss_bytes(server.server.pid());
    eprintln!(
        "{count} tenants: created in {single:?} (p99; {p99:?} with {TOGETHER} at a time), ready after {restarted:?}, {} MB, {} MB after the restart, connected in {among_many:?}, with one tenant in {alone:?}",
        before >> 20,
        rss >> 20
    );
    let last = look(&server.root().await, &format!("tenant-{}", count - 1)).await;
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
        among_many < alone * 3,
        "{among_many:?} instead of {alone:?}"
    );
}

/// The 99th percentile of the time of a put, while `until` is pending.
async fn p99_of_puts(raw: &Raw, until: impl Future<Output = ()>) -> Duration {
    let mut times = Vec::new();
    tokio::pin!(until);
    loop {
        let begun = Instant::now();
        tokio::select! {
            put = raw.put(put("k", "v")) => {
                put.unwrap();
                times.push(begun.elapsed());
            }
            () = &mut until => break,
        }
    }
    times.sort_unstable();
    times[times.len() * 99 / 100]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_deletion_of_a_large_tenant_delays_nobody() {
    const KEYS_OF_TXN: usize = 100;
    let keys = if full_size() { 1_000_000 } else { 20_000 };
    let site = Site::new();
    let server = site.strict(&[]);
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
    // The disk's own stalls decide the percentile, so it needs a period like that of the deletion.
    let calm_for = Duration::from_secs(if full_size() { 25 } else { 1 });
    let before = p99_of_puts(&other, tokio::time::sleep(calm_for)).await;
    let delete = pb::TenantDeleteRequest {
        name: "large".to_owned(),
        force: true,
        grace_seconds: Some(0),
    };
    let log = server.server.log().clone();
    let removed = async {
        tenants(&admin).tenant_delete(delete).await.unwrap();
        let removed = "removed the data of deleted tenants";
        let said = tokio::task::spawn_blocking(move || log.wait_after(0, removed, 9 * PATIENCE));
        assert!(said.await.unwrap().is_some());
    };
    let busy = p99_of_puts(&other, removed).await;
    let after = p99_of_puts(&other, tokio::time::sleep(calm_for)).await;
    eprintln!(
        "{keys} keys: p99 of puts {busy:?} during the deletion, {before:?} before, {after:?} after"
    );
    assert!(busy < Duration::from_millis(500), "{busy:?}");
}
