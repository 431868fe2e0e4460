//! The gateway and the services inside tenants: isolation and limits.

use super::{
    authorization::{BAD_TOKEN, NO_USER, assert_all_refused},
    b64,
    client::{Client, Transport},
    elections::{Observer, campaign, candidate, leader, win},
    key,
    locks::{grant, lock, queue, unlock, until_exists},
    pair,
    paths::{Need, rows},
    watch,
};
use holdfast_doubles::{TestCa, TestLeaf};
use holdfast_harness::{
    MetadataChannel, PATIENCE, Raw, denied, eventually, holdfast_only, refused,
    security::{Site, TlsServer},
    wire::{get, put},
};
use holdfast_proto::admin::{self as pb, admin_client::AdminClient, tenants_client::TenantsClient};
use tonic::Code;

const TOO_MANY: &str = "etcdserver: too many requests";
const PASSWORD: &str = "a long password";

/// A tenant with its own CA, and clients of its `root`.
pub(super) struct Tenant {
    name: &'static str,
    ca: TestCa,
    /// A client of the platform's root, which manages this tenant.
    service: TenantsClient<MetadataChannel>,
    /// The tenant's root over gRPC.
    pub(super) raw: Raw,
    /// The tenant's root over the gateway.
    pub(super) client: Client,
}

impl Tenant {
    pub(super) async fn create(site: &Site, server: &TlsServer<'_>, name: &'static str) -> Self {
        let ca = TestCa::new("client CA").unwrap();
        let mut service = TenantsClient::new(server.root().await.carrier);
        let request = pb::TenantCreateRequest {
            name: name.to_owned(),
            client_ca_pem: ca.cert_pem().to_owned(),
            ..Default::default()
        };
        service.tenant_create(request).await.unwrap();
        holdfast_harness::register_ca(&server.root().await, name, &ca)
            .await
            .unwrap();
        let root = ca.issue(&TestLeaf::client("root")).unwrap();
        let raw = eventually(PATIENCE, "the tenant's CA", async || {
            let raw = server.try_raw(Some(&root)).await.ok()?;
            raw.range(get("a")).await.is_ok().then_some(raw)
        })
        .await;
        let client = Client::tls(site, server.port, &root);
        Self {
            name,
            ca,
            service,
            raw,
            client,
        }
    }

    async fn limit(&self, limit: &str, value: i64) {
        let request = pb::TenantUpdateRequest {
            name: self.name.to_owned(),
            limits: [(limit.to_owned(), value)].into(),
            ..Default::default()
        };
        self.service.clone().tenant_update(request).await.unwrap();
    }

    async fn set_mode(&self, mode: pb::TenantMode) {
        let (name, mode) = (self.name.to_owned(), mode.into());
        let request = pb::TenantSetModeRequest { name, mode };
        self.service.clone().tenant_set_mode(request).await.unwrap();
    }
}

