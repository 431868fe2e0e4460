//! OpenID Connect for each tenant, with correct and with hostile issuers.
//!
//! `trusting` builds an access configuration that accepts an issuer, and binds its group
//! `developers` to the role `app`, which may read and write the key `a`.

mod real_issuers;
mod vault;

use holdfast_doubles::{TestCa, TestLeaf};
use holdfast_harness::{
    CTL_TIMEOUTS, PATIENCE, Raw, RawWatch,
    access::{binding, merging, pruning, trusting, user},
    cluster::{Cluster, ClusterOptions, Tenant},
    denied, eventually, fails, holdfast_only, outcome, register_ca,
    security::{
        Site, TlsServer, holdfastctl,
        jwt::with,
        provider::{CLOSE, DISCOVERY, KEYS, Provider, claims, discovery, flags, ok},
    },
    watch_key,
    wire::{get, put, put_leased},
};
use holdfast_proto::{
    DENIED_HEADER, FIELD_HEADER,
    admin::{AccessSpec, RevocationTarget, TenantCreateRequest, tenants_client::TenantsClient},
    etcdserverpb::LeaseGrantRequest,
};
use serde_json::json;
use std::{fs, io::ErrorKind, net::TcpListener, process::Command};
use tonic::{Code, Status};

fn start(size: usize, [origins, ca]: [String; 2]) -> Cluster {
    let options = ClusterOptions::new().idle_neighbour().steady();
    Cluster::start(size, options.flag(origins).flag(ca))
}

/// Merges `spec` into the tenant's access configuration.
async fn apply(cluster: &Cluster, tenant: Tenant, spec: AccessSpec) {
    let root = cluster.client(tenant, 0, "root");
    root.access_apply(merging(spec)).await.unwrap();
}

/// A client of the first member, with a token and a certificate that names no user.
fn bearer(cluster: &Cluster, tenant: Tenant, token: &str) -> Raw {
    cluster.client(tenant, 0, "").with_token(token)
}

/// Reads the key of the role `app`.
async fn read(cluster: &Cluster, tenant: Tenant, token: &str) -> Result<(), Status> {
    bearer(cluster, tenant, token)
        .range(get("a"))
        .await
        .map(drop)
}

/// Checks that a member fetches this response of an otherwise correct issuer, and gets no keys.
async fn check_unusable(
    cluster: &Cluster,
    provider: &Provider,
    url: &str,
    page: &str,
    response: &str,
) {
    eprintln!("{url}/{page}");
    provider.set(url, page, response);
    apply(cluster, Tenant::Inside, trusting("hostile", url)).await;
    let token = provider.token(url, "known");
    fails(
        read(cluster, Tenant::Inside, &token).await,
        Code::Unavailable,
    );
    assert!(provider.was_fetched(url, page));
}

