//! Tenants are created, limited, suspended, renamed, deleted and restored while they are used.

use super::{
    Owner, create, create_request, create_with, get_tenant, is_served, set_cas, tenants, uri,
};
use holdfast_harness::{
    PATIENCE, Raw, RawWatch, denied, eventually, refused,
    security::Site,
    watch_key,
    wire::{get, put, put_leased},
};
use holdfast_proto::{admin as pb, etcdserverpb::LeaseGrantRequest};
use std::time::Duration;
use tonic::{Code, Status};

async fn set_mode(admin: &Raw, name: &str, mode: pb::TenantMode) -> Result<pb::Tenant, Status> {
    let request = pb::TenantSetModeRequest {
        name: name.to_owned(),
        mode: mode as i32,
    };
    let response = tenants(admin).tenant_set_mode(request).await?.into_inner();
    Ok(response.tenant.unwrap())
}

async fn delete(admin: &Raw, name: &str, force: bool, grace: Option<i64>) -> Result<(), Status> {
    let request = pb::TenantDeleteRequest {
        name: name.to_owned(),
        force,
        grace_seconds: grace,
    };
    tenants(admin).tenant_delete(request).await.map(drop)
}

#[tokio::test]
async fn a_ready_member_accepts_the_clients_of_tenants_from_its_replayed_log() {
    let site = Site::new();
    let mut server = site.strict(&[]);
    for round in 0..5 {
        let owner = create(&server.root().await, &format!("t{round}")).await;
        server.server.kill();
        server.server.restart();
        assert_eq!(owner.is_unknown(&server).await, None);
    }
}

#[tokio::test]
async fn tenants_survive_a_restart() {
    let site = Site::new();
    let mut server = site.strict(&[]);
    let admin = server.root().await;
    let a = create(&admin, "a").await;
    a.raw(&server, "root")
        .await
        .put(put("k", "v"))
        .await
        .unwrap();
    // Names and CAs must be unique.
    refused(
        tenants(&admin)
            .tenant_create(create_request("a", &Owner::new().ca))
            .await,
        Code::AlreadyExists,
        "etcdserver: tenant already exists",
    );
    refused(
        tenants(&admin)
            .tenant_create(create_request("b", &a.ca))
            .await,
        Code::FailedPrecondition,
        "etcdserver: another tenant has this client CA",
    );
    // A tenant with the platform's CA would receive the connections of the platform's
    // administrators.
    let refused = tenants(&admin)
        .tenant_create(create_request("b", &site.ca))
        .await;
    let refused = refused.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("trusted-ca-file"), "{refused}");
    server.server.kill();
    server.server.restart();
    let found = a.raw(&server, "root").await.range(get("k")).await.unwrap();
    assert_eq!(found.kvs[0].value, "v");
    let seen = get_tenant(&server.root().await, "a").await.unwrap();
    let usage = seen.usage.unwrap();
    assert_eq!((usage.keys, usage.revision, usage.users), (1, 2, 1));
}

/// Only the tenant that has used up its quota is out of space.
#[tokio::test]
async fn each_tenant_has_its_own_quota_and_alarm() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let (a, b) = (create(&admin, "a").await, create(&admin, "b").await);
    let (a, b) = (a.raw(&server, "root").await, b.raw(&server, "root").await);
    let request = pb::TenantUpdateRequest {
        name: "a".to_owned(),
        limits: [("bytes".to_owned(), 100_000)].into(),
        ..Default::default()
    };
    tenants(&admin).tenant_update(request).await.unwrap();
    assert_eq!(a.status().await.unwrap().db_size_quota, 100_000);
    let value = "x".repeat(60_000);
    a.put(put("1", &value)).await.unwrap();
    let no_space = "etcdserver: mvcc: database space exceeded";
    refused(
        a.put(put("2", &value)).await,
        Code::ResourceExhausted,
        no_space,
    );
    b.put(put("2", &value)).await.unwrap();
    admin.put(put("2", &value)).await.unwrap();
    // The alarm remains until it is cleared, but deletes are accepted.
    eventually(PATIENCE, "the alarm", async || {
        let errors = a.status().await.unwrap().errors;
        errors
            .iter()
            .any(|error| error.contains("NOSPACE"))
            .then_some(())
    })
    .await;
    assert!(b.status().await.unwrap().errors.is_empty());
    assert!(admin.status().await.unwrap().errors.is_empty());
    a.delete(holdfast_harness::wire::del("1")).await.unwrap();
    // The error for a misspelled limit lists the known limits.
    let request = pb::TenantUpdateRequest {
        name: "a".to_owned(),
        limits: [("kees".to_owned(), 1)].into(),
        ..Default::default()
    };
    let unknown = tenants(&admin).tenant_update(request).await.unwrap_err();
    assert!(unknown.message().contains("kees") && unknown.message().contains("bytes"));
}

