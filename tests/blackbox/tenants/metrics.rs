//! Who sees which metrics and audit records of tenants.

use super::{create, tenants};
use holdfast_harness::{
    PATIENCE, Raw, denied, eventually,
    security::{Site, sample},
    wire::put,
};
use holdfast_proto::admin::TenantAuditRequest;
use serde_json::Value;
use tonic::Status;

#[tokio::test]
async fn a_tenant_sees_its_own_metrics_and_nobody_elses() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let (a, b) = (create(&admin, "a").await, create(&admin, "b").await);
    let a_root = a.raw(&server, "root").await;
    for n in 0..3 {
        a_root.put(put(&n.to_string(), "x")).await.unwrap();
    }
    b.raw(&server, "root")
        .await
        .put(put("k", "x"))
        .await
        .unwrap();
    server.add_user(&admin, "alice", "k", "").await;

    let requests =
        |tenant: &str| format!("holdfast_tenant_requests_total{{code=\"OK\",tenant=\"{tenant}\"}}");
    let page = async |shown| server.page(Some(&shown), "/metrics").await.unwrap();
    let own = page(a.client("root")).await;
    assert_eq!(own.status, 200);
    assert_eq!(sample(own.body(), &requests("a")), Some(3.0));
    assert_eq!(
        sample(own.body(), "etcd_debugging_mvcc_keys_total"),
        Some(3.0)
    );
    assert!(!own.body().contains("tenant=\"b\""));
    assert!(!own.body().contains("process_"), "{}", own.body());
    assert_eq!(page(a.client("nobody")).await.status, 401);

    // An administrator of the platform sees all, other users of `default` only their own.
    let all = page(site.client("root")).await;
    assert_eq!(sample(all.body(), &requests("b")), Some(1.0));
    let keys = "holdfast_tenant_keys{tenant=\"a\"}";
    assert_eq!(sample(all.body(), keys), Some(3.0));
    let some = page(site.client("alice")).await;
    assert_eq!(some.status, 200);
    assert!(!some.body().contains("holdfast_tenant_"));
    assert_eq!(sample(&server.metrics().await, keys), Some(3.0));
}

#[tokio::test]
async fn a_tenant_without_clients_has_its_series() {
    let site = Site::new();
    let server = site.strict(&[]);
    create(&server.root().await, "idle").await;
    let series = "holdfast_tenant_no_space{tenant=\"idle\"}";
    assert_eq!(sample(&server.metrics().await, series), Some(0.0));
}

/// Runs an audit search, and collects the records of all its pages.
pub(super) async fn records(raw: &Raw, request: TenantAuditRequest) -> Result<Vec<Value>, Status> {
    let mut pages = tenants(raw).tenant_audit(request).await?.into_inner();
    let mut records = Vec::new();
    while let Some(page) = pages.message().await? {
        let parsed = page.records.iter().map(|line| serde_json::from_str(line));
        records.extend(parsed.map(|record: Result<Value, _>| record.unwrap()));
    }
    Ok(records)
}

#[tokio::test]
async fn a_tenants_root_reads_its_own_audit_records() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let (a, b) = (create(&admin, "a").await, create(&admin, "b").await);
    let (a_root, b_root) = (a.raw(&server, "root").await, b.raw(&server, "root").await);
    a_root.user_add_without_password("alice").await.unwrap();
    b_root.user_add_without_password("bob").await.unwrap();
    let all = TenantAuditRequest::default;
    let users = || TenantAuditRequest {
        rpc: Some("Auth/UserAdd".to_owned()),
        ..all()
    };
    // Records are written in the background.
    let added = eventually(PATIENCE, "the record", async || {
        let found = records(&a_root, users()).await.unwrap();
        (!found.is_empty()).then_some(found)
    })
    .await;
    assert!(
        added.iter().all(|record| record["object"] == "alice"),
        "{added:?}"
    );
    let own = records(&a_root, all()).await.unwrap();
    assert!(own.iter().all(|record| record["tenant"] == "a"), "{own:?}");
    let later = TenantAuditRequest {
        since: "9999".to_owned(),
        ..all()
    };
    assert!(records(&a_root, later).await.unwrap().is_empty());
    denied(records(&a.raw(&server, "alice").await, all()).await);

    // A reader that has stopped does not block others.
    let mut held = tenants(&a_root).tenant_audit(all()).await.unwrap();
    assert!(!records(&a_root, all()).await.unwrap().is_empty());
    while let Ok(Some(_)) = held.get_mut().message().await {}

    // A later tenant with the same name does not see these records.
    let delete = holdfast_proto::admin::TenantDeleteRequest {
        name: "a".to_owned(),
        force: true,
        grace_seconds: Some(0),
    };
    tenants(&admin).tenant_delete(delete).await.unwrap();
    let again = eventually(PATIENCE, "the name", async || {
        let owner = super::Owner::new();
        let created = super::create_with(&admin, "a", &owner.ca).await;
        created.ok().map(|_| owner)
    })
    .await;
    let again = again.raw(&server, "root").await;
    assert!(records(&again, users()).await.unwrap().is_empty());
}
