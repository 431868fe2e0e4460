//! Tenants that are chosen by the host name to which a client connects (`--tenant-domain`).

use super::{Owner, create, own, set_cas, tenants, uri};
use holdfast_certs::Issued;
use holdfast_doubles::TestLeaf;
use holdfast_harness::security::provider::{Provider, claims};
use holdfast_harness::{
    Kind, PATIENCE, Raw, RawWatch,
    access::{merging, trusting},
    bad_token, denied, eventually, fails, refused,
    security::{
        AuditFile, Dial, Site, TlsServer, ask, get as page, holdfastctl, jwt::with, sample,
    },
    soon, unidentified, watch_key,
    wire::{get, put},
};
use holdfast_proto::admin as pb;
use serde_json::json;
use tonic::{Code, Status};

const DOMAIN: &str = "--tenant-domain=etcd.example.com";
const PASSWORD: &str = "a long password";

fn host(tenant: &str) -> String {
    format!("{tenant}.etcd.example.com")
}

fn site() -> Site {
    let names = ["localhost", "127.0.0.1", "*.etcd.example.com"];
    Site::with_server(&TestLeaf::server(&names))
}

/// How a client with the certificate `shown` connects to a host name.
fn dial(site: &Site, server: &TlsServer<'_>, shown: Option<&Issued>, host: &str) -> Dial {
    Dial::tls(server.port, site.tls(shown, "h2")).to(host)
}

/// A client whose certificate names nobody, at the host name of a tenant.
async fn at(site: &Site, server: &TlsServer<'_>, tenant: &str) -> Raw {
    let dial = dial(site, server, Some(&site.nobody()), &host(tenant));
    dial.raw().await.unwrap()
}

/// Creates a tenant, and waits until its client certificates are accepted.
async fn create_ready(server: &TlsServer<'_>, admin: &Raw, name: &str) -> Owner {
    let owner = create(admin, name).await;
    eventually(PATIENCE, "the tenant's CA", async || {
        let is_unknown = owner.is_unknown(server).await.is_some();
        (!is_unknown).then_some(())
    })
    .await;
    owner
}

/// Creates a tenant whose user `u` has a password and may use all keys.
async fn create_with_user(server: &TlsServer<'_>, admin: &Raw, name: &str) -> (Owner, Raw) {
    let owner = create_ready(server, admin, name).await;
    let root = owner.raw(server, "root").await;
    root.user_add("u", PASSWORD).await.unwrap();
    root.role_add("all").await.unwrap();
    let all = (Kind::Readwrite, "\0", "\0");
    root.role_grant("all", all).await.unwrap();
    root.user_grant_role("u", "all").await.unwrap();
    (owner, root)
}

/// A client of the `etcd-client` crate that logs in at the host name of a tenant.
async fn login(
    site: &Site,
    port: u16,
    tenant: &str,
    shown: Option<&Issued>,
) -> Result<etcd_client::Client, etcd_client::Error> {
    let ca = etcd_client::Certificate::from_pem(site.ca.cert_pem());
    let mut tls = etcd_client::TlsOptions::new()
        .ca_certificate(ca)
        .domain_name(host(tenant));
    if let Some(shown) = shown {
        let identity = etcd_client::Identity::from_pem(&shown.cert_pem, &shown.key_pem);
        tls = tls.identity(identity);
    }
    let options = etcd_client::ConnectOptions::new()
        .with_tls(tls)
        .with_user("u", PASSWORD);
    let endpoint = format!("https://127.0.0.1:{port}");
    let client = etcd_client::Client::connect([endpoint], Some(options));
    soon("a login", Box::pin(client)).await
}

/// The client first has a certificate without a user. Then the server restarts, and requires no
/// certificate.
#[tokio::test]
async fn a_host_name_and_a_password_select_and_authenticate_a_tenants_user() {
    let site = site();
    let mut server = site.strict(&[DOMAIN]);
    let admin = server.root().await;
    let (_, root) = create_with_user(&server, &admin, "acme").await;
    let nobody = site.nobody();
    let mut client = login(&site, server.port, "acme", Some(&nobody))
        .await
        .unwrap();
    client.put("k", "v", None).await.unwrap();
    assert_eq!(root.range(get("k")).await.unwrap().kvs[0].value, "v");
    assert_eq!(admin.range(get("k")).await.unwrap().count, 0);
    // Upper and lower case are the same.
    let upper = dial(&site, &server, Some(&nobody), "ACME.Etcd.Example.Com");
    let upper = upper.raw().await.unwrap().login("u", PASSWORD).await;
    assert_eq!(upper.unwrap().range(get("k")).await.unwrap().count, 1);

    let without_certificates = site
        .flags(server.port, server.metrics_port)
        .flag("--profile=strict")
        .flag(DOMAIN)
        .flag("--trusted-ca-file=")
        .flag("--client-cert-auth=false");
    server.server.terminate();
    server.server.restart_with(without_certificates);
    let mut client = login(&site, server.port, "acme", None).await.unwrap();
    assert_eq!(client.get("k", None).await.unwrap().count(), 1);
    // No user of that name is in `default`.
    let elsewhere = login(&site, server.port, "default", None).await;
    assert!(elsewhere.is_err());
    let anyone = dial(&site, &server, None, &host("acme"));
    unidentified(anyone.raw().await.unwrap().range(get("k")).await);
}

