//! Single cases of quarantine and repair.

use super::{REPAIR_TIMEOUT, ctl, flip_last, logged, options, repaired, wait_for_status};
use holdfast_harness::cluster::{Cluster, ClusterOptions, Tenant};
use holdfast_harness::wire::{CompareOperand, IntoOp, b, cmp, get, put, put_leased, txn, values};
use holdfast_harness::{RawWatch, eventually, holdfast_only, watch_key};
use holdfast_harness::{outcome, security::holdfastctl};
use holdfast_proto::admin::{HealthRequest, admin_client::AdminClient};
use holdfast_proto::etcdserverpb::{self as pb, compare::CompareResult};
use std::process::Command;
use tonic::Code;

const TENANTS: [Tenant; 3] = [Tenant::Default, Tenant::Neighbour, Tenant::Inside];

/// A stopped cluster in which the last row of each tenant is `k`.
async fn stopped(size: usize, options: ClusterOptions) -> Cluster {
    let mut cluster = Cluster::start(size, options);
    for tenant in TENANTS {
        for key in ["first", "k"] {
            cluster
                .client(tenant, 0, "root")
                .put(put(key, "v"))
                .await
                .unwrap();
        }
        cluster.same_hash_in(tenant).await;
    }
    for member in cluster.all() {
        cluster.terminate(member);
    }
    cluster
}

