//! Checks the errors that clients get in each situation, as listed in `docs/reference/clients.md`.

use holdfast_harness::{
    Kind::Readwrite,
    PATIENCE, Raw,
    cluster::{Cluster, ClusterOptions},
    holdfast_only, password_of, watch_prefix,
    wire::{get, put, put_leased},
};
use holdfast_proto::etcdserverpb as pb;
use pb::watch_request::RequestUnion;
use std::{collections::HashMap, time::Duration};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

const LEASE: i64 = 7;
/// Lifetime of an unused token in seconds, for the situation with an expired token.
const TOKEN_TTL_SECONDS: u64 = 6;

/// The cells of the table in the document, by situation.
fn table() -> HashMap<String, [String; 4]> {
    let text = include_str!("../../../docs/reference/clients.md");
    let first = text.split("\n\n").find(|part| part.starts_with("| what"));
    let rows = first.unwrap().lines().skip(2);
    rows.map(|row| {
        let mut cells = row.trim_matches('|').split('|').map(str::trim);
        let what = cells.next().unwrap().to_owned();
        let documented: Vec<_> = cells
            .map(|cell| cell.trim_matches('`').to_owned())
            .collect();
        (what, documented.try_into().unwrap())
    })
    .collect()
}

/// A user with open streams to one member.
struct Client {
    raw: Raw,
    watch: Streaming<pb::WatchResponse>,
    _watches: mpsc::Sender<pb::WatchRequest>,
    /// The responses of the keep-alive stream, whose requests are sent with `keep`.
    kept: Streaming<pb::LeaseKeepAliveResponse>,
    keep: mpsc::Sender<pb::LeaseKeepAliveRequest>,
}

impl Client {
    async fn of(member: &Raw) -> Client {
        let raw = member.login("u", &password_of("u")).await.unwrap();
        let lease = pb::LeaseGrantRequest {
            ttl: 600,
            id: LEASE,
        };
        raw.grant(lease).await.unwrap();
        raw.put(put_leased("u/leased", "v", LEASE)).await.unwrap();
        let (_watches, requests) = mpsc::channel(8);
        let create = RequestUnion::CreateRequest(watch_prefix("u/watched"));
        let request_union = Some(create);
        _watches
            .send(pb::WatchRequest { request_union })
            .await
            .unwrap();
        let watch = raw.watch.clone().watch(ReceiverStream::new(requests)).await;
        let mut watch = watch.unwrap().into_inner();
        assert!(watch.message().await.unwrap().unwrap().created);
        let (keep, requests) = mpsc::channel(8);
        let mut leases = raw.lease.clone();
        let kept = leases.lease_keep_alive(ReceiverStream::new(requests));
        let kept = kept.await.unwrap().into_inner();
        let mut client = Client {
            kept,
            raw,
            watch,
            _watches,
            keep,
        };
        assert_eq!(client.keep_alive().await, "goes on");
        client
    }

    async fn keep_alive(&mut self) -> String {
        // The responses show how the stream has ended.
        let _ = self
            .keep
            .send(pb::LeaseKeepAliveRequest { id: LEASE })
            .await;
        match tokio::time::timeout(PATIENCE, self.kept.message())
            .await
            .unwrap()
        {
            Ok(Some(response)) if response.ttl > 0 => "goes on".to_owned(),
            Ok(response) => format!("{response:?}"),
            Err(status) => code(&status),
        }
    }

    /// How the watch continues or ends. `writer`, if any, changes the watched key.
    async fn watched(&mut self, writer: Option<&Raw>) -> String {
        if let Some(writer) = writer {
            writer.put(put("u/watched", "v")).await.unwrap();
        }
        let patience = if writer.is_some() {
            PATIENCE
        } else {
            Duration::from_secs(3)
        };
        match tokio::time::timeout(patience, self.watch.message()).await {
            Err(_) if writer.is_none() => "goes on".to_owned(),
            Err(_) => "silence".to_owned(),
            Ok(Ok(Some(response))) if response.canceled => "canceled".to_owned(),
            Ok(Ok(Some(_))) => "goes on".to_owned(),
            Ok(Ok(None)) => "the end".to_owned(),
            Ok(Err(status)) => code(&status),
        }
    }

    /// One row of the table: the results of a read, a write, the watch and a keep-alive.
    async fn observe(&mut self, writer: Option<&Raw>) -> [String; 4] {
        let describe = |status: Option<Status>| match status {
            Some(status) => code(&status),
            None => "answered".to_owned(),
        };
        [
            describe(self.raw.range(get("u/k")).await.err()),
            describe(self.raw.put(put("u/k", "v")).await.err()),
            self.watched(writer).await,
            self.keep_alive().await,
        ]
    }
}

fn code(status: &Status) -> String {
    eprintln!("{status:?}");
    // For a broken connection, tonic returns other codes than all other clients.
    if std::error::Error::source(status).is_some() {
        return "Unavailable".to_owned();
    }
    format!("{:?}", status.code())
}

