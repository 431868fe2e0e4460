//! One tenant's segments are replaced by a copy.

use super::damage::{checkpointed, files_in, flip, image, segment_file, strict};
use super::*;
use crate::snapshot::SnapshotReader;

fn repair(store: &Store, source: &Store) {
    let mut installer = store.incoming_tenant(7).unwrap();
    for piece in SnapshotReader::of_tenant(source.view(), 7, T1).unwrap() {
        installer.push(&piece.unwrap()).unwrap();
    }
    let copy = installer.finish().unwrap();
    store
        .replace_tenant(T1, &copy, store.generation(), |_| false)
        .unwrap();
}

#[test]
fn a_repair_survives_from_the_next_checkpoint_and_its_kept_files_go_with_the_tenant() {
    let dir = tempfile::tempdir().unwrap();
    let [own, other, crashed] = ["own", "other", "crashed"].map(|name| dir.path().join(name));
    drop(checkpointed(&own));
    flip(&segment_file(&own, "1-0.headers"), 30);
    let open = |path| Store::open(path, strict()).unwrap().0;
    let store = open(&own);
    repair(&store, &checkpointed(&other));
    assert_eq!(store.damage(), []);
    check(&store, 61);
    // After a crash before the next checkpoint, the damage is back.
    image(&own, &crashed);
    assert_eq!(open(&crashed).damage().len(), 1);
    stage(&store, 62..=70);
    sync(&store);
    drop(store);
    let store = open(&own);
    check(&store, 70);
    // The damaged file is kept for examination until its tenant is erased.
    assert!(segment_file(&own, "1-0.headers.damaged").exists());
    store.stage(at(71), [T1, T2].map(Change::EraseTenant).into());
    sync(&store);
    assert_eq!(files_in(&segment_file(&own, "")), [] as [PathBuf; 0]);
}

#[test]
fn a_view_from_before_a_repair_reports_no_new_damage() {
    let dir = tempfile::tempdir().unwrap();
    let [store, source] = ["own", "other"].map(|name| checkpointed(&dir.path().join(name)));
    flip(&segment_file(&dir.path().join("own"), "1-0.rows"), 30);
    let view = store.view();
    repair(&store, &source);
    assert!(view.scan(T1, rev(0), 99).any(|row| row.is_err()));
    assert_eq!(store.damage(), []);
}

#[test]
fn a_lost_write_delays_the_checkpoint_until_its_tenant_is_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let [store, source] = ["own", "other"].map(|name| {
        let store = Store::open(&dir.path().join(name), strict()).unwrap().0;
        stage(&store, 2..=5);
        store.persist().unwrap();
        store
    });
    store.expect_repairs(true);
    let rows = segment_file(&dir.path().join("own"), "1-0.rows");
    flip(&rows, 30);
    assert_eq!(store.checkpoint().unwrap(), LogPosition::default());
    // The file is readable again, but that proves nothing: the page cache may have what the disk
    // lacks.
    flip(&rows, 30);
    assert!(matches!(store.scrub(T1), Err(ReadError::Damaged(_))));
    repair(&store, &source);
    assert_eq!(store.checkpoint().unwrap(), at(5));
    check(&store, 5);
}

#[test]
fn deleted_files_of_one_tenant_do_not_stop_a_store_without_peers() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(dir.path(), strict()).unwrap();
    stage(&store, 2..=5);
    sync(&store);
    store.scrub(T1).unwrap();
    std::fs::remove_file(segment_file(dir.path(), "1-0.rows")).unwrap();
    assert!(matches!(store.scrub(T1), Err(ReadError::Damaged(_))));
    stage(&store, 6..=7);
    store.persist().unwrap();
    assert_eq!(store.checkpoint().unwrap(), at(7));
    store.scrub(T2).unwrap();
}
