//! Crashes and full disks of the in-memory store.

use super::*;

/// A store after the end of its process: transactions 2 to 40, one batch each, with a checkpoint at
/// 20.
fn fill_and_kill(memory: &MemoryStore) {
    let (store, _) = memory.open(small()).unwrap();
    for main in 2..=40 {
        stage(&store, main..=main);
        store.persist().unwrap();
        if main == 20 {
            assert_eq!(store.checkpoint().unwrap(), at(20));
        }
    }
    stage(&store, 41..=45);
}

#[test]
fn a_killed_process_loses_only_staged_changes() {
    let memory = MemoryStore::default();
    fill_and_kill(&memory);
    let (store, opened) = memory.open(small()).unwrap();
    assert_eq!(opened.applied, at(40));
    check(&store, 40);
}

#[test]
fn a_power_cut_keeps_a_prefix_of_the_batches_since_the_checkpoint() {
    for kept in 0..=20 {
        let memory = MemoryStore::default();
        fill_and_kill(&memory);
        assert_eq!(memory.unsynced_batches(), 20);
        let mut asked = Vec::new();
        memory.crash(&mut |n| {
            asked.push(n);
            kept
        });
        assert_eq!(asked, [21]);
        let (store, opened) = memory.open(small()).unwrap();
        assert_eq!(opened.applied, at(20 + kept));
        check(&store, 20 + kept as i64);
        // What survived is durable now, even through another crash.
        stage(&store, 21 + kept as i64..=50);
        store.persist().unwrap();
        memory.crash(&mut |_| 0);
        let (store, opened) = memory.open(small()).unwrap();
        assert_eq!(opened.applied, at(20 + kept));
        check(&store, 20 + kept as i64);
    }
}

#[test]
fn a_store_that_was_open_in_a_power_cut_can_read_but_not_write() {
    let memory = MemoryStore::default();
    let (old, _) = memory.open(small()).unwrap();
    assert!(matches!(
        memory.clone().open(small()),
        Err(OpenError::Locked { .. })
    ));
    stage(&old, 2..=10);
    old.persist().unwrap();
    memory.crash(&mut |_| 0);
    let (new, opened) = memory.open(small()).unwrap();
    assert_eq!(opened, Opened::default());
    stage(&old, 11..=12);
    assert!(matches!(old.persist(), Err(PersistError::Stopped { .. })));
    assert!(matches!(
        old.checkpoint(),
        Err(PersistError::Stopped { .. })
    ));
    check(&old, 12);
    stage(&new, 2..=5);
    new.persist().unwrap();
    new.checkpoint().unwrap();
    drop((old, new));
    let (store, _) = memory.open(small()).unwrap();
    check(&store, 5);
}

#[test]
fn injected_failures_leave_everything_staged_and_a_retry_succeeds() {
    let memory = MemoryStore::default();
    let (store, _) = memory.open(small()).unwrap();
    stage(&store, 2..=30);
    let no_space = |result: Result<LogPosition, PersistError>| {
        assert!(matches!(result, Err(PersistError::NoSpace { .. })));
    };
    // A full disk fails both operations.
    memory.set_full(true);
    no_space(store.persist().map(|p| p.position));
    no_space(store.checkpoint());
    assert!(store.staged_bytes() > 0);
    memory.set_full(false);
    // A single batch fails.
    memory.fail_persist(1);
    no_space(store.persist().map(|p| p.position));
    check(&store, 30);
    assert_eq!(store.persist().unwrap().position, at(30));
    // The second checkpoint from now fails.
    memory.fail_checkpoint(2);
    assert_eq!(store.checkpoint().unwrap(), at(30));
    stage(&store, 31..=32);
    store.persist().unwrap();
    no_space(store.checkpoint());
    assert_eq!(memory.unsynced_batches(), 1);
    assert_eq!(store.checkpoint().unwrap(), at(32));
    memory.crash(&mut |_| 0);
    let (store, _) = memory.open(small()).unwrap();
    check(&store, 32);
}
