//! A flood of audit records must not rotate away another tenant's changes of access.

use super::{create, metrics::records};
use holdfast_harness::{
    PATIENCE, denied, eventually, fails,
    security::{AuditFile, Site},
    wire::{IntoOp, always, get, put},
};
use holdfast_proto::admin::TenantAuditRequest;
use std::fs;
use tonic::Code;

const RULES: &str = "rules: [{rpc: KV/Put, level: keys, delivery: strict}, {level: keys}]";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn floods_rotate_no_change_of_access_of_another_tenant_away() {
    const ROUNDS: usize = 12;
    let site = Site::new();
    let file = AuditFile(site.path("audit.log"));
    fs::write(site.path("rules.yaml"), RULES).unwrap();
    let mut server = site.strict(&[
        &file.flag(),
        &format!("--audit-rules-file={}", site.path("rules.yaml").display()),
        "--audit-file-max-bytes=1048576",
        "--audit-file-max-count=1",
        "--unsafe-no-fsync",
    ]);
    let root = server.root().await;
    let hostile = create(&root, "hostile").await.raw(&server, "root").await;
    root.user_add_without_password("mallory").await.unwrap();
    let mallory = server.raw(&site.client("mallory")).await;
    for round in 0..ROUNDS {
        // Mallory and the hostile tenant flood the log with long records.
        for step in 0..16 {
            let key = format!("{round}-{step}{}", "\"".repeat(1_000));
            denied(
                mallory
                    .txn(always(
                        (0..10).map(|n| get(&format!("{n}{key}")).op()).collect(),
                    ))
                    .await,
            );
            denied(mallory.role_delete(&key).await);
            hostile.put(put(&key, "v")).await.unwrap();
            hostile
                .role_revoke("none", &key, &format!("{key}z"))
                .await
                .unwrap_err();
        }
        // The records of this call must survive.
        root.role_add(&format!("role-{round}")).await.unwrap();
    }
    eventually(
        PATIENCE,
        "the begin and end of each role change, once",
        async || {
            let rpc = Some("Auth/RoleAdd".to_owned());
            let request = TenantAuditRequest {
                rpc,
                ..TenantAuditRequest::default()
            };
            (records(&root, request).await.unwrap().len() == 2 * ROUNDS).then_some(())
        },
    )
    .await;
    drop((root, hostile, mallory));
    tokio::task::block_in_place(|| server.server.terminate());

    let verdict = file.verify(&["--closed"]);
    assert!(verdict.is_proven, "{verdict:?}");
    // The main log has lost its first records, and the retained log lacks a part of the flood.
    assert!(!verdict.report["first"].as_str().unwrap().starts_with("0:"));
    let retained = |name| AuditFile(site.path(&format!("audit.log.retained/{name}.log")));
    let lines = retained("administration").lines();
    assert!(lines.iter().any(|line| line["type"] == "lost"), "no flood");
    // The retained logs of format level 2 are verified too, and none can replace another.
    fs::copy(retained("administration").0, retained("denied").0).unwrap();
    assert!(!file.verify(&["--closed"]).is_proven);
}

#[tokio::test]
async fn equal_records_are_folded_and_counted() {
    const CALLS: u64 = 200;
    let site = Site::new();
    let file = AuditFile(site.path("audit.log"));
    let server = site.strict(&[&file.flag()]);
    let nobody = server.raw(&site.nobody()).await;
    let root = server.root().await;
    for (raw, class) in [(nobody, "denied"), (root, "ok")] {
        for _ in 0..CALLS {
            assert_eq!(raw.range(get("k")).await.is_ok(), class == "ok");
        }
        let lines = eventually(PATIENCE, "all calls", async || {
            let mut lines = file.records();
            lines.retain(|line| line["rpc"] == "KV/Range" && line["class"] == class);
            let counts = lines.iter().map(|line| line["count"].as_u64().unwrap_or(1));
            (counts.sum::<u64>() == CALLS).then_some(lines.len())
        })
        .await;
        assert!(lines < 50, "{lines} lines of class {class}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_of_default_cannot_use_up_the_share_of_the_platform() {
    const PASSWORD: &str = "a password that is long enough";
    let site = Site::new();
    let file = AuditFile(site.path("audit.log"));
    let server = site.strict(&[&file.flag(), "--audit-file-max-bytes=1048576"]);
    let root = server.root().await;
    root.user_add("mallory", PASSWORD).await.unwrap();
    let nobody = server.raw(&site.nobody()).await;
    let mallory = nobody.login("mallory", PASSWORD).await.unwrap();
    let retained = AuditFile(site.path("audit.log.retained/administration.log"));
    let has_line = |field: &str, value: &str| retained.lines().iter().any(|it| it[field] == value);
    // Any user may change its own password. These changes fail at once, because it is too short.
    for _ in 0..1_000 {
        fails(
            mallory.change_password("mallory", "x").await,
            Code::InvalidArgument,
        );
    }
    create(&root, "victim").await;
    let is_retained = async || has_line("rpc", "Tenants/TenantCreate").then_some(());
    eventually(PATIENCE, "the copy of the platform's record", is_retained).await;
    assert!(
        has_line("type", "lost"),
        "the share of default is not used up"
    );
}
