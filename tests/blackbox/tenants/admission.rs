//! Admission control: another tenant's load must not make a write fail, and each command is charged
//! its real cost.

use super::fair_shares::user;
use super::{create, get_tenant};
use futures::future::join_all;
use holdfast_harness::{
    Kind, PATIENCE,
    cluster::{Cluster, ClusterOptions, Link},
    eventually,
    security::Site,
    wire::{CompareOperand, IntoOp, always, cmp, del_range, exists, put, range, txn},
};
use holdfast_proto::etcdserverpb::{Compare, LeaseGrantRequest, compare::CompareResult};
use std::time::Duration;
use tonic::Code;

#[tokio::test]
async fn long_commands_and_large_values_succeed_beside_other_tenants_and_users() {
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let (a, b) = (create(&admin, "a").await, create(&admin, "b").await);
    let (root, other) = (a.raw(&server, "root").await, b.raw(&server, "root").await);
    let alice = user(&server, &a, &root, "alice").await;
    let neighbours = async {
        loop {
            root.put(put("m", "")).await.unwrap();
            other.put(put("m", "")).await.unwrap();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let work = async {
        alice.fill("k", 2_100, "").await;
        let all_exist = Compare {
            range_end: "l".into(),
            ..exists("k")
        };
        let guarded = txn(vec![all_exist; 10], vec![put("n", "").op()], vec![]);
        for result in join_all((0..50).map(|_| alice.txn(guarded.clone()))).await {
            assert!(result.unwrap().succeeded);
        }
        let value = "v".repeat(800 << 10);
        for result in join_all((0..12).map(|_| alice.put(put("n", &value)))).await {
            result.unwrap();
        }
        let deletions = join_all((0..20).map(|_| alice.delete(del_range("k", "l")))).await;
        let deleted = deletions.into_iter().map(|result| result.unwrap().deleted);
        assert_eq!(deleted.sum::<i64>(), 2_100);
    };
    tokio::select! {
        () = work => {}
        _ = neighbours => {}
    }
}

#[tokio::test]
#[ignore = "slow: compares 1 GiB"]
async fn compared_values_are_charged_by_their_size_also_if_the_command_is_refused() {
    let site = Site::new();
    // The request timeout grows with the election timeout.
    let server = site.strict(&["--election-timeout=10000"]);
    let admin = server.root().await;
    let root = create(&admin, "a").await.raw(&server, "root").await;
    root.put(put("k", &"v".repeat(1 << 20))).await.unwrap();
    let units = async || get_tenant(&admin, "a").await.unwrap().usage.unwrap().units;
    let is_set = cmp(
        "k",
        CompareResult::NotEqual,
        CompareOperand::Value("".into()),
    );
    let compares = txn(vec![is_set; 50], vec![], vec![]).op();
    for (megabytes, error) in [(50_usize, None), (1_050, Some(Code::InvalidArgument))] {
        let before = units().await;
        let mut steps = vec![compares.clone(); megabytes / 50];
        steps.push(put("m", "").op());
        let result = root.txn(always(steps)).await;
        assert_eq!(result.err().map(|status| status.code()), error);
        let used = (units().await - before) as usize;
        assert!(
            used > 1_000 * megabytes.min(1_000),
            "{used} units for {megabytes} MiB"
        );
    }
}

#[tokio::test]
async fn a_deletion_is_checked_again_after_the_puts_behind_which_it_has_waited() {
    let site = Site::new();
    let server = site.strict(&["--max-deleted-keys=25000"]);
    let root = server.root().await;
    let puts = (0..600).map(|batch| {
        let puts = (0..100).map(|n| put(&format!("k{batch}/{n}"), "").op());
        root.txn(always(puts.collect()))
    });
    let (puts, deletion) = tokio::join!(join_all(puts), root.delete(del_range("k", "l")));
    assert!(puts.iter().all(Result::is_ok));
    match deletion {
        // The deletion may exceed the limit by the keys of puts that were admitted but not yet
        // applied, which the admission window bounds.
        Ok(response) => assert!(response.deleted <= 25_000 + 21_000, "{}", response.deleted),
        Err(status) => assert_eq!(status.code(), Code::InvalidArgument, "{status}"),
    }
}

#[tokio::test]
async fn nested_operations_are_limited_in_total() {
    let site = Site::new();
    let server = site.strict(&[]);
    let root = create(&server.root().await, "a")
        .await
        .raw(&server, "root")
        .await;
    // 32 × (1 + 15 × (1 + 16)) = 8,192 operations.
    let reads = always(vec![range("k", "l").op(); 16]);
    let largest = always(vec![always(vec![reads.op(); 15]).op(); 32]);
    root.txn(largest.clone()).await.unwrap();
    // One more compare or operation exceeds the limit.
    for (compares, failure) in [
        (vec![exists("k")], vec![]),
        (vec![], vec![put("k", "").op()]),
    ] {
        let refusal = root
            .txn(txn(compares, largest.success.clone(), failure))
            .await
            .unwrap_err();
        assert_eq!(
            refusal.message(),
            "etcdserver: too many operations in txn request"
        );
    }
}

#[tokio::test]
async fn all_large_leases_of_a_deleted_user_end() {
    let site = Site::new();
    let server = site.strict(&[]);
    let a = create(&server.root().await, "a").await;
    let root = a.raw(&server, "root").await;
    let alice = user(&server, &a, &root, "alice").await;
    for id in 1..=4 {
        alice
            .grant(LeaseGrantRequest { id, ttl: 600 })
            .await
            .unwrap();
        alice.fill_leased(&format!("k{id}/"), 1_000, "", id).await;
    }
    root.user_delete("alice").await.unwrap();
    let have_ended = async || (root.range(range("k", "l")).await.unwrap().count == 0).then_some(());
    eventually(PATIENCE, "the leases end", have_ended).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_denied_calls_does_not_hide_a_grant_from_a_member_that_lags() {
    let options = ClusterOptions::new().links().steady();
    let cluster = Cluster::start(3, options);
    cluster.enable_auth(&[("alice", "k")]).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let root = cluster.raw_as(leader, "root");
    let alice = cluster.raw_as(follower, "alice");
    let lag = Link {
        delay: Duration::from_millis(200),
        ..Link::default()
    };
    cluster.network().set(leader, follower, lag);
    let denials = join_all((0..300).map(async |_| {
        loop {
            let status = alice.put(put("z", "")).await.unwrap_err();
            assert_eq!(status.code(), Code::PermissionDenied, "{status}");
        }
    }));
    let grants = async {
        for number in 0..10 {
            let key = format!("m{number}");
            let granted = root.role_grant("alice", (Kind::Readwrite, &key, "")).await;
            granted.unwrap();
            alice.put(put(&key, "")).await.unwrap();
        }
    };
    tokio::select! {
        () = grants => {}
        _ = denials => {}
    }
}
