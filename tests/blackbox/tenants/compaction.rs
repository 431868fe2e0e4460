//! Tenants take turns when compacted rows are removed, and each has its own automatic compaction.

use super::{create, get_tenant, limits::limit, tenants};
use holdfast_harness::{
    PATIENCE, Raw, eventually,
    security::Site,
    soon,
    wire::{IntoOp, always, get, put},
};
use holdfast_proto::{
    admin::TenantDeleteRequest,
    etcdserverpb::{CompactionRequest, RangeRequest},
};

async fn compact_physically(raw: &Raw) {
    let request = CompactionRequest {
        revision: raw.revision().await,
        physical: true,
    };
    soon("a physical compaction", raw.compaction(request))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_compaction_waits_neither_for_another_tenants_nor_for_a_purge() {
    let site = Site::new();
    let server = site.strict(&[
        "--compaction-batch-limit=1",
        "--compaction-sleep-interval=100ms",
    ]);
    let admin = server.root().await;
    // With these flags, removing the rows of either tenant takes about a minute.
    for name in ["compacted", "deleted"] {
        let root = create(&admin, name).await.raw(&server, "root").await;
        for _ in 0..6 {
            let puts = (0..120).map(|key| put(&key.to_string(), "v").op());
            root.txn(always(puts.collect())).await.unwrap();
        }
        root.compact(root.revision().await).await.unwrap();
    }
    let delete = TenantDeleteRequest {
        name: "deleted".to_owned(),
        force: true,
        grace_seconds: Some(0),
    };
    tenants(&admin).tenant_delete(delete).await.unwrap();
    for _ in 0..4 {
        admin.put(put("k", "v")).await.unwrap();
        compact_physically(&admin).await;
    }
}

#[tokio::test]
async fn a_batch_of_large_rows_ends_early() {
    let site = Site::new();
    let server = site.strict(&["--unsafe-no-fsync"]);
    let root = server.root().await;
    let value = "v".repeat(1 << 20);
    for _ in 0..12 {
        root.put(put("k", &value)).await.unwrap();
    }
    compact_physically(&root).await;
    let line = server
        .server
        .log()
        .wait_after(0, "finished scheduled compaction", PATIENCE)
        .unwrap();
    assert!(
        line.contains(r#""rows":11"#) && line.contains(r#""batches":2"#),
        "{line}"
    );
}

#[tokio::test]
async fn a_tenants_own_retention_precedes_the_default_and_the_flags() {
    const LIMIT: &str = "auto-compaction-seconds";
    let site = Site::new();
    let server = site.strict(&["--auto-compaction-retention=1s"]);
    let admin = server.root().await;
    limit(&admin, "default-limits", &[(LIMIT, 0)])
        .await
        .unwrap();
    let never = create(&admin, "never").await.raw(&server, "root").await;
    let short = create(&admin, "short").await.raw(&server, "root").await;
    limit(&admin, "short", &[(LIMIT, 2)]).await.unwrap();
    assert_eq!(get_tenant(&admin, "short").await.unwrap().limits[LIMIT], 2);
    for raw in [&never, &short, &admin] {
        raw.put(put("k", "old")).await.unwrap();
        raw.put(put("k", "new")).await.unwrap();
    }
    let old = || RangeRequest {
        revision: 2,
        ..get("k")
    };
    for raw in [&short, &admin] {
        let refused = async || raw.range(old()).await.err();
        let refusal = eventually(PATIENCE, "the tenant is compacted", refused).await;
        assert!(refusal.message().contains("compacted"), "{refusal}");
    }
    never.range(old()).await.unwrap();
}
