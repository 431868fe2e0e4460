//! Moves that are interrupted by aborts, cut links and killed leaders.

use super::{
    gate::{Rule, record},
    side::{Side, fails_with, pair, succeeds},
    traffic::Traffic,
};
use holdfast_doubles::TestCa;
use holdfast_harness::{PATIENCE, cluster::ClusterOptions, eventually, holdfast_only, wire::put};
use holdfast_proto::admin::MovePhase::{Aborting, Copying, Fenced, Following, Received, Receiving};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the retries of five moves"]
async fn an_abort_keeps_the_tenant_on_the_source_until_the_target_has_opened() {
    holdfast_only!();
    let (source, target) = pair(1).await;
    let traffic = Traffic::start(&source, &target).await;
    for phase in [Copying, Receiving, Following, Fenced] {
        eprintln!("abort in {phase:?}");
        let command = source.stall(&target, phase).await;
        let abort = source.order("--abort");
        // A fenced source may serve again only after it has reached the target.
        if phase == Fenced {
            source.reaches(Aborting).await;
            source.refuses().await;
            target.gate.set(Rule::Open).await;
        }
        succeeds(abort).await;
        fails_with(command, "was aborted").await;
        target.gate.set(Rule::Open).await;
        traffic.wait_for_write().await;
        target.refuses().await;
    }
    // In phase `Received` the target has opened, so the abort comes too late.
    let command = source.stall(&target, Received).await;
    let abort = source.order("--abort");
    source.reaches(Aborting).await;
    source.refuses().await;
    target.gate.set(Rule::Open).await;
    fails_with(abort, "has moved already").await;
    succeeds(command).await;
    traffic.check(&target).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_its_target_the_source_stays_fenced_until_an_abort_is_forced() {
    holdfast_only!();
    let (mut source, mut target) = pair(1).await;
    let command = source.stall(&target, Fenced).await;
    target.cluster.kill(0);
    source.crash();
    let admin = source.admin();
    let tenant = eventually(PATIENCE, "the message names the target", async || {
        let tenant = record(&admin).await?;
        let names_target = tenant.last_move.as_ref()?.message.contains("127.0.0.1");
        names_target.then_some(tenant)
    })
    .await;
    assert_eq!(tenant.conditions, ["fenced_for_move"]);
    source.refuses().await;

    let abort = source.order("--abort");
    source.reaches(Aborting).await;
    source.crash();
    source.refuses().await;
    assert_eq!(
        record(&admin).await.unwrap().conditions,
        ["fenced_for_move"]
    );
    succeeds(source.order("--abort --force")).await;
    succeeds(abort).await;
    fails_with(command, "was aborted").await;
    source.serves().await;
    source.root().put(put("open", "again")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_moves_back_before_its_source_has_learned_of_the_opening() {
    holdfast_only!();
    let (source, target) = pair(1).await;
    drop(source.stall(&target, Received).await);
    let back = target.order(&source.to());
    target.reaches(Copying).await;
    target.gate.set(Rule::Open).await;
    succeeds(back).await;
    source.serves().await;
    target.refuses().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for retries"]
async fn only_the_cluster_that_responded_first_gets_a_copy() {
    holdfast_only!();
    let ca = TestCa::new("fleet").unwrap();
    let start = async || Box::pin(Side::start(1, ClusterOptions::new(), &[&ca])).await;
    let (mut source, target, other) = (start().await, start().await, start().await);
    target.remove_tenant().await;
    other.remove_tenant().await;
    other.gate.set(Rule::Closed).await;
    succeeds(source.order(&format!("{},{} --hold", other.to(), target.gate.urls[0]))).await;
    other.gate.set(Rule::Open).await;
    source.crash();
    source.serves().await;
    succeeds(source.order("--finish")).await;
    assert_eq!(record(&other.admin()).await, None);
    target.serves().await;
}

/// Kills the leader of the side that `victim` picks from source and target, once in each phase.
/// Each move that completes swaps the roles of the clusters.
async fn kill_in_each_phase(victim: for<'a> fn(&'a mut Side, &'a mut Side) -> &'a mut Side) {
    let (mut source, mut target) = pair(3).await;
    for phase in [Receiving, Following, Fenced, Received, Aborting] {
        eprintln!("kill in {phase:?}");
        let traffic = Traffic::start(&source, &target).await;
        let command = if phase == Aborting {
            drop(source.stall(&target, Fenced).await);
            let abort = source.order("--abort");
            source.reaches(Aborting).await;
            abort
        } else {
            source.stall(&target, phase).await
        };
        let cluster = &mut victim(&mut source, &mut target).cluster;
        let leader = cluster.leader().await;
        cluster.kill(leader);
        target.gate.set(Rule::Open).await;
        succeeds(command).await;
        victim(&mut source, &mut target).cluster.restart(leader);
        if phase != Aborting {
            std::mem::swap(&mut source, &mut target);
        }
        target.refuses().await;
        traffic.check(&source).await;
        Box::pin(source.cluster.same_hash()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "six members and five elections"]
async fn the_sources_leader_dies_in_each_phase_and_never_both_sides_are_writable() {
    holdfast_only!();
    Box::pin(kill_in_each_phase(|source, _| source)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "six members and five elections"]
async fn the_targets_leader_dies_in_each_phase_and_never_both_sides_are_writable() {
    holdfast_only!();
    Box::pin(kill_in_each_phase(|_, target| target)).await;
}
