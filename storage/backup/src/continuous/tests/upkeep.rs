//! Renewals, verifications, and refused deletions.

use super::{ACME, UID, World, backed_up, chains, revision_at, write};
use crate::continuous::Target;
use crate::continuous::fetch::BATCH_BYTES;
use crate::continuous::manifest::timeline_name;
use crate::continuous::stream::object_name;
use holdfast_storage::TenantId;
use std::fs;
use std::time::Duration;

#[tokio::test]
async fn renewals_of_an_idle_tenant_keep_its_seconds_in_two_chains() {
    let mut world = backed_up().await;
    let first = Target::Second(world.time_ms() / 1_000);
    world.options.retention.age = Duration::from_secs(3_600);
    world.restart();
    for _ in 0..8 {
        world.advance_by(8_000);
        world.round().await;
    }
    let written = world.manifest().await;
    let newest = written.histories[&UID.to_string()].chains.last().unwrap();
    assert_eq!(written.time() - newest.first_time, 8_000);
    assert_eq!(chains(&world).await, 2);
    assert_eq!(revision_at(&world, first).await, Ok(2));
}

#[tokio::test]
async fn overdue_renewals_run_one_at_a_time_and_increments_do_not_wait() {
    let mut world = backed_up().await;
    world.advance_by(60_000);
    world.upkeep_steps = 1;
    for renewed in 0..=3 {
        world.put(ACME, 0, 0, 0);
        world.round().await;
        world.assert_current().await;
        let written = world.manifest().await;
        let is_renewed = written.present().filter(|(_, it)| it.chains.len() == 2);
        assert_eq!(is_renewed.count(), renewed);
        let health = world.uploader().0.health().unwrap();
        assert_eq!(health.is_renewal_overdue, renewed < 3);
    }
}

#[tokio::test]
async fn all_tenants_are_verified_even_if_each_leader_verifies_only_one_batch() {
    let mut world = backed_up().await;
    for id in [TenantId::DEFAULT, ACME] {
        world.put_bytes(id, BATCH_BYTES as usize);
    }
    world.round().await;
    world.tick().await;
    for age_ms in [500, 500, 0] {
        world.elect();
        for steps in [1, 0] {
            world.upkeep_steps = steps;
            world.round().await;
        }
        let health = world.uploader().0.health().unwrap();
        assert_eq!(health.verified_age, Some(Duration::from_millis(age_ms)));
    }
}

#[tokio::test]
async fn a_backup_that_was_never_verified_is_overdue_after_a_day() {
    let mut world = World::new(None, "5a".repeat(32));
    world.upkeep_steps = 0;
    for (hours, is_overdue) in [(0, false), (23, false), (2, true)] {
        world.advance_by(hours * 3_600_000);
        world.round().await;
        world.round().await;
        let health = world.uploader().0.health().unwrap();
        assert_eq!(health.verified_age, None);
        assert_eq!(health.is_verification_overdue, is_overdue, "{hours}");
    }
}

#[tokio::test]
async fn a_chain_of_intact_objects_whose_rows_do_not_fit_is_replaced() {
    let mut world = backed_up().await;
    for _ in 0..2 {
        write(&world).await;
        world.round().await;
    }
    // Write a checkpoint in which the full backup has the id of the first increment.
    let mut wrong = world.manifest().await;
    let archive = world.archive();
    let timeline = timeline_name(world.timeline().id);
    let chain = wrong.newest_chain(&UID.to_string()).unwrap();
    let before = archive.manifest_at(&timeline, chain.stream_start).await;
    let mut before = before.unwrap();
    chain.full.id = before.newest_chain(&UID.to_string()).unwrap().last.id;
    wrong.number += 1;
    wrong.checkpoint = wrong.number;
    let name = object_name(&timeline, wrong.number);
    let payload = archive.encode_object(&name, &wrong, Vec::new()).unwrap();
    assert!(archive.create_object(&name, payload).await.unwrap());
    let refusal = revision_at(&world, Target::Newest).await.unwrap_err();

    // The first verification fails and causes a full backup. The second one succeeds.
    world.elect();
    for expected in [Some(format!("tenant acme: {refusal}")), None] {
        world.round().await;
        world.round().await;
        world.assert_current().await;
        assert_eq!(
            world.uploader().0.health().unwrap().verification_failure,
            expected
        );
        world.advance_by(8_000);
    }
}

#[tokio::test]
async fn a_refused_deletion_stays_reported_and_stops_neither_backups_nor_other_deletions() {
    let (mut world, outside) = (backed_up().await, tempfile::tempdir().unwrap());
    let files = world.path_of(world.timeline().id).join("files");
    // Nothing is deleted through a link, so a link stands in for a locked chain.
    let [locked, unlocked] = ["a", "b"].map(|end| files.join(format!("{UID}/0-0-0000000{end}")));
    std::os::unix::fs::symlink(outside.path(), &locked).unwrap();
    fs::create_dir(&unlocked).unwrap();
    for _ in 0..15 {
        world.round().await;
    }
    let [locked, unlocked] = [locked, unlocked].map(|chain| chain.join("0123456789abcdef"));
    let files = [locked, unlocked];
    files.iter().for_each(|it| fs::write(it, "").unwrap());
    world.advance_by(20_000);
    for _ in 0..2 {
        write(&world).await;
        world.round().await;
    }
    world.assert_current().await;
    assert_eq!(files.each_ref().map(|it| it.exists()), [true, false]);
    assert_eq!(world.group.lock().failures, 1);

    // Successful uploads do not hide the refusal. Only a successful cleanup ends it.
    let failure = world.uploader().0.health().unwrap().failure.unwrap();
    assert!(failure.contains("cannot be deleted"), "{failure}");
    fs::remove_file(&files[0]).unwrap();
    world.advance_by(8_000);
    world.round().await;
    assert_eq!(world.uploader().0.health().unwrap().failure, None);
}
