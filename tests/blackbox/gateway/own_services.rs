//! The paths of the services that etcd does not have.

use super::{client::Client, tenants::Tenant};
use holdfast_harness::{holdfast_only, security::Site};
use serde_json::json;

#[tokio::test]
async fn the_limits_of_a_tenant_are_a_json_object_on_every_transport() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let a = Tenant::create(&site, &server, "a").await;
    let platform = Client::tls(&site, server.port, &site.client("root"));
    for (client, keys) in platform.transports().iter().zip(["1", "2", "3"]) {
        let limits = json!({ "keys": keys, "watches": "7" });
        let update = json!({ "name": "a", "limits": limits });
        client.ok("tenant/update", &update.to_string()).await;
        let own = a
            .client
            .over(client.transport)
            .ok("tenant/get-own", "{}")
            .await;
        assert_eq!(own["tenant"]["limits"], limits);
    }
}

#[tokio::test]
async fn a_misspelt_or_misplaced_dry_run_changes_nothing() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let client = Tenant::create(&site, &server, "a").await.client;
    let before = client.ok("access/export", "{}").await;
    let start = r#"{"spec":{"roles":[{"name":"r"}]}"#;
    // Only the first request is a valid dry run. If the mistakes of the others were ignored, the
    // role would be created.
    for (path, end, status) in [
        ("access/apply", r#","dry_run":true} "#, 200),
        ("access/apply", r#","dryrun":true}"#, 400),
        ("access/apply", r#"},"dry_run":true}"#, 400),
        ("access/apply", r#"}{"dry_run":true}"#, 400),
        ("access/apply?dry_run=true", "}", 400),
    ] {
        let response = client.post(path, &format!("{start}{end}")).await;
        assert_eq!(response.status, status, "{path} {end}: {response:?}");
    }
    assert_eq!(client.ok("access/export", "{}").await, before);
}

#[tokio::test]
async fn headers_name_the_invalid_field_and_the_missing_role() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let a = Tenant::create(&site, &server, "a").await;
    for client in a.client.versions() {
        let body = r#"{"spec":{"users":[{"name":"u","roles":["unknown"]}]}}"#;
        let response = client.post("access/apply", body).await;
        let field = response.header("grpc-metadata-holdfast-field");
        assert_eq!((response.status, field), (400, Some("users[0].roles[0]")));
        let response = client.post("tenant/create", r#"{"name":"b"}"#).await;
        let reason = response.header("grpc-metadata-holdfast-denied");
        assert!(response.status == 403 && reason.is_some(), "{response:?}");
    }
}
