//! Reopening a store whose engine stopped, as it does on a full disk.

use super::*;
use std::time::Duration;

/// For a wait that must time out.
const SHORT: Duration = Duration::from_millis(50);
const PATIENCE: Duration = Duration::from_secs(60);

fn stop(store: &Store) {
    match &mut store.persister.lock().writer {
        Writer::Fjall(writer) => drop(writer.stop_because(true, "disk full".to_owned())),
        _ => panic!("not fjall"),
    }
}

#[test]
fn a_stopped_store_goes_on_after_it_is_opened_again() {
    let ground = Ground::Directory(tempfile::tempdir().unwrap());
    let (store, _) = ground.open();
    stage(&store, 2..=40);
    store.persist().unwrap();
    store.checkpoint().unwrap();
    stage(&store, 41..=60);
    store.persist().unwrap();
    stage(&store, 61..=80);
    stop(&store);
    assert!(matches!(
        store.persist(),
        Err(PersistError::Stopped { no_space: true, .. })
    ));
    check(&store, 80);

    let reader = store.view();
    assert_eq!(store.reopen(SHORT).unwrap(), None, "somebody reads");
    check(&store, 80);
    drop(reader);
    let reopened = store.reopen(PATIENCE).unwrap().unwrap();
    assert_eq!(reopened.checkpoint, Some(at(60)));
    check(&store, 80);
    assert_eq!(store.persist().unwrap().position, at(80));
    assert_eq!(store.checkpoint().unwrap(), at(80));
    check(&store, 80);
    drop(store);
    let (store, opened) = ground.open();
    assert_eq!(opened.applied, at(80));
    check(&store, 80);
}

#[test]
fn nothing_is_written_while_nothing_changes() {
    let ground = Ground::Directory(tempfile::tempdir().unwrap());
    let (store, _) = ground.open();
    let batches = || match &store.persister.lock().writer {
        Writer::Fjall(writer) => writer.batch,
        _ => panic!("not fjall"),
    };
    stage(&store, 2..=9);
    store.persist().unwrap();
    let written = batches();
    for _ in 0..3 {
        store.persist().unwrap();
        drop(store.view());
    }
    assert_eq!(batches(), written);
    // An entry without changes moves the position, too. Otherwise the raft log could not be cut.
    store.stage(at(10), Vec::new());
    assert_eq!(store.persist().unwrap().position, at(10));
    assert_eq!(batches(), written + 1);
}