/// Three members with authentication enabled and a user `u`. Returns the leader, and a client of
/// each member as `root`.
async fn start_three(options: ClusterOptions) -> (Cluster, usize, Vec<Raw>) {
    let cluster = Cluster::start(3, options);
    cluster.enable_auth(&[]).await;
    let leader = cluster.leader().await;
    let raw = cluster.raw(0);
    raw.user_add("u", &password_of("u")).await.unwrap();
    raw.role_add("u").await.unwrap();
    raw.user_grant_role("u", "u").await.unwrap();
    raw.role_grant("u", (Readwrite, "u/", "u0")).await.unwrap();
    let roots = (0..3).map(|member| cluster.raw(member)).collect();
    (cluster, leader, roots)
}

#[track_caller]
fn compare(what: &str, observed: [String; 4]) {
    let table = table();
    let documented = table
        .get(what)
        .unwrap_or_else(|| panic!("no row for {what:?}"));
    assert_eq!(documented, &observed, "{what}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for the request timeout"]
async fn clients_get_the_documented_errors_when_members_stop() {
    holdfast_only!();
    let (mut cluster, leader, roots) = start_three(ClusterOptions::new()).await;
    let [here, other] = [1, 2].map(|step| (leader + step) % 3);
    let mut client = Client::of(&cluster.raw_as(here, "")).await;
    cluster.kill(leader);
    compare(
        "the leader's process ends",
        client.observe(Some(&roots[other])).await,
    );
    cluster.kill(other);
    compare("most members are gone", client.observe(None).await);
    cluster.restart(other);
    let member = cluster.raw_as(other, "");
    cluster.raw(other).revoke(LEASE).await.unwrap();
    let mut client = Client::of(&member).await;
    cluster.terminate(other);
    compare("the client's member stops", client.observe(None).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn clients_get_the_documented_errors_when_their_member_is_removed() {
    holdfast_only!();
    let (cluster, leader, roots) = start_three(ClusterOptions::new().steady()).await;
    let [here, other] = [1, 2].map(|step| (leader + step) % 3);
    let mut client = Client::of(&cluster.raw_as(here, "")).await;
    let id = roots[here]
        .status()
        .await
        .unwrap()
        .header
        .unwrap()
        .member_id;
    let password = password_of("u");
    let token = cluster.raw_as(here, "").authenticate("u", &password).await;
    cluster.admin(other).member_remove(id).await.unwrap();
    compare("the client's member is removed", client.observe(None).await);
    // Go's client reopens its watches on another member only after Unavailable; any other code ends
    // them.
    let moved = cluster.raw_as(other, "").with_token(&token.unwrap());
    let (_watches, requests) = mpsc::channel(8);
    let mut watch = moved.watch.clone();
    let refused = watch.watch(ReceiverStream::new(requests)).await;
    assert_eq!(code(&refused.unwrap_err()), "Unavailable");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for a token to expire"]
async fn clients_get_the_documented_errors_when_tokens_or_permissions_end() {
    holdfast_only!();
    let options = ClusterOptions::new()
        .steady()
        .flag(format!("--auth-token-ttl={TOKEN_TTL_SECONDS}"));
    let (cluster, ..) = start_three(options).await;
    let (member, root) = (cluster.raw_as(0, ""), cluster.raw(0));
    let again = async || {
        root.revoke(LEASE).await.unwrap();
        Client::of(&member).await
    };

    let mut client = Client::of(&member).await;
    // Logins within one second yield the same token.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let unused = member.login("u", &password_of("u")).await.unwrap();
    tokio::time::sleep(Duration::from_secs(TOKEN_TTL_SECONDS + 2)).await;
    let row = client.observe(Some(&root)).await;
    compare("the token's lifetime passes, with open streams", row);
    client.raw = unused;
    let row = client.observe(Some(&root)).await;
    compare("a token that no stream uses expires", row);

    let mut client = again().await;
    root.role_add("more").await.unwrap();
    root.user_grant_role("u", "more").await.unwrap();
    compare(
        "the user gets another role",
        client.observe(Some(&root)).await,
    );

    let mut client = again().await;
    root.role_revoke("u", "u/", "u0").await.unwrap();
    compare(
        "the role loses the permission",
        client.observe(Some(&root)).await,
    );
    root.role_grant("u", (Readwrite, "u/", "u0")).await.unwrap();

    let mut client = again().await;
    root.change_password("u", "another long password")
        .await
        .unwrap();
    compare(
        "the user gets another password",
        client.observe(Some(&root)).await,
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn clients_get_the_documented_errors_for_a_lost_permission_in_profile_etcd() {
    holdfast_only!();
    let (cluster, _, roots) = start_three(ClusterOptions::etcd().tls().steady()).await;
    let mut client = Client::of(&cluster.raw_as(0, "")).await;
    roots[0].role_revoke("u", "u/", "u0").await.unwrap();
    compare(
        "the same in profile `etcd`, where leases have no owner",
        client.observe(Some(&roots[0])).await,
    );
}
