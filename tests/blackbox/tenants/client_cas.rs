//! Who can register which client CA, and how owners replace theirs.

use super::{
    Owner, create, create_request, create_with, get_tenant, is_served, own, set_cas, tenants, uri,
};
use holdfast_certs::{ClientTls, ClientTlsSettings};
use holdfast_doubles::{TestCa, TestLeaf};
use holdfast_harness::{
    PATIENCE, Raw, RawWatch,
    cluster::{Cluster, ClusterOptions},
    eventually, register_ca,
    security::{Dial, Site, sample},
    watch_key,
    wire::{get, put},
};
use holdfast_proto::admin as pb;
use std::cell::Cell;
use std::error::Error;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const DAY: Duration = Duration::from_secs(86_400);

/// From an ECDSA signature, an attacker can compute another public key for which the signature is
/// valid. A CA with such a key must not draw the platform's root into the attacker's tenant.
#[tokio::test]
async fn a_key_computed_from_the_certificate_of_root_does_not_capture_root() {
    let site = Site::new();
    let server = site.strict(&[]);
    let (admin, root) = (server.root().await, site.client("root"));
    admin.put(put("k", "of default")).await.unwrap();
    let mut request = create_request("thief", &site.ca);
    request.client_ca_pem = site.ca.with_key_computed_from(&root.cert_pem).unwrap();
    tenants(&admin)
        .tenant_create(request.clone())
        .await
        .unwrap();
    let request = pb::TenantRegisterClientCasRequest {
        name: request.name,
        client_ca_pem: request.client_ca_pem,
        accepts_platform_ca: false,
        proof_pem: root.cert_pem.clone(),
    };
    let refused = tenants(&admin).tenant_register_client_cas(request).await;
    assert_eq!(
        server.raw(&root).await.range(get("k")).await.unwrap().count,
        1
    );
    assert!(refused.unwrap_err().message().contains("needs a proof"));
}

#[tokio::test]
async fn a_new_tenant_accepts_no_client_without_the_consent_of_each_ca() {
    let site = Site::new();
    let server = site.strict(&[]);
    let (admin, victim, thief) = (server.root().await, Owner::new(), Owner::new());
    let mut request = create_request("victim", &victim.ca);
    request.client_ca_pem += thief.ca.cert_pem();
    tenants(&admin).tenant_create(request).await.unwrap();
    let by_platform = site.issue(&uri(&get_tenant(&admin, "victim").await.unwrap().uid));
    for shown in [victim.client("root"), thief.client("root"), by_platform] {
        assert!(!is_served(&server, &shown).await);
    }
}

#[tokio::test]
async fn the_platforms_ca_reaches_a_tenant_only_while_the_tenant_accepts_it() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let victim = create(&admin, "victim").await;
    let rename = pb::TenantRenameRequest {
        name: "victim".to_owned(),
        new_name: "sandbox".to_owned(),
    };
    tenants(&admin).tenant_rename(rename).await.unwrap();
    assert!(!is_served(&server, &site.issue(&uri("sandbox"))).await);
    let root = victim.raw(&server, "root").await;
    let by_uid = site.issue(&uri(&own(&root).await.uid));
    assert!(!is_served(&server, &by_uid).await);
    // The last argument says whether the tenant accepts the platform's CA.
    set_cas(&root, &[&victim.ca], None, true).await.unwrap();
    let live = server.raw(&by_uid).await;
    live.put(put("k", "v")).await.unwrap();
    set_cas(&root, &[&victim.ca], None, false).await.unwrap();
    eventually(PATIENCE, "the end of the connection", async || {
        live.range(get("k")).await.err()
    })
    .await;
    assert_eq!(root.range(get("k")).await.unwrap().count, 1);
}

#[tokio::test]
async fn the_open_connection_of_a_removed_ca_neither_acts_nor_registers_that_ca_again() {
    let site = Site::new();
    let server = site.strict(&[]);
    let (old, new) = (create(&server.root().await, "acme").await, Owner::new());
    let thief = old.raw(&server, "root").await;
    set_cas(&thief, &[&old.ca, &new.ca], Some(&new.ca), false)
        .await
        .unwrap();
    let owner = new.raw(&server, "root").await;
    let (mut watch, _) = RawWatch::on(&thief, watch_key("k")).await;
    set_cas(&owner, &[&new.ca], None, false).await.unwrap();
    owner.put(put("k", "secret")).await.unwrap();

    let (pem, challenge) = (old.ca.cert_pem(), own(&owner).await.challenge);
    let takeover = pb::TenantSetClientCasRequest {
        client_ca_pem: pem.to_owned(),
        accepts_platform_ca: false,
        proof_pem: old.ca.proof(&challenge, pem, false).unwrap(),
        force: true,
    };
    for error in [
        tenants(&thief)
            .tenant_set_client_cas(takeover)
            .await
            .unwrap_err(),
        thief.put(put("k", "forged")).await.unwrap_err(),
        thief.range(get("k")).await.unwrap_err(),
    ] {
        // An error with a source is that of the connection, which is closed at any time now.
        assert!(
            error.message().contains("has removed") || error.source().is_some(),
            "{error}"
        );
    }
    assert_eq!(watch.message().await.ok().flatten(), None);
    assert_eq!(own(&owner).await.challenge, challenge);
    assert_eq!(owner.range(get("k")).await.unwrap().kvs[0].value, "secret");
}

