//! One member has a wrong value with a valid checksum, as after a bit flip in its memory. No copy
//! that another member receives may make that value the majority's.

use super::{corruption::different_backups, restore::restore};
use crate::damage::{ctl, flip_last, logged, repaired, wait_for_status};
use holdfast_harness::cluster::{Cluster, ClusterOptions, Link, Tenant};
use holdfast_harness::wire::{get, put, random_value, values};
use holdfast_harness::{PATIENCE, eventually, holdfast_only};

/// A cluster whose members have these values for the key `k` of `default`. Member 0 leads.
async fn cluster_with(stored: [&str; 3]) -> Cluster {
    let folder = tempfile::tempdir().unwrap();
    different_backups(folder.path(), ["right", "wrong"]).await;
    let options = ClusterOptions::new().steady().short_log(1).links();
    let mut cluster = Cluster::start(3, options.missing(3));
    for (member, value) in stored.into_iter().enumerate() {
        let file = folder.path().join(value);
        let restored = restore(&cluster, member, file.to_str().unwrap());
        restored.unwrap();
    }
    cluster.restart_all(&[0, 1, 2]);
    cluster.lead(0).await;
    cluster
}

/// Waits until a member has refused a copy, and asserts that it has installed none.
async fn assert_not_repaired(cluster: &Cluster, member: usize) {
    let refusal = "its hash differs from that of another member";
    eventually(PATIENCE, "an attempt to repair", async || {
        assert_eq!(logged(cluster, member, "repaired a tenant"), 0);
        (logged(cluster, member, refusal) > 0).then_some(())
    })
    .await;
}

async fn assert_removal_needs_force(cluster: &Cluster, member: usize) {
    let remove = format!("member remove {}", cluster.member(member).name());
    let (code, output) = ctl(cluster, Tenant::Default, &remove);
    assert!(code != 0 && output.contains("only good copy"), "{output}");
}

async fn assert_right(cluster: &Cluster, member: usize) {
    let found = cluster.admin(member).range(get("k")).await.unwrap();
    assert_eq!(values(&found), ["right"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restores a cluster"]
async fn a_repair_installs_no_copy_while_the_other_two_differ() {
    holdfast_only!();
    let mut cluster = cluster_with(["right", "wrong", "right"]).await;
    cluster.terminate(2);
    flip_last(&cluster, 2, Tenant::Default, "headers");
    cluster.restart(2);
    assert_not_repaired(&cluster, 2).await;
    let mismatches = cluster.metric(2, "holdfast_hash_mismatches_total");
    assert!(mismatches.await > 0.0);
    assert_eq!(wait_for_status(&cluster, "Data differs").await, 1);
    assert_right(&cluster, 0).await;
    assert_removal_needs_force(&cluster, 0).await;

    // The administrator stops the member with the wrong value, as the runbook says.
    cluster.terminate(1);
    repaired(&cluster, 2, 1).await;
    assert_right(&cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restores a cluster"]
async fn the_snapshot_of_a_wrong_leader_is_no_second_witness() {
    holdfast_only!();
    let mut cluster = cluster_with(["wrong", "right", "right"]).await;
    let id = cluster.id(2).await;
    cluster.remove(2, id).await;
    let (new, _) = cluster.add_unstarted(false).await;
    // It does not become ready without the tenant `default`.
    cluster.launch(new);
    assert_not_repaired(&cluster, new).await;
    assert_right(&cluster, 1).await;
    assert_removal_needs_force(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restores a cluster"]
async fn a_cluster_does_not_shrink_to_one_member_whose_hash_differs() {
    holdfast_only!();
    let mut cluster = cluster_with(["wrong", "right", "right"]).await;
    let id = cluster.id(2).await;
    cluster.remove(2, id).await;
    assert_removal_needs_force(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restores a cluster"]
async fn a_copy_that_a_wrong_leader_holds_is_compared_after_its_snapshot() {
    holdfast_only!();
    let mut cluster = cluster_with(["wrong", "right", "right"]).await;
    cluster.terminate(2);
    for _ in 0..20 {
        let mut request = put("other", "");
        request.value = random_value(50 << 10);
        cluster.admin(0).put(request).await.unwrap();
    }
    // The last checkpoint cuts the log.
    cluster.terminate(0);
    cluster.restart_with(0, "--quarantine-tenants=default");
    cluster.lead(0).await;
    // The receiver learns of the hold while the snapshot is on its way.
    let slow = Link {
        bytes_per_second: Some(256 << 10),
        ..Link::default()
    };
    cluster.network().set(0, 2, slow);
    cluster.launch(2);
    eventually(PATIENCE, "the copy is disputed", async || {
        let reason = "its hash differs from that of other members";
        (logged(&cluster, 2, reason) > 0).then_some(())
    })
    .await;
    assert_right(&cluster, 1).await;
}