#[tokio::test]
async fn each_tenant_sees_its_own_keys_leases_and_events() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let a = Tenant::create(&site, &server, "a").await;
    let b = Tenant::create(&site, &server, "b").await;
    let platform = Client::tls(&site, server.port, &site.client("root"));
    let mut watches = Vec::new();
    for client in [b.client.streaming(), platform.streaming()].concat() {
        watches.push(client.watching("k").await);
    }
    a.client.ok("lease/grant", r#"{"ID":1,"TTL":600}"#).await;
    for client in a.client.transports() {
        client.ok("kv/put", &pair("k", "of a")).await;
    }
    assert_eq!(a.raw.revision().await, 4);
    // The other tenants see nothing of `a`, even if a header names it.
    for other in [&b.client, &platform] {
        for client in other.header("Grpc-Metadata-Tenant", "a").transports() {
            let response = client.ok("kv/range", &key("k")).await;
            assert!(response["kvs"].is_null() && response["header"]["revision"] == "1");
            assert!(client.ok("lease/leases", "{}").await["leases"].is_null());
            assert!(client.ok("lease/keepalive", r#"{"ID":1}"#).await["TTL"].is_null());
        }
        other.ok("kv/put", &pair("k", "own")).await;
    }
    for watch in &mut watches {
        assert_eq!(watch.result().await["events"][0]["kv"]["value"], b64("own"));
    }

    // A tenant's root may not call the platform's methods, and sees no peer URLs.
    let is_of_platform = |rpc: &str| {
        let of_tenant = [
            "TenantGetOwn",
            "TenantCertificates",
            "TenantSetClientCas",
            "TenantSetOptionalCertificates",
            "TenantAudit",
        ];
        rpc.strip_prefix("Tenants/")
            .is_some_and(|method| !of_tenant.contains(&method))
            || rpc.contains("TokenKey")
            || rpc.ends_with("EncryptionStatus")
            || rpc.ends_with("RotateRootKey")
            || rpc.contains("Upgrade")
            || rpc.starts_with("Cluster/") && rpc != "Cluster/MemberList"
            || rpc.ends_with("MoveLeader")
    };
    for row in rows().iter().filter(|row| is_of_platform(row.rpc)) {
        for client in a.client.transports() {
            denied(client.call(row.path, row.body).await);
        }
    }
    let members = a.client.ok("cluster/member/list", "{}").await;
    assert!(members["members"][0]["peerURLs"].is_null(), "{members}");
}

#[tokio::test]
async fn credentials_and_host_names_of_one_tenant_open_no_other() {
    holdfast_only!();
    let site = Site::with_server(&TestLeaf::server(&["127.0.0.1", "*.tenants.test"]));
    let server = site.strict(&["--tenant-domain=tenants.test"]);
    let a = Tenant::create(&site, &server, "a").await;
    let b = Tenant::create(&site, &server, "b").await;
    for root in [&a.raw, &b.raw, &server.root().await] {
        root.change_password("root", PASSWORD).await.unwrap();
    }
    let nobody = Client::tls(&site, server.port, &site.nobody());
    let login = format!(r#"{{"name":"root","password":"{PASSWORD}"}}"#);
    let at_a = nobody.at("a.tenants.test");
    let response = at_a.ok("auth/authenticate", &login).await;
    let token = response["token"].as_str().unwrap();
    // The token of `a` is invalid in `b` and in `default`.
    assert_all_refused(
        &nobody.at("b.tenants.test").token(token),
        Need::Nothing,
        BAD_TOKEN,
    )
    .await;
    for client in nobody.token(token).transports() {
        holdfast_harness::bad_token(client.call("kv/put", &pair("k", "v")).await);
    }
    // The certificate of the platform's root identifies no user in `a`.
    let platform = Client::tls(&site, server.port, &site.client("root"));
    for client in platform.at("a.tenants.test").transports() {
        refused(
            client.call("kv/put", &pair("k", "v")).await,
            NO_USER.0,
            NO_USER.1,
        );
    }
    // A `Host` header cannot select another tenant than the connection has.
    for misdirected in [&a.client, &platform, &at_a.token(token)] {
        for client in misdirected.host("b.tenants.test").transports() {
            let response = client.head("kv/put", &pair("k", "v")).await;
            assert_eq!(response.status, 421, "{:?}", client.transport);
        }
    }
    at_a.token(token).ok("kv/put", &pair("k", "v")).await;
    let revisions = [&a.raw, &b.raw, &server.root().await].map(Raw::clone);
    for (raw, expected) in revisions.iter().zip([2, 1, 1]) {
        assert_eq!(raw.revision().await, expected);
    }
}

#[tokio::test]
async fn a_suspension_ends_the_streams_and_waiters_of_a_tenant() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let a = Tenant::create(&site, &server, "a").await;
    grant(&a.raw, [1, 2]).await;
    lock(&a.raw, "m", 1).await.unwrap();
    let waiter = queue(&a.raw, "m", 2).await;
    let mut streams = Vec::new();
    for client in a.client.streaming() {
        streams.push(client.watching("k").await);
    }
    // A read-only tenant refuses writes and serves reads.
    a.set_mode(pb::TenantMode::ReadOnly).await;
    let suspended = "etcdserver: the tenant is suspended";
    for client in a.client.transports() {
        refused(
            client.call("kv/put", &pair("k", "v")).await,
            Code::PermissionDenied,
            suspended,
        );
        client.ok("kv/range", &key("k")).await;
    }
    refused(lock(&a.raw, "n", 1).await, Code::Unknown, suspended);
    // Freezing the tenant also ends its open calls.
    a.set_mode(pb::TenantMode::Frozen).await;
    for stream in &mut streams {
        stream.ends().await;
    }
    waiter.response().await.unwrap_err();
}

#[tokio::test]
async fn the_limits_of_a_tenant_and_of_its_users_hold() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let a = Tenant::create(&site, &server, "a").await;
    let b = Tenant::create(&site, &server, "b").await;
    server.add_user(&a.raw, "u", "k", "").await;
    let quota = pb::SetLimitsRequest {
        name: "u".to_owned(),
        limits: [("quota-bytes".to_owned(), 100)].into(),
        reset_limits: Vec::new(),
    };
    let mut admin = AdminClient::new(a.raw.carrier.clone());
    admin.set_user_limits(quota).await.unwrap();
    let user = Client::tls(
        &site,
        server.port,
        &a.ca.issue(&TestLeaf::client("u")).unwrap(),
    );
    let response = user.post("kv/put", &pair("k", &"v".repeat(200))).await;
    let names_limit = response
        .headers
        .iter()
        .any(|(name, _)| name.ends_with("holdfast-limit"));
    assert!(response.status == 429 && names_limit, "{response:?}");

    // The limit applies to the protobuf message, not to its longer JSON.
    a.limit("request-bytes", 1_000).await;
    a.limit("watches", 1).await;
    let _watch = a.client.watching("k").await;
    for client in a.client.transports() {
        client.ok("kv/put", &pair("k", &"v".repeat(900))).await;
        let response = client.call("kv/put", &pair("k", &"v".repeat(1_000))).await;
        refused(
            response,
            Code::InvalidArgument,
            "etcdserver: request is too large",
        );
        let response = client.ok("watch", &watch("k")).await;
        assert_eq!(response["cancel_reason"], "etcdserver: too many watches");
    }

    // The rate limit of `a` does not affect `b`.
    a.limit("requests-per-second", 2).await;
    for client in a.client.transports() {
        let refusal = async || client.call("kv/range", &key("k")).await.err();
        let status = eventually(PATIENCE, "a refusal", refusal).await;
        refused::<()>(Err(status), Code::ResourceExhausted, TOO_MANY);
        b.client.ok("kv/range", &key("k")).await;
    }
}

#[tokio::test]
async fn a_websocket_counts_as_a_connection_as_long_as_it_is_open() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let a = Tenant::create(&site, &server, "a").await;
    let socket = a.client.over(Transport::WebSocket).watching("k").await;
    // The WebSocket and the connection of `a.raw` use up this limit.
    a.limit("connections", 2).await;
    let is_served = async || {
        let response = a
            .client
            .try_request("POST", "maintenance/status", b"")
            .await;
        response.is_ok_and(|response| response.status == 200)
    };
    assert!(!is_served().await);
    drop(socket);
    eventually(PATIENCE, "a free connection", async || {
        is_served().await.then_some(())
    })
    .await;
}

