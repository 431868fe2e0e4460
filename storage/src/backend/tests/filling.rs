//! The segments that a received snapshot is written to.

use super::*;
use crate::snapshot::SnapshotReader;

/// Rows of each tenant, some 20 MB in all.
const LAST: i64 = 2_500;
const TENANTS: u32 = 9;

fn large(tenant: u32, main: i64) -> Row {
    Row {
        value: Bytes::from(format!("{tenant}/{main} ").repeat(100)),
        ..row(main)
    }
}

fn rows_of(store: &Store, tenant: u32) -> Vec<Row> {
    store
        .scan(TenantId(tenant), rev(0), i64::MAX)
        .collect::<Result<_, _>>()
        .unwrap()
}

/// A store that received `last` rows of each tenant.
fn filled(location: &StoreLocation, last: i64) -> Store {
    let (source, _) = MemoryStore::default().open(small()).unwrap();
    for main in 1..=last {
        let rows = (0..TENANTS).map(|t| Change::PutRow(TenantId(t), large(t, main)));
        source.stage(at(main as u64), rows.collect());
    }
    let (store, _) = location.open();
    let mut installer = store.incoming(None).unwrap();
    for piece in SnapshotReader::new(source.view(), 1).unwrap() {
        installer.push(&piece.unwrap()).unwrap();
    }
    store.install(installer.finish().unwrap()).unwrap();
    store
}

#[test]
fn changes_to_received_rows_survive_restarts() {
    let location = StoreLocation::Directory(tempfile::tempdir().unwrap());
    let store = filled(&location, LAST);
    let dropped = |main: i64| main % 2 == 0;
    for main in (1..=LAST).filter(|m| dropped(*m)) {
        let drops = (0..TENANTS).map(|t| Change::DropRow(TenantId(t), rev(main)));
        store.stage(at(10_000 + main as u64), drops.collect());
    }
    store.stage(at(20_000), vec![Change::PutRow(T1, row(LAST + 1))]);
    store.persist().unwrap();
    store.checkpoint().unwrap();
    let check = |store: &Store| {
        for t in 0..TENANTS {
            let mains = (1..=LAST).filter(|m| !dropped(*m));
            let mut expected: Vec<Row> = mains.map(|main| large(t, main)).collect();
            expected.extend((TenantId(t) == T1).then(|| row(LAST + 1)));
            assert!(rows_of(store, t) == expected, "tenant {t}");
        }
        assert_eq!(store.get(T2, rev(2)).unwrap(), None);
        assert_eq!(store.get(T2, rev(3)).unwrap(), Some(large(T2.0, 3)));
    };
    check(&store);
    drop(store);
    for _ in 0..2 {
        let (store, opened) = location.open();
        assert_eq!(opened.applied, at(20_000));
        check(&store);
        // Also once the segments are rewritten.
        assert_eq!(defragment(&store, T2), Reclaimed::Done);
        check(&store);
    }
}