#[tokio::test]
async fn a_suspended_tenant_is_not_served() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let a = create(&admin, "a").await;
    let raw = a.raw(&server, "root").await;
    raw.put(put("k", "v")).await.unwrap();
    let suspended = "etcdserver: the tenant is suspended";
    set_mode(&admin, "a", pb::TenantMode::ReadOnly)
        .await
        .unwrap();
    refused(
        raw.put(put("k", "w")).await,
        Code::PermissionDenied,
        suspended,
    );
    raw.range(get("k")).await.unwrap();

    let mut watch = RawWatch::open(&raw);
    watch.create(watch_key("k")).await;
    set_mode(&admin, "a", pb::TenantMode::Frozen).await.unwrap();
    // A frozen tenant's connections end, and so do its watches.
    eventually(PATIENCE, "the end", async || {
        raw.range(get("k")).await.err()
    })
    .await;
    let raw = a.raw(&server, "root").await;
    refused(raw.range(get("k")).await, Code::PermissionDenied, suspended);
    set_mode(&admin, "a", pb::TenantMode::Active).await.unwrap();
    raw.put(put("k", "w")).await.unwrap();
}

#[tokio::test]
async fn a_deleted_tenant_can_be_restored_until_its_data_is_removed() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let a = create(&admin, "a").await;
    let raw = a.raw(&server, "root").await;
    raw.put(put("k", "v")).await.unwrap();
    refused(
        delete(&admin, "a", false, None).await,
        Code::FailedPrecondition,
        "etcdserver: the tenant has keys",
    );
    delete(&admin, "a", true, None).await.unwrap();
    assert!(get_tenant(&admin, "a").await.unwrap().purged_at_unix > 0);
    assert_denied_or_closed(raw.range(get("k")).await);
    let undelete = pb::TenantUndeleteRequest {
        name: "a".to_owned(),
    };
    tenants(&admin).tenant_undelete(undelete).await.unwrap();
    let raw = a.raw(&server, "root").await;
    assert_eq!(raw.range(get("k")).await.unwrap().count, 1);

    delete(&admin, "a", true, Some(0)).await.unwrap();
    eventually(PATIENCE, "the removal", async || {
        get_tenant(&admin, "a").await.err()
    })
    .await;
    // Its CA is unknown now.
    eventually(PATIENCE, "the refusal", async || {
        a.is_unknown(&server).await
    })
    .await;
    // A new tenant with the name and the CA begins empty.
    assert_eq!(create_with(&admin, "a", &a.ca).await.unwrap().id, 3);
    let raw = a.raw(&server, "root").await;
    assert_eq!(raw.range(get("k")).await.unwrap().count, 0);
}

/// Asserts that the request was refused, or that its connection was closed.
fn assert_denied_or_closed<T>(response: Result<T, Status>) {
    let status = response.map(drop).unwrap_err();
    // The client's own errors about its connection have a source, and one of several codes.
    let has_ended = std::error::Error::source(&status).is_some();
    let codes = [Code::PermissionDenied, Code::Unavailable, Code::Unknown];
    assert!(has_ended || codes.contains(&status.code()), "{status:?}");
}

