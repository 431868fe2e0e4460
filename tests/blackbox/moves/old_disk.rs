//! A source that restarts with an earlier state of its disk, as after the rollback of a volume.

use super::{
    gate::{Rule, record},
    side::{Side, fails_with, pair, succeeds},
};
use holdfast_harness::{
    PATIENCE, copy_folder, eventually, holdfast_only,
    wire::{get, put, revision},
};
use holdfast_proto::admin::MovePhase;
use tempfile::TempDir;

/// Holds a move, and returns a copy of the source's data directory.
async fn hold_and_save(source: &mut Side, target: &Side) -> TempDir {
    source.hold_for(target).await;
    let saved = tempfile::tempdir().unwrap();
    source.cluster.kill(0);
    copy_folder(source.cluster.member(0).data_dir(), saved.path());
    source.cluster.restart(0);
    source.serves().await;
    saved
}

fn roll_back(source: &mut Side, saved: &TempDir) {
    source.cluster.kill(0);
    let folder = source.cluster.member(0).data_dir();
    std::fs::remove_dir_all(folder).unwrap();
    copy_folder(saved.path(), folder);
    source.cluster.restart(0);
}

/// A held move without a link, whose sides differ only in the value of their last revision.
async fn diverged() -> (Side, Side) {
    let (mut source, target) = pair(1).await;
    let saved = hold_and_save(&mut source, &target).await;
    let lost = revision(&source.root().put(put("key", "lost")).await.unwrap().header);
    let admin = target.admin();
    let has_it = async || (record(&admin).await?.usage?.revision == lost).then_some(());
    eventually(PATIENCE, "the copy has the write", has_it).await;
    target.gate.set(Rule::Closed).await;
    roll_back(&mut source, &saved);
    source.serves().await;
    let kept = source.root().put(put("key", "kept")).await.unwrap();
    assert_eq!(revision(&kept.header), lost);
    (source, target)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_move_compares_the_rows_that_the_copy_has_already() {
    holdfast_only!();
    let (source, target) = Box::pin(diverged()).await;
    let command = source.order("--finish");
    command.errors.wait_after(0, "following", PATIENCE).unwrap();
    target.gate.set(Rule::Open).await;
    fails_with(command, "the copy differs").await;
    source.serves().await;
    target.refuses().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_move_copies_again_what_it_can_no_longer_compare() {
    holdfast_only!();
    let (source, target) = Box::pin(diverged()).await;
    let root = source.root();
    root.compact(root.revision().await).await.unwrap();
    target.gate.set(Rule::Open).await;
    succeeds(source.order("--finish")).await;
    target.serves().await;
    let found = target.root().range(get("key")).await.unwrap();
    assert_eq!(found.kvs[0].value, "kept");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_that_has_forgotten_its_fence_yields_to_the_open_target() {
    holdfast_only!();
    let (mut source, target) = pair(1).await;
    let saved = hold_and_save(&mut source, &target).await;
    succeeds(source.order("--finish")).await;
    roll_back(&mut source, &saved);
    source.reaches(MovePhase::Moved).await;
    source.refuses().await;
    target.serves().await;
}
