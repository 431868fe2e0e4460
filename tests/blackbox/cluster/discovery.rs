//! Members that find each other through a discovery service.

use super::holdfastctl;
use holdfast_harness::{
    AuthServer, Kind, PATIENCE, Proxy, Raw, Route, Server, ServerOptions,
    cluster::{Cluster, ClusterOptions},
    holdfast_only, password_of, reference_etcd,
    wire::{always, get, keys, put, range, values},
};
use holdfast_proto::etcdserverpb::{RequestOp, request_op::Request};
use std::path::Path;

const WAITING: &str = "waiting for the other members";
const UNAVAILABLE: &str = "the discovery service is unavailable";
const READY: &str = "ready to serve client requests";

/// A discovery token, which names one new cluster at the discovery service.
struct Token {
    text: String,
    /// The flags for the members, as `holdfastctl` printed them.
    flags: Vec<String>,
}

impl Token {
    async fn create(size: usize, endpoint: &str, more: &[&str]) -> Self {
        let size = size.to_string();
        let arguments = [
            "discovery",
            "create",
            "--size",
            &size,
            "--endpoints",
            endpoint,
        ];
        let printed = holdfastctl(&[&arguments, more].concat()).await.unwrap();
        let flags: Vec<_> = printed.split_whitespace().map(str::to_owned).collect();
        let text = flags[0].strip_prefix("--discovery-token=").unwrap();
        Self {
            text: text.to_owned(),
            flags,
        }
    }

    fn key(&self, relative: &str) -> String {
        format!("/_etcd/registry/{}/{relative}", self.text)
    }

    /// Members with this token, none of which runs yet.
    fn members(&self, count: usize, options: ClusterOptions) -> Cluster {
        let options = options.flag("--initial-cluster=").flag("--log-level=debug");
        let options = self.flags.iter().fold(options, ClusterOptions::flag);
        Cluster::start(count, options.steady().missing(count))
    }

    /// The values of all registrations, sorted.
    async fn registered(&self, service: &Raw) -> Vec<String> {
        let all = range(&self.key("members/"), &self.key("members0"));
        let mut found = values(&service.range(all).await.unwrap());
        found.sort();
        found
    }
}

/// Starts a member, and waits until it logs `text`.
#[track_caller]
fn launch_until(cluster: &mut Cluster, member: usize, text: &str) {
    let mark = cluster.member(member).log().len();
    cluster.launch(member);
    let logged = cluster
        .member(member)
        .log()
        .wait_after(mark, text, PATIENCE);
    assert!(logged.is_some(), "m{member} does not say {text:?}");
}

/// Starts a member with one more flag. It must fail with `text`, and have no identity.
#[track_caller]
fn refused(cluster: &mut Cluster, member: usize, flag: &str, text: &str) {
    let exit = cluster.try_restart_with(member, flag).unwrap_err();
    let last = exit.log.iter().rfind(|line| line.contains("fatal error"));
    assert!(
        exit.failed() && last.is_some_and(|line| line.contains(text) && line.len() < 1000),
        "no {text:?} in {last:?}"
    );
    assert!(!cluster.member(member).data_dir().join("identity").exists());
}

/// A flag without effect, for [`refused`].
const NO_FLAG: &str = "--pre-vote";

#[track_caller]
fn assert_not_logged(cluster: &Cluster, secret: &str) {
    for member in cluster.all() {
        assert!(!cluster.member(member).log().contains(secret), "m{member}");
    }
}

fn registration(cluster: &Cluster, member: usize) -> String {
    format!("m{member}={}", cluster.member(member).peer_url())
}

/// Checks that these members are one cluster, and that it has no others.
async fn assert_one_cluster(cluster: &Cluster, members: &[usize]) {
    cluster.wait_healthy().await;
    cluster.raw(members[0]).put(put("k", "v")).await.unwrap();
    let expected: Vec<_> = members.iter().map(|m| registration(cluster, *m)).collect();
    for member in members {
        let raw = cluster.raw(*member);
        assert_eq!(values(&raw.range(get("k")).await.unwrap()), ["v"]);
        let listed = raw.member_list().await.unwrap().into_iter();
        let mut listed: Vec<_> = listed
            .map(|one| format!("{}={}", one.name, one.peer_ur_ls.join(",")))
            .collect();
        listed.sort();
        assert_eq!(listed, expected);
    }
}

