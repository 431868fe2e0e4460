//! Keys are in memory, so their total length is limited, and nothing copies them all.

use super::create;
use super::limits::{NO_SPACE, limit};
use holdfast_harness::{
    PATIENCE, Server, eventually, peak_rss_bytes, refused, rss_bytes,
    security::Site,
    wire::{IntoOp, always, del_range, get, put},
};
use holdfast_proto::{
    LIMIT_HEADER,
    etcdserverpb::{DefragmentRequest, PutRequest},
};
use rand::RngExt;
use tonic::Code;

#[tokio::test]
async fn a_tenant_has_the_default_of_total_key_bytes_unless_it_has_its_own() {
    let site = Site::new();
    let server = site.strict(&["--total-key-bytes=5"]);
    let admin = server.root().await;
    let (a, b) = (create(&admin, "a").await, create(&admin, "b").await);
    let (a, b) = (a.raw(&server, "root").await, b.raw(&server, "root").await);
    limit(&admin, "b", &[("total-key-bytes", 6)]).await.unwrap();
    for raw in [&a, &b, &a] {
        raw.put(put("12345", "values do not count")).await.unwrap();
    }
    let nested = always(vec![always(vec![put("6", "v").op()]).op()]);
    b.txn(nested.clone()).await.unwrap();
    refused(a.txn(nested).await, Code::ResourceExhausted, NO_SPACE);
    let refusal = b.put(put("7", "v")).await.unwrap_err();
    let reason = refusal.metadata().get(LIMIT_HEADER).unwrap();
    assert!(reason.to_str().unwrap().contains("total-key-bytes=6"));
    assert!(a.status().await.unwrap().errors.is_empty());
}

#[tokio::test]
#[ignore = "slow: writes 500 MB"]
async fn deleting_and_loading_long_keys_does_not_copy_them_all() {
    const KEYS: u64 = 1_600;
    const KEY_BYTES: u64 = 64 << 10;
    holdfast_harness::holdfast_only!();
    let mut server = Server::start();
    let mut raw = server.raw().await;
    let empty = rss_bytes(server.pid());
    // Random bytes do not compress.
    let mut random = vec![0_u8; KEY_BYTES as usize - 8];
    rand::rng().fill(&mut random[..]);
    for first in (0..KEYS).step_by(8) {
        let puts = (first..first + 8).map(|number| PutRequest {
            key: [format!("k{number:07}").as_bytes(), &random]
                .concat()
                .into(),
            ..PutRequest::default()
        });
        raw.txn(always(puts.map(IntoOp::op).collect()))
            .await
            .unwrap();
    }
    // Defragment waits until the store has written all staged rows.
    raw.maintenance
        .defragment(DefragmentRequest {})
        .await
        .unwrap();
    let filled = peak_rss_bytes(server.pid());
    raw.delete(del_range("k", "l")).await.unwrap();
    raw.maintenance
        .defragment(DefragmentRequest {})
        .await
        .unwrap();
    let deleted = peak_rss_bytes(server.pid());
    server.terminate();
    server.restart();
    let raw = server.raw().await;
    let read = async || raw.range(get("k")).await.ok();
    eventually(4 * PATIENCE, "the index is loaded", read).await;
    let loaded = peak_rss_bytes(server.pid());

    let all = KEYS * KEY_BYTES;
    let mib = [empty, filled, deleted, loaded].map(|bytes| bytes >> 20);
    eprintln!("MiB when empty, and at most when filled, deleted and loaded: {mib:?}");
    assert!(deleted < filled + all);
    assert!(loaded < empty + 2 * all);
}
