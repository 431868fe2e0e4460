//! The indexes of idle tenants leave the memory, and no client notices.

use super::{create, get_tenant};
use futures::future::join_all;
use holdfast_harness::{
    PATIENCE, Raw, RawWatch, eventually,
    security::{Site, TlsServer, sample},
    watch_key,
    wire::{IntoOp, always, everything, get, put, put_leased, values},
};
use holdfast_proto::etcdserverpb as pb;

/// A quarter of the smallest memory budget.
const INDEX_BYTES_MAX: f64 = (4 << 20) as f64;
/// Each index takes 330 kB, so that twelve fit.
const TENANTS: usize = 15;
const LONG_KEYS: i64 = 300;

async fn fill(raw: &Raw) {
    raw.grant(pb::LeaseGrantRequest { id: 1, ttl: 600 })
        .await
        .unwrap();
    raw.put(put("k", "old")).await.unwrap();
    raw.put(put_leased("k", "new", 1)).await.unwrap();
    for first in (0..LONG_KEYS).step_by(100) {
        let puts = (first..first + 100).map(|n| put(&format!("{n:01000}"), "").op());
        raw.txn(always(puts.collect())).await.unwrap();
    }
}

async fn metric(site: &Site, server: &TlsServer<'_>, name: &str) -> f64 {
    let page = server.page(Some(&site.client("root")), "/metrics").await;
    sample(page.unwrap().body(), &format!("holdfast_index_{name}")).unwrap()
}

#[tokio::test]
async fn idle_tenants_are_unloaded_and_respond_as_before() {
    let site = Site::new();
    let mut server = site.strict(&["--memory-budget-bytes=16777216"]);
    let admin = server.root().await;
    let watched = create(&admin, "watched").await.raw(&server, "root").await;
    fill(&watched).await;
    let watch = RawWatch::on(&watched, watch_key("k")).await;
    let mut owners = Vec::new();
    for n in 1..TENANTS {
        let owner = create(&admin, &format!("t{n}")).await;
        fill(&owner.raw(&server, "root").await).await;
        owners.push(owner);
    }
    // Empty tenants stay loaded. Five of them, with `default`, raise the expected number of loaded
    // tenants above that of any measurement from before the last write.
    for n in 0..4 {
        create(&admin, &format!("empty{n}")).await;
    }
    let fits = async || {
        let loaded = metric(&site, &server, "loaded_tenants").await;
        let bytes = metric(&site, &server, "bytes").await;
        (loaded == 12.0 + 5.0 && bytes <= INDEX_BYTES_MAX).then_some(())
    };
    eventually(PATIENCE, "the indexes fit", fits).await;

    // None of this loads an index.
    let idle = owners[0].raw(&server, "root").await;
    let usage = get_tenant(&admin, "t1").await.unwrap().usage.unwrap();
    assert_eq!(usage.keys, LONG_KEYS + 1);
    assert_eq!(idle.keep_alive(1).await.unwrap(), 600);
    let hash = watched.hash_kv(0).await.unwrap().hash;
    assert_eq!(idle.hash_kv(0).await.unwrap().hash, hash);
    let expected = watched.range(everything()).await.unwrap().kvs;
    assert_eq!(metric(&site, &server, "loads_total").await, 0.0);

    // Concurrent reads load the index once.
    for read in join_all((0..8).map(|_| idle.range(everything()))).await {
        assert!(read.unwrap().kvs == expected);
    }
    assert_eq!(metric(&site, &server, "loads_total").await, 1.0);

    // After a restart, the last tenants stay unloaded until they are used. One of them gets a lease
    // of Alice, for the check at the end.
    let owner = &owners[owners.len() - 2];
    let root = owner.raw(&server, "root").await;
    root.user_add_without_password("alice").await.unwrap();
    let alice = owner.raw(&server, "alice").await;
    let grant = pb::LeaseGrantRequest { id: 2, ttl: 600 };
    alice.grant(grant).await.unwrap();
    root.put(put_leased("k", "alice's", 2)).await.unwrap();
    drop(watch);
    server.server.terminate();
    server.server.restart();
    let is_loaded = async || {
        let page = server
            .page(Some(&site.client("root")), "/metrics")
            .await
            .unwrap();
        let loading = sample(page.body(), "holdfast_apply_backlog_tenants")?;
        (loading == 0.0 && metric(&site, &server, "bytes").await <= INDEX_BYTES_MAX).then_some(())
    };
    eventually(PATIENCE, "the indexes fit after the start", is_loaded).await;
    let last = owners.last().unwrap().raw(&server, "root").await;
    last.revoke(1).await.unwrap();
    assert_eq!(last.range(everything()).await.unwrap().count, LONG_KEYS);
    let old = last
        .range(pb::RangeRequest {
            revision: 2,
            ..get("k")
        })
        .await;
    assert_eq!(values(&old.unwrap()), ["old"]);
    assert_eq!(metric(&site, &server, "loads_total").await, 1.0);

    // As on a follower, an entry needs the index before any request does.
    let root = owner.raw(&server, "root").await;
    root.user_delete("alice").await.unwrap();
    let ended = async || (root.leases().await.unwrap() == [1]).then_some(());
    eventually(PATIENCE, "the lease ends", ended).await;
    assert_eq!(metric(&site, &server, "loads_total").await, 2.0);
    assert_eq!(root.range(get("k")).await.unwrap().count, 0);
}
