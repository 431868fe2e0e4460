//! What one tenant does is not seen in another one.

use super::{create, get_tenant, set_cas, tenants, uri};
use holdfast_doubles::TestLeaf;
use holdfast_harness::{
    PATIENCE, denied, eventually, fails,
    security::{Site, snapshot},
    wire::{everything, get, put},
};
use holdfast_proto::{admin, etcdserverpb as pb};
use tonic::Code;

/// Both tenants use the same keys, user names, lease ids and revisions.
#[tokio::test]
async fn two_tenants_share_no_keys_users_leases_or_revisions() {
    let site = Site::new();
    let server = site.strict(&[&site.backup_key()]);
    let admin = server.root().await;
    let (a, b) = (create(&admin, "a").await, create(&admin, "b").await);
    let (a_root, b_root) = (a.raw(&server, "root").await, b.raw(&server, "root").await);
    let grant = pb::LeaseGrantRequest { ttl: 600, id: 7 };
    for (root, value) in [(&a_root, "of a"), (&b_root, "of b"), (&admin, "of default")] {
        root.grant(grant).await.unwrap();
        let written = root.put(put("k", value)).await.unwrap();
        assert_eq!(written.header.unwrap().revision, 2);
    }
    for n in 0..5 {
        a_root.put(put(&format!("more/{n}"), "x")).await.unwrap();
    }
    a_root.compact(5).await.unwrap();
    a_root.revoke(7).await.unwrap();
    let status = b_root.status().await.unwrap();
    // A tenant sees its revision as the raft index. The real index would reveal other tenants'
    // writes.
    assert_eq!((status.raft_index, status.raft_applied_index), (2, 2));
    assert_eq!(status.header.unwrap().revision, 2);
    assert_eq!(b_root.leases().await.unwrap(), [7]);
    let all = b_root.range(everything()).await.unwrap();
    assert_eq!(all.kvs.len(), 1);
    assert_eq!(all.kvs[0].value, "of b");
    assert_eq!(b_root.compact(2).await.unwrap().header.unwrap().revision, 2);
    let hashes = [&a_root, &b_root, &admin].map(|root| root.hash_kv(2));
    let [of_a, of_b, of_default] = hashes;
    // Tenant `a` has compacted revision 2.
    fails(of_a.await, Code::OutOfRange);
    assert_ne!(of_b.await.unwrap().hash, of_default.await.unwrap().hash);
    // Neither has the other's data, even in a snapshot.
    let whole = snapshot(&b_root).await;
    let has = |text: &[u8]| whole.windows(text.len()).any(|found| found == text);
    assert!(has(b"of b") && !has(b"of a") && !has(b"of default"));
    let whole = snapshot(&admin).await;
    let has = |text: &[u8]| whole.windows(text.len()).any(|found| found == text);
    assert!(has(b"of default") && !has(b"of a") && !has(b"of b"));
}

/// Root of a tenant has no rights over the platform, and users of one tenant are unknown in others.
#[tokio::test]
async fn a_tenants_root_has_no_rights_outside_its_tenant() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let (a, b) = (create(&admin, "a").await, create(&admin, "b").await);
    let a_root = a.raw(&server, "root").await;
    a_root
        .user_add("alice", "a password of hers")
        .await
        .unwrap();
    a_root.role_add("all").await.unwrap();
    let all = (holdfast_harness::Kind::Readwrite, "\0", "\0");
    a_root.role_grant("all", all).await.unwrap();
    a_root.user_grant_role("alice", "all").await.unwrap();
    a.raw(&server, "alice")
        .await
        .put(put("k", "v"))
        .await
        .unwrap();
    denied(b.raw(&server, "alice").await.range(get("k")).await);

    // The tenant's root sees no peer URLs, and manages neither members nor tenants.
    let members = a_root
        .cluster
        .clone()
        .member_list(pb::MemberListRequest::default())
        .await;
    for member in members.unwrap().into_inner().members {
        assert!(!member.client_ur_ls.is_empty() && member.peer_ur_ls.is_empty());
        let remove = pb::MemberRemoveRequest { id: member.id };
        denied(a_root.cluster.clone().member_remove(remove).await);
    }
    let leader = pb::MoveLeaderRequest { target_id: 1 };
    denied(a_root.maintenance.clone().move_leader(leader).await);
    denied(
        tenants(&a_root)
            .tenant_list(admin::TenantListRequest::default())
            .await,
    );
    let delete = admin::TenantDeleteRequest {
        name: "b".to_owned(),
        force: true,
        grace_seconds: Some(0),
    };
    denied(tenants(&a_root).tenant_delete(delete).await);
    // Even after switching off authentication in its tenant.
    a_root.disable_auth().await.unwrap();
    denied(
        tenants(&a_root)
            .tenant_list(admin::TenantListRequest::default())
            .await,
    );
    // These pages are about the whole server.
    let page = server
        .page(Some(&a.client("root")), "/debug/vars")
        .await
        .unwrap();
    assert_eq!(page.status, 403);
    let metrics = server.metrics_http(Some(&a.client("root")));
    for (path, status) in [("/metrics", 200), ("/debug/vars", 403), ("/health", 200)] {
        let page = holdfast_harness::security::get(&metrics, path)
            .await
            .unwrap();
        assert_eq!(page.status, status, "{path}");
    }

    // The platform's administrator cannot become a tenant's user.
    let cas = admin::TenantSetClientCasRequest {
        client_ca_pem: a.ca.cert_pem().to_owned(),
        ..Default::default()
    };
    let refused = tenants(&admin)
        .tenant_set_client_cas(cas)
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
}