/// `root` of the platform's CA is root of `default`, wherever it connects.
#[tokio::test]
async fn a_certificate_of_the_platform_is_no_user_of_a_tenant() {
    let site = site();
    let server = site.strict(&[DOMAIN]);
    let admin = server.root().await;
    create_with_user(&server, &admin, "acme").await;
    for leaf in [
        TestLeaf::client("root"),
        TestLeaf::client("u"),
        TestLeaf::client_uri("spiffe://td/u"),
    ] {
        let shown = site.issue(&leaf);
        let raw = dial(&site, &server, Some(&shown), &host("acme"));
        let raw = raw.raw().await.unwrap();
        unidentified(raw.range(get("k")).await);
        unidentified(raw.put(put("k", "v")).await);
        unidentified(raw.user_list().await);
        unidentified(raw.status().await);
        unidentified(
            tenants(&raw)
                .tenant_list(pb::TenantListRequest::default())
                .await,
        );
        // With a password, the certificate's name does not matter.
        let user = raw.login("u", PASSWORD).await.unwrap();
        user.put(put("k", "v")).await.unwrap();
        denied(user.user_list().await);
    }
    // The tenant `default` has a host name, too.
    let shown = site.client("root");
    let raw = dial(&site, &server, Some(&shown), &host("default"));
    raw.raw().await.unwrap().user_list().await.unwrap();
}

