//! Moves between clusters of different releases and levels.

use super::{
    Release::{New, Old},
    finalize,
};
use crate::moves::{
    gate::{Rule, record},
    side::{Side, fails_with, pair_with, succeeds},
};
use holdfast_harness::{
    PATIENCE,
    cluster::ClusterOptions,
    eventually, holdfast_only,
    wire::{everything, put},
};
use holdfast_proto::admin::MovePhase;

/// An upgraded cluster with the tenant, which is not finalized, and one of the old release.
async fn new_and_old() -> (Side, Side) {
    let options = Old.with(ClusterOptions::new());
    let (mut new, old) = pair_with(1, options.clone(), options).await;
    New.roll_out(&mut new.cluster, &[0]);
    (new, old)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_moves_to_the_old_release_only_before_the_finalization() {
    holdfast_only!();
    let (new, old) = Box::pin(new_and_old()).await;
    new.root().put(put("first", "new")).await.unwrap();
    new.move_to(&old).await;
    old.root().put(put("second", "old")).await.unwrap();
    let keys = old.root().range(everything()).await.unwrap().kvs;
    old.move_to(&new).await;
    new.move_to(&old).await;

    finalize(&new.cluster, 0).await;
    old.move_to(&new).await;
    fails_with(new.order(&old.to()), "upgrade the target").await;
    // No copy has begun: both sides still show the end of the previous move.
    new.reaches(MovePhase::Received).await;
    old.reaches(MovePhase::Moved).await;
    assert_eq!(keys.len(), 2);
    assert_eq!(new.root().range(everything()).await.unwrap().kvs, keys);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_finalization_of_the_source_aborts_its_move_to_a_lower_level() {
    holdfast_only!();
    let (new, old) = Box::pin(new_and_old()).await;
    let command = new.stall(&old, MovePhase::Fenced).await;
    finalize(&new.cluster, 0).await;
    old.gate.set(Rule::Open).await;
    fails_with(command, "upgrade the target").await;
    new.serves().await;
    old.refuses().await;
    let admin = old.admin();
    let is_gone = async || record(&admin).await.is_none().then_some(());
    eventually(PATIENCE, "the target removes its copy", is_gone).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_finalization_of_the_source_completes_a_move_whose_target_has_opened() {
    holdfast_only!();
    let (new, old) = Box::pin(new_and_old()).await;
    let command = new.stall(&old, MovePhase::Received).await;
    finalize(&new.cluster, 0).await;
    old.gate.set(Rule::Open).await;
    succeeds(command).await;
    old.serves().await;
    new.refuses().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_is_downgraded_after_a_move_and_opens_its_copy_after_the_finalization() {
    holdfast_only!();
    let (mut new, mut old) = Box::pin(new_and_old()).await;
    new.move_to(&old).await;
    old.cluster.kill(0);
    for release in [Old, New] {
        release.roll_out(&mut new.cluster, &[0]);
        new.reaches(MovePhase::Moved).await;
    }
    finalize(&new.cluster, 0).await;
    succeeds(new.order("--abort --force")).await;
    new.serves().await;
}
