//! Quarantines and repairs that meet a replacement of members, or a tenant that writes much.

use super::{REPAIR_TIMEOUT, ctl, flip_last, options, repaired, wait_for_status};
use holdfast_harness::cluster::{Cluster, Link, Tenant};
use holdfast_harness::wire::{get, put, random_value, values};
use holdfast_harness::{PATIENCE, eventually, holdfast_only};
use holdfast_proto::etcdserverpb as pb;

const HOLD_FLAG: &str = "--quarantine-tenants=inside";

fn restart_each_with(cluster: &mut Cluster, flag: &str) {
    cluster.add_flag(flag);
    for member in cluster.all() {
        cluster.terminate(member);
        cluster.restart(member);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: replaces each member"]
async fn a_tenant_that_all_members_hold_survives_the_replacement_of_each() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, options());
    cluster.raw(0).put(put("applied", "v")).await.unwrap();
    // This put waits on member 0, which holds the tenant first.
    cluster.terminate(0);
    cluster.restart_with(0, HOLD_FLAG);
    cluster.lead(1).await;
    cluster.raw(1).put(put("waiting", "v")).await.unwrap();
    restart_each_with(&mut cluster, HOLD_FLAG);
    for (member, leader) in [(1, 0), (2, 0), (0, 1)] {
        cluster.lead(leader).await;
        cluster.replace(member).await;
    }
    assert_eq!(
        wait_for_status(&cluster, "holds intact data back on member m0, m1, m2 in").await,
        8
    );

    restart_each_with(&mut cluster, "--quarantine-tenants=");
    for member in cluster.all() {
        for key in ["applied", "waiting"] {
            let read = async || cluster.raw(member).range(get(key)).await.ok();
            let found = eventually(PATIENCE, "the tenant is open", read).await;
            assert_eq!(values(&found), ["v"]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restarts a cluster"]
async fn the_only_intact_copy_is_not_discarded_because_a_setting_holds_it() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, options());
    cluster.raw(0).put(put("k", "v")).await.unwrap();
    cluster.same_hash().await;
    for member in cluster.all() {
        cluster.terminate(member);
    }
    (0..2).for_each(|member| flip_last(&cluster, member, Tenant::Inside, "headers"));
    cluster.restart_all(&[0, 1]);
    cluster.restart_with(2, HOLD_FLAG);
    wait_for_status(&cluster, "waits for its repair on member m0, m1 in").await;
    let (code, output) = ctl(&cluster, Tenant::Default, "member remove m2");
    assert!(code != 0 && output.contains("only good copy"), "{output}");
    // Until the restarted members have their links, the refusal says that one does not answer.
    eventually(PATIENCE, "the refusal names the held copy", async || {
        let (code, output) = ctl(&cluster, Tenant::Default, "tenant reset inside");
        assert_ne!(code, 0, "{output}");
        output.contains("has an intact copy").then_some(())
    })
    .await;
    let (code, output) = ctl(&cluster, Tenant::Default, "tenant reset inside --force");
    assert_eq!(code, 0, "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes 200 MiB"]
async fn a_member_stays_in_the_quorum_while_a_tenant_writes_much_during_its_repair() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, options().links());
    cluster.lead(0).await;
    let (raw, value) = (cluster.raw(0), random_value(1 << 20));
    let write = async |mebibytes: usize| {
        for key in 0..mebibytes {
            let request = pb::PutRequest {
                value: value.clone(),
                ..put(&key.to_string(), "")
            };
            raw.put(request).await.unwrap();
        }
    };
    write(24).await;
    raw.put(put("k", "v")).await.unwrap();
    cluster.same_hash().await;
    cluster.terminate(2);
    flip_last(&cluster, 2, Tenant::Inside, "rows");
    cluster.restart(2);
    // The follower's copy takes three minutes on this link.
    let slow = Link {
        bytes_per_second: Some(128 << 10),
        ..Link::default()
    };
    cluster.network().set(1, 2, slow);
    // The member finds the damage while it cannot get the leader's copy, which would be quick.
    cluster.network().update(0, 2, |link| link.refused = true);
    let read = pb::RangeRequest {
        serializable: true,
        ..get("k")
    };
    cluster.raw(2).range(read).await.unwrap_err();
    let received = async || {
        cluster
            .metric(2, "holdfast_repair_received_bytes_total")
            .await
    };
    let has_begun = async || (received().await > 0.0).then_some(());
    eventually(REPAIR_TIMEOUT, "the copy begins", has_begun).await;
    cluster.network().set(0, 2, Link::default());
    let neighbour = cluster.client(Tenant::Neighbour, 2, "root");
    let put = async || neighbour.put(put("k", "v")).await.ok();
    eventually(PATIENCE, "the member follows the leader again", put).await;
    write(175).await;

    // Without the leader, the other tenants depend on the member that repairs.
    cluster.kill(0);
    eventually(PATIENCE, "a put of another tenant", put).await;
    assert_eq!(cluster.metric(2, "holdfast_repairs_total").await, 0.0);

    cluster.network().heal();
    repaired(&cluster, 2, 1).await;
    cluster.same_hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restarts a cluster"]
async fn a_leader_is_repaired_although_a_member_waits_for_its_snapshot() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, options().short_log(1));
    cluster.raw(0).put(put("k", "v")).await.unwrap();
    let revision = cluster.same_hash().await.header.unwrap().revision;
    cluster.terminate(2);
    cluster.lead(0).await;
    // Member 2 misses this compaction, so its hash cannot be compared.
    cluster.raw(0).compact(revision).await.unwrap();
    for _ in 0..20 {
        cluster.admin(0).put(put("k", "w")).await.unwrap();
    }
    // The last checkpoint cuts the log.
    (0..2).for_each(|member| drop(cluster.terminate(member)));
    flip_last(&cluster, 0, Tenant::Inside, "rows");
    cluster.restart_all(&[0, 1]);
    cluster.lead(0).await;
    // The leader finds the damage when it sends the snapshot.
    cluster.restart(2);
    repaired(&cluster, 0, 1).await;
    cluster.same_hash().await;
}