/// Tries each kind of certificate at each kind of host name. The key `tenant` shows which tenant a
/// client has reached.
#[tokio::test]
async fn certificate_and_host_name_must_agree() {
    let site = site();
    let server = site.strict(&[DOMAIN]);
    let admin = server.root().await;
    let a = create_ready(&server, &admin, "a").await;
    let b = create_ready(&server, &admin, "b").await;
    let (a_root, b_root) = (a.raw(&server, "root").await, b.raw(&server, "root").await);
    for (root, name) in [(&a_root, "a"), (&b_root, "b"), (&admin, "default")] {
        root.put(put("tenant", name)).await.unwrap();
    }
    let (a_uid, b_uid) = (own(&a_root).await.uid, own(&b_root).await.uid);
    set_cas(&b_root, &[&b.ca], None, true).await.unwrap();
    let hosts = [
        host("a"),
        host("b"),
        host("default"),
        host("unknown"),
        "localhost".to_owned(),
        "127.0.0.1".to_owned(),
    ];
    let none = None;
    // For each certificate: the tenant that it reaches at each of `hosts`, or `none` if refused.
    for (shown, expected) in [
        (
            a.client("root"),
            [Some("a"), none, none, none, Some("a"), Some("a")],
        ),
        (
            a.ca.issue(&uri(&a_uid)).unwrap(),
            [Some("a"), none, none, none, Some("a"), Some("a")],
        ),
        (
            site.issue(&uri(&b_uid)),
            [none, Some("b"), none, none, Some("b"), Some("b")],
        ),
        (
            site.issue(&uri("default")),
            [
                none,
                none,
                Some("default"),
                none,
                Some("default"),
                Some("default"),
            ],
        ),
    ] {
        for (host, expected) in hosts.iter().zip(expected) {
            let dial = dial(&site, &server, Some(&shown), host);
            // Requests for the host name could be refused for another reason.
            let found = match dial.raw_for("127.0.0.1").await {
                Ok(raw) => raw.range(get("tenant")).await.ok(),
                Err(_) => None,
            };
            let found = found.map(|found| found.kvs[0].value.clone());
            assert_eq!(
                found.as_deref(),
                expected.map(str::as_bytes),
                "{host} {shown:?}"
            );
        }
    }
    let log = server.server.log();
    assert!(log.contains("rejected connection on client endpoint"));
    let audit = AuditFile(server.server.data_dir().join("audit/audit.log"));
    for reason in [
        r#"the client connects to the host name of tenant "b", but its certificate is of tenant "a""#,
        r#"the client connects to unknown.etcd.example.com, but there is no tenant "unknown""#,
    ] {
        // Two certificates have this reason, and records of different workers have no order.
        let record = audit
            .record(reason, |record| {
                let object = record["object"].as_str().unwrap_or_default();
                record["reason"] == reason && object.ends_with(r#"of "root""#)
            })
            .await;
        assert_eq!(record["rpc"], "Client/Connect");
        assert_eq!(record["class"], "denied");
        assert!(record["principal"].is_null());
    }
}

/// A proxy may use one connection for several host names, so each request is checked.
#[tokio::test]
async fn requests_for_the_host_name_of_another_tenant_are_refused() {
    let site = site();
    let server = site.strict(&[DOMAIN]);
    let admin = server.root().await;
    let (a, _) = create_with_user(&server, &admin, "a").await;
    create(&admin, "b").await;
    let (of_a, of_platform) = (a.client("root"), site.client("root"));
    let misdirected =
        "etcdserver: the request's host name belongs to another tenant than its connection";
    // The client certificate, the TLS server name, the request's authority, and the result.
    for (shown, to, authority, is_served) in [
        (&of_a, host("a"), "a.etcd.example.com:2379", true),
        (&of_a, host("a"), "A.etcd.EXAMPLE.com.", true),
        (&of_a, host("a"), "10.0.0.1:2379", true),
        (&of_a, host("a"), "b.etcd.example.com", false),
        (&of_a, host("a"), "b.etcd.example.com:2379", false),
        (&of_a, host("a"), "B.etcd.example.com.:2379", false),
        (&of_a, host("a"), "default.etcd.example.com", false),
        (&of_a, "localhost".to_owned(), "a.etcd.example.com", true),
        (&of_a, "localhost".to_owned(), "b.etcd.example.com", false),
        // The authority alone chooses no tenant.
        (
            &of_platform,
            "localhost".to_owned(),
            "a.etcd.example.com",
            false,
        ),
        (
            &of_platform,
            "localhost".to_owned(),
            "default.etcd.example.com",
            true,
        ),
    ] {
        let raw = dial(&site, &server, Some(shown), &to);
        let response = raw
            .raw_for(authority)
            .await
            .unwrap()
            .put(put("k", "v"))
            .await;
        if is_served {
            response.unwrap();
        } else {
            refused(response, Code::InvalidArgument, misdirected);
        }
        let http = Dial::tls(server.port, site.tls(Some(shown), "http/1.1")).to(&to);
        let health = ask(&http, "GET", "/health", &[("Host", authority)])
            .await
            .unwrap();
        let status = if is_served { 200 } else { 421 };
        assert_eq!(health.status, status, "{authority} {health:?}");
        assert_eq!(health.text.contains(misdirected), !is_served);
    }
}

/// Several tenants have a user with the same name and password.
#[tokio::test]
async fn a_token_of_a_host_name_is_valid_in_its_tenant_only() {
    let site = site();
    let server = site.strict(&[DOMAIN]);
    let admin = server.root().await;
    let (a, _) = create_with_user(&server, &admin, "a").await;
    create_with_user(&server, &admin, "b").await;
    admin.user_add("u", PASSWORD).await.unwrap();
    let at_a = at(&site, &server, "a").await;
    let token = at_a.authenticate("u", PASSWORD).await.unwrap();
    at_a.with_token(&token).put(put("k", "v")).await.unwrap();
    let with_certificate = a.raw(&server, "u").await.with_token(&token);
    assert_eq!(with_certificate.range(get("k")).await.unwrap().count, 1);
    for tenant in ["b", "default"] {
        let other = at(&site, &server, tenant).await;
        bad_token(other.with_token(&token).range(get("k")).await);
    }
    let nowhere = server.raw(&site.nobody()).await;
    bad_token(nowhere.with_token(&token).range(get("k")).await);
}

/// After a rename, the old host name belongs to no tenant, or to another tenant.
#[tokio::test]
async fn connections_to_the_host_name_of_a_renamed_tenant_end() {
    let site = site();
    let server = site.strict(&[DOMAIN]);
    let admin = server.root().await;
    create_with_user(&server, &admin, "old").await;
    let user = at(&site, &server, "old").await;
    let user = user.login("u", PASSWORD).await.unwrap();
    user.put(put("k", "v")).await.unwrap();
    rename(&admin, "old", "new").await.unwrap();
    eventually(PATIENCE, "the end of the connection", async || {
        user.range(get("k")).await.err()
    })
    .await;
    let nobody = site.nobody();
    let old = dial(&site, &server, Some(&nobody), &host("old"));
    let is_refused = match old.raw().await {
        Ok(raw) => raw.authenticate("u", PASSWORD).await.is_err(),
        Err(_) => true,
    };
    assert!(is_refused);
    let renamed = at(&site, &server, "new").await;
    let renamed = renamed.login("u", PASSWORD).await.unwrap();
    assert_eq!(renamed.range(get("k")).await.unwrap().count, 1);
    // Another tenant gets the host name, but no users.
    create(&admin, "old").await;
    let other = at(&site, &server, "old").await;
    other.authenticate("u", PASSWORD).await.unwrap_err();
}

async fn rename(admin: &Raw, name: &str, new_name: &str) -> Result<(), Status> {
    let request = pb::TenantRenameRequest {
        name: name.to_owned(),
        new_name: new_name.to_owned(),
    };
    tenants(admin).tenant_rename(request).await.map(drop)
}

/// The platform's administrator gives his own tenant the victim's issuer, user and name.
#[tokio::test]
async fn swapped_names_capture_no_client_with_a_token_or_password() {
    let (provider, site) = (Provider::start().await, site());
    let [origins, ca_file] = provider.flags();
    let server = site.strict(&[DOMAIN, &origins, &ca_file]);
    let (admin, url) = (server.root().await, provider.add("corp"));
    let trust = async |root: &Raw, audience: &str, require_uid| {
        let mut spec = trusting("corp", &url);
        spec.issuers[0].audience = audience.to_owned();
        spec.issuers[0].require_uid = require_uid;
        root.access_apply(merging(spec)).await
    };
    let write = async |label: &str, audience: &str| {
        let claims = with(&claims(&url), json!({ "aud": audience }));
        let token = provider
            .key
            .sign(&json!({ "alg": "EdDSA", "kid": "known" }), &claims);
        let client = at(&site, &server, label).await.with_token(&token);
        client.put(put("a", "secret")).await
    };
    let (victim, _) = create_with_user(&server, &admin, "bank").await;
    let attacker = create_ready(&server, &admin, "trap").await;
    rename(&admin, "bank", "former").await.unwrap();
    rename(&admin, "trap", "bank").await.unwrap();
    let victim = victim.raw(&server, "root").await;
    let attacker = attacker.raw(&server, "root").await;
    for root in [&victim, &attacker] {
        trust(root, "shared", None).await.unwrap();
    }
    // A client of the victim now reaches the attacker. A token whose audience has no UID is refused
    // there, and the attacker cannot turn that rule off.
    bad_token(write("bank", "shared").await);
    fails(
        trust(&attacker, "shared", Some(false)).await,
        Code::InvalidArgument,
    );
    attacker.user_add("u", "a guessed password").await.unwrap();
    let misled = at(&site, &server, "bank").await;
    fails(
        misled.authenticate("u", PASSWORD).await,
        Code::InvalidArgument,
    );

    // The host name with the UID still reaches the victim, and no tenant's name may look like a
    // UID.
    let pb::Tenant { uid, host_name, .. } = own(&victim).await;
    assert_eq!(host_name, host(&uid));
    write(&uid, "shared").await.unwrap();
    at(&site, &server, &uid)
        .await
        .authenticate("u", PASSWORD)
        .await
        .unwrap();
    fails(
        rename(&admin, "bank", &"a".repeat(32)).await,
        Code::InvalidArgument,
    );

    // An audience with the UID also works at the tenant's name. No other tenant can claim it.
    let audience = format!("holdfast-{uid}");
    trust(&victim, &audience, None).await.unwrap();
    write("former", &audience).await.unwrap();
    for root in [&attacker, &admin] {
        fails(trust(root, &audience, None).await, Code::InvalidArgument);
    }
    bad_token(write("bank", &audience).await);
    assert_eq!(attacker.range(get("a")).await.unwrap().count, 0);
}

/// A tenant without authentication is open to those whose certificate names it, not to everyone who
/// knows its host name.
#[tokio::test]
async fn a_host_name_opens_no_tenant_without_authentication() {
    let site = site();
    let server = site.strict(&[DOMAIN]);
    let admin = server.root().await;
    let (a, root) = create_with_user(&server, &admin, "a").await;
    root.put(put("k", "v")).await.unwrap();
    root.user_grant_role("u", "root").await.unwrap();
    let anyone = at(&site, &server, "a").await;
    let user = anyone.login("u", PASSWORD).await.unwrap();
    let closed = |response: Result<(), Status>| {
        refused(
            response,
            Code::PermissionDenied,
            "etcdserver: permission denied: without authentication, a tenant is open only to clients with a certificate that names it",
        );
    };
    // This user would lock itself out.
    closed(user.disable_auth().await.map(drop));
    let mut watch = RawWatch::open(&user);
    watch.create(watch_key("other")).await;
    root.disable_auth().await.unwrap();
    let certified = a.raw(&server, "anyone").await;
    certified.put(put("k", "w")).await.unwrap();
    // A new watch is refused even on a stream that is already open.
    watch.request(watch_key("k")).await;
    closed(watch.message().await.map(drop));
    for raw in [&anyone, &user] {
        closed(raw.range(get("k")).await.map(drop));
        closed(raw.put(put("k", "x")).await.map(drop));
        closed(raw.enable_auth().await.map(drop));
    }
    root.enable_auth().await.unwrap();
    let user = anyone.login("u", PASSWORD).await.unwrap();
    assert_eq!(user.range(get("k")).await.unwrap().kvs[0].value, "w");
}

/// A client must not be able to flood the log by trying host names.
#[tokio::test]
async fn unknown_host_names_cost_few_lines_in_the_log() {
    let site = site();
    let server = site.strict(&[DOMAIN]);
    let begin = std::time::Instant::now();
    let tls = site.tls(Some(&site.nobody()), "http/1.1");
    for n in 0..200 {
        let dial = Dial::tls(server.port, tls.clone()).to(&host(&format!("t{n}")));
        page(&dial, "/health").await.unwrap_err();
    }
    let windows = begin.elapsed().as_secs() as usize + 2;
    let lines = server.server.log().lines();
    let lines = lines
        .iter()
        .filter(|line| line.contains("there is no tenant"));
    assert!((1..=windows).contains(&lines.count()));
    let series = r#"holdfast_connections_refused_total{reason="identity"}"#;
    assert_eq!(sample(&server.metrics().await, series), Some(200.0));
}

/// The recovery socket, whose clients are root of `default`.
#[tokio::test]
async fn the_recovery_socket_serves_the_default_tenant() {
    let site = site();
    let server = site.strict(&[DOMAIN]);
    let folder = server.server.data_dir();
    let run = async |arguments: &[&str]| {
        let output = tokio::process::Command::new(holdfastctl())
            .envs(holdfast_harness::CTL_TIMEOUTS)
            .args(arguments)
            .output();
        let output = output.await.unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    run(&["recover", "root", "--data-dir", folder.to_str().unwrap()]).await;
    let endpoint = format!("unix://{}", folder.join("root.sock").display());
    let listed = run(&["--endpoints", &endpoint, "tenant", "list"]).await;
    assert!(listed.contains("default"), "{listed}");
}

/// Without authentication, a tenant serves only clients whose certificate names that tenant.
#[tokio::test]
async fn a_watch_by_host_name_ends_when_authentication_is_switched_off() {
    let site = site();
    let server = site.strict(&[DOMAIN]);
    let admin = server.root().await;
    let (_, root) = create_with_user(&server, &admin, "acme").await;
    let user = at(&site, &server, "acme").await.login("u", PASSWORD).await;
    let (mut watch, _) = RawWatch::on(&user.unwrap(), watch_key("k")).await;
    root.disable_auth().await.unwrap();
    root.put(put("k", "v")).await.unwrap();
    let ended = soon("the end", watch.message()).await;
    assert_eq!(ended.unwrap_err().code(), Code::PermissionDenied);
}

/// A connection counts for the tenant only after its client has logged in.
#[tokio::test]
async fn connections_by_host_name_count_once_they_are_authenticated() {
    let site = site();
    let server = site.strict(&[DOMAIN]);
    let admin = server.root().await;
    let (_, root) = create_with_user(&server, &admin, "acme").await;
    let token = at(&site, &server, "acme").await.login("u", PASSWORD).await;
    let first = token.unwrap();
    first.range(get("k")).await.unwrap();
    let request = pb::TenantUpdateRequest {
        name: "acme".to_owned(),
        limits: [("connections".to_owned(), 2)].into(),
        ..pb::TenantUpdateRequest::default()
    };
    tenants(&admin).tenant_update(request).await.unwrap();
    let second = at(&site, &server, "acme").await.login("u", PASSWORD).await;
    let refused = second.unwrap().range(get("k")).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted);
    root.range(get("k")).await.unwrap();
    first.range(get("k")).await.unwrap();
}