/// A password's token is not accepted by another tenant that has the same user.
#[tokio::test]
async fn a_token_is_valid_in_one_tenant() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let (a, b) = (create(&admin, "a").await, create(&admin, "b").await);
    let mut tokens = Vec::new();
    for owner in [&a, &b] {
        let root = owner.raw(&server, "root").await;
        root.user_add("u", "the same password").await.unwrap();
        let nobody = owner.raw(&server, "").await;
        tokens.push(nobody.authenticate("u", "the same password").await.unwrap());
    }
    let [of_a, of_b] = [a.raw(&server, "").await, b.raw(&server, "").await];
    // In its own tenant the token is valid, and only the permission is missing.
    denied(of_a.with_token(&tokens[0]).range(get("k")).await);
    for (raw, token) in [(&of_a, &tokens[1]), (&of_b, &tokens[0])] {
        holdfast_harness::bad_token(raw.with_token(token).range(get("k")).await);
    }
    holdfast_harness::bad_token(
        server
            .raw(&site.nobody())
            .await
            .with_token(&tokens[0])
            .range(get("k"))
            .await,
    );
}

/// The certificate's CA and its SPIFFE id must name the same tenant.
#[tokio::test]
async fn a_certificate_that_names_two_tenants_is_refused() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let (a, _b) = (create(&admin, "a").await, create(&admin, "b").await);
    let (a_uid, b_uid) = (
        get_tenant(&admin, "a").await.unwrap().uid,
        get_tenant(&admin, "b").await.unwrap().uid,
    );
    set_cas(&a.raw(&server, "root").await, &[&a.ca], None, true)
        .await
        .unwrap();
    // The revision of a put shows which tenant the client has reached. `None` is a refusal.
    for (issued, revision) in [
        (a.ca.issue(&uri(&a_uid)).unwrap(), Some(2)),
        (a.ca.issue(&uri(&b_uid)).unwrap(), None),
        (a.ca.issue(&uri("default")).unwrap(), None),
        (site.issue(&uri(&a_uid)), Some(3)),
        (site.issue(&uri("default")), Some(2)),
        (site.issue(&uri("c")), None),
    ] {
        let response = match server.try_raw(Some(&issued)).await {
            Ok(raw) => raw.put(put("k", "v")).await.ok(),
            Err(_) => None,
        };
        let found = response.map(|response| response.header.unwrap().revision);
        assert_eq!(found, revision, "{issued:?}");
    }
}

/// A tenant's CA can give an intermediate CA any name, including that of the platform's CA.
#[tokio::test]
async fn a_tenants_ca_issues_no_certificates_of_the_platform() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let a = create(&admin, "a").await;
    admin.put(put("k", "of default")).await.unwrap();
    for name in ["the clients' CA", "client CA"] {
        let below = a.ca.intermediate(name).unwrap();
        let root = below.issue(&TestLeaf::client("root")).unwrap();
        let raw = server.raw(&root).await;
        assert_eq!(raw.range(everything()).await.unwrap().count, 0);
        denied(
            tenants(&raw)
                .tenant_list(admin::TenantListRequest::default())
                .await,
        );
    }
}

#[tokio::test]
async fn a_tenants_ca_in_the_platforms_file_is_a_health_problem() {
    let site = Site::new();
    let server = site.strict(&[]);
    let tenant = create(&server.root().await, "a").await;
    for (added, problems) in [(tenant.ca.cert_pem(), 1), ("", 0)] {
        std::fs::write(site.path("ca.crt"), [site.ca.cert_pem(), added].concat()).unwrap();
        let sample =
            format!(r#"holdfast_health_problems{{kind="reload_fails",tenant=""}} {problems}"#);
        eventually(PATIENCE, &sample, || async {
            server.metrics().await.contains(&sample).then_some(())
        })
        .await;
    }
}
