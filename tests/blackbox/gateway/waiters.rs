//! Calls of Lock, Campaign and Observe that are waiting: cancellation, the loss of a lease or a
//! permission, and shutdown.

use super::{
    client::Client,
    elections::{Observer, campaign, candidate, leader, proclaim, resign, win},
    locks::{Waiter, grant, lock, queue, unlock, until_exists, until_queued},
    streams::wait_for_gauge,
};
use holdfast_harness::{
    AuthServer,
    Kind::{Read, Readwrite, Write},
    Raw, Server, ServerOptions, SharedServer,
    cluster::{Cluster, ClusterOptions},
    holdfast_only, refused,
    security::{
        TokenKey,
        jwt::{decode_parts, now, with},
        wait_until_rejected,
    },
    wire::{IntoOp, always, b, del, get, put, values},
};
use holdfast_proto::{
    etcdserverpb::LeaseGrantRequest,
    v3electionpb::LeaderKey,
    v3lockpb::{LockRequest, lock_client::LockClient},
};
use serde_json::json;
use std::time::Duration;
use tonic::{Code, Request};

const EXPIRED: &str = "mutex: session is expired";
const DENIED: &str = "etcdserver: permission denied";

#[tokio::test]
async fn the_key_of_a_canceled_waiter_is_deleted_and_its_lease_stays() {
    let server = Server::start();
    let raw = server.raw().await;
    grant(&raw, 1..=4).await;
    lock(&raw, "m", 1).await.unwrap();
    let (second, third) = (queue(&raw, "m", 2).await, candidate(&raw, "m", 3).await);
    let mut last = queue(&raw, "m", 4).await;
    // Cancel by dropping the gRPC call.
    drop((second, third));
    until_queued(&raw, "m", 2).await;
    last.assert_waiting().await;

    // Cancel by a deadline.
    let mut hasty = Request::new(LockRequest {
        name: b("m"),
        lease: 2,
    });
    hasty.set_timeout(Duration::from_millis(300));
    let response = LockClient::new(raw.carrier.clone()).lock(hasty).await;
    let code = response.unwrap_err().code();
    assert!(
        matches!(code, Code::Cancelled | Code::DeadlineExceeded),
        "{code:?}"
    );
    until_queued(&raw, "m", 2).await;

    // Cancel by closing a connection to the gateway.
    for client in Client::plain(server.port()).transports() {
        for path in ["lock/lock", "election/campaign"] {
            eprintln!("{:?} {path}", client.transport);
            let waiting = client.open(path, r#"{"name":"bQ==","lease":2}"#).await;
            until_exists(&raw, "m/2", true).await;
            drop(waiting);
            until_exists(&raw, "m/2", false).await;
        }
    }
    assert_eq!(raw.leases().await.unwrap().len(), 4);
    unlock(&raw, "m/1").await.unwrap();
    last.response().await.unwrap();
}

/// A call may be canceled while its key is on the way to the log.
#[tokio::test]
async fn calls_that_are_canceled_at_any_moment_leave_no_key() {
    holdfast_only!();
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    grant(&raw, 1..=100).await;
    lock(&raw, "m", 1).await.unwrap();
    // Each call is polled once more than the previous one before it is dropped.
    for lease in 2..=100 {
        let (mut call, mut turns) = (Box::pin(lock(&raw, "m", lease)), 0..lease);
        while futures::poll!(&mut call).is_pending() && turns.next().is_some() {
            tokio::task::yield_now().await;
        }
    }
    raw.put(put("behind all these calls", "")).await.unwrap();
    until_queued(&raw, "m", 1).await;
}

#[tokio::test]
async fn a_waiter_that_has_lost_its_key_does_not_get_the_lock() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    grant(&raw, 1..=2).await;
    lock(&raw, "m", 1).await.unwrap();
    let waiter = queue(&raw, "m", 2).await;
    raw.revoke(2).await.unwrap();
    unlock(&raw, "m/1").await.unwrap();
    refused(waiter.response().await, Code::Unknown, EXPIRED);
}

