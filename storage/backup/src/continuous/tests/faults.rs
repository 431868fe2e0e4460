//! Changes of the archive by others, and what the leader reports.

use super::world::World;
use super::{UID, backed_up, write};
use std::fs;
use std::path::PathBuf;

fn timeline(world: &World) -> PathBuf {
    world.path_of(world.timeline().id)
}

const OBJECT: &str = "0123456789abcdef";

#[tokio::test]
async fn nothing_is_written_or_deleted_through_a_link() {
    let (world, outside) = (backed_up().await, tempfile::tempdir().unwrap());
    let archive = world.archive();
    fs::create_dir(outside.path().join("below")).unwrap();
    std::os::unix::fs::symlink(outside.path(), world.folder.path().join("link")).unwrap();
    let sibling = format!("../{}", outside.path().file_name().unwrap().display());
    for directory in ["link", "link/below", &sibling] {
        let link_target = world.folder.path().join(directory);
        fs::write(link_target.join(OBJECT), "").unwrap();
        let before = link_target.read_dir().unwrap().count();
        assert!(
            archive
                .delete(&format!("{directory}/{OBJECT}"))
                .await
                .is_err()
        );
        assert!(archive.upload(directory, &vec![1_u8]).await.is_err());
        assert!(
            archive
                .create(&format!("{directory}/new/1"), &())
                .await
                .is_err()
        );
        assert_eq!(link_target.read_dir().unwrap().count(), before);
    }
}

#[tokio::test]
async fn the_retention_deletes_only_generated_names() {
    let mut world = backed_up().await;
    let files = [
        format!("{UID}/0-0-0000000a/{OBJECT}"),
        format!("{UID}/0-0-0000000a/notes"),
        format!("{UID}/0-0-a/{OBJECT}"),
        format!("other/0-0-0000000a/{OBJECT}"),
    ]
    .map(|name| timeline(&world).join("files").join(name));
    for file in &files {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "").unwrap();
    }
    for _ in 0..12 {
        write(&world).await;
    }
    world.round().await;
    assert_eq!(files.map(|file| file.exists()), [false, true, true, true]);
}

#[tokio::test]
async fn a_stray_object_with_a_high_number_begins_another_timeline() {
    for number in [999_999_999_998, 999_999_999_999] {
        let mut world = backed_up().await;
        let (first, stray) = (world.timeline().id, world.stream_object(number));
        fs::create_dir_all(stray.parent().unwrap()).unwrap();
        fs::write(stray, "x").unwrap();
        world.elect();
        for _ in 0..3 {
            write(&world).await;
            world.round_within(u64::MAX).await;
        }
        world.assert_current().await;
        assert_eq!(world.timeline().parent, first);
        assert!(world.group.lock().failures > 0);
    }
}

#[tokio::test]
async fn an_emptied_archive_is_filled_again() {
    let mut world = backed_up().await;
    fs::remove_dir_all(timeline(&world)).unwrap();
    write(&world).await;
    assert!(!world.round_within(u64::MAX).await);
    world.round().await;
    world.assert_current().await;
    assert_eq!(world.group.lock().failures, 1);
}

#[tokio::test]
async fn an_outage_is_reported_and_a_new_leader_claims_no_age() {
    let mut world = backed_up().await;
    write(&world).await;
    world.round_within(0).await;
    assert_eq!(world.health(), (Some(1_000), true));
    for _ in 0..2 {
        world.elect();
        world.round_within(0).await;
        assert_eq!(world.health(), (None, true));
    }
    write(&world).await;
    world.round().await;
    assert_eq!(world.health(), (Some(0), false));
}

#[tokio::test]
async fn a_new_leader_finds_a_damaged_chain_and_does_not_count_it() {
    let mut world = backed_up().await;
    write(&world).await;
    world.round().await;
    let chains = timeline(&world).join("files").join(UID.to_string());
    fs::remove_dir_all(&chains).unwrap();
    world.elect();
    world.round().await;
    // A file in place of the tenant's directory makes the new full backup fail.
    fs::write(&chains, "").unwrap();
    assert!(!world.round_within(u64::MAX).await);
    assert_eq!(world.health(), (Some(1_000), true));
    fs::remove_file(&chains).unwrap();
    world.tick().await;
    world.round().await;
    world.assert_current().await;
    assert_eq!(world.health(), (Some(0), false));
}
