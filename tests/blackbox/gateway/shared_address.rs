//! Many clients without certificates behind one address.
//!
//! A connection counts for the limit of its address only until it shows valid credentials. Then it
//! counts for its user.

use super::{b64, client::Client, key, pair, tenants::Tenant, watch};
use holdfast_doubles::TestLeaf;
use holdfast_harness::{
    Kind, PATIENCE, Raw, eventually, holdfast_only,
    security::{Dial, Site, TlsServer},
    wire::get,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tonic::Code;

const HOST: &str = "acme.etcd.example.com";
const PASSWORD: &str = "a long password";
const ADDRESS: [u8; 4] = [127, 0, 0, 3];

fn site() -> Site {
    let names = ["localhost", "127.0.0.1", "*.etcd.example.com"];
    Site::with_server(&TestLeaf::server(&names))
}

/// A server that needs no client certificates, with two users in the tenant at [`HOST`].
async fn start<'a>(site: &'a Site, flags: &[&str]) -> TlsServer<'a> {
    let mut server = site.strict(&[]);
    let root = Tenant::create(site, &server, "acme").await.raw;
    root.role_add("all").await.unwrap();
    let all = (Kind::Readwrite, "\0", "\0");
    root.role_grant("all", all).await.unwrap();
    for user in ["gateway", "other"] {
        root.user_add(user, PASSWORD).await.unwrap();
        root.user_grant_role(user, "all").await.unwrap();
    }
    // The setup needed certificates. Restart without them.
    let mut options = site
        .flags(server.port, server.metrics_port)
        .flag("--profile=strict")
        .flag("--tenant-domain=etcd.example.com")
        .flag("--trusted-ca-file=")
        .flag("--client-cert-auth=false");
    for flag in flags {
        options = options.flag(*flag);
    }
    server.server.terminate();
    server.server.restart_with(options);
    server
}

async fn connect(site: &Site, port: u16) -> Result<Raw, String> {
    let dial = Dial::tls(port, site.tls(None, "h2")).to(HOST).from(ADDRESS);
    dial.raw().await
}

async fn login(site: &Site, port: u16, user: &str) -> Client {
    let client = Client::tls_with(site, port, None).at(HOST).source(ADDRESS);
    let body = format!(r#"{{"name":"{user}","password":"{PASSWORD}"}}"#);
    let response = client.ok("auth/authenticate", &body).await;
    client.token(response["token"].as_str().unwrap())
}

/// Opens `count` watches from one address, each on its own connection, and checks that all get an
/// event.
async fn check_watches(flags: &[&str], count: usize) {
    let site = site();
    let server = start(&site, flags).await;
    let mut watches = Vec::new();
    for _ in 0..count {
        let gateway = login(&site, server.port, "gateway").await;
        watches.push(gateway.watching("k").await);
    }
    let other = login(&site, server.port, "other").await;
    other.ok("kv/put", &pair("k", "v")).await;
    for stream in &mut watches {
        assert_eq!(stream.result().await["events"][0]["kv"]["value"], b64("v"));
    }
}

#[tokio::test]
async fn watches_with_a_token_do_not_count_for_their_address() {
    holdfast_only!();
    check_watches(&["--max-connections-per-source=3"], 8).await;
}

#[tokio::test]
#[ignore = "slow: 2,400 TLS handshakes"]
async fn one_address_can_have_1200_watches_with_the_default_limits() {
    holdfast_only!();
    let limit = getrlimit(Resource::Nofile);
    let current = limit.maximum;
    setrlimit(Resource::Nofile, Rlimit { current, ..limit }).unwrap();
    check_watches(&[], 1_200).await;
}

#[tokio::test]
async fn only_correct_credentials_free_a_connection_from_the_limit_of_its_address() {
    holdfast_only!();
    let site = site();
    let server = start(&site, &["--max-connections-per-source=2"]).await;
    let mut held = Vec::new();
    for _ in 0..5 {
        let raw = connect(&site, server.port).await.unwrap();
        raw.authenticate("gateway", PASSWORD).await.unwrap();
        held.push(raw);
    }
    // Two connections with wrong credentials use up the limit of the address.
    for _ in 0..2 {
        let raw = connect(&site, server.port).await.unwrap();
        raw.authenticate("gateway", "wrong").await.unwrap_err();
        raw.with_token("wrong").range(get("k")).await.unwrap_err();
        held.push(raw);
    }
    assert!(connect(&site, server.port).await.is_err());
    drop(held);
}

#[tokio::test]
async fn a_user_with_a_token_gets_only_its_share_of_connections() {
    holdfast_only!();
    let site = site();
    let server = start(&site, &["--max-connections=64"]).await;
    let gateway = login(&site, server.port, "gateway").await;
    let mut watches = Vec::new();
    let status = loop {
        let mut stream = gateway.open("watch", &watch("k")).await;
        match stream.outcome().await {
            Ok(_) => watches.push(stream),
            Err(status) => break status,
        }
        assert!(watches.len() < 56, "one user has all connections");
    };
    assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
    let other = login(&site, server.port, "other").await;
    other.ok("kv/range", &key("k")).await;
    watches.clear();
    eventually(PATIENCE, "a free connection", async || {
        gateway.call("kv/range", &key("k")).await.ok()
    })
    .await;
}