#[tokio::test]
async fn a_waiter_fails_at_once_when_its_lease_or_key_is_deleted() {
    holdfast_only!();
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    grant(&raw, 1..=4).await;
    raw.put(put("m/holder", "")).await.unwrap();
    raw.put(put("e/holder", "")).await.unwrap();
    let mut patient = queue(&raw, "m", 1).await;
    for lease in 2..=5 {
        if lease == 5 {
            raw.grant(LeaseGrantRequest { ttl: 5, id: 5 })
                .await
                .unwrap();
        }
        let (locker, campaigner) =
            tokio::join!(queue(&raw, "m", lease), candidate(&raw, "e", lease));
        match lease {
            2 => drop(raw.revoke(lease).await.unwrap()),
            3 => {
                raw.delete(del("m/3")).await.unwrap();
                unlock(&raw, "e/3").await.unwrap();
            }
            // A new key of the same name is not the waiter's.
            4 => {
                for key in ["m/4", "e/4"] {
                    raw.delete(del(key)).await.unwrap();
                    raw.put(put(key, "another")).await.unwrap();
                }
            }
            // Lease 5 expires by itself.
            _ => {}
        }
        refused(locker.response().await, Code::Unknown, EXPIRED);
        assert_eq!(
            campaigner.response().await.unwrap_err().code(),
            Code::Unknown
        );
    }
    patient.assert_waiting().await;
    assert_eq!(values(&raw.range(get("m/4")).await.unwrap()), ["another"]);
}

#[tokio::test]
async fn the_services_need_the_permissions_of_their_keys() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    grant(root, [1]).await;
    let held = win(root, "m", 1, "a secret").await;
    let user = auth_server.user("u", &[]).await;
    grant(&user, [2]).await;
    // A user needs to read and write the whole prefix. If its own key were enough, it could learn
    // about the other waiters, or act on them.
    for permission in [
        (Readwrite, "m/2", ""),
        (Read, "m/", "m0"),
        (Write, "m/", "m0"),
    ] {
        root.role_set("u", &[permission]).await;
        let user = auth_server.login("u").await;
        refused(lock(&user, "m", 2).await, Code::Unknown, DENIED);
        refused(campaign(&user, "m", 2, "x").await, Code::Unknown, DENIED);
        refused(proclaim(&user, &held, "x").await, Code::Unknown, DENIED);
        refused(resign(&user, &held).await, Code::Unknown, DENIED);
        assert_eq!(leader(&user, "m").await.is_ok(), permission.0 == Read);
    }
    // The key decides, not the name that the request claims for it.
    root.role_set("u", &[(Readwrite, "own/", "own0")]).await;
    let user = auth_server.login("u").await;
    let forged = LeaderKey {
        name: b("own"),
        lease: 2,
        ..held
    };
    refused(proclaim(&user, &forged, "x").await, Code::Unknown, DENIED);
    refused(resign(&user, &forged).await, Code::Unknown, DENIED);
    refused(unlock(&user, "m/1").await, Code::Unknown, DENIED);
    // The lease has a key that the user may not write.
    refused(lock(&user, "own", 1).await, Code::Unknown, DENIED);
    assert_eq!(leader(root, "m").await.unwrap().mod_revision, 2);
    grant(&user, [3]).await;
    lock(&user, "own", 3).await.unwrap();
}

/// A waiter, a candidate and an observer of one user, behind `root`.
struct Queued {
    locker: Waiter<holdfast_proto::v3lockpb::LockResponse>,
    campaigner: Waiter<holdfast_proto::v3electionpb::CampaignResponse>,
    observer: Observer,
    leader: LeaderKey,
}

impl Queued {
    /// Uses the names `a` and `b`, and the leases 1 and 2.
    async fn behind(root: &Raw, user: &Raw) -> Self {
        grant(root, [1]).await;
        grant(user, [2]).await;
        lock(root, "a", 1).await.unwrap();
        let leader = win(root, "b", 1, "root").await;
        let mut observer = Observer::start(user, "b");
        observer.sees("b/1", "root").await;
        Self {
            locker: queue(user, "a", 2).await,
            campaigner: candidate(user, "b", 2).await,
            observer,
            leader,
        }
    }