/// Three members create a cluster, despite a wrong token, a restart and a fourth member.
async fn three_create_a_cluster(mut service: Server) {
    let raw = service.raw().await;
    let token = Token::create(3, &service.endpoint(), &[]).await;
    let size = raw.range(get(&token.key("_config/size"))).await.unwrap();
    assert_eq!(values(&size), ["3"]);
    let mut cluster = token.members(4, ClusterOptions::etcd());
    let wrong = "--discovery-token=mistyped";
    refused(&mut cluster, 0, wrong, "does not know the token");

    launch_until(&mut cluster, 0, WAITING);
    launch_until(&mut cluster, 1, WAITING);
    let exit = cluster.terminate(0);
    assert!(
        exit.status.is_some_and(|status| status.success()),
        "{exit:#?}"
    );
    cluster.kill(1);
    launch_until(&mut cluster, 1, WAITING);
    // The first member keeps its place while it is down.
    cluster.restart(2);
    refused(&mut cluster, 3, NO_FLAG, "the cluster is full");
    cluster.restart(0);
    assert_one_cluster(&cluster, &[0, 1, 2]).await;

    let expected: Vec<_> = (0..3).map(|m| registration(&cluster, m)).collect();
    assert_eq!(token.registered(&raw).await, expected);
    let everything = raw.range(range("/", "0")).await.unwrap();
    assert_eq!(everything.count, 4);
    let own = token.key(&format!("members/{:x}", cluster.id(0).await));
    assert!(keys(&everything).contains(&own));

    // A wiped member registers under the same ID, but has lost its votes and must not run.
    cluster.kill(2);
    cluster.wipe(2);
    let exit = cluster.try_restart(2).unwrap_err();
    assert!(exit.failed() && exit.logged("add it again"), "{exit:#?}");
    assert_eq!(token.registered(&raw).await, expected);

    // A member with data needs neither the service nor its files.
    service.kill();
    cluster.terminate(1);
    cluster.restart_with(1, "--discovery-cacert=missing.crt");
    let found = cluster.raw(1).range(get("k")).await.unwrap();
    assert_eq!(values(&found), ["v"]);
    assert_not_logged(&cluster, &token.text);
    assert_not_logged(&cluster, "mistyped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_create_a_cluster_through_holdfast() {
    holdfast_only!();
    three_create_a_cluster(Server::etcd()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn three_members_create_a_cluster_through_etcd() {
    holdfast_only!();
    let etcd = reference_etcd();
    three_create_a_cluster(Server::start_with(ServerOptions::etcd().binary(etcd))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn exactly_three_of_five_nodes_that_start_during_an_outage_become_members() {
    holdfast_only!();
    let service = Server::etcd();
    let token = Token::create(3, &service.endpoint(), &[]).await;
    let (dead, proxy) = (Proxy::start(Route::Nowhere), Proxy::start(Route::Nowhere));
    let endpoints = format!("127.0.0.1:{},127.0.0.1:{}", dead.port, proxy.port);
    let mut cluster = token.members(5, ClusterOptions::etcd());
    cluster.add_flag(&format!("--discovery-endpoints={endpoints}"));
    for member in 0..5 {
        cluster.launch(member);
    }
    for member in 0..5 {
        let log = cluster.member(member).log();
        assert!(log.wait_after(0, UNAVAILABLE, PATIENCE).is_some());
    }
    proxy.set(Route::To(service.port()));

    let mut members = Vec::new();
    for member in 0..5 {
        let log = cluster.member(member).log().clone();
        if log.wait_after(0, READY, 3 * PATIENCE).is_some() {
            members.push(member);
        } else {
            assert!(log.contains("the cluster is full") && cluster.wait_exit(member, PATIENCE));
        }
    }
    assert_eq!(members.len(), 3);
    assert_one_cluster(&cluster, &members).await;
    assert_eq!(token.registered(&service.raw().await).await.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_waiting_member_logs_in_again_after_a_restart_of_the_service() {
    holdfast_only!();
    let mut service = AuthServer::etcd().await;
    let registry = (Kind::Readwrite, "/_etcd/registry/", "/_etcd/registry0");
    service.add_user("node", &[registry]).await;
    service.add_user("reader", &[(Kind::Read, "/", "0")]).await;
    let login = |user| format!("{user}:{}", password_of(user));
    let endpoint = service.server.endpoint();
    let token = Token::create(2, &endpoint, &["--user", &login("node")]).await;
    let mut cluster = token.members(2, ClusterOptions::etcd());
    let flag = |login: &str| format!("--discovery-user={login}");
    refused(&mut cluster, 0, NO_FLAG, "user name is empty");
    refused(
        &mut cluster,
        0,
        &flag("node:guessed"),
        "authentication failed",
    );
    refused(
        &mut cluster,
        0,
        &flag(&login("reader")),
        "permission denied",
    );

    cluster.add_flag(&flag(&login("node")));
    launch_until(&mut cluster, 0, WAITING);
    service.server.kill();
    let log = cluster.member(0).log();
    assert!(log.wait_after(0, UNAVAILABLE, PATIENCE).is_some());
    service.server.restart();
    cluster.restart(1);
    assert_one_cluster(&cluster, &[0, 1]).await;
    for secret in [&token.text, &password_of("node"), "guessed"] {
        assert_not_logged(&cluster, secret);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strict_members_verify_the_service_and_log_in_over_tls() {
    holdfast_only!();
    let service = Cluster::start(1, ClusterOptions::platform());
    service.enable_auth(&[("node", "/_etcd/")]).await;
    let (root, password) = (service.raw(0), password_of("joiner"));
    root.user_add("joiner", &password).await.unwrap();
    root.user_grant_role("joiner", "node").await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let certificates = service.certificates();
    for (file, user) in [("node", "node"), ("anyone", "")] {
        let issued = certificates.issue_client(user);
        issued.write(folder.path(), file).unwrap();
    }
    let flag = |name: &str, path: &Path| format!("--{name}={}", path.display());
    let own = |name: &str, file: &str| flag(name, &folder.path().join(file));
    let ca = flag("cacert", &certificates.client_ca_file());
    let tls = [&*ca, &own("cert", "node.crt"), &own("key", "node.key")];
    let token = Token::create(2, &service.member(0).endpoint(), &tls).await;

    let options = ClusterOptions::new();
    let mut cluster = token.members(2, options);
    cluster.add_flag(&own("discovery-cert", "node.crt"));
    cluster.add_flag(&own("discovery-key", "node.key"));
    let unverified = "--discovery-insecure-skip-tls-verify";
    refused(&mut cluster, 0, unverified, "profile strict refuses");
    let plaintext = "--discovery-endpoints=http://127.0.0.1:1";
    refused(&mut cluster, 0, plaintext, "has no TLS");
    let other_ca = service.certificates().peer_ca_file();
    cluster.add_flag(&flag("discovery-cacert", &other_ca));
    launch_until(&mut cluster, 0, "TLS with 127.0.0.1");
    cluster.kill(0);
    assert!(token.registered(&root).await.is_empty());

    // One member is identified by its certificate, the other by its password.
    cluster.add_flag(&flag("discovery-cacert", &certificates.client_ca_file()));
    launch_until(&mut cluster, 0, WAITING);
    cluster.add_flag(&own("discovery-cert", "anyone.crt"));
    cluster.add_flag(&own("discovery-key", "anyone.key"));
    cluster.add_flag("--discovery-user=joiner");
    cluster.restart_with(1, &format!("--discovery-password={password}"));
    assert_one_cluster(&cluster, &[0, 1]).await;
    assert_not_logged(&cluster, &token.text);
    assert_not_logged(&cluster, &password);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_unsuitable_settings_does_not_register() {
    holdfast_only!();
    let service = Server::etcd();
    let token = Token::create(3, &service.endpoint(), &[]).await;
    let mut cluster = token.members(2, ClusterOptions::etcd());
    launch_until(&mut cluster, 0, WAITING);
    let taken = cluster.member(0).peer_url();
    let urls = |urls: &str| format!("--initial-advertise-peer-urls={urls}");
    for (flag, text) in [
        ("--name=m0", "the name m0 is registered already"),
        (&urls(&taken), "peer URLs is m0 at"),
        (&urls(&format!("{taken},http://localhost:1")), "by m0"),
        (&urls("http://192.0.2.1:1"), "members would send plaintext"),
        ("--discovery-endpoints=192.0.2.1:1", "--allow-plaintext"),
        ("--initial-cluster-state=existing", "only creates new"),
    ] {
        refused(&mut cluster, 1, flag, text);
    }
    let raw = service.raw().await;
    assert_eq!(token.registered(&raw).await, [registration(&cluster, 0)]);

    // The waiting member must not create a cluster of its own.
    raw.put(put(&token.key("_config/size"), "1")).await.unwrap();
    assert!(cluster.wait_exit(0, PATIENCE));
    assert!(cluster.member(0).log().contains("it changed from 3 to 1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_contents_of_the_service_create_no_cluster() {
    holdfast_only!();
    let service = Server::etcd();
    let raw = service.raw().await;
    let mut token = Token::create(3, &service.endpoint(), &[]).await;
    let mut cluster = token.members(1, ClusterOptions::etcd().tls());
    let huge = "a".repeat(1 << 20);
    let (one, other) = ("a=https://a:1", "b=https://b:1");
    // The stored cluster size, the stored registrations, and the expected error.
    let cases: [(&str, &[&str], &str); 15] = [
        ("0", &[], "expected a size from 1 to 64"),
        ("-3", &[], "expected a size"),
        ("65", &[], "expected a size"),
        ("99999999999999999999", &[], "expected a size"),
        (&huge, &[], "expected a size"),
        ("3", &[""], "at least one member"),
        ("3", &["nonsense"], "expected name=url"),
        ("3", &["a=unix://socket"], "http:// or https:// only"),
        ("3", &["a\nb=https://a:1"], "control characters"),
        ("3", &["a=https://a:1,b=https://b:1"], "several members"),
        ("3", &[one, "a=https://b:1"], "the name a is registered"),
        ("3", &[other, "a=https://b:1"], "registered already, by b"),
        ("3", &["a=http://127.0.0.1:1"], "a peer URL without TLS"),
        ("3", &[&huge], "more than 20480 bytes"),
        ("3", &[&huge, &huge], "too large"),
    ];
    for (case, (size, members, text)) in cases.into_iter().enumerate() {
        token.text = format!("secret-{case}");
        let size = put(&token.key("_config/size"), size);
        raw.put(size).await.unwrap();
        for (id, value) in members.iter().enumerate() {
            let key = token.key(&format!("members/{id}"));
            raw.put(put(&key, value)).await.unwrap();
        }
        let flag = format!("--discovery-token={}", token.text);
        refused(&mut cluster, 0, &flag, text);
        assert_eq!(token.registered(&raw).await.len(), members.len());
    }
    assert_not_logged(&cluster, "secret-");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn keys_that_are_created_after_the_last_member_have_no_effect() {
    holdfast_only!();
    let service = Server::etcd();
    let raw = service.raw().await;
    let token = Token::create(2, &service.endpoint(), &[]).await;
    let mut cluster = token.members(2, ClusterOptions::etcd());
    launch_until(&mut cluster, 0, WAITING);
    cluster.kill(0);
    launch_until(&mut cluster, 1, "found all members");
    // These keys sort before those of the members. Together they exceed the limit of a response.
    let junk = "x".repeat(2000);
    for batch in 0..10 {
        let put = |id| put(&token.key(&format!("members/0{batch}-{id}")), &junk);
        let puts = (0..100).map(|id| RequestOp {
            request: Some(Request::RequestPut(put(id))),
        });
        raw.txn(always(puts.collect())).await.unwrap();
    }
    cluster.restart(0);
    assert_one_cluster(&cluster, &[0, 1]).await;
}
