//! AccessApply is one atomic, conditional and audited command, which disturbs no other user.
//!
//! Here, an "apply" is one such call. A `merging` request keeps the users and roles that it does
//! not name, and a `pruning` request deletes them.

use crate::{data::random, tenants::limits::limit};
use holdfast_harness::{
    AuthServer,
    Kind::{Read, Readwrite},
    PATIENCE, Raw, RawWatch, Server,
    access::{merging, pruning, role, spec, trusting, user},
    bad_token,
    cluster::{Cluster, ClusterOptions, Tenant},
    denied, denied_or_bad_token, eventually, fails, holdfast_only,
    security::{AuditFile, audit::AuditedServer},
    watch_key,
    wire::{get, put},
};
use holdfast_proto::{
    admin::{AccessApplyRequest, AccessSpec},
    etcdserverpb::LeaseGrantRequest,
};
use rand::RngExt;
use std::{
    collections::HashMap,
    ops::Range,
    time::{Duration, Instant},
};
use tonic::Code;

/// The user `root`, and for each number a user with its own role that reads `key`.
fn numbered(numbers: Range<usize>, key: &str) -> AccessSpec {
    let mut all = spec(vec![], vec![user("root", &["root"])]);
    for number in numbers {
        let name = format!("role{number}");
        all.roles.push(role(&name, &[(Read, key, "")]));
        all.users.push(user(&format!("user{number}"), &[&name]));
    }
    all
}

/// The kill test alternates between two states. They differ in this many roles and users, and each
/// difference advances the auth revision by one.
const CHANGES: u64 = 250;

/// The index of the state that belongs to this auth revision.
fn parity(revision: u64) -> usize {
    (revision / CHANGES % 2) as usize
}