    /// Checks that all three go on as usual.
    async fn get_their_turn(mut self, root: &Raw) {
        self.locker.assert_waiting().await;
        proclaim(root, &self.leader, "later").await.unwrap();
        self.observer.sees("b/1", "later").await;
        root.revoke(1).await.unwrap();
        self.locker.response().await.unwrap();
        self.campaigner.response().await.unwrap();
        self.observer.sees("b/2", "2").await;
        root.revoke(2).await.unwrap();
    }
}

#[tokio::test]
async fn a_waiter_and_an_observer_fail_at_once_when_their_permission_is_revoked() {
    holdfast_only!();
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    for loss in ["permission", "role", "password", "user"] {
        eprintln!("{loss}");
        let user = auth_server.user(loss, &[(Readwrite, "a", "c")]).await;
        let mut queued = Queued::behind(root, &user).await;
        match loss {
            "permission" => drop(root.role_revoke(loss, "a", "c").await.unwrap()),
            "role" => drop(root.user_revoke_role(loss, loss).await.unwrap()),
            "user" => drop(root.user_delete(loss).await.unwrap()),
            _ => drop(
                root.change_password(loss, "another password")
                    .await
                    .unwrap(),
            ),
        }
        proclaim(root, &queued.leader, "a secret").await.unwrap();
        for status in [
            queued.locker.response().await.unwrap_err(),
            queued.campaigner.response().await.unwrap_err(),
            queued.observer.next().await.unwrap_err(),
        ] {
            assert_eq!(status.code(), Code::Unknown, "{status:?}");
            let texts = [DENIED, "etcdserver: invalid auth token"];
            assert!(texts.contains(&status.message()), "{status:?}");
        }
        // The keys would otherwise own the lock next, and block it while their lease lives.
        until_exists(root, "a/2", false).await;
        until_exists(root, "b/2", false).await;
        root.revoke(1).await.unwrap();
        // The lease of a deleted user expires by itself.
        if loss != "user" {
            root.revoke(2).await.unwrap();
        }
    }
}

#[tokio::test]
async fn role_changes_that_keep_the_permission_do_not_end_waiters() {
    holdfast_only!();
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    let user = auth_server.user("u", &[(Readwrite, "a", "c")]).await;
    let queued = Queued::behind(root, &user).await;
    root.role_grant("u", (Read, "x", "")).await.unwrap();
    root.role_revoke("u", "x", "").await.unwrap();
    auth_server
        .add_user("other", &[(Readwrite, "a", "z")])
        .await;
    queued.get_their_turn(root).await;

    // These changes end the user's token for new calls.
    let queued = Queued::behind(root, &user).await;
    root.user_grant_role("u", "other").await.unwrap();
    root.user_revoke_role("u", "u").await.unwrap();
    queued.get_their_turn(root).await;

    // Canceled waiters still lose their keys, although their token has become invalid.
    let queued = Queued::behind(root, &auth_server.login("u").await).await;
    root.user_grant_role("u", "u").await.unwrap();
    drop(queued);
    until_exists(root, "a/2", false).await;
    until_exists(root, "b/2", false).await;
}