#[tokio::test]
async fn locks_and_elections_of_one_name_are_separate_in_each_tenant() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let a = Tenant::create(&site, &server, "a").await.raw;
    let b = Tenant::create(&site, &server, "b").await.raw;
    let mut observer = Observer::start(&b, "e");
    for (raw, value) in [
        (&a, "of a"),
        (&server.root().await, "of default"),
        (&b, "of b"),
    ] {
        grant(raw, [1, 2]).await;
        lock(raw, "m", 1).await.unwrap();
        win(raw, "e", 1, value).await;
        assert_eq!(leader(raw, "e").await.unwrap().value, value);
    }
    observer.sees("e/1", "of b").await;
    // Revoking the same lease ids in `b` does not affect the waiters in `a`.
    let (mut locker, campaigner) = (queue(&a, "m", 2).await, candidate(&a, "e", 2).await);
    b.revoke(1).await.unwrap();
    b.revoke(2).await.unwrap();
    locker.assert_waiting().await;
    a.revoke(1).await.unwrap();
    locker.response().await.unwrap();
    campaigner.response().await.unwrap();
}

#[tokio::test]
async fn waiters_and_streams_of_the_gateway_count_for_the_limit_of_streams() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let a = Tenant::create(&site, &server, "a").await;
    let raw = &a.raw;
    grant(raw, 1..=3).await;
    raw.put(put("m/holder", "")).await.unwrap();
    a.limit("streams", 4).await;
    // An observer, two waiters and a watch use up the limit.
    let mut observer = Observer::start(raw, "m");
    observer.sees("m/holder", "").await;
    let (locker, campaigner) = (queue(raw, "m", 1).await, candidate(raw, "m", 2).await);
    let _socket = a.client.over(Transport::WebSocket).watching("k").await;

    let full = Code::ResourceExhausted;
    refused(lock(raw, "m", 3).await, full, TOO_MANY);
    refused(campaign(raw, "m", 3, "v").await, full, TOO_MANY);
    refused(Observer::start(raw, "m").next().await, full, TOO_MANY);
    for client in a.client.transports() {
        refused(client.call("watch", &watch("k")).await, full, TOO_MANY);
        refused(
            client
                .call("lock/lock", r#"{"name":"bQ==","lease":3}"#)
                .await,
            full,
            TOO_MANY,
        );
    }
    until_exists(raw, "m/3", false).await;

    // A waiter that leaves, and one that gets its turn, each free a place.
    drop(campaigner);
    unlock(raw, "m/holder").await.unwrap();
    locker.response().await.unwrap();
    eventually(PATIENCE, "two free places", async || {
        let mut first = a.client.open("watch", &watch("k")).await;
        first.outcome().await.ok()?;
        a.client.call("watch", &watch("k")).await.ok()
    })
    .await;
}
