//! A source that is restored from its backup must not serve beside the target.

use super::{
    archive::{Archive, backed_up_pair},
    gate::{Rule, phase_at, record},
    side::{Side, succeeds},
};
use holdfast_harness::{PATIENCE, Running, cluster::Tenant, eventually, holdfast_only};
use holdfast_proto::admin::MovePhase;

const LATER_MOVES: &str = "Warning: if a tenant has moved to another cluster after this backup";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_that_is_restored_right_after_a_move_stays_fenced_and_completes_it() {
    holdfast_only!();
    let archives @ [archive, _] = &<[Archive; 2]>::default();
    let (mut source, target) = backed_up_pair(archives).await;
    archive.wait_current(&source).await;
    source.hold_for(&target).await;
    // Block the backup at the time of the fence. This leaves the oldest backup that a source can
    // have after a completed move.
    let at_fence = Rule::CloseIn(MovePhase::Fenced, Box::new(source.admin()));
    target.gate.set(at_fence).await;
    let command = source.order("--finish");
    target.gate.wait_closed().await;
    archive.block(&mut source);
    target.gate.set(Rule::Open).await;
    succeeds(command).await;
    source.cluster.kill(0);
    archive.unblock(&mut source);

    // The restored source stays fenced until it learns from the target how the move has ended.
    target.gate.set(Rule::Closed).await;
    let output = source.restore(&archive.command("restore cluster"));
    source.refuses().await;
    assert_eq!(phase_at(&source.admin()).await, MovePhase::Aborting);
    assert!(output.contains(LATER_MOVES), "{output}");
    target.gate.set(Rule::Open).await;
    source.reaches(MovePhase::Moved).await;
    source.refuses().await;
    target.run(Tenant::Inside, "put only here");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_that_is_restored_from_a_snapshot_of_a_held_move_stays_fenced_and_completes_it() {
    holdfast_only!();
    let archives @ [archive, _] = &<[Archive; 2]>::default();
    let (mut source, target) = backed_up_pair(archives).await;
    source.hold_for(&target).await;
    source.run(Tenant::Default, "snapshot save held.db");
    succeeds(source.order("--finish")).await;

    target.gate.set(Rule::Closed).await;
    let output = source.restore(&format!("snapshot restore held.db {}", archive.key()));
    source.refuses().await;
    for text in [LATER_MOVES, "keeps it fenced until the target answers"] {
        assert!(output.contains(text), "{output}");
    }
    target.gate.set(Rule::Open).await;
    source.reaches(MovePhase::Moved).await;
}

/// Starts a move while the source's backup fails, and checks that it waits before the fence.
async fn start_waiting(archive: &Archive, source: &mut Side, target: &Side) -> Running {
    archive.block(source);
    let (command, admin) = (source.order(&target.to()), source.admin());
    eventually(PATIENCE, "the move waits for the backup", async || {
        let last = record(&admin).await?.last_move?;
        assert_ne!(last.phase(), MovePhase::Moved, "the move has not waited");
        last.message
            .contains("--accept=source-backup")
            .then_some(())
    })
    .await;
    source.run(Tenant::Inside, "put during wait");
    assert_eq!(phase_at(&admin).await, MovePhase::Following);
    command
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_waits_unfenced_until_the_failing_backup_of_the_source_is_repaired() {
    holdfast_only!();
    let archives @ [archive, _] = &<[Archive; 2]>::default();
    let (mut source, target) = backed_up_pair(archives).await;
    let command = start_waiting(archive, &mut source, &target).await;
    target.refuses().await;
    archive.unblock(&mut source);
    succeeds(command).await;
    target.serves().await;
    assert_eq!(target.run(Tenant::Inside, "get during"), "during\nwait\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_ends_despite_a_failing_backup_of_the_source_if_that_risk_is_accepted() {
    holdfast_only!();
    let archives @ [archive, _] = &<[Archive; 2]>::default();
    let (mut source, target) = backed_up_pair(archives).await;
    let command = start_waiting(archive, &mut source, &target).await;
    succeeds(source.order("--finish --accept=source-backup")).await;
    succeeds(command).await;
    target.serves().await;
    source.refuses().await;
}
