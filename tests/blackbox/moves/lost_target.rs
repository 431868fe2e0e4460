//! After a move, the source keeps its fenced copy for a while. If the target loses the tenant, a
//! forced abort makes the source serve that copy again.

use super::{
    archive::{Archive, backed_up_pair},
    gate::{Rule, record},
    side::{Side, fails_with, pair, pair_with, succeeds},
};
use holdfast_harness::{
    PATIENCE, RawWatch,
    cluster::{ClusterOptions, Tenant},
    eventually, holdfast_only, watch_prefix,
    wire::{everything, keys, revision},
};
use holdfast_proto::{admin::MovePhase, etcdserverpb::WatchCreateRequest};
use std::time::{Duration, UNIX_EPOCH};

/// The removal time of a copy that has none: the end of the year 9999.
const NEVER: i64 = 253_402_300_799;
const STATUS_INTERVAL: Duration = Duration::from_millis(200);
const EXIT_CRITICAL: i32 = 1;
const LOST: &str = "The target of a move has lost its copy of the data in tenant inside";
const SECOND_COPY: &str = "Another cluster accepts writes, too, in tenant inside";

/// Waits until `status` has or lacks a text. Returns its exit code.
async fn wait_status(side: &Side, text: &str, is_reported: bool) -> i32 {
    let what = format!("status reports {text:?}: {is_reported}");
    eventually(2 * PATIENCE, &what, async || {
        tokio::time::sleep(STATUS_INTERVAL).await;
        let ended = side.ctl(Tenant::Default, "status").output().unwrap();
        let output = String::from_utf8(ended.stdout).unwrap();
        let output = Vec::from_iter(output.split_whitespace()).join(" ");
        ended
            .status
            .code()
            .filter(|_| output.contains(text) == is_reported)
    })
    .await
}

async fn removal_time(side: &Side) -> i64 {
    Box::pin(record(&side.admin()))
        .await
        .unwrap()
        .purged_at_unix
}

/// Waits until the copy has a removal time. Returns the hours until then, rounded.
async fn hours_until_removal(side: &Side) -> i64 {
    let planned = async || Some(removal_time(side).await).filter(|at| *at != NEVER);
    let at = eventually(3 * PATIENCE, "the copy has a removal time", planned).await;
    (at - UNIX_EPOCH.elapsed().unwrap().as_secs() as i64 + 1_800) / 3_600
}

async fn force_open(source: &Side) {
    let command = source.order("--abort --force");
    let errors = command.errors.clone();
    succeeds(command).await;
    source.serves().await;
    assert!(errors.contains("writes that the target has accepted are missing"));
    assert!(errors.contains("also revocations"));
}

