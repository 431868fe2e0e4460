//! Rows that go directly to tables, and crashes between the steps of that.

use super::*;
use crate::backend::{direct::TableRows, fjall_writer::FjallWriter};
use fjall::AbstractTree;
use std::time::{Duration, Instant};

fn open(ground: &Ground) -> (Store, Opened) {
    let options = StoreOptions {
        direct_bytes: 100 << 10,
        ..small()
    };
    ground.try_open(options).unwrap()
}

fn directory() -> Ground {
    Ground::Directory(tempfile::tempdir().unwrap())
}

fn with_writer(store: &Store, work: impl FnOnce(&mut FjallWriter)) {
    match &mut store.persister.lock().writer {
        Writer::Fjall(writer) => work(writer),
        _ => panic!("not fjall"),
    }
}

/// Writes the staged rows to a table, but not their position.
fn write_pending_table(store: &Store) {
    let chunks = store.staged.seal();
    let rows = TableRows::of(&chunks, 0).unwrap();
    with_writer(store, |writer| {
        assert!(writer.write_pending_table(&rows).unwrap())
    });
}

/// Persists at a moment at which a direct table is possible.
fn persist_when_idle(store: &Store) -> Persisted {
    let deadline = Instant::now() + Duration::from_secs(30);
    while fjall(store).db.active_compactions() + fjall(store).meta.sealed_memtable_count() > 0 {
        assert!(Instant::now() < deadline);
        std::thread::yield_now();
    }
    store.persist().unwrap()
}

fn is_pending(store: &Store) -> bool {
    fjall(store).meta.contains_key(keys::PENDING_KEY).unwrap()
}

#[test]
fn many_rows_skip_the_journal() {
    let ground = directory();
    let (store, _) = open(&ground);
    stage(&store, 2..=20);
    store.persist().unwrap();
    assert_eq!(fjall(&store).rows.tree.table_count(), 0);
    stage(&store, 21..=2_000);
    let moved = persist_when_idle(&store);
    assert_eq!((moved.position, moved.rows), (at(2_000), 2 * 1_980));
    assert_eq!((store.staged_bytes(), is_pending(&store)), (0, false));
    check(&store, 2_000);
    store.checkpoint().unwrap();
    with_writer(&store, |writer| {
        assert!(writer.journals.synced()[0].len < 50_000);
    });
    drop(store);

    let (store, opened) = open(&ground);
    assert_eq!(opened.applied, at(2_000));
    check(&store, 2_000);
}

#[test]
fn rows_without_their_position_are_removed_and_can_be_written_again() {
    // Replay writes them all through the journal, or most to a table.
    for last in [30, 600] {
        let ground = directory();
        let (store, _) = open(&ground);
        stage(&store, 2..=20);
        store.persist().unwrap();
        stage(&store, 21..=500);
        write_pending_table(&store);
        assert!(is_pending(&store));
        drop(store);

        for _ in 0..2 {
            let (store, opened) = open(&ground);
            assert_eq!(opened.applied, at(20));
            check(&store, 20);
        }
        let (store, _) = open(&ground);
        stage(&store, 21..=25);
        store.persist().unwrap();
        stage(&store, 26..=last);
        persist_when_idle(&store);
        assert!(!is_pending(&store));
        drop(store);

        let (store, _) = open(&ground);
        check(&store, last);
        fjall(&store).rows.major_compact().unwrap();
        check(&store, last);
    }
}

#[test]
fn removing_them_needs_no_disk_space_until_the_next_batch() {
    let ground = directory();
    let (store, _) = open(&ground);
    stage(&store, 2..=20);
    store.persist().unwrap();
    stage(&store, 21..=500);
    write_pending_table(&store);
    let bytes = fjall(&store).rows.disk_space();
    drop(store);

    let (store, _) = open(&ground);
    assert_eq!(fjall(&store).rows.disk_space(), bytes);
    store.persist().unwrap();
    drop(store);
    check(&open(&ground).0, 20);
}

#[test]
fn a_store_that_stopped_after_the_table_goes_on() {
    let ground = directory();
    let (store, _) = open(&ground);
    stage(&store, 2..=500);
    write_pending_table(&store);
    with_writer(&store, |writer| {
        writer.stop_because(true, "disk full".to_owned());
    });
    store.reopen(Duration::from_secs(60)).unwrap().unwrap();
    check(&store, 500);
    store.persist().unwrap();
    // A table may be what did not fit.
    with_writer(&store, |writer| assert!(!writer.has_new_tables));
    drop(store);
    check(&open(&ground).0, 500);
}

/// The write arrived, although it was reported as failed.
#[test]
fn rows_that_the_engine_has_already_are_written_in_one_batch() {
    let ground = directory();
    let (store, _) = open(&ground);
    stage(&store, 2..=500);
    store.persist().unwrap();
    stage(&store, 2..=500);
    store.persister.lock().persisted = LogPosition::default();
    let mut batches = 0;
    with_writer(&store, |writer| batches = writer.batch);
    store.persist().unwrap();
    with_writer(&store, |writer| assert_eq!(writer.batch, batches + 1));
    check(&store, 500);
}

#[test]
fn dropped_and_repeated_rows_go_through_the_journal() {
    let ground = directory();
    let (store, _) = open(&ground);
    stage(&store, 2..=501);
    store.stage(at(502), vec![put(T1, 2)]);
    store.persist().unwrap();
    check(&store, 501);

    stage(&store, 502..=1_000);
    let drops = (502..=1_000).flat_map(|main| [T1, T2].map(|t| Change::DropRow(t, rev(main))));
    store.stage(at(1_001), drops.collect());
    store.persist().unwrap();
    drop(store);
    let (store, _) = open(&ground);
    assert_eq!(store.scan(T2, rev(0), i64::MAX).count(), 500);
    assert_eq!(store.get(T1, rev(600)).unwrap(), None);
}

#[test]
fn a_malformed_pending_record_is_damage() {
    let ground = directory();
    let (store, _) = open(&ground);
    stage(&store, 2..=20);
    write_pending_table(&store);
    let meta = fjall(&store).meta.clone();
    meta.insert(keys::PENDING_KEY, [0; 17]).unwrap();
    drop((meta, store));
    let options = StoreOptions {
        may_set_aside: false,
        ..small()
    };
    let error = ground.try_open(options).unwrap_err();
    assert!(error.to_string().contains("pending record"), "{error}");
}
