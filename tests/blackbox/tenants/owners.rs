//! The owner in a tenant's record.

use super::{create, get_tenant, own, tenants};
use crate::data::run;
use futures::future::join_all;
use holdfast_harness::{
    Raw, denied, fails, holdfast_only,
    security::{AuditFile, Site},
};
use holdfast_proto::admin as pb;
use tonic::{Code, Status};

const DATA: &str = "opaque-data";
const DATA_BYTES_MAX: usize = 32 << 10;

pub(crate) fn owner(name: &str) -> pb::TenantOwner {
    pb::TenantOwner {
        name: name.to_owned(),
        data: format!("{DATA} of {name}").into(),
    }
}

pub(crate) async fn set_owner(
    admin: &Raw,
    name: &str,
    owner: pb::TenantOwner,
) -> Result<(), Status> {
    let request = pb::TenantUpdateRequest {
        name: name.to_owned(),
        owner: Some(owner),
        ..Default::default()
    };
    Box::pin(tenants(admin).tenant_update(request))
        .await
        .map(drop)
}

pub(crate) async fn owner_of(admin: &Raw, name: &str) -> Option<pb::TenantOwner> {
    Box::pin(get_tenant(admin, name)).await.unwrap().owner
}

pub(crate) async fn create_owned(
    admin: &Raw,
    name: String,
    owner: pb::TenantOwner,
) -> Result<(), Status> {
    let request = pb::TenantCreateRequest {
        name,
        owner: Some(owner),
        ..Default::default()
    };
    Box::pin(tenants(admin).tenant_create(request))
        .await
        .map(drop)
}

#[tokio::test]
async fn only_platform_administrators_set_an_owner_and_read_its_data() {
    holdfast_only!();
    let site = Site::new();
    let audit = AuditFile::beside(&site.path(""));
    let server = site.strict(&[&audit.flag(), "--log-level=debug"]);
    let admin = server.root().await;
    let root = create(&admin, "acme").await.raw(&server, "root").await;
    set_owner(&admin, "acme", owner("team/acme")).await.unwrap();
    audit.end_of("Tenants/TenantUpdate", "root").await;
    let records = String::from_utf8(audit.bytes()).unwrap();
    assert!(
        records.contains("+owner") && !records.contains("team/acme"),
        "{records}"
    );

    assert_eq!(own(&root).await.owner, None);
    denied(get_tenant(&root, "acme").await);
    denied(set_owner(&root, "acme", owner("thief")).await);

    admin.user_add_without_password("monitor").await.unwrap();
    admin
        .user_grant_role("monitor", "holdfast:monitoring")
        .await
        .unwrap();
    let monitor = server.raw(&site.client("monitor")).await;
    let seen = owner_of(&monitor, "acme").await.unwrap();
    assert_eq!((&*seen.name, seen.data.len()), ("team/acme", 0));
    denied(set_owner(&monitor, "acme", owner("thief")).await);

    for command in [
        "get acme",
        "list",
        "list -w table",
        "list -w json",
        "list -w fields",
    ] {
        let output = run(&site, &server, "default", &format!("tenant {command}"));
        assert!(
            output.contains("team/acme") && !output.contains(DATA),
            "{output}"
        );
    }
    assert!(!server.server.log().contains(DATA));
    assert_eq!(owner_of(&admin, "acme").await, Some(owner("team/acme")));
    set_owner(&admin, "acme", pb::TenantOwner::default())
        .await
        .unwrap();
    assert_eq!(owner_of(&admin, "acme").await, None);
}

#[tokio::test]
async fn a_client_with_default_settings_lists_tenants_with_the_largest_owners() {
    holdfast_only!();
    // Together they exceed the 4 MiB that the client accepts.
    const TENANTS: usize = 140;
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let of_size = |bytes| pb::TenantOwner {
        data: vec![7; bytes].into(),
        ..owner("team")
    };
    fails(
        create_owned(&admin, "large".to_owned(), of_size(DATA_BYTES_MAX + 1)).await,
        Code::InvalidArgument,
    );
    let largest = of_size(DATA_BYTES_MAX);
    let names = Vec::from_iter((0..TENANTS).map(|number| format!("t{number:03}")));
    for batch in names.chunks(10) {
        let calls = batch
            .iter()
            .map(|name| create_owned(&admin, name.clone(), largest.clone()));
        join_all(calls).await.into_iter().for_each(Result::unwrap);
    }

    let mut listed = vec!["default".to_owned()];
    for has_more in [true, false] {
        let request = pb::TenantListRequest {
            after: listed.last().unwrap().clone(),
            ..Default::default()
        };
        let page = tenants(&admin)
            .tenant_list(request)
            .await
            .unwrap()
            .into_inner();
        assert_eq!(page.more, has_more);
        assert!(
            page.tenants
                .iter()
                .all(|it| it.owner.as_ref() == Some(&largest))
        );
        listed.extend(page.tenants.into_iter().map(|it| it.name));
    }
    assert_eq!(listed[1..], names);
}
