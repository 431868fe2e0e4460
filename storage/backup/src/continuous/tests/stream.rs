//! What follows from one stream for all tenants.

use super::world::{State, World, recover};
use super::{ACME, backed_up, disks, revision_at, write};
use crate::continuous::clock::Period;
use crate::continuous::manifest::timeline_name;
use crate::continuous::{Recovery, Target};
use futures::TryStreamExt;
use holdfast_state::TenantUid;
use holdfast_storage::TenantId;
use prost::Message;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// A world whose tenants have the numbers and UIDs from 2 to `last`, and need no renewal.
async fn with_tenants(last: u32) -> World {
    let mut world = World::new(None, "5a".repeat(32));
    world.options.full_interval = Duration::from_secs(3_600);
    world.restart();
    for id in 2..=last {
        world.create(&format!("t{id}"), TenantUid(id.into()));
    }
    world.round().await;
    world
}

/// Each tenant writes `bytes` bytes, and a round follows.
async fn write_all(world: &mut World, bytes: impl Fn(TenantId) -> usize) {
    for tenant in world.tenants().all() {
        world.put_bytes(tenant.id, bytes(tenant.id));
    }
    world.tick().await;
    world.round().await;
}

async fn object_count(world: &World) -> usize {
    let all: Vec<_> = world.store.list(None).try_collect().await.unwrap();
    all.len()
}

/// The UIDs of the tenants whose newest state cannot be restored.
async fn unrestorable(world: &World) -> Vec<u128> {
    let mut found = Vec::new();
    for (uid, state) in world.states() {
        match world.recover(TenantUid(uid), Target::Newest).await {
            Ok(recovered) => assert_eq!(State::of(&recovered), state),
            Err(_) => found.push(uid),
        }
    }
    found
}

#[tokio::test]
async fn a_round_uploads_one_object_for_all_tenants_and_another_for_a_large_increment() {
    let mut world = with_tenants(30).await;
    let before = object_count(&world).await;
    write_all(&mut world, |_| 10).await;
    assert_eq!(object_count(&world).await, before + 1);
    write_all(&mut world, |id| if id == ACME { 5_000 } else { 10 }).await;
    assert_eq!(object_count(&world).await, before + 3);
    world.assert_current().await;
}

#[tokio::test]
async fn the_restore_of_one_tenant_downloads_no_sections_of_others() {
    let mut downloaded = Vec::new();
    for other_bytes in [300, 900] {
        let mut world = with_tenants(40).await;
        for _ in 0..5 {
            write_all(&mut world, |id| if id == ACME { 10 } else { other_bytes }).await;
        }
        let recovery = world.open(world.timeline().id).await.unwrap();
        let before = recovery.archive.downloaded.get().0;
        let recovered = recover(&recovery, TenantUid(2), Target::Newest).await;
        assert_eq!(State::of(&recovered.unwrap()), world.states()[&2]);
        downloaded.push(recovery.archive.downloaded.get().0 - before);
    }
    assert_eq!(downloaded[0], downloaded[1]);
}

#[tokio::test]
async fn damage_in_one_section_blocks_no_other_tenant() {
    let mut world = with_tenants(5).await;
    write_all(&mut world, |_| 10).await;
    let (timeline, number) = (world.timeline().id, world.manifest().await.number);
    write_all(&mut world, |_| 10).await;
    let archive = world.archive();
    let object = archive.open_object(&timeline_name(timeline), number).await;
    let (_, range) = object.unwrap().sections().find(|it| it.0 == 3).unwrap();
    let mut bytes = fs::read(world.stream_object(number)).unwrap();
    bytes[range.start as usize] ^= 1;
    fs::write(world.stream_object(number), bytes).unwrap();
    assert_eq!(unrestorable(&world).await, [3]);
}