/// Checks the keys, and that a client that has seen `seen` on the target must list again.
async fn check_opened(source: &Side, seen: i64, expected: &[&str]) {
    source.serves().await;
    let root = Box::new(source.root());
    let found = root.range(everything()).await.unwrap();
    assert_eq!(keys(&found), expected);
    assert!(revision(&found.header) > seen, "{found:?}");
    let resumed = WatchCreateRequest {
        start_revision: seen + 1,
        ..watch_prefix("k")
    };
    let ended = RawWatch::on(&root, resumed).await.0.next().await;
    assert!(ended.canceled && ended.compact_revision > seen, "{ended:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for four backups, and restores two"]
async fn a_forced_abort_opens_the_copy_of_a_tenant_that_the_restored_target_lacks() {
    holdfast_only!();
    let archives @ [of_source, of_target] = &<[Archive; 2]>::default();
    let (mut source, mut target) = backed_up_pair(archives).await;
    source.run(Tenant::Inside, "put k1 kept");
    // The target is restored from a backup that ends before the move.
    of_target.wait_current(&target).await;
    of_target.block(&mut target);
    source.move_to(&target).await;
    target.run(Tenant::Inside, "put k2 lost");
    let seen = target.root().revision().await;
    target.cluster.kill(0);
    of_target.unblock(&mut target);
    target.restore(&of_target.command("restore cluster"));

    fails_with(source.order(&target.to()), "the target no longer has it").await;
    assert_ne!(wait_status(&source, LOST, true).await, 0);
    assert_eq!(removal_time(&source).await, NEVER);
    // The backup now lacks the tenant, and must take it up again.
    of_source.wait_current(&source).await;
    force_open(&source).await;
    wait_status(&source, LOST, false).await;
    check_opened(&source, seen, &["k1"]).await;
    of_source.wait_current(&source).await;
    source.crash();
    check_opened(&source, seen, &["k1"]).await;
    source.run(Tenant::Inside, "put k3 new");
    of_source.wait_current(&source).await;
    source.restore(&of_source.command("restore cluster"));
    check_opened(&source, seen, &["k1", "k3"]).await;
}

/// The revision of `raised_revision` for the present time.
fn clock_revision() -> i64 {
    const START_OF_2026_MS: i64 = 1_767_225_600_000;
    (UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 - START_OF_2026_MS) * 100
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_abort_continues_at_the_clocks_revision_so_that_a_later_restore_exceeds_it() {
    holdfast_only!();
    let keys = Archive::default();
    let options = || ClusterOptions::new().flag(keys.key());
    let (mut source, mut target) = pair_with(1, options(), options()).await;
    source.run(Tenant::Inside, "put k1 kept");
    source.run(Tenant::Default, "snapshot save before.db");
    source.move_to(&target).await;
    target.cluster.kill(0);
    let before = clock_revision();
    force_open(&source).await;
    source.run(Tenant::Inside, "put k2 lost");
    let seen = source.root().revision().await;
    assert!((before..clock_revision()).contains(&seen), "{seen}");

    // The snapshot knows nothing of the abort.
    source.restore(&format!("restore cluster before.db {}", keys.key()));
    check_opened(&source, seen, &["k1"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moved_copy_has_no_removal_time_until_the_backup_of_the_target_has_the_tenant() {
    holdfast_only!();
    let archive = Archive::default();
    let (source, mut target) = pair_with(1, ClusterOptions::new(), archive.options()).await;
    source.run(Tenant::Inside, "put key value");
    archive.block(&mut target);
    source.move_to(&target).await;
    assert_eq!(removal_time(&source).await, NEVER);
    let forced = source.order("--abort --force");
    fails_with(forced, "the target answers, and has the tenant").await;
    source.refuses().await;
    assert_eq!(removal_time(&source).await, NEVER);

    archive.unblock(&mut target);
    assert_eq!(hours_until_removal(&source).await, 1);
    target.restore(&archive.command("restore cluster"));
    target.serves().await;
    assert_eq!(target.run(Tenant::Inside, "get key"), "key\nvalue\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_removal_of_a_moved_copy_is_cancelled_if_a_target_without_backup_loses_the_tenant() {
    holdfast_only!();
    let (source, mut target) = pair(1).await;
    target.run(Tenant::Default, "snapshot save before.db");
    source.move_to(&target).await;
    assert_eq!(hours_until_removal(&source).await, 24);
    target.restore("snapshot restore before.db --tenant=default");
    wait_status(&source, LOST, true).await;
    assert_eq!(removal_time(&source).await, NEVER);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_removal_of_a_moved_copy_is_cancelled_if_the_leader_of_the_target_lacks_the_backup_url()
{
    holdfast_only!();
    let archive = Archive::default();
    let (source, mut target) = pair(1).await;
    target.cluster.terminate(0);
    target.cluster.add_flag(&archive.key());
    target.cluster.restart_with(0, &archive.url());
    wait_status(&target, "Backup verified", true).await;
    target.cluster.terminate(0);
    target.cluster.restart_with(0, "--backup-url=off");
    source.move_to(&target).await;
    assert_eq!(hours_until_removal(&source).await, 24);
    target.cluster.terminate(0);
    target.cluster.restart(0);
    let is_kept = async || (removal_time(&source).await == NEVER).then_some(());
    eventually(3 * PATIENCE, "the removal is cancelled", is_kept).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moved_copy_stays_if_the_target_is_founded_again_with_its_old_id() {
    holdfast_only!();
    let (source, mut target) = pair(1).await;
    source.move_to(&target).await;
    assert_eq!(hours_until_removal(&source).await, 24);
    target.cluster.kill(0);
    target.cluster.wipe(0);
    target.cluster.restart(0);
    wait_status(&source, LOST, true).await;
    assert_eq!(removal_time(&source).await, NEVER);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_target_that_returns_after_a_forced_abort_is_critical_on_both_sides_until_a_deletion() {
    holdfast_only!();
    let (source, target) = pair(1).await;
    drop(source.stall(&target, MovePhase::Received).await);
    succeeds(source.order("--abort --force")).await;
    target.gate.set(Rule::Open).await;
    for side in [&source, &target] {
        side.serves().await;
        assert_eq!(wait_status(side, SECOND_COPY, true).await, EXIT_CRITICAL);
    }
    target.run(Tenant::Default, "tenant delete inside --force");
    for side in [&source, &target] {
        assert_ne!(wait_status(side, SECOND_COPY, false).await, EXIT_CRITICAL);
    }
}
