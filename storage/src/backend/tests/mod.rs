//! Tests of the store's public interface.

mod catalog;
mod damage;
mod encryption;
mod filling;
mod memory;
mod pieces;
mod reading;
mod reclaiming;
mod repair;
mod replacing;
mod threads;
mod tombstones;

use super::*;
use crate::memory_store::MemoryStore;
use crate::types::{LogPosition, Revision, Row};
use std::{collections::BTreeMap, path::PathBuf};

pub(super) const T1: TenantId = TenantId(1);
pub(super) const T2: TenantId = TenantId(2);

/// Where a store is kept. Every engine must behave the same.
pub(super) enum StoreLocation {
    Directory(tempfile::TempDir),
    Memory(MemoryStore),
}

impl StoreLocation {
    pub(super) fn both() -> [StoreLocation; 2] {
        [
            StoreLocation::Directory(tempfile::tempdir().unwrap()),
            StoreLocation::Memory(MemoryStore::default()),
        ]
    }

    pub(super) fn try_open(&self, options: StoreOptions) -> Result<(Store, Opened), OpenError> {
        match self {
            StoreLocation::Directory(dir) => {
                Store::open(&dir.path().join("deep").join("store"), options)
            }
            StoreLocation::Memory(memory) => memory.open(options),
        }
    }

    pub(super) fn open(&self) -> (Store, Opened) {
        self.try_open(small()).unwrap()
    }
}

pub(super) fn sync(store: &Store) {
    store.persist().unwrap();
    store.checkpoint().unwrap();
}

/// Runs all steps of a defragmentation and a checkpoint, and returns the defragmentation's result.
pub(super) fn defragment(store: &Store, tenant: TenantId) -> Reclaimed {
    let mut job = Defragmentation::new(tenant);
    store.persist().unwrap();
    while store.defragment(&mut job).unwrap() == Reclaimed::Step {}
    store.checkpoint().unwrap();
    store.defragment(&mut job).unwrap()
}

pub(super) fn small() -> StoreOptions {
    StoreOptions {
        cache_bytes: 1 << 20,
        segment_bytes: 16 << 10,
        max_batch_bytes: 64 << 10,
        reserve_bytes: Some(0),
        ..StoreOptions::default()
    }
}

pub(super) fn at(index: u64) -> LogPosition {
    LogPosition { index, term: 3 }
}

pub(super) fn rev(main: i64) -> Revision {
    Revision::first(main)
}

/// A row whose whole content follows from its revision.
pub(super) fn row(main: i64) -> Row {
    Row {
        revision: rev(main),
        key: Bytes::from(format!("key-{:04}", main % 50)),
        value: Bytes::from(format!("value {main} ").repeat(20)),
        create_revision: main - 1,
        version: 2,
        lease: main % 7,
        tombstone: false,
        writer: 0,
    }
}

pub(super) fn put(tenant: TenantId, main: i64) -> Change {
    Change::PutRow(tenant, row(main))
}

/// Stages transaction `main` of both tenants at log index `main`.
pub(super) fn stage(store: &Store, mains: std::ops::RangeInclusive<i64>) {
    for main in mains {
        let meta = Change::PutMeta(
            Bytes::from_static(b"consistent"),
            Bytes::from(main.to_string()),
        );
        store.stage(at(main as u64), vec![put(T1, main), put(T2, main), meta]);
    }
}

/// Checks that the store holds what [`stage`] made of transactions 2 to `last`, and nothing else.
pub(super) fn check(store: &Store, last: i64) {
    for tenant in [T1, T2] {
        let rows: Vec<Row> = store
            .scan(tenant, rev(0), i64::MAX)
            .collect::<Result<_, _>>()
            .unwrap();
        assert_eq!(rows, (2..=last).map(row).collect::<Vec<_>>());
        let headers: Vec<RowHeader> = store.row_headers(tenant).collect::<Result<_, _>>().unwrap();
        assert_eq!(headers, rows.iter().map(RowHeader::of).collect::<Vec<_>>());
    }
    for main in [2, last / 2, last] {
        assert_eq!(store.get(T1, rev(main)).unwrap(), Some(row(main)));
    }
    assert_eq!(store.get(T1, rev(last + 1)).unwrap(), None);
    assert_eq!(
        store.meta(b"").unwrap(),
        [(
            Bytes::from_static(b"consistent"),
            Bytes::from(last.to_string())
        )]
    );
    assert_eq!(store.tenants().unwrap(), [T1, T2]);
}

