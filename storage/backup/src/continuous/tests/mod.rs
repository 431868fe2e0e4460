//! The uploader and the recovery together.

mod faults;
mod model;
mod quarantine;
mod seconds;
mod stream;
mod upkeep;
mod world;
mod year;

use crate::continuous::{ArchiveError, Target};
use holdfast_auth::AuthChange;
use holdfast_state::{Command, ImportStep, RollbackPart, RollbackStep, TenantUid};
use holdfast_storage::{Change, TenantId};
use std::time::Duration;
use world::{State, World, recover};

const ACME: TenantId = TenantId(2);
const UID: TenantUid = TenantUid(0xac);

/// The tenant has revision 2, and a backup.
async fn backed_up() -> World {
    let mut world = World::new(None, "5a".repeat(32));
    world.create("acme", UID);
    world.put(ACME, 0, 0, 0);
    world.round().await;
    world
}

/// Writes for a second, and returns its end with the revision then.
async fn write(world: &World) -> (Target, i64) {
    for _ in 0..2 {
        world.put(ACME, 0, world.time_ms(), 0);
        world.tick().await;
    }
    (
        Target::Second(world.time_ms() / 1_000),
        world.states()[&UID.0].revision,
    )
}

async fn revision_at(world: &World, target: Target) -> Result<i64, String> {
    let recovered = world
        .recover(UID, target)
        .await
        .map_err(|error| error.to_string())?;
    Ok(State::of(&recovered).revision)
}

async fn chains(world: &World) -> usize {
    world.manifest().await.histories[&UID.to_string()]
        .chains
        .len()
}

/// The contents of the members' stores, and their applied index.
fn disks(world: &World) -> (Vec<Change>, u64) {
    let view = world.tenants().store().view();
    let records = view
        .meta(&[])
        .unwrap()
        .into_iter()
        .map(|(key, value)| Change::PutMeta(key, value));
    let rows = view.scan(ACME, holdfast_storage::Revision::first(0), i64::MAX);
    let rows = rows.map(|row| Change::PutRow(ACME, row.unwrap()));
    (records.chain(rows).collect(), view.position().index)
}

#[tokio::test]
async fn the_seconds_of_an_outage_survive_a_leader_change_and_are_refused_after_restarts() {
    let mut world = backed_up().await;
    // The follower has recorded the revision of each second too, and uploads these marks as leader.
    let (second, revision) = write(&world).await;
    assert!(!world.round_within(0).await);
    world.elect();
    write(&world).await;
    world.round().await;
    assert_eq!(revision_at(&world, second).await, Ok(revision));

    // A restart loses the marks, which are only in memory. The revision can still be restored.
    let (second, revision) = write(&world).await;
    world.restart();
    write(&world).await;
    world.round().await;
    let refusal = revision_at(&world, second).await.unwrap_err();
    assert!(refusal.contains("does not cover that second"), "{refusal}");
    assert_eq!(
        revision_at(&world, Target::Revision(revision)).await,
        Ok(revision)
    );
}

#[tokio::test]
async fn only_the_seconds_that_a_clock_repeats_are_ambiguous() {
    const YEAR_MS: u64 = 365 * 24 * 3_600_000;
    let mut world = backed_up().await;
    let (before, repeated) = (write(&world).await, write(&world).await);
    // The clock jumps a year ahead, and then back to shortly before the second `repeated`.
    world.group.lock().time_ms += YEAR_MS;
    write(&world).await;
    world.round().await;
    world.group.lock().time_ms -= YEAR_MS + 2_000;
    let (_, after) = (write(&world).await, write(&world).await);
    world.round().await;
    assert!(
        revision_at(&world, repeated.0)
            .await
            .unwrap_err()
            .contains("ambiguous")
    );
    for (second, revision) in [before, after] {
        assert_eq!(revision_at(&world, second).await, Ok(revision));
    }
}

#[tokio::test]
async fn a_write_that_the_store_gets_late_is_uploaded() {
    let mut world = backed_up().await;
    let (mut before, _) = disks(&world);
    world.put(ACME, 1, 1, 0);
    let (mut after, _) = disks(&world);
    let store = world.tenants().store().clone();
    // The index keeps the new revision, while the store has the old one for a round.
    for records in [&mut before, &mut after] {
        records.retain(|change| matches!(change, Change::PutMeta(..)));
        store.stage(store.staged_position(), std::mem::take(records));
        world.round().await;
    }
    assert_eq!(revision_at(&world, Target::Newest).await, Ok(3));
}

