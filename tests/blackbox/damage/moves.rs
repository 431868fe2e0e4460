//! Moves of a tenant whose copy on the source's leader is damaged.

use super::{flip_last, options, repaired};
use crate::moves::gate::{Rule, record};
use crate::moves::side::{Side, succeeds};
use holdfast_doubles::TestCa;
use holdfast_harness::cluster::Tenant;
use holdfast_harness::wire::{del, everything, keys, put};
use holdfast_harness::{PATIENCE, eventually, holdfast_only};

/// A source and a target. The source's leader is member 0, which has the keys `a` and `b` only in
/// its files.
async fn clusters() -> (Side, Side) {
    let ca = TestCa::new("fleet").unwrap();
    let mut source = Box::pin(Side::start(3, options(), &[&ca])).await;
    let target = Box::pin(Side::start(1, options(), &[&ca])).await;
    target.remove_tenant().await;
    for key in ["a", "b"] {
        source.root().put(put(key, "v")).await.unwrap();
    }
    source.cluster.terminate(0);
    source.cluster.restart(0);
    source.cluster.lead(0).await;
    (source, target)
}

async fn arrived_keys(target: &Side) -> Vec<String> {
    target.serves().await;
    keys(&target.root().range(everything()).await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts two clusters"]
async fn a_move_that_reads_a_damaged_row_waits_for_the_repair() {
    holdfast_only!();
    let (source, target) = clusters().await;
    flip_last(&source.cluster, 0, Tenant::Inside, "rows");
    succeeds(source.order(&target.to())).await;
    repaired(&source.cluster, 0, 1).await;
    assert_eq!(arrived_keys(&target).await, ["a", "b"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts two clusters"]
async fn a_move_completes_although_a_repair_has_dropped_a_deletion_that_the_target_lacks() {
    holdfast_only!();
    let (source, target) = clusters().await;
    source.hold_for(&target).await;
    target.gate.set(Rule::Closed).await;
    let admin = source.admin();
    eventually(PATIENCE, "the leader waits for the target", async || {
        let message = record(&admin).await?.last_move?.message;
        message.contains("cannot reach").then_some(())
    })
    .await;

    flip_last(&source.cluster, 0, Tenant::Inside, "rows");
    source.cluster.raw(1).delete(del("a")).await.unwrap();
    for follower in [1, 2].map(|member| source.cluster.raw(member)) {
        follower.put(put("c", "v")).await.unwrap();
        follower
            .compact_physically(follower.revision().await)
            .await
            .unwrap();
    }
    // This finds the damage, unless the leader has found it already.
    let _ = source.root().hash_kv(0).await;
    repaired(&source.cluster, 0, 1).await;

    // The round that has waited for the target must not be followed by the fence.
    let finish = source.order("--finish");
    finish.errors.wait_after(0, "following", PATIENCE).unwrap();
    target.gate.set(Rule::Open).await;
    succeeds(finish).await;
    assert_eq!(arrived_keys(&target).await, ["b", "c"]);
}