#[test]
fn persisted_changes_survive_a_restart() {
    for location in StoreLocation::both() {
        let (store, opened) = location.open();
        assert_eq!(opened, Opened::default());
        stage(&store, 2..=300);
        let moved = store.persist().unwrap();
        assert_eq!(moved.position, at(300));
        assert_eq!(moved.rows, 2 * 299);
        assert_eq!(store.staged_bytes(), 0);
        check(&store, 300);
        assert_eq!(store.checkpoint().unwrap(), at(300));
        let bytes = store.disk_bytes();
        match location {
            StoreLocation::Directory(_) => assert!(bytes > 100_000 && bytes < 2_000_000),
            StoreLocation::Memory(_) => assert_eq!(bytes, 0),
        }
        // Only staged: lost with the process, and not counted as applied.
        stage(&store, 301..=310);
        check(&store, 310);
        drop(store);

        let (store, opened) = location.open();
        assert_eq!(
            opened,
            Opened {
                applied: at(300),
                ..Opened::default()
            }
        );
        check(&store, 300);
        stage(&store, 301..=310);
        store.persist().unwrap();
        check(&store, 310);
    }
}

#[test]
fn staged_changes_are_visible_at_once_and_overlay_the_disk() {
    for location in StoreLocation::both() {
        let (store, _) = location.open();
        assert_eq!(store.tenants().unwrap(), []);
        stage(&store, 2..=40);
        check(&store, 40);
        store.persist().unwrap();
        stage(&store, 41..=60);
        check(&store, 60);
        let mains = |from: i64, through: i64| -> Vec<i64> {
            store
                .scan(T2, rev(from), through)
                .map(|r| r.unwrap().revision.main)
                .collect()
        };
        assert_eq!(mains(39, 42), [39, 40, 41, 42]);
        assert_eq!(mains(42, 39), []);
        assert_eq!(mains(61, i64::MAX), []);

        // Compaction of persisted and of staged rows, and a record removed.
        let drops = [10, 45].map(|m| Change::DropRow(T2, rev(m))).to_vec();
        store.stage(at(61), drops);
        store.stage(
            at(62),
            vec![Change::DropMeta(Bytes::from_static(b"consistent"))],
        );
        // The results are the same before and after the changes are persisted.
        for _ in 0..2 {
            assert_eq!(mains(9, 11), [9, 11]);
            assert_eq!(mains(44, 46), [44, 46]);
            assert_eq!(store.get(T2, rev(10)).unwrap(), None);
            assert_eq!(store.get(T2, rev(45)).unwrap(), None);
            assert_eq!(store.get(T1, rev(45)).unwrap(), Some(row(45)));
            assert_eq!(store.meta(b"con").unwrap(), []);
            assert_eq!(store.persist().unwrap().position, at(62));
        }
        // A tenant that loses its last row has none.
        let drops = (2..=60).map(|m| Change::DropRow(T2, rev(m))).collect();
        store.stage(at(63), drops);
        assert_eq!(store.tenants().unwrap(), [T1]);
        store.persist().unwrap();
        assert_eq!(store.tenants().unwrap(), [T1]);
    }
}