#[tokio::test]
async fn a_restore_to_before_a_key_rotation_needs_the_earlier_key() {
    let mut world = backed_up().await;
    let ((second, revision), old) = (write(&world).await, world.archive().key_id());
    world.round().await;
    world.keys.insert_str(0, &("0f".repeat(32) + "\n"));
    world.restart();
    write(&world).await;
    world.round().await;
    assert_eq!(revision_at(&world, second).await, Ok(revision));
    world.keys.truncate(64);
    world.assert_current().await;
    assert!(
        revision_at(&world, second)
            .await
            .unwrap_err()
            .contains(&format!("key {old:016x}"))
    );
}

#[tokio::test]
async fn increments_repeat_no_roles_and_compactions_force_no_full_backup() {
    let mut world = backed_up().await;
    for n in 0..200 {
        assert!(world.apply(
            ACME,
            &Command::Auth(AuthChange::RoleAdd {
                name: format!("{n:0100}")
            })
        ));
    }
    world.round().await;
    let with_roles = std::mem::take(&mut world.group.lock().uploaded_bytes);
    for id in 1..5 {
        for n in 0..25 {
            world.put(ACME, 0, n, 0);
            world.compact(ACME);
        }
        world.apply(ACME, &Command::LeaseGrant { id, ttl: 99 });
        world.round().await;
    }
    assert!(world.group.lock().uploaded_bytes < with_roles / 2);
    assert_eq!(chains(&world).await, 1);
    assert_eq!(revision_at(&world, Target::Revision(40)).await, Ok(40));
    world.assert_current().await;
}

#[tokio::test]
async fn a_rollback_continues_the_chain_and_its_steps_are_not_backed_up() {
    let mut world = backed_up().await;
    let step =
        |world: &World, step| world.apply(ACME, &Command::Import(ImportStep::Rollback(step)));
    let rows = world.states()[&UID.0].keys.values().cloned().collect();
    let part = RollbackPart {
        id: 1,
        number: 0,
        rows,
        leases: Vec::new(),
        bytes_max: 999,
        lease_keys_max: 9,
    };
    assert!(step(&world, RollbackStep::Stage(part)));
    assert!(step(
        &world,
        RollbackStep::Commit {
            id: 1,
            parts: 1,
            leases_max: 9
        }
    ));
    let tenant = world.tenants().get(ACME).unwrap();
    while tenant.serving.transfers().import.is_some() {
        world.tick().await;
        world.round_within(u64::MAX).await;
        assert_eq!(world.health(), (Some(0), false));
        assert_eq!(revision_at(&world, Target::Newest).await, Ok(2));
        assert!(step(&world, RollbackStep::Continue(tenant.revision())));
    }
    world.round().await;
    world.assert_current().await;
    assert_eq!(chains(&world).await, 1);
    assert_eq!(revision_at(&world, Target::Revision(2)).await, Ok(2));
    assert!(revision_at(&world, Target::Revision(3)).await.is_err());
}

#[tokio::test]
async fn a_former_leader_cannot_write_to_the_stream() {
    let mut world = backed_up().await;
    let ((former, term), mut state) = (world.uploader(), world.leader.take());
    world.elect();
    // These also delete the object with the former leader's next number.
    for _ in 0..40 {
        write(&world).await;
        world.round().await;
    }
    for _ in 0..2 {
        let result = former
            .round(&mut state, term, Duration::from_secs(3_600))
            .await;
        assert!(matches!(result, Err(ArchiveError::Conflict(_))));
    }
    world.assert_current().await;
}

#[tokio::test]
async fn a_cluster_on_old_disks_begins_another_timeline() {
    let mut world = backed_up().await;
    let ((contents, index), first) = (disks(&world), world.timeline().id);
    let (_, revision) = write(&world).await;
    world.round().await;
    world.start_on_disks(contents, index);
    world.round().await;
    world.assert_current().await;
    assert_eq!(world.timeline().parent, first);
    let kept = recover(&world.open(first).await.unwrap(), UID, Target::Newest).await;
    assert_eq!(State::of(&kept.unwrap()).revision, revision);
}