#[tokio::test]
async fn the_verification_finds_a_lost_object_and_full_backups_replace_it() {
    for rounds_since in [1, 9] {
        let mut world = with_tenants(5).await;
        write_all(&mut world, |_| 10).await;
        let (timeline, lost) = (world.timeline().id, world.manifest().await.number);
        for _ in 0..rounds_since {
            write_all(&mut world, |_| 10).await;
        }
        fs::remove_file(world.stream_object(lost)).unwrap();
        assert_eq!(unrestorable(&world).await, [0, 2, 3, 4, 5]);

        world.leader.as_mut().unwrap().verifier = Default::default();
        world.round().await;
        world.round().await;
        assert!(world.group.lock().failures > 0);
        world.assert_current().await;
        assert_eq!(world.timeline().id, timeline);
    }
}

#[tokio::test]
async fn a_second_before_a_lost_object_is_still_restored() {
    let mut world = backed_up().await;
    let (second, revision) = write(&world).await;
    world.round().await;
    write(&world).await;
    world.round().await;
    fs::write(world.stream_object(world.manifest().await.number), "?").unwrap();
    let refusal = revision_at(&world, Target::Newest).await.unwrap_err();
    assert!(refusal.contains("give --at"), "{refusal}");
    assert_eq!(revision_at(&world, second).await, Ok(revision));
}

/// Puts another value than [`write`] does, as often as it takes to pass the end of the stream.
fn write_another_history(world: &World) {
    (0..9).for_each(|value| world.put(ACME, 1, value, 0));
}

#[tokio::test]
async fn a_cluster_on_old_disks_that_has_passed_the_stream_begins_another_timeline() {
    let mut world = backed_up().await;
    let ((contents, index), first) = (disks(&world), world.timeline().id);
    write(&world).await;
    world.round().await;
    world.start_on_disks(contents, index);
    write_another_history(&world);
    world.round().await;
    assert_eq!(world.timeline().parent, first);
    world.assert_current().await;
}

#[tokio::test]
async fn a_cluster_on_old_disks_that_has_repeated_a_term_does_not_mix_two_histories() {
    let mut world = backed_up().await;
    let (contents, index) = disks(&world);
    let (first, term) = (world.timeline().id, world.group.lock().term);
    world.start_on_disks(contents, index);
    world.round().await;
    let ((contents, index), own) = (disks(&world), world.timeline().id);
    assert_eq!(own, first);
    world.elect();
    write(&world).await;
    world.round().await;

    // The same term has other entries now, and its leader never reaches the archive.
    world.group.lock().term = term + 1;
    world.start_on_disks(contents, index);
    write_another_history(&world);
    world.elect();
    world.round().await;
    world.assert_current().await;
    assert_ne!(world.timeline().id, own);
}

#[tokio::test]
async fn only_a_last_empty_file_with_a_temporary_file_counts_as_a_reserved_name() {
    let mut world = backed_up().await;
    let last = world.manifest().await.number;
    let next = world.stream_object(last + 1);
    fs::write(&next, "").unwrap();
    let refusal = revision_at(&world, Target::Newest).await.unwrap_err();
    assert!(refusal.contains("truncated"), "{refusal}");
    fs::write(format!("{}#7", next.display()), "its contents").unwrap();
    assert_eq!(revision_at(&world, Target::Newest).await, Ok(2));
    fs::write(world.stream_object(last + 2), "").unwrap();
    let refusal = revision_at(&world, Target::Newest).await.unwrap_err();
    assert!(refusal.contains("give --at"), "{refusal}");
    assert!(!world.round_within(u64::MAX).await);
    world.round().await;
    world.assert_current().await;
}

#[tokio::test]
async fn an_upload_whose_response_was_lost_is_not_taken_for_another_leaders() {
    let world = World::new(None, String::new());
    for (contents, is_own) in [("first", true), ("first", true), ("other", false)] {
        let created = world
            .archive()
            .create_object("object", contents.into())
            .await;
        assert_eq!(created.unwrap(), is_own);
    }
}

#[tokio::test]
async fn a_cleanup_deletes_the_temporary_files_that_a_crash_has_left() {
    let mut world = backed_up().await;
    let directory = world
        .path_of(world.timeline().id)
        .join("files/erased/chain");
    fs::create_dir_all(&directory).unwrap();
    let [old, recent] = ["part#1", "part#2"].map(|name| directory.join(name));
    let long_ago = std::time::SystemTime::UNIX_EPOCH;
    fs::File::create(&old)
        .unwrap()
        .set_modified(long_ago)
        .unwrap();
    fs::write(&recent, "an upload").unwrap();
    world.elect();
    world.round().await;
    assert_eq!((old.exists(), recent.exists()), (false, true));
}

