//! The limits of users and roles, and what happens when the space is used up.

use super::create;
use super::limits::{NO_SPACE, limit};
use futures::future::join_all;
use holdfast_harness::{
    AuthServer, Kind, PATIENCE, Permission, ROOT_PASSWORD, Raw, ServerOptions,
    cluster::{Cluster, ClusterOptions},
    denied, eventually, refused,
    security::{Site, holdfastctl, snapshot},
    wire::{IntoOp, always, del, exists, get, put, txn},
};
use holdfast_proto::admin::{self as pb, admin_client::AdminClient};
use holdfast_proto::etcdserverpb::{
    AlarmRequest, AlarmType, LeaseGrantRequest, PutRequest, alarm_request::AlarmAction,
};
use tonic::{Code, Status};

const KEYS: &[Permission<'_>] = &[(Kind::Readwrite, "a", "z")];

fn setting(name: &str, limit: &str, value: i64) -> pb::SetLimitsRequest {
    pb::SetLimitsRequest {
        name: name.to_owned(),
        limits: [(limit.to_owned(), value)].into(),
        reset_limits: Vec::new(),
    }
}

async fn set(raw: &Raw, user: &str, limit: &str, value: i64) -> Result<(), Status> {
    let mut admin = AdminClient::new(raw.carrier.clone());
    admin
        .set_user_limits(setting(user, limit, value))
        .await
        .map(drop)
}

async fn shown(raw: &Raw, user: &str, limit: &str) -> pb::Limit {
    let request = pb::GetLimitsRequest {
        name: user.to_owned(),
    };
    let mut admin = AdminClient::new(raw.carrier.clone());
    let all = admin.get_user_limits(request).await.unwrap().into_inner();
    all.limits.into_iter().find(|it| it.name == limit).unwrap()
}

async fn used(raw: &Raw, user: &str) -> i64 {
    shown(raw, user, "quota-bytes").await.used.unwrap()
}

/// A put that stores 10,065 bytes, so that nine fit into 100,000.
fn large(key: &str) -> PutRequest {
    put(key, &"x".repeat(10_000))
}

/// Sends 40 large puts at once. Returns how many were accepted.
async fn flood(raw: &Raw, key: &str) -> usize {
    let results = join_all((0..40).map(|_| raw.put(large(key)))).await;
    let (accepted, others): (Vec<_>, Vec<_>) = results.into_iter().partition(Result::is_ok);
    for result in others {
        refused(result, Code::ResourceExhausted, NO_SPACE);
    }
    accepted.len()
}

async fn compact(root: &Raw) {
    root.compact_physically(root.revision().await)
        .await
        .unwrap();
}

#[tokio::test]
async fn a_user_has_its_own_limit_or_the_largest_of_its_roles() {
    let mut auth_server = AuthServer::platform().await;
    let root = auth_server.root.clone();
    let mut admin = AdminClient::new(root.carrier.clone());
    auth_server.add_user("alice", KEYS).await;
    for role in ["high", "low"] {
        root.role_add(role).await.unwrap();
        root.user_grant_role("alice", role).await.unwrap();
    }
    let alice = auth_server.login("alice").await;
    let before = root.auth_revision().await;
    for (role, weight) in [("high", 7), ("low", 3)] {
        admin
            .set_role_limits(setting(role, "weight", weight))
            .await
            .unwrap();
    }
    assert_eq!(shown(&alice, "alice", "weight").await.effective, Some(7));
    set(&root, "alice", "weight", 2).await.unwrap();
    assert_eq!(shown(&alice, "alice", "weight").await.effective, Some(2));
    assert_eq!(root.auth_revision().await, before + 3);
    let reset = pb::SetLimitsRequest {
        reset_limits: vec!["weight".to_owned()],
        ..setting("alice", "units-per-second", 900_000)
    };
    admin.set_user_limits(reset).await.unwrap();
    root.role_set("low", KEYS).await;

    // Alice may not set limits. Invalid limits, and one that locks out `default`, are refused.
    denied(set(&alice, "alice", "weight", 9).await);
    for (name, value) in [
        ("weight", 0),
        ("weight", 10_001),
        ("units-per-second", 0),
        ("quota-bytes", -1),
        ("height", 1),
    ] {
        let of_user = set(&root, "alice", name, value).await.unwrap_err();
        let of_tenant = limit(&root, "default", &[(name, value)]).await.unwrap_err();
        assert_eq!(
            [of_user.code(), of_tenant.code()],
            [Code::InvalidArgument; 2]
        );
    }
    let lockout = limit(&root, "default", &[("units-per-second", 1)]).await;
    assert_eq!(lockout.unwrap_err().code(), Code::FailedPrecondition);

    // Alice's own weight was reset, so that of her remaining role applies, also after a restart.
    root.role_delete("high").await.unwrap();
    auth_server.server.terminate();
    auth_server.server.restart();
    auth_server.root = auth_server.server.raw().await;
    let alice = auth_server.login("alice").await;
    assert_eq!(shown(&alice, "alice", "weight").await.effective, Some(3));
    assert_eq!(
        shown(&alice, "alice", "units-per-second").await.own,
        Some(900_000)
    );
}

#[tokio::test]
async fn a_quota_stops_only_the_user_who_fills_it() {
    let mut auth_server =
        AuthServer::start_with(ServerOptions::platform().flag("--user-quota-bytes=100000")).await;
    let alice = auth_server.user("alice", KEYS).await;
    let bob = auth_server.user("bob", KEYS).await;
    assert_eq!(flood(&alice, "k").await, 9);
    let refusal = alice.txn(always(vec![large("k").op()])).await.unwrap_err();
    assert_eq!(
        refusal.metadata().get("holdfast-limit").unwrap(),
        "user alice holds 90585 of 100000 bytes"
    );
    bob.put(large("b")).await.unwrap();
    assert_eq!(flood(&auth_server.root, "r").await, 40);

    auth_server.server.terminate();
    auth_server.server.restart();
    auth_server.root = auth_server.server.raw().await;
    let root = auth_server.root.login("root", ROOT_PASSWORD).await.unwrap();
    let alice = auth_server.login("alice").await;
    // Deleted versions count until they are compacted.
    alice.delete(del("k")).await.unwrap();
    assert_eq!(flood(&alice, "k").await, 0);
    compact(&root).await;
    assert_eq!(
        [used(&root, "alice").await, used(&root, "bob").await],
        [0, 10_065]
    );
    // The tenant's default overrides the flag, and the user's own limit overrides both.
    limit(&root, "default", &[("user-quota-bytes", 50_000)])
        .await
        .unwrap();
    assert_eq!(flood(&alice, "k").await, 4);
    set(&root, "alice", "quota-bytes", 70_000).await.unwrap();
    assert_eq!(flood(&alice, "k").await, 2);
}

#[tokio::test]
async fn commands_in_flight_count_for_quotas() {
    let auth_server = AuthServer::platform().await;
    let (root, alice) = (&auth_server.root, auth_server.user("alice", KEYS).await);
    set(root, "alice", "quota-bytes", 100_000).await.unwrap();
    alice.put(put("k", "short")).await.unwrap();
    // These short requests each store the large value again, whose put is still in flight.
    let keep = PutRequest {
        ignore_value: true,
        ..put("k", "")
    };
    let puts = [large("k")].into_iter().chain(vec![keep; 30]);
    join_all(puts.map(|request| alice.put(request))).await;
    assert!(used(root, "alice").await <= 100_000);

    let quota = root.status().await.unwrap().db_size_in_use + 100_000;
    limit(root, "default", &[("bytes", quota)]).await.unwrap();
    // Commands that store nothing are not refused because of each other.
    let nothing = txn(vec![exists("none")], vec![large("r").op()], vec![]);
    for result in join_all((0..20).map(|_| root.txn(nothing.clone()))).await {
        result.unwrap();
    }
    assert_eq!(flood(root, "r").await, 9);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quota_holds_on_a_member_that_got_a_snapshot() {
    let mut cluster = Cluster::start(1, ClusterOptions::new().steady());
    cluster.enable_auth(&[("alice", "k")]).await;
    let (root, old) = (cluster.raw(0), cluster.raw_as(0, "alice"));
    set(&root, "alice", "quota-bytes", 50_000).await.unwrap();
    assert_eq!(flood(&old, "k").await, 4);
    // A member that joins begins with a snapshot.
    let (index, _) = cluster.add(false).await;
    let new = cluster.raw_as(index, "alice");
    eventually(PATIENCE, "the member serves", async || {
        new.range(get("k")).await.ok()
    })
    .await;
    assert_eq!(flood(&new, "k").await, 0);
    set(&root, "alice", "quota-bytes", 100_000).await.unwrap();
    assert_eq!(used(&new, "alice").await, 4 * 10_065);
    let (first, second) = tokio::join!(flood(&old, "k"), flood(&new, "k"));
    assert!((5..=6).contains(&(first + second)), "{first} and {second}");
}

#[tokio::test]
async fn an_alarm_ends_by_itself_only_if_the_server_raised_it_and_there_is_space() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let mut roots = Vec::new();
    for name in ["by-hand", "full", "freed"] {
        let root = create(&admin, name).await.raw(&server, "root").await;
        limit(&admin, name, &[("bytes", 100_000)]).await.unwrap();
        assert_eq!(flood(&root, "k").await, 9);
        roots.push(root);
    }
    // An alarm stays if it was raised by hand, or if the tenant is still full.
    let (by_hand, full, freed) = (&roots[0], &roots[1], &roots[2]);
    let raise = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: admin.status().await.unwrap().header.unwrap().member_id,
        alarm: AlarmType::Nospace.into(),
    };
    by_hand.alarm(raise).await.unwrap();
    compact(by_hand).await;
    // Deletes, compaction and administration need no space at all.
    limit(&admin, "freed", &[("bytes", 1_000)]).await.unwrap();
    freed.user_add_without_password("alice").await.unwrap();
    set(freed, "alice", "quota-bytes", 1).await.unwrap();
    freed.user_delete("alice").await.unwrap();
    freed.delete(del("k")).await.unwrap();
    compact(freed).await;
    eventually(PATIENCE, "the alarm ends", async || {
        freed.put(put("k", "")).await.ok()
    })
    .await;
    for root in [by_hand, full] {
        refused(
            root.put(put("k", "")).await,
            Code::ResourceExhausted,
            NO_SPACE,
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_alarm_ends_after_a_restart_without_the_member_that_raised_it() {
    let mut cluster = Cluster::start(
        3,
        ClusterOptions::new()
            .steady()
            .flag("--quota-backend-bytes=100000"),
    );
    cluster.wait_healthy().await;
    assert_eq!(flood(&cluster.raw(0), "k").await, 9);
    compact(&cluster.raw(0)).await;
    (0..3).for_each(|index| cluster.kill(index));
    cluster.restart_all(&[1, 2]);
    let raw = cluster.raw(1);
    eventually(PATIENCE, "the alarm ends", async || {
        raw.put(large("k")).await.ok()
    })
    .await;
}

#[tokio::test]
async fn the_total_size_of_users_and_roles_is_limited() {
    let auth_server = AuthServer::platform().await;
    let root = &auth_server.root;
    let key = "k".repeat(1 << 20);
    for role in (0..16).map(|number| number.to_string()) {
        root.role_add(&role).await.unwrap();
        root.role_grant(&role, (Kind::Read, &key, ""))
            .await
            .unwrap();
    }
    let too_many = "etcdserver: too many bytes of users, roles and permissions";
    refused(
        root.role_add("more").await,
        Code::ResourceExhausted,
        too_many,
    );
    root.role_delete("0").await.unwrap();
    root.role_add("more").await.unwrap();
}

#[tokio::test]
async fn a_tenants_backup_keeps_limits_used_bytes_and_the_owners_of_leases() {
    let site = Site::new();
    let server = site.strict(&[]);
    let owner = create(&server.root().await, "a").await;
    let root = owner.raw(&server, "root").await;
    for user in ["alice", "bob"] {
        server.add_user(&root, user, "a", "z").await;
        set(&root, user, "quota-bytes", 100_000).await.unwrap();
    }
    let (alice, bob) = (
        owner.raw(&server, "alice").await,
        owner.raw(&server, "bob").await,
    );
    for writer in [&alice, &alice, &bob, &root, &alice] {
        writer.put(large("k")).await.unwrap();
    }
    alice
        .grant(LeaseGrantRequest { id: -1, ttl: 600 })
        .await
        .unwrap();
    let (file, data) = (site.path("backup"), site.path("restored"));
    std::fs::write(&file, snapshot(&root).await).unwrap();
    let to = format!("--data-dir={}", data.display());
    let mut restore = std::process::Command::new(holdfastctl());
    // Under this name, the program keeps the history, which counts for the quota.
    let ended = std::os::unix::process::CommandExt::arg0(&mut restore, "etcdutl")
        .args(["snapshot", "restore", &to])
        .arg(file)
        .output()
        .unwrap();
    assert!(ended.status.success(), "{ended:?}");

    // In the restored cluster, the tenant is `default`.
    let restored = site.start_with(|options| options.data(data.clone()));
    let root = restored.root().await;
    assert_eq!(
        [used(&root, "alice").await, used(&root, "bob").await],
        [3 * 10_065, 10_065]
    );
    assert_eq!(
        shown(&root, "alice", "quota-bytes").await.own,
        Some(100_000)
    );
    denied(restored.raw(&site.client("bob")).await.revoke(-1).await);
    restored
        .raw(&site.client("alice"))
        .await
        .revoke(-1)
        .await
        .unwrap();
}