#[tokio::test]
async fn a_second_before_the_first_round_has_a_new_tenant_and_an_import_is_empty() {
    let mut world = backed_up().await;
    world.tick().await;
    world.create("new", TenantUid(1));
    let begin = ImportStep::Begin {
        source: "etcd".to_owned(),
        source_compacted: 0,
    };
    assert!(world.apply(TenantId(3), &Command::Import(begin)));
    let ((second, _), _) = (write(&world).await, write(&world).await);
    world.round().await;
    let recovery = world.open(world.timeline().id).await.unwrap();
    let (registry, _) = recovery.registry(second).await.unwrap();
    assert!(registry.with_uid(TenantUid(1)).is_some());
    let history = &recovery.manifest.histories[&TenantUid(1).to_string()];
    let first_ms = world.time_ms() / 1_000 * 1_000 - 1_000;
    assert_eq!(
        recovery.manifest.gaps(history),
        [(first_ms, first_ms + 1_000)]
    );
    for target in [second, Target::Newest] {
        let recovered = world.recover(TenantUid(1), target).await;
        assert!(recovered.unwrap().lacks_keys());
    }
    world.assert_current().await;
}

#[tokio::test]
async fn a_timeline_is_the_default_until_it_has_a_sibling() {
    let mut world = backed_up().await;
    let (contents, index) = disks(&world);
    write(&world).await;
    world.round().await;
    for has_sibling in [false, true] {
        world.start_on_disks(contents.clone(), index);
        world.advance();
        world.round().await;
        let opened = world.open_named(None).await;
        let own = crate::continuous::manifest::timeline_name(world.timeline().id);
        assert_eq!(
            opened.ok().map(|found| found.timeline),
            (!has_sibling).then_some(own)
        );
    }
}

#[tokio::test]
async fn the_newest_timeline_is_chosen_although_its_ancestors_cannot_be_read() {
    let mut world = backed_up().await;
    let mut earlier = Vec::new();
    for _ in 0..2 {
        let (contents, index) = disks(&world);
        write(&world).await;
        world.round().await;
        earlier.push(world.timeline().id);
        world.start_on_disks(contents, index);
        write(&world).await;
        world.round().await;
    }
    assert!(!world.open(earlier[1]).await.unwrap().is_newest);
    for id in earlier {
        let directory = world.path_of(id).join("stream/000000000000");
        for object in directory.read_dir().unwrap() {
            std::fs::write(object.unwrap().path(), "in cold storage").unwrap();
        }
    }
    let opened = world.open_named(None).await;
    assert!(opened.unwrap().is_newest);
}

#[tokio::test]
async fn a_lease_between_two_uploads_is_restored_with_or_without_keys() {
    for has_key in [false, true] {
        let mut world = backed_up().await;
        assert!(world.apply(ACME, &Command::LeaseGrant { id: 1, ttl: 99 }));
        if has_key {
            world.put(ACME, 1, 0, 1);
        }
        world.tick().await;
        world.tick().await;
        let during = Target::Second(world.time_ms() / 1_000);
        world.tick().await;
        assert!(world.apply(ACME, &Command::LeaseRevoke { id: 1 }));
        world.round().await;
        let restored = State::of(&world.recover(UID, during).await.unwrap());
        assert_eq!(restored.leases, [1]);
    }
}

#[tokio::test]
async fn a_revision_between_two_marks_has_the_ttl_of_its_lease_or_a_note() {
    for is_in_mark in [false, true] {
        let mut world = backed_up().await;
        assert!(world.apply(ACME, &Command::LeaseGrant { id: 1, ttl: 99 }));
        world.put(ACME, 1, 0, 1);
        let target = Target::Revision(world.tenants().get(ACME).unwrap().revision());
        world.put(ACME, 2, 0, 0);
        // A mark needs a whole second that ends before the upload.
        for _ in 0..3 * u8::from(is_in_mark) {
            world.tick().await;
        }
        assert!(world.apply(ACME, &Command::LeaseRevoke { id: 1 }));
        world.round().await;
        let image = world.recover(UID, target).await.unwrap();
        let ttl = image.records.leases[0].1.ttl_secs;
        let expected = if is_in_mark { (99, 0) } else { (60, 1) };
        assert_eq!((ttl, image.notes.len()), expected);
    }
}
