//! The rows of large deletes, between other rows.

use super::*;
use crate::mvcc::{KeySpan, Mvcc};
use crate::tombstones::Tombstones;

/// A transaction that deletes short keys, puts one, and deletes long ones. Returns its changes, and
/// its rows in order.
fn transaction(tenant: TenantId) -> (Vec<Change>, Vec<Row>) {
    let mut index = Mvcc::new();
    for number in 0..1_000 {
        index.begin().put(format!("a{number}").as_bytes(), 0);
        index.begin().put(format!("b{number:0300}").as_bytes(), 0);
    }
    let (mut txn, mut rows, mut tombstones) = (index.begin(), Vec::new(), Vec::new());
    let mut changes = Vec::new();
    for (start, end) in [(b"a", b"b"), (b"b", b"c")] {
        txn.delete_range(KeySpan::between(start, end), |item| {
            rows.push(Row::tombstone(item.revision, item.key.to_vec().into()));
            Tombstones::push(&mut tombstones, item.revision, item.key);
        });
        let revision = txn.put(b"c", 0).revision;
        rows.push(Row { revision, ..row(2) });
        changes.push(Change::PutRow(tenant, Row { revision, ..row(2) }));
    }
    assert_eq!(tombstones.len(), 2);
    changes.extend(
        tombstones
            .into_iter()
            .map(|all| Change::PutTombstones(tenant, all)),
    );
    (changes, rows)
}

#[test]
fn tombstones_are_read_and_dropped_like_other_rows_before_and_after_they_are_written() {
    for location in StoreLocation::both() {
        let store = location.open().0;
        let (changes, mut rows) = transaction(T2);
        store.stage(at(1), [changes, transaction(T1).0].concat());
        let dropped = rows.remove(500).revision;
        store.stage(at(2), vec![Change::DropRow(T2, dropped)]);
        let check = |store: &Store| {
            for first in [0, 1, 999, 1_000, 1_500, rows.len() - 1] {
                let found = store.scan(T2, rows[first].revision, i64::MAX);
                assert!(found.map(Result::unwrap).eq(rows[first..].to_vec()));
                assert_eq!(
                    store.get(T2, rows[first].revision).unwrap().unwrap(),
                    rows[first]
                );
            }
            assert_eq!(store.get(T2, dropped).unwrap(), None);
            assert_eq!(store.scan(T2, rev(0), dropped.main - 1).count(), 0);
            assert_eq!(store.scan(T2, rev(dropped.main + 1), i64::MAX).count(), 0);
            assert_eq!(store.row_headers(T1).count(), rows.len() + 1);
        };
        check(&store);
        sync(&store);
        check(&store);
        drop(store);
        check(&location.open().0);
    }
}