#[tokio::test]
async fn copies_of_a_subject_do_not_lock_out_clients_without_a_key_identifier() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let older = [create(&admin, "a").await, create(&admin, "b").await];
    let victim = TestCa::new("etcd-ca").unwrap();
    create_with(&admin, "victim", &victim).await.unwrap();
    for owner in older {
        let copy = owner
            .ca
            .with_same_key("etcd-ca", SystemTime::now() + DAY)
            .unwrap();
        // Only the effect on the victim matters.
        let _ = set_cas(&owner.raw(&server, "root").await, &[&copy; 4], None, false).await;
    }
    let leaf = TestLeaf {
        has_key_id: false,
        ..TestLeaf::client("root")
    };
    assert!(is_served(&server, &victim.issue(&leaf).unwrap()).await);
}

/// A new connection of `root` of this CA to a member.
pub(super) async fn connect(cluster: &Cluster, member: usize, ca: &TestCa) -> Raw {
    try_connect(cluster, member, ca).await.unwrap()
}

pub(super) async fn try_connect(
    cluster: &Cluster,
    member: usize,
    ca: &TestCa,
) -> Result<Raw, String> {
    let dir = tempfile::tempdir().unwrap();
    ca.issue(&TestLeaf::client("root"))
        .unwrap()
        .write(dir.path(), "root")
        .unwrap();
    let tls = ClientTls::load(&ClientTlsSettings {
        ca_file: Some(cluster.certificates().client_ca_file()),
        cert_file: Some(dir.path().join("root.crt")),
        key_file: Some(dir.path().join("root.key")),
        alpn: vec!["h2".to_owned()],
        ..ClientTlsSettings::default()
    });
    Dial::tls(cluster.member(member).port(), tls.unwrap())
        .raw()
        .await
}

#[tokio::test]
async fn a_tenant_rotates_to_a_new_intermediate_without_a_failed_request() {
    let cluster = Cluster::start(3, ClusterOptions::new().steady());
    let company = TestCa::new("company").unwrap();
    let [old, new] = [(); 2].map(|()| company.intermediate("issuing CA").unwrap());
    tenants(&cluster.admin(0))
        .tenant_create(create_request("acme", &old))
        .await
        .unwrap();
    register_ca(&cluster.admin(1), "acme", &old).await.unwrap();
    for member in 0..3 {
        own(&cluster.admin(member)).await;
    }
    // `load` writes with certificates of the CA `in_use`. Meanwhile `rotation` adds the new CA,
    // switches the load over, and removes the old CA.
    let (in_use, writes) = (Cell::new(Some(&old)), Cell::new(0));
    let load = async {
        while let Some(ca) = in_use.get() {
            let raw = connect(&cluster, writes.get() % 3, ca).await;
            raw.put(put("k", "v")).await.unwrap();
            writes.set(writes.get() + 1);
        }
    };
    let more_writes = async || {
        let enough = writes.get() + 6;
        eventually(PATIENCE, "writes", async || {
            (writes.get() > enough).then_some(())
        })
        .await;
    };
    let rotation = async {
        let by_old = connect(&cluster, 2, &old).await;
        set_cas(&by_old, &[&old, &new], Some(&new), false)
            .await
            .unwrap();
        for member in 0..3 {
            own(&connect(&cluster, member, &old).await).await;
        }
        in_use.set(Some(&new));
        more_writes().await;
        by_old.range(get("k")).await.unwrap();
        let by_new = connect(&cluster, 0, &new).await;
        set_cas(&by_new, &[&new], None, false).await.unwrap();
        eventually(PATIENCE, "the end of the old CA", async || {
            by_old.range(get("k")).await.err()
        })
        .await;
        more_writes().await;
        in_use.set(None);
        by_new
    };
    let ((), by_new) = tokio::join!(Box::pin(load), Box::pin(rotation));
    assert_eq!(
        by_new.range(get("k")).await.unwrap().kvs[0].version,
        writes.get() as i64
    );
}

#[tokio::test]
async fn an_expiring_ca_is_in_the_metrics_and_the_log() {
    let site = Site::new();
    let mut server = site.strict(&[]);
    let (admin, now) = (server.root().await, SystemTime::now());
    for (name, days) in [("later", 31), ("soon", 29)] {
        let ca = TestCa::valid_between("CA", now - DAY, now + days * DAY).unwrap();
        create_with(&admin, name, &ca).await.unwrap();
    }
    let end = (now + 29 * DAY)
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs() as f64;
    let series = |tenant| format!("holdfast_client_ca_not_after_seconds{{tenant=\"{tenant}\"}}");
    assert_eq!(sample(&server.metrics().await, &series("soon")), Some(end));
    // A scraper that may not see the tenants can still alert.
    server.add_user(&admin, "scraper", "k", "").await;
    let page = server
        .page(Some(&site.client("scraper")), "/metrics")
        .await
        .unwrap();
    assert_eq!(sample(page.body(), &series("(other)")), Some(end));
    assert_eq!(sample(page.body(), &series("soon")), None);

    server.server.terminate();
    server.server.restart();
    let line = server
        .server
        .log()
        .wait_after(0, "a client CA of a tenant expires", PATIENCE);
    assert!(!line.unwrap().contains("later"));
}