/// Applies the two states in turn until a call fails. Returns the last revision
/// that was acknowledged.
async fn alternate(root: Raw, states: [AccessSpec; 2], mut revision: u64) -> u64 {
    loop {
        let next = states[parity(revision + CHANGES)].clone();
        let Ok(applied) = root.access_apply(pruning(next)).await else {
            return revision;
        };
        revision += CHANGES;
        assert_eq!(applied.auth_revision, revision);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restarts a cluster six times"]
async fn a_kill_during_an_apply_leaves_the_old_or_the_new_state() {
    holdfast_only!();
    let mut random = random();
    let mut cluster = Cluster::start(3, ClusterOptions::new());
    let mut states = [AccessSpec::default(), AccessSpec::default()];
    // Each apply creates, replaces and deletes.
    for state in [numbered(0..100, "a"), numbered(50..150, "b")] {
        cluster.raw(0).access_apply(pruning(state)).await.unwrap();
        let (state, revision) = cluster.raw(0).access_export().await;
        states[parity(revision)] = state;
    }
    for round in 0..6 {
        let leader = cluster.leader().await;
        let root = cluster.raw(leader);
        let first = root.auth_revision().await;
        let writer = tokio::spawn(alternate(root.clone(), states.clone(), first));
        let has_started = async || (root.auth_revision().await > first).then_some(());
        eventually(PATIENCE, "the first apply", has_started).await;
        tokio::time::sleep(Duration::from_millis(random.random_range(0..200))).await;
        let killed = if round % 2 == 0 {
            vec![leader]
        } else {
            cluster.all()
        };
        for index in &killed {
            cluster.kill(*index);
        }
        let acknowledged = writer.await.unwrap();
        cluster.restart_all(&killed);
        cluster.wait_healthy().await;
        let revision = cluster.raw(0).auth_revision().await;
        // The apply that was in flight took effect completely or not at all.
        assert!(
            [acknowledged, acknowledged + CHANGES].contains(&revision),
            "{revision} after {acknowledged}"
        );
        let expected = (states[parity(revision)].clone(), revision);
        for root in cluster.clients(Tenant::Inside, "root") {
            assert_eq!(root.access_export().await, expected);
        }
    }
}

#[tokio::test]
async fn of_two_changing_applies_on_one_revision_one_is_refused() {
    holdfast_only!();
    let cluster = Cluster::start(3, ClusterOptions::new().steady());
    let roots = cluster.clients(Tenant::Inside, "root");
    for round in 0..9 {
        let (_, auth_revision) = roots[0].access_export().await;
        let apply = |side: usize| {
            let number = 2 * round + side;
            roots[(round + side) % 3].access_apply(AccessApplyRequest {
                auth_revision,
                ..pruning(numbered(number..number + 1, "a"))
            })
        };
        let (winner, loser) = match tokio::join!(apply(0), apply(1)) {
            (Ok(_), loser) => (0, loser),
            (loser, Ok(_)) => (1, loser),
            both => panic!("both are refused: {both:?}"),
        };
        fails(loser, Code::Aborted);
        // A retry changes nothing, so its revision does not matter.
        apply(winner).await.unwrap();
        let (state, revision) = roots[2].access_export().await;
        let number = 2 * round + winner;
        assert_eq!(state.users, numbered(number..number + 1, "a").users);
        // The winner created a user and a role, and deleted those of the previous round.
        assert_eq!(revision, auth_revision + if round == 0 { 2 } else { 4 });
    }
}

#[tokio::test]
async fn only_changed_users_lose_their_tokens_watches_and_leases() {
    holdfast_only!();
    let auth_server = AuthServer::join().await;
    let (root, rights) = (&auth_server.root, [(Readwrite, "a", "")]);
    let (mut clients, mut watches) = (Vec::new(), Vec::new());
    for (id, name) in (1..).zip(["kept", "narrowed", "revoked", "pruned"]) {
        let client = auth_server.user(name, &rights).await;
        client
            .grant(LeaseGrantRequest { ttl: 3600, id })
            .await
            .unwrap();
        watches.push(RawWatch::on(&client, watch_key("a")).await.0);
        clients.push(client);
    }
    // `kept` is unchanged, the role of `narrowed` loses its permission, `revoked` loses its role,
    // and `pruned` is deleted.
    let roles = vec![role("kept", &rights), role("narrowed", &[])];
    let users = vec![
        user("root", &["root"]),
        user("kept", &["kept"]),
        user("narrowed", &["narrowed"]),
        user("revoked", &[]),
    ];
    root.access_apply(pruning(spec(roles, users)))
        .await
        .unwrap();

    clients[0].put(put("a", "1")).await.unwrap();
    watches[0].events(1).await;
    for watch in &mut watches[1..] {
        watch.loses_access().await;
    }
    denied(clients[1].range(get("a")).await);
    bad_token(clients[2].range(get("a")).await);
    denied_or_bad_token(clients[3].range(get("a")).await);
    // A changed user keeps its password.
    denied(auth_server.login("revoked").await.range(get("a")).await);
    let rest = async || root.leases().await.ok().filter(|ids| !ids.contains(&4));
    let rest = eventually(PATIENCE, "the pruned user's lease expires", rest).await;
    assert_eq!(rest.len(), 3);
}

#[tokio::test]
async fn an_apply_that_locks_out_root_or_the_caller_is_refused() {
    holdfast_only!();
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    auth_server.add_user("boss", &[]).await;
    root.user_grant_role("boss", "root").await.unwrap();
    let boss = auth_server.login("boss").await;
    let before = root.access_export().await;
    let only = |name: &str, roles: &[&str]| spec(vec![], vec![user(name, roles)]);
    for request in [
        pruning(AccessSpec::default()),
        pruning(only("root", &["root"])),
        pruning(only("boss", &["root"])),
        merging(only("root", &[])),
        merging(only("boss", &["holdfast:auditor"])),
    ] {
        for dry_run in [true, false] {
            let request = AccessApplyRequest {
                dry_run,
                ..request.clone()
            };
            let status = fails(boss.access_apply(request).await, Code::FailedPrecondition);
            assert!(status.message().contains("lock out"), "{status:?}");
        }
    }
    assert_eq!(root.access_export().await, before);
    // Another administrator may take the role from `boss`.
    root.access_apply(merging(only("boss", &[]))).await.unwrap();
}

#[tokio::test]
async fn the_limits_of_a_tenant_hold_for_the_result_of_an_apply() {
    holdfast_only!();
    let server = Server::start();
    let (admin, root) = (server.admin().await, server.raw().await);
    limit(&admin, "inside", &[("users", 3), ("roles", 9)])
        .await
        .unwrap();
    root.access_apply(merging(numbered(0..2, "a")))
        .await
        .unwrap();
    let before = root.access_export().await;
    for excess in [
        numbered(2..3, "a"),
        spec(numbered(0..10, "a").roles, vec![]),
    ] {
        fails(
            root.access_apply(merging(excess)).await,
            Code::ResourceExhausted,
        );
    }
    assert_eq!(root.access_export().await, before);
    // Pruned users make room for new ones.
    root.access_apply(pruning(numbered(2..4, "a")))
        .await
        .unwrap();
    assert_eq!(root.user_list().await.unwrap(), ["root", "user2", "user3"]);
}

/// Waits until each name is in the object of exactly `count` records of applies by `root`.
async fn wait_recorded(file: &AuditFile, names: &[&str], count: usize) {
    let what = format!("{count} records for each name, from {}", names[0]);
    eventually(PATIENCE, &what, async || {
        let mut records = file.records();
        records.retain(|record| record["rpc"] == "Access/AccessApply" && record["stage"] == "end");
        let mut counts = HashMap::<&str, usize>::new();
        for record in &records {
            assert_eq!(record["principal"], "root");
            let object = record["object"].as_str().unwrap_or_default();
            if let Some(name) = object.split('"').nth(1) {
                *counts.entry(name).or_default() += 1;
            }
        }
        let is_complete = names.iter().all(|name| counts.get(name) == Some(&count));
        is_complete.then_some(())
    })
    .await;
}

#[tokio::test]
async fn each_change_of_an_apply_has_an_audit_record() {
    holdfast_only!();
    let audited = AuditedServer::start("", &["--oidc-allowed-origins=https://issuer.test"]).await;
    for request in [
        merging(numbered(0..2, "a")),
        merging(trusting("company", "https://issuer.test")),
        AccessApplyRequest {
            dry_run: true,
            ..pruning(numbered(5..6, "a"))
        },
        pruning(numbered(0..1, "b")),
    ] {
        audited
            .auth_server
            .root
            .access_apply(request)
            .await
            .unwrap();
    }
    // These were created, and then changed or deleted. `user0` was only created.
    let changed = ["role0", "role1", "user1", "app", "company"];
    wait_recorded(&audited.file, &changed, 2).await;
    wait_recorded(&audited.file, &["user0"], 1).await;
}

#[tokio::test]
async fn a_thousand_users_and_roles_are_applied_with_a_record_each() {
    holdfast_only!();
    let audited = AuditedServer::start("", &[]).await;
    let (root, all) = (&audited.auth_server.root, numbered(0..1_000, "a"));
    let started_at = Instant::now();
    root.access_apply(merging(all.clone())).await.unwrap();
    eprintln!("1,000 users and 1,000 roles: {:?}", started_at.elapsed());
    assert_eq!(root.user_list().await.unwrap().len(), 1_001);
    let mut names: Vec<_> = all.roles.iter().map(|role| role.name.as_str()).collect();
    names.extend(all.users[1..].iter().map(|user| user.name.as_str()));
    wait_recorded(&audited.file, &names, 1).await;
}

#[tokio::test]
async fn long_names_are_audited_whole_and_do_not_multiply_the_records() {
    holdfast_only!();
    let audited = AuditedServer::start("", &["--oidc-allowed-origins=https://issuer.test"]).await;
    let (mut all, subject) = (numbered(0..100, "a"), "s".repeat(256));
    all.issuers = trusting("company", "https://issuer.test").issuers;
    all.issuers[0].subjects = vec![holdfast_proto::admin::RoleBinding {
        name: subject.clone(),
        roles: all.roles.iter().map(|role| role.name.clone()).collect(),
    }];
    all.issuers[0].groups.clear();
    audited
        .auth_server
        .root
        .access_apply(merging(all))
        .await
        .unwrap();
    wait_recorded(&audited.file, &[&format!("company:{subject}")], 1).await;
}