#[tokio::test]
async fn seconds_without_a_known_state_are_listed_as_a_gap_and_refused() {
    let mut world = backed_up().await;
    let before = write(&world).await;
    let start_ms = world.time_ms();
    // No member takes a reading.
    for value in 0..3 {
        world.put(ACME, 0, value, 0);
        world.advance_by(1_000);
    }
    let after = write(&world).await;
    world.round().await;
    let manifest = world.manifest().await;
    let gaps = manifest.gaps(&manifest.histories[&super::UID.to_string()]);
    assert_eq!(gaps, [(start_ms + 1_000, start_ms + 3_000)]);
    for second in 1..=3 {
        let target = Target::Second(start_ms / 1_000 + second);
        let refusal = revision_at(&world, target).await.unwrap_err();
        assert!(refusal.contains("no backup covers"), "{refusal}");
    }
    for (second, revision) in [before, after] {
        assert_eq!(revision_at(&world, second).await, Ok(revision));
    }
}

/// Writes a manifest of format level 2, and returns its path.
async fn write_old_manifest(world: &World, timeline: u128, term: u64, offset_ms: i64) -> PathBuf {
    #[derive(Message)]
    struct OldManifest {
        #[prost(uint64, tag = "4")]
        term: u64,
        #[prost(message, repeated, tag = "6")]
        periods: Vec<Period>,
    }
    let mut periods = world.manifest().await.periods;
    let end = &mut periods.last_mut().unwrap().to;
    *end = end.saturating_add_signed(offset_ms);
    let name = format!("{}/manifest/000000000001", timeline_name(timeline));
    let old = OldManifest { term, periods };
    assert!(world.archive().create(&name, &old).await.unwrap());
    world.folder.path().join(name)
}

async fn open_newest(world: &World) -> Result<Recovery, String> {
    let opened = world.open_named(None);
    opened.await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn an_unrelated_old_timeline_is_a_choice_until_it_is_outlived_and_stays_untouched() {
    let mut world = backed_up().await;
    let old = write_old_manifest(&world, 1, 1, 5_000).await;
    let refusal = open_newest(&world).await.err().unwrap();
    assert!(refusal.contains(&timeline_name(1)), "{refusal}");

    // These rounds outlast the retention.
    for _ in 0..30 {
        write(&world).await;
        world.round().await;
    }
    assert!(open_newest(&world).await.unwrap().is_newest);
    assert!(old.exists());
}

#[tokio::test]
async fn a_manifest_of_release_0_2_0_is_older_if_a_leader_saw_it_or_if_term_and_time_agree() {
    for (term_offset, offset_ms) in [(-1, -600_000), (-1, 600_000), (1, -600_000)] {
        let mut world = backed_up().await;
        let term = world
            .manifest()
            .await
            .term
            .saturating_add_signed(term_offset);
        write_old_manifest(&world, world.timeline().id, term, offset_ms).await;
        let is_older = term_offset < 0 && offset_ms < 0;
        let head = open_newest(&world).await.unwrap().head;
        assert_eq!(head.ends_with("-old"), !is_older);
        world.elect();
        world.round().await;
        assert!(open_newest(&world).await.unwrap().is_newest);
    }
}

#[tokio::test]
async fn a_damaged_manifest_of_release_0_2_0_may_be_the_newest_until_a_leader_has_seen_it() {
    let mut world = backed_up().await;
    let old = write_old_manifest(&world, world.timeline().id, 1, 0).await;
    fs::write(old, "damaged").unwrap();
    let refusal = open_newest(&world).await.err().unwrap();
    assert!(refusal.contains("-old, which cannot be read"), "{refusal}");
    world.elect();
    world.round().await;
    assert!(open_newest(&world).await.unwrap().is_newest);
}