#[tokio::test]
async fn no_connection_reaches_an_origin_that_the_platform_does_not_allow() {
    holdfast_only!();
    let provider = Provider::start().await;
    let cluster = start(1, provider.flags());
    // A listener at a forbidden origin, which must never get a connection.
    let trap = TcpListener::bind("127.0.0.1:0").unwrap();
    let (allowed, address) = (&provider.origin, trap.local_addr().unwrap());
    let good = provider.add("good");
    let forbidden = [
        format!("https://{address}"),
        format!("http://{address}"),
        format!("{allowed}@{address}"),
        format!("https://{address}/{allowed}"),
        good.replace("127.0.0.1", "localhost"),
    ];
    for (index, target) in forbidden.iter().enumerate() {
        // The forbidden URL as the issuer, in the configuration and in a token.
        let request = merging(trusting("hostile", target));
        let status = fails(
            cluster.raw(0).access_apply(request).await,
            Code::InvalidArgument,
        );
        let field = status.metadata().get(FIELD_HEADER).unwrap();
        assert_eq!(field.to_str().unwrap(), "issuers[0].url");
        let token = provider.token(target, "known");
        fails(
            read(&cluster, Tenant::Inside, &token).await,
            Code::Unauthenticated,
        );

        // An allowed issuer whose discovery document names the forbidden URL for its keys.
        let url = provider.add(&format!("pointing-{index}"));
        let response = ok(&discovery(&url, &format!("{target}/{KEYS}")));
        check_unusable(&cluster, &provider, &url, DISCOVERY, &response).await;
    }
    // An allowed issuer that redirects to the forbidden origin.
    let redirect = format!("HTTP/1.1 302 Found\r\n{CLOSE}Location: https://{address}/\r\n\r\n");
    for (name, page) in [("moved", DISCOVERY), ("moved-keys", KEYS)] {
        check_unusable(&cluster, &provider, &provider.add(name), page, &redirect).await;
    }
    assert!(!provider.was_fetched(&good, KEYS));

    // A token can name the URL of its key (RFC 7515, section 4.1.2).
    apply(&cluster, Tenant::Inside, trusting("good", &good)).await;
    let header = json!({ "alg": "EdDSA", "kid": "new", "jku": forbidden[0] });
    let token = provider.key.sign(&header, &claims(&good));
    fails(
        read(&cluster, Tenant::Inside, &token).await,
        Code::Unauthenticated,
    );
    let token = provider.token(&good, "known");
    read(&cluster, Tenant::Inside, &token).await.unwrap();
    trap.set_nonblocking(true).unwrap();
    assert_eq!(trap.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[tokio::test]
async fn oversize_documents_and_those_of_another_issuer_give_no_keys() {
    holdfast_only!();
    let provider = Provider::start().await;
    let cluster = start(1, provider.flags());
    let padding = json!({ "padding": "x".repeat(256 << 10) });
    for (name, page, change) in [
        ("long", DISCOVERY, padding.clone()),
        ("long-keys", KEYS, padding),
        ("other", DISCOVERY, json!({ "issuer": provider.origin })),
    ] {
        let url = provider.add(name);
        let correct = match page {
            KEYS => provider.keys(),
            _ => discovery(&url, &format!("{url}/{KEYS}")),
        };
        let response = ok(&with(&correct, change));
        check_unusable(&cluster, &provider, &url, page, &response).await;
    }
}

#[tokio::test]
#[ignore = "slow: waits twice for the timeout of a fetch"]
async fn a_hanging_issuer_affects_no_known_key_other_issuer_or_other_tenant() {
    holdfast_only!();
    let provider = Provider::start().await;
    let cluster = start(1, provider.flags());
    check_unusable(&cluster, &provider, &provider.add("silent"), DISCOVERY, "").await;
    let down = provider.add("down");
    apply(&cluster, Tenant::Inside, trusting("down", &down)).await;
    let known = provider.token(&down, "known");
    read(&cluster, Tenant::Inside, &known).await.unwrap();

    // On a busy machine, the fetch may time out before the other calls are served.
    for attempt in 0..5 {
        let up = provider.add(&format!("up-{attempt}"));
        // A token with an unknown key id causes a fetch, whose response never ends.
        provider.set(
            &down,
            KEYS,
            "HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n{",
        );
        let client = bearer(&cluster, Tenant::Inside, &provider.token(&down, "new"));
        let waiting = tokio::spawn(async move { client.range(get("a")).await });
        let hangs = async || provider.was_fetched(&down, KEYS).then_some(());
        eventually(PATIENCE, "the member fetches the keys", hangs).await;
        read(&cluster, Tenant::Inside, &known).await.unwrap();
        for tenant in [Tenant::Inside, Tenant::Neighbour] {
            apply(&cluster, tenant, trusting("up", &up)).await;
            let token = provider.token(&up, "known");
            read(&cluster, tenant, &token).await.unwrap();
        }
        let were_served_first = !waiting.is_finished();
        fails(waiting.await.unwrap(), Code::Unavailable);
        read(&cluster, Tenant::Inside, &known).await.unwrap();
        if were_served_first {
            return;
        }
    }
    panic!("other calls wait for the hanging issuer");
}

#[tokio::test]
async fn a_watch_ends_when_its_last_binding_is_removed() {
    holdfast_only!();
    let provider = Provider::start().await;
    let cluster = start(1, provider.flags());
    let url = provider.add("company");
    let mut spec = trusting("company", &url);
    spec.issuers[0].subjects.push(binding("alice", "app"));
    apply(&cluster, Tenant::Inside, spec.clone()).await;
    let alice = bearer(&cluster, Tenant::Inside, &provider.token(&url, "known"));
    let (mut watch, _) = RawWatch::on(&alice, watch_key("a")).await;
    assert_eq!(alice.who_am_i().await.unwrap().groups, ["developers"]);

    // Alice has the role both by her group and by her subject. One binding is enough.
    spec.issuers[0].groups.clear();
    apply(&cluster, Tenant::Inside, spec.clone()).await;
    alice.put(put("a", "1")).await.unwrap();
    watch.events(1).await;

    // Remove her last binding.
    spec.issuers[0].subjects = vec![binding("bob", "app")];
    apply(&cluster, Tenant::Inside, spec).await;
    cluster.raw(0).put(put("a", "2")).await.unwrap();
    watch.loses_access().await;
    let status = fails(alice.status().await, Code::PermissionDenied);
    assert!(status.metadata().contains_key(DENIED_HEADER));
}

#[tokio::test]
async fn the_locks_of_a_pruned_issuers_callers_are_released() {
    holdfast_only!();
    let provider = Provider::start().await;
    let cluster = start(1, provider.flags());
    let mut clients = Vec::new();
    for (id, name) in [(1, "kept"), (2, "pruned")] {
        let url = provider.add(name);
        apply(&cluster, Tenant::Inside, trusting(name, &url)).await;
        let client = bearer(&cluster, Tenant::Inside, &provider.token(&url, "known"));
        client
            .grant(LeaseGrantRequest { id, ttl: 3_600 })
            .await
            .unwrap();
        client.put(put_leased("a", name, id)).await.unwrap();
        clients.push(client);
    }
    // Remove the second issuer. The key is attached to its caller's lease, so the key must vanish.
    let root = cluster.client(Tenant::Inside, 0, "root");
    let (mut spec, _) = root.access_export().await;
    spec.issuers.pop();
    root.access_apply(pruning(spec)).await.unwrap();
    let is_released = async || (root.range(get("a")).await.unwrap().count == 0).then_some(());
    eventually(PATIENCE, "the end of the lease", is_released).await;
    assert_eq!(clients[0].keep_alive(1).await.unwrap(), 3_600);
}

#[tokio::test]
async fn a_revoked_subject_loses_its_access_and_its_locks_despite_its_groups() {
    holdfast_only!();
    let provider = Provider::start().await;
    let (cluster, url) = (start(1, provider.flags()), provider.add("corp"));
    apply(&cluster, Tenant::Inside, trusting("corp", &url)).await;
    let client = bearer(&cluster, Tenant::Inside, &provider.token(&url, "known"));
    client
        .grant(LeaseGrantRequest { id: 1, ttl: 3_600 })
        .await
        .unwrap();
    client.put(put_leased("a", "held", 1)).await.unwrap();
    let (mut watch, _) = RawWatch::on(&client, watch_key("a")).await;
    let root = cluster.client(Tenant::Inside, 0, "root");
    let target = RevocationTarget {
        issuer: "corp".to_owned(),
        subject: "alice".to_owned(),
        ..Default::default()
    };
    root.revoke_credentials(vec![target]).await.unwrap();
    denied(client.range(get("a")).await);
    watch.loses_access().await;
    let is_released = async || (root.range(get("a")).await.unwrap().count == 0).then_some(());
    eventually(PATIENCE, "the end of the lease", is_released).await;
}

async fn client_of(server: &TlsServer<'_>, ca: &TestCa, name: &str) -> Raw {
    server
        .raw(&ca.issue(&TestLeaf::client(name)).unwrap())
        .await
}

/// Checks that the tenant of `ca` has this state, and that the token and the user `job` work.
async fn check_restored(server: &TlsServer<'_>, ca: &TestCa, state: &AccessSpec, token: &str) {
    let alice = client_of(server, ca, "").await.with_token(token);
    assert_eq!(alice.access_export().await.0, *state);
    alice.put(put("a", "1")).await.unwrap();
    let job = client_of(server, ca, "job").await;
    job.hash_kv(0).await.unwrap();
    denied(job.range(get("a")).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn issuers_and_built_in_roles_survive_every_kind_of_restore() {
    holdfast_only!();
    let (provider, site) = (Provider::start().await, Site::new());
    let [origins, ca_file] = provider.flags();
    let mut server = site.strict(&[&origins, &ca_file, &site.backup_key()]);
    let admin = server.root().await;
    let [acme, copy] = ["acme", "copy"].map(|name| TestCa::new(name).unwrap());
    for (name, ca) in [("acme", &acme), ("copy", &copy)] {
        let request = TenantCreateRequest {
            name: name.to_owned(),
            client_ca_pem: ca.cert_pem().to_owned(),
            ..Default::default()
        };
        let mut tenants = TenantsClient::new(admin.carrier.clone());
        tenants.tenant_create(request).await.unwrap();
        register_ca(&admin, name, ca).await.unwrap();
    }
    // Give `acme` an issuer with fetched keys, one with configured keys, and two built-in roles.
    let url = provider.add("company");
    let token = provider.token(&url, "known");
    let mut spec = trusting("company", &url);
    spec.issuers[0].subjects = vec![binding("alice", "holdfast:auditor")];
    spec.issuers
        .extend(trusting("pods", "kubernetes/serviceaccount").issuers);
    spec.issuers[1].keys = provider.keys().to_string();
    spec.users = vec![user("job", &["holdfast:backup"])];
    let root = client_of(&server, &acme, "root").await;
    root.access_apply(merging(spec)).await.unwrap();
    let (state, _) = root.access_export().await;

    let endpoint = format!("--endpoints=127.0.0.1:{}", server.port);
    // Runs `holdfastctl` as the user `name` in the tenant of `ca`.
    let run = |ca: &TestCa, name: &str, arguments: &str| {
        let certificate = ca.issue(&TestLeaf::client(name)).unwrap();
        certificate.write(&site.path(""), "ctl").unwrap();
        let line = format!("{endpoint} --cacert=ca.crt --cert=ctl.crt --key=ctl.key {arguments}");
        let mut command = Command::new(holdfastctl());
        command.envs(CTL_TIMEOUTS).current_dir(site.path(""));
        outcome(command.args(line.split(' '))).unwrap();
    };
    run(&acme, "job", "snapshot save acme.db");
    run(&site.ca, "root", "snapshot save all.db");
    // Online, into another tenant.
    run(&copy, "root", "restore tenant copy acme.db --with-users");
    check_restored(&server, &copy, &state, &token).await;
    // Offline, the snapshot of one tenant becomes the tenant `default`.
    for (file, ca) in [
        ("all.db --backup-key-file=backup.key", &acme),
        ("acme.db", &site.ca),
    ] {
        server.server.kill();
        let data = server.server.data_dir();
        fs::remove_dir_all(&data).unwrap();
        let restore = format!("restore cluster {file} --data-dir={}", data.display());
        run(&site.ca, "root", &restore);
        server.server.restart();
        check_restored(&server, ca, &state, &token).await;
    }
}