/// As for a watch. A wait can be much longer than the life of a token.
#[tokio::test]
async fn a_waiter_continues_after_its_token_expires() {
    holdfast_only!();
    let (folder, key) = (tempfile::tempdir().unwrap(), TokenKey::generate());
    let auth_server =
        AuthServer::start_with(ServerOptions::new().flag(key.flag(folder.path()))).await;
    auth_server.add_user("u", &[(Readwrite, "a", "c")]).await;
    let (header, claims) = decode_parts(&super::token_of(&auth_server, "u").await);
    let short = key.sign(&header, &with(&claims, json!({ "exp": now() + 5 })));
    let user = auth_server.root.with_token(&short);
    let queued = Queued::behind(&auth_server.root, &user).await;
    wait_until_rejected(&user, "the token expires").await;
    queued.get_their_turn(&auth_server.root).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_tells_waiters_to_try_elsewhere() {
    holdfast_only!();
    let mut server = Server::start();
    let raw = server.raw().await;
    let mut queued = Queued::behind(&raw, &raw).await;
    let exit = server.terminate();
    assert!(exit.status.is_some() && !exit.failed(), "{exit:?}");
    for status in [
        queued.locker.response().await.unwrap_err(),
        queued.campaigner.response().await.unwrap_err(),
        queued.observer.next().await.unwrap_err(),
    ] {
        assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hundreds_of_waiters_hold_no_threads_and_all_get_their_turn() {
    holdfast_only!();
    const WAITERS: i64 = 200;
    let server = Server::start();
    let raw = server.raw().await;
    let threads = || {
        std::fs::read_dir(format!("/proc/{}/task", server.pid()))
            .unwrap()
            .count()
    };
    raw.put(put("m/holder", "")).await.unwrap();
    let before = threads();
    let take_turn = async |lease: i64| {
        grant(&raw, [lease]).await;
        let mut service = LockClient::new(raw.carrier.clone());
        let name = b("m");
        service.lock(LockRequest { name, lease }).await.unwrap();
        raw.revoke(lease).await.unwrap();
    };
    let release = async {
        until_queued(&raw, "m", WAITERS + 1).await;
        assert!(threads() < before + 20, "{before}, then {}", threads());
        unlock(&raw, "m/holder").await.unwrap();
    };
    let all = futures::future::join_all((1..=WAITERS).map(take_turn));
    let limit = 3 * holdfast_harness::PATIENCE;
    holdfast_harness::within(limit, "all turns", futures::future::join(all, release)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancellation_that_is_noticed_late_does_not_take_the_lock_from_a_retry() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::etcd().steady());
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let raw = cluster.raw(leader);
    grant(&raw, 1..=3).await;
    lock(&raw, "m", 1).await.unwrap();
    // The first try and the retry share the key `m/2`. The paused follower notices the cancellation
    // only when the retry holds the lock, and must not delete the key then.
    let mut first_try = queue(&cluster.raw(follower), "m", 2).await;
    first_try.assert_waiting().await;
    cluster.pause(follower);
    drop(first_try);
    let retry = queue(&raw, "m", 2).await;
    unlock(&raw, "m/1").await.unwrap();
    retry.response().await.unwrap();
    let mut next = queue(&raw, "m", 3).await;

    cluster.resume(follower);
    let streams = r#"holdfast_account_held{class="address",resource="streams"}"#;
    wait_for_gauge(
        &Client::plain(cluster.member(follower).port()),
        streams,
        0.0,
    )
    .await;
    next.assert_waiting().await;
    assert_eq!(raw.range(get("m/2")).await.unwrap().count, 1);
}

#[tokio::test]
async fn a_leader_that_campaigns_again_and_gives_up_stays_the_leader() {
    holdfast_only!();
    let (server, client) = super::start(&[]);
    let raw = server.raw().await;
    grant(&raw, [1]).await;
    let won = win(&raw, "e", 1, "A").await;
    // With a long queue, the call lasts long enough to be canceled.
    for batch in 0..80 {
        let puts = (0..128).map(|index| put(&format!("e/{batch}-{index}"), "").op());
        raw.txn(always(puts.collect())).await.unwrap();
    }
    for micros in [250, 500, 1_000, 2_000, 4_000, 8_000] {
        let hasty = client.header("Grpc-Timeout", &format!("{micros}u"));
        hasty
            .post(
                "election/campaign",
                r#"{"name":"ZQ==","lease":1,"value":"QQ=="}"#,
            )
            .await;
    }
    proclaim(&raw, &won, "B").await.unwrap();
    assert_eq!(leader(&raw, "e").await.unwrap().key, "e/1");
}
