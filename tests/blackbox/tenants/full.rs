//! A tenant that fills a limit is reported in time, and deleting and compacting frees it.

use super::limits::{NO_SPACE, limit};
use super::{create, tenants};
use crate::data::ctl;
use holdfast_harness::{
    PATIENCE, Raw,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, refused,
    security::{Site, sample},
    wire::{del_range, put},
};
use holdfast_proto::admin::TenantDeleteRequest;
use holdfast_proto::etcdserverpb::LeaseGrantRequest;
use tonic::Code;

const SIZE: &str = "etcd_mvcc_db_total_size_in_bytes";
const QUOTA: &str = "etcd_server_quota_backend_bytes";

/// Puts keys of 100 bytes without values until one is refused, and returns their number.
async fn fill(root: &Raw, prefix: char) -> usize {
    let mut count = 0;
    loop {
        match root.put(put(&format!("{prefix}{count:099}"), "")).await {
            Ok(_) => count += 1,
            error => {
                refused(error, Code::ResourceExhausted, NO_SPACE);
                return count;
            }
        }
    }
}

#[tokio::test]
async fn a_full_tenant_takes_as_many_new_keys_after_one_delete_and_one_compaction() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    for name in ["total-key-bytes", "bytes"] {
        let root = create(&admin, name).await.raw(&server, "root").await;
        limit(&admin, name, &[(name, 5_000)]).await.unwrap();
        let count = fill(&root, 'a').await;
        root.delete(del_range("a", "b")).await.unwrap();
        root.compact(root.revision().await).await.unwrap();
        let has_no_alarm = async || root.status().await.unwrap().errors.is_empty().then_some(());
        eventually(3 * PATIENCE, "the alarm ends", has_no_alarm).await;
        let is_empty = async || (root.status().await.unwrap().db_size < 100).then_some(());
        eventually(PATIENCE, "the tenant is reported as empty", is_empty).await;
        assert_eq!(fill(&root, 'b').await, count, "{name}");
    }
}

#[tokio::test]
async fn etcds_gauges_describe_the_fullest_tenant_that_the_reader_may_see() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let (full, large) = (create(&admin, "full").await, create(&admin, "large").await);
    limit(&admin, "full", &[("bytes", 10_000)]).await.unwrap();
    fill(&full.raw(&server, "root").await, 'a').await;
    let root = large.raw(&server, "root").await;
    root.put(put("k", &"x".repeat(50_000))).await.unwrap();
    server.add_user(&admin, "alice", "k", "").await;

    let gauges = |page: &str| [SIZE, QUOTA].map(|name| sample(page, name).unwrap() as u64);
    let [size, quota] = gauges(&server.metrics().await);
    assert_eq!(quota, 10_000);
    // kube-prometheus' alert etcdDatabaseQuotaLowSpace has this condition.
    assert!(size * 100 / quota > 95, "{size}");
    for (reader, sizes) in [
        (site.client("alice"), 0..1),
        (large.client("root"), 50_000..51_000),
    ] {
        let page = server.page(Some(&reader), "/metrics").await.unwrap();
        let [size, quota] = gauges(page.body());
        assert!(
            sizes.contains(&size) && quota == 2 << 30,
            "{size} of {quota}"
        );
    }

    let delete = TenantDeleteRequest {
        name: "full".to_owned(),
        force: true,
        grace_seconds: Some(3_600),
    };
    tenants(&admin).tenant_delete(delete).await.unwrap();
    let [size, _] = gauges(&server.metrics().await);
    assert!(size > 50_000, "{size}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_warns_the_tenant_and_the_platform_before_a_limit_is_reached() {
    holdfast_harness::holdfast_only!();
    let cluster = Cluster::start(1, ClusterOptions::new());
    let (admin, root) = (cluster.admin(0), cluster.raw(0));
    for id in 1..=20 {
        root.put(put(&format!("{id:0100}"), "")).await.unwrap();
        root.grant(LeaseGrantRequest { id, ttl: 900 })
            .await
            .unwrap();
    }
    let folder = tempfile::tempdir().unwrap();
    let status = |tenant| {
        let mut command = ctl(folder.path(), "status -w json");
        command.arg(format!("--endpoints={}", cluster.member(0).endpoint()));
        command.args(cluster.certificates().client_flags(tenant, "root"));
        let output = command.output().unwrap();
        (
            output.status.code(),
            String::from_utf8(output.stdout).unwrap(),
        )
    };
    for (name, value) in [("keys", 22), ("total-key-bytes", 2_200), ("leases", 24)] {
        let warning = format!("The limit {name} is nearly used in tenant inside.");
        assert!(!status(Tenant::Default).1.contains(&warning));
        limit(&admin, "inside", &[(name, value)]).await.unwrap();
        for tenant in [Tenant::Default, Tenant::Inside] {
            let (code, text) = status(tenant);
            assert!(
                code == Some(8) && text.contains(&warning),
                "{code:?}: {text}"
            );
        }
        assert!(!status(Tenant::Neighbour).1.contains("nearly used"));
    }
}