/// Waits until all members can read all rows, and compares them.
async fn check_equal(cluster: &Cluster) {
    for tenant in TENANTS {
        for member in cluster.running() {
            let hash = async || cluster.client(tenant, member, "root").hash_kv(0).await.ok();
            eventually(REPAIR_TIMEOUT, "a member reads all rows", hash).await;
        }
        cluster.same_hash_in(tenant).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_followers_that_compare_damaged_values_keep_the_quorum_and_are_repaired() {
    holdfast_only!();
    let mut cluster = stopped(3, options()).await;
    (1..3).for_each(|member| flip_last(&cluster, member, TENANTS[member], "rows"));
    cluster.restart_all(&[0, 1, 2]);
    cluster.lead(0).await;
    for tenant in TENANTS.into_iter().rev() {
        let is_unchanged = cmp("k", CompareResult::Equal, CompareOperand::Value(b("v")));
        let request = txn(vec![is_unchanged], vec![put("k", "w").op()], Vec::new());
        assert!(
            cluster
                .client(tenant, 0, "root")
                .txn(request)
                .await
                .unwrap()
                .succeeded
        );
    }
    for member in 1..3 {
        repaired(&cluster, member, 1).await;
    }
    check_equal(&cluster).await;
    assert!(
        cluster
            .metric(2, "holdfast_repair_received_bytes_total")
            .await
            > 0.0
    );
    eventually(
        REPAIR_TIMEOUT,
        "the tenant sees the repair in its audit log",
        async || {
            let (_, records) = ctl(&cluster, Tenant::Inside, "tenant audit");
            assert!(!records.contains("neighbour"), "{records}");
            records.contains("Peer/Repair").then_some(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restarts a cluster"]
async fn members_with_damaged_headers_in_different_tenants_start_and_repair_each_other() {
    holdfast_only!();
    let mut cluster = stopped(3, options()).await;
    (0..3).for_each(|member| flip_last(&cluster, member, TENANTS[member], "headers"));
    cluster.restart_all(&[0, 1, 2]);
    for member in 0..3 {
        repaired(&cluster, member, 1).await;
        cluster.kill(member);
        cluster.restart(member);
    }
    cluster.wait_healthy().await;
    check_equal(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restarts a cluster"]
async fn a_member_joins_although_each_other_one_has_a_damaged_value() {
    holdfast_only!();
    let mut cluster = stopped(3, options()).await;
    (0..3).for_each(|member| flip_last(&cluster, member, TENANTS[member], "rows"));
    cluster.restart_all(&[0, 1, 2]);
    cluster.add(false).await;
    check_equal(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restarts a cluster"]
async fn a_member_joins_a_single_server_whose_tenant_is_damaged() {
    holdfast_only!();
    let mut cluster = stopped(1, options()).await;
    flip_last(&cluster, 0, Tenant::Inside, "rows");
    cluster.restart(0);
    let (new, _) = cluster.add(false).await;
    let found = cluster
        .client(Tenant::Neighbour, new, "root")
        .range(get("k"))
        .await;
    assert_eq!(values(&found.unwrap()), ["v"]);
    assert!(cluster.raw(new).range(get("first")).await.is_err());
    assert_eq!(
        wait_for_status(
            &cluster,
            "No running member has a usable copy of the data in tenant inside"
        )
        .await,
        1
    );
    // A second flip undoes the damage, as if the disk's error had been transient.
    flip_last(&cluster, 0, Tenant::Inside, "rows");
    check_equal(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restarts a cluster"]
async fn a_watch_ends_instead_of_omitting_a_damaged_previous_value_and_other_keys_can_be_saved() {
    holdfast_only!();
    let mut cluster = stopped(1, options().flag("--auto-repair=false")).await;
    flip_last(&cluster, 0, Tenant::Inside, "rows");
    cluster.restart(0);
    let raw = cluster.raw(0);
    let request = pb::WatchCreateRequest {
        prev_kv: true,
        ..watch_key("k")
    };
    let (mut watch, _) = RawWatch::on(&raw, request).await;
    raw.put(put("k", "w")).await.unwrap();
    assert_eq!(watch.message().await.unwrap_err().code(), Code::Unavailable);
    assert_eq!(values(&raw.range(get("first")).await.unwrap()), ["v"]);
    assert_eq!(
        wait_for_status(&cluster, "No running member has a usable copy").await,
        1
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restarts a cluster"]
async fn a_leader_that_starts_with_a_tenant_in_quarantine_transfers_the_leadership() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, options());
    cluster.terminate(2);
    cluster.restart_with(2, "--quarantine-tenants=inside");
    let (inside, id) = (cluster.raw(0), cluster.id(2).await);
    inside
        .grant(pb::LeaseGrantRequest { id: 7, ttl: 600 })
        .await
        .unwrap();
    inside.put(put_leased("leased", "v", 7)).await.unwrap();
    eventually(
        REPAIR_TIMEOUT,
        "the member leads, and gives that up",
        async || {
            if logged(
                &cluster,
                2,
                "transferring leadership because a tenant is in quarantine",
            ) > 0
            {
                return Some(());
            }
            // The leader may have changed meanwhile.
            let _ = cluster.admin(cluster.leader().await).move_leader(id).await;
            None
        },
    )
    .await;
    assert!(cluster.raw(2).range(get("leased")).await.is_err());
    assert_eq!(
        wait_for_status(
            &cluster,
            "holds intact data back on member m2 in tenant inside"
        )
        .await,
        8
    );
    assert!(
        ctl(&cluster, Tenant::Inside, "status")
            .1
            .contains("holds intact data back on member m2")
    );
    cluster.terminate(2);
    cluster.restart_with(2, "--quarantine-tenants=");
    check_equal(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restarts a cluster"]
async fn a_member_that_needs_a_snapshot_keeps_the_last_good_copy_and_repairs_the_others() {
    holdfast_only!();
    let mut cluster = stopped(3, options().short_log(1)).await;
    cluster.restart_all(&[0, 1]);
    for _ in 0..20 {
        cluster.admin(0).put(put("k", "w")).await.unwrap();
    }
    for member in 0..2 {
        // The last checkpoint cuts the log.
        cluster.terminate(member);
        flip_last(&cluster, member, Tenant::Inside, "headers");
    }
    cluster.restart_all(&[0, 1]);
    cluster.restart(2);
    check_equal(&cluster).await;
    assert!(logged(&cluster, 2, "receiving a snapshot") > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restarts a cluster"]
async fn a_member_with_outdated_platform_users_serves_no_administrator() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, options());
    cluster.terminate(2);
    cluster.restart_with(2, "--quarantine-tenants=default");
    let health = async || {
        AdminClient::new(cluster.admin(2).carrier)
            .health(HealthRequest {})
            .await
    };
    health().await.unwrap();
    cluster.admin(0).role_add("new").await.unwrap();
    // After this linearizable read, member 2 has passed the entry with the new role, which it could
    // not apply.
    cluster.raw(2).range(get("k")).await.unwrap();
    assert_eq!(health().await.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restarts a member"]
async fn holdfastctl_skips_a_member_that_has_its_tenant_in_quarantine() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, options());
    let damaged = cluster.follower().await;
    cluster.terminate(damaged);
    cluster.restart_with(damaged, "--quarantine-tenants=default,inside");
    let endpoints = [damaged, (damaged + 1) % 3].map(|index| cluster.member(index).endpoint());
    // The member keeps the connections of `default`, and closes those of other tenants.
    for tenant in [Tenant::Default, Tenant::Inside] {
        for (line, expected) in [("put k v", "OK"), ("get k -w json", r#""version":1,"#)] {
            let mut command = Command::new(holdfastctl());
            command
                .args(cluster.certificates().client_flags(tenant, "root"))
                .args([
                    "--dial-timeout=60s",
                    "--command-timeout=60s",
                    "--keepalive-timeout=60s",
                ])
                .args(["--endpoints", &endpoints.join(",")])
                .args(line.split(' '));
            let printed = outcome(&mut command).unwrap();
            assert!(printed.contains(expected), "{tenant:?}: {printed}");
        }
    }
}