/// Certificates that name the former tenant are not valid for the one that gets its name.
#[tokio::test]
async fn a_reused_name_does_not_revive_old_certificates() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let without_ca = pb::TenantCreateRequest {
        name: "a".to_owned(),
        ..Default::default()
    };
    tenants(&admin)
        .tenant_create(without_ca.clone())
        .await
        .unwrap();
    let old = site.issue(&uri(&get_tenant(&admin, "a").await.unwrap().uid));
    server.raw(&old).await.put(put("k", "v")).await.unwrap();
    let rename = pb::TenantRenameRequest {
        name: "a".to_owned(),
        new_name: "b".to_owned(),
    };
    tenants(&admin).tenant_rename(rename).await.unwrap();
    tenants(&admin).tenant_create(without_ca).await.unwrap();
    assert_eq!(
        server.raw(&old).await.range(get("k")).await.unwrap().count,
        1
    );
    assert!(!is_served(&server, &site.issue(&uri("a"))).await);
}

/// The tenant's root replaces the CA; connections with the old one end.
#[tokio::test]
async fn a_tenant_replaces_its_own_ca() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let (a, b) = (create(&admin, "a").await, create(&admin, "b").await);
    let raw = a.raw(&server, "root").await;
    raw.user_add_without_password("u").await.unwrap();
    let next = Owner::new();
    let (old, new) = (&a.ca, &next.ca);
    denied(set_cas(&a.raw(&server, "u").await, &[new], None, false).await);
    // Even with a proof, a tenant gets neither the platform's CA, nor another tenant's, nor their
    // intermediates. An unused CA is refused without a proof.
    let below = [&site.ca, &b.ca].map(|ca| ca.intermediate("operators").unwrap());
    let taken = [&site.ca, &b.ca, &below[0], &below[1]].map(|ca| (ca, Some(ca)));
    for (ca, prover) in taken.into_iter().chain([(new, None)]) {
        let refused = set_cas(&raw, &[old, ca], prover, false).await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
    }
    // The rotation adds the new CA first, and then removes the old CA.
    set_cas(&raw, &[old, new], Some(new), false).await.unwrap();
    let root = next.client("root");
    let by_next = eventually(PATIENCE, "the new CA", async || {
        let by_next = server.try_raw(Some(&root)).await.ok()?;
        by_next.range(get("k")).await.ok().map(|_| by_next)
    })
    .await;
    raw.range(get("k")).await.unwrap();
    set_cas(&by_next, &[new], None, false).await.unwrap();
    eventually(PATIENCE, "the end of the old CA", async || {
        a.is_unknown(&server).await
    })
    .await;
    by_next.range(get("k")).await.unwrap();
    eventually(PATIENCE, "the end of the connection", async || {
        raw.range(get("k")).await.err()
    })
    .await;
}

/// One CA passes from tenant to tenant, each of which is removed before the next is created.
#[tokio::test]
async fn a_ca_that_one_tenant_has_removed_can_be_registered_by_another() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let owner = Owner::new();
    for name in ["a", "b", "c", "d", "e", "f"] {
        create_with(&admin, name, &owner.ca).await.unwrap();
        let raw = eventually(PATIENCE, "the CA in its new tenant", async || {
            let raw = server.try_raw(Some(&owner.client("root"))).await.ok()?;
            raw.put(put("k", name)).await.ok().map(|_| raw)
        })
        .await;
        assert_eq!(raw.range(get("k")).await.unwrap().kvs[0].version, 1);
        delete(&admin, name, true, Some(0)).await.unwrap();
        eventually(PATIENCE, "the removal", async || {
            get_tenant(&admin, name).await.err()
        })
        .await;
    }
}

/// The leases of a suspended tenant do not count down.
#[tokio::test]
async fn leases_outlive_a_suspension() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let a = create(&admin, "a").await;
    let raw = a.raw(&server, "root").await;
    let grant = LeaseGrantRequest { ttl: 5, id: 1 };
    raw.grant(grant).await.unwrap();
    raw.put(put_leased("k", "v", 1)).await.unwrap();
    set_mode(&admin, "a", pb::TenantMode::Frozen).await.unwrap();
    // The suspension lasts longer than the lease's TTL.
    tokio::time::sleep(Duration::from_secs(6)).await;
    set_mode(&admin, "a", pb::TenantMode::Active).await.unwrap();
    let raw = a.raw(&server, "root").await;
    assert_eq!(raw.keep_alive(1).await.unwrap(), 5);
    assert_eq!(raw.range(get("k")).await.unwrap().count, 1);
}