#[test]
fn several_rows_of_one_transaction_are_stored_and_read_together() {
    for location in StoreLocation::both() {
        let (store, _) = location.open();
        let sub = |main, sub| Row {
            revision: Revision { main, sub },
            ..row(main)
        };
        for main in 2..20 {
            let rows = (0..3).map(|s| Change::PutRow(T1, sub(main, s))).collect();
            store.stage(at(main as u64), rows);
            if main == 10 {
                store.persist().unwrap();
            }
        }
        let all: Vec<Revision> = (2..20)
            .flat_map(|main| (0..3).map(move |sub| Revision { main, sub }))
            .collect();
        let found: Vec<Revision> = store
            .scan(T1, rev(0), i64::MAX)
            .map(|r| r.unwrap().revision)
            .collect();
        assert_eq!(found, all);
        let from = Revision { main: 10, sub: 2 };
        assert_eq!(store.scan(T1, from, 11).count(), 4);

        let mut asked = all.clone();
        asked.insert(1, rev(500));
        let expected: Vec<Option<Row>> = asked
            .iter()
            .map(|r| (r.main < 20).then(|| sub(r.main, r.sub)))
            .collect();
        for caching in [Caching::Bypass, Caching::Use] {
            assert_eq!(read_many(&store, &asked, caching), expected);
        }
    }
}

#[test]
fn a_full_disk_leaves_everything_staged_and_a_retry_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions {
        reserve_bytes: Some(u64::MAX),
        ..small()
    };
    let (mut store, _) = Store::open(&dir.path().join("s"), options).unwrap();
    stage(&store, 2..=30);
    let before = store.staged_bytes();
    assert!(before > 0);
    assert!(matches!(store.persist(), Err(PersistError::NoSpace { .. })));
    assert_eq!(store.staged_bytes(), before);
    assert!(!store.wait_until_staged_below(before - 1, Duration::ZERO));
    assert!(store.wait_until_staged_below(before, Duration::ZERO));
    check(&store, 30);
    assert_eq!(store.checkpoint().unwrap(), LogPosition::default());
    store.options.reserve_bytes = Some(0);
    assert_eq!(store.persist().unwrap().position, at(30));
    assert!(store.wait_until_staged_below(0, Duration::ZERO));
    check(&store, 30);
}

#[test]
fn positions_advance_without_changes() {
    for location in StoreLocation::both() {
        let (store, _) = location.open();
        store.stage(at(5), Vec::new());
        assert_eq!(store.staged_position(), at(5));
        assert_eq!(store.persist().unwrap().position, at(5));
        assert_eq!(store.persist().unwrap().rows, 0);
        store.checkpoint().unwrap();
        drop(store);
        assert_eq!(location.open().1.applied, at(5));
    }
}

#[test]
fn a_second_opener_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("s");
    let (store, _) = Store::open(&path, small()).unwrap();
    assert!(matches!(
        Store::open(&path, small()),
        Err(OpenError::Locked { .. })
    ));
    drop(store);
}

#[test]
fn the_cache_is_bounded_and_may_be_off() {
    for (cache_bytes, location) in [0, 64 << 10]
        .into_iter()
        .flat_map(|bytes| StoreLocation::both().map(|location| (bytes, location)))
    {
        let options = StoreOptions {
            cache_bytes,
            ..small()
        };
        let (store, _) = location.try_open(options).unwrap();
        stage(&store, 2..=1000);
        store.persist().unwrap();
        assert!(store.cache.bytes() <= cache_bytes);
        assert_eq!(store.cache.bytes() > 0, cache_bytes > 0);
        check(&store, 1000);
        assert!(store.cache.bytes() <= cache_bytes);
    }
}

#[test]
fn a_small_cache_can_hold_a_large_value() {
    let options = StoreOptions {
        cache_bytes: 1 << 20,
        ..small()
    };
    for location in StoreLocation::both() {
        let (store, _) = location.try_open(options.clone()).unwrap();
        let mut large = row(2);
        large.value = vec![7; 300 << 10].into();
        store.stage(at(2), vec![Change::PutRow(T1, large.clone())]);
        store.persist().unwrap();
        let generation = store.staged.generation();
        assert_eq!(store.cache.get(generation, T1, rev(2)), Some(large));
    }
}

/// One element for each revision.
fn read_many(store: &Store, revisions: &[Revision], caching: Caching) -> Vec<Option<Row>> {
    let mut rows = vec![None; revisions.len()];
    let read = store.read(T1, revisions, caching, |at, row| {
        assert_eq!(rows[at].replace(row), None);
        Ok::<_, ReadError>(())
    });
    read.unwrap();
    rows
}
