//! The client certificates in use: `cert list`, and the warnings before their expiry.

use crate::damage::ctl;
use holdfast_doubles::TestLeaf;
use holdfast_harness::{
    PATIENCE, access,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, holdfast_only,
    security::{self, Dial},
    wire::get,
};
use holdfast_proto::admin::{
    HealthRequest, TenantCertificatesRequest, admin_client::AdminClient,
    tenants_client::TenantsClient,
};
use serde_json::Value;
use std::time::{Duration, SystemTime};
use tonic::Code;

const HOUR: Duration = Duration::from_secs(3600);
const SERIES: &str =
    r#"holdfast_health_problems{kind="client_certificate_expires",tenant="inside"} 1"#;

/// A client certificate that has been valid for `age`, and expires after `left`.
fn leaf(user: &str, age: Duration, left: Duration) -> TestLeaf {
    let now = SystemTime::now();
    TestLeaf {
        not_before: now - age,
        not_after: now + left,
        ..TestLeaf::client(user)
    }
}

fn http(cluster: &Cluster, tenant: Tenant, index: usize, user: &str) -> Dial {
    Dial::tls(
        cluster.member(index).port(),
        cluster.certificates().client(tenant, user, "http/1.1"),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expiring_certificate_on_one_member_is_shown_to_its_tenant_and_warns_the_platform() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady().idle_neighbour());
    cluster
        .raw(0)
        .user_add_without_password("apiserver")
        .await
        .unwrap();
    let old = leaf("apiserver", 8_760 * HOUR, HOUR);
    let serial = cluster.certificates().issue_inside("old", &old).serial_hex;
    let clients = [(2, "old"), (2, "apiserver"), (1, "apiserver")]
        .map(|(index, label)| cluster.raw_as(index, label));
    // An ordinary user sees no certificates.
    for client in &clients {
        let mut admin = AdminClient::new(client.carrier.clone());
        let health = admin.health(HealthRequest {}).await.unwrap().into_inner();
        assert_eq!(health.client_certificates, []);
    }

    // Exit code 8 is a warning. The platform learns the tenant, but only the tenant learns the
    // serial.
    let (code, text) = ctl(&cluster, Tenant::Default, "status");
    assert!(
        code == 8 && text.contains("needs renewal in tenant inside"),
        "{text}"
    );
    assert!(
        text.contains(", a client certificate of tenant inside"),
        "{text}"
    );
    let (code, text) = ctl(&cluster, Tenant::Inside, "status");
    assert!(
        code == 8
            && text.contains(&format!(
                "It is the certificate {serial} of user apiserver."
            )),
        "{text}"
    );
    for tenant in [Tenant::Default, Tenant::Inside, Tenant::Neighbour] {
        let page = security::get(&http(&cluster, tenant, 2, "root"), "/metrics")
            .await
            .unwrap();
        assert_eq!(page.body().contains(SERIES), tenant != Tenant::Neighbour);
        for line in ["status", "cert list"] {
            let (_, text) = ctl(&cluster, tenant, line);
            assert_eq!(text.contains(&serial), tenant == Tenant::Inside, "{text}");
        }
    }
    let (code, text) = ctl(&cluster, Tenant::Inside, "cert list apiserver -w json");
    assert_eq!(code, 0, "{text}");
    let list: Value = serde_json::from_str(&text).unwrap();
    let listed = list["certificates"].as_array().unwrap().iter();
    let listed = listed.map(|one| format!("{} {}", one["needs_renewal"], one["connections"]));
    assert_eq!(Vec::from_iter(listed), ["true 1", "false 2"]);

    // The attempts of a revoked certificate count for no tenant.
    let revoked = cluster
        .certificates()
        .issue_inside("revoked", &old)
        .serial_hex;
    cluster
        .raw(0)
        .revoke_credentials(vec![access::serial(&revoked)])
        .await
        .unwrap();
    cluster.raw_as(0, "revoked").who_am_i().await.unwrap_err();
    for tenant in [Tenant::Default, Tenant::Inside] {
        let (code, text) = ctl(&cluster, tenant, "cert list");
        assert!(code == 0 && !text.contains(&revoked), "{text}");
    }

    // Without one member, the list is incomplete, which is an error.
    cluster.terminate(1);
    let mut tenants = TenantsClient::new(cluster.raw(2).carrier);
    let whole = tokio::spawn(async move {
        tenants
            .tenant_certificates(TenantCertificatesRequest::default())
            .await
    });
    let (code, text) = ctl(&cluster, Tenant::Inside, "cert list");
    let missing = format!("\"{}\": it ", cluster.member(1).name());
    assert!(
        code == 1 && text.contains(&serial) && text.contains(&missing),
        "{text}"
    );
    assert_eq!(whole.await.unwrap().unwrap_err().code(), Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_connection_is_drained_and_only_a_client_without_a_renewal_causes_a_warning() {
    holdfast_only!();
    let cluster = Cluster::start(1, ClusterOptions::new().idle_neighbour());
    let metrics = async || cluster.page(0, "/metrics").await.unwrap().text;
    // This certificate needs renewal in its last 100 s, which begin in 5 s.
    let short = leaf("root", Duration::from_secs(395), Duration::from_secs(105));
    cluster.certificates().issue_inside("short", &short);
    let client = cluster.raw_as(0, "short");
    client.range(get("k")).await.unwrap();
    let drained = r#"holdfast_connections_drained_total{reason="certificate"} 1"#;
    eventually(PATIENCE, "the drain", async || {
        metrics().await.contains(drained).then_some(())
    })
    .await;
    assert!(!metrics().await.contains(SERIES));
    // The client reconnects with the same certificate, so it has not renewed it.
    eventually(PATIENCE, "the warning", async || {
        client.range(get("k")).await.ok()?;
        metrics().await.contains(SERIES).then_some(())
    })
    .await;
    // The warning ends with the connection, because the member has seen a newer certificate of
    // root.
    drop(client);
    eventually(PATIENCE, "its end", async || {
        (!metrics().await.contains(SERIES)).then_some(())
    })
    .await;
}
