//! Reads while the persister moves the rows.

use super::*;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

#[test]
fn every_scan_sees_each_row_once_while_rows_are_staged_and_persisted() {
    for location in StoreLocation::both() {
        scan_while_rows_move(&location);
    }
}

fn scan_while_rows_move(location: &StoreLocation) {
    const LAST: i64 = 6000;
    let options = StoreOptions {
        cache_bytes: 32 << 10,
        max_batch_bytes: 8 << 10,
        ..small()
    };
    let (store, _) = location.try_open(options).unwrap();
    let staged = AtomicI64::new(1);
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for main in 2..=LAST {
                store.stage(at(main as u64), vec![put(T1, main)]);
                staged.store(main, Ordering::Release);
                // Limits the lag, and gives the scans something to do meanwhile.
                assert!(store.wait_until_staged_below(64 << 10, Duration::from_secs(60)));
            }
            done.store(true, Ordering::Release);
        });
        scope.spawn(|| {
            while !done.load(Ordering::Acquire) {
                store.persist().unwrap();
                store.checkpoint().unwrap();
            }
        });
        let mut from = 2;
        while !done.load(Ordering::Acquire) {
            // The scan must reach at least this revision, which was staged before it began.
            let min_revision = staged.load(Ordering::Acquire);
            let seen: Vec<i64> = store
                .scan(T1, rev(from), i64::MAX)
                .map(|r| {
                    let r = r.unwrap();
                    assert_eq!(r, row(r.revision.main));
                    r.revision.main
                })
                .collect();
            let last = seen.last().copied().unwrap_or(from - 1);
            assert!(last >= min_revision.max(from - 1));
            assert_eq!(seen, (from..=last).collect::<Vec<_>>());
            if min_revision > 1 {
                let any = 2 + (min_revision * 7919) % (min_revision - 1).max(1);
                assert_eq!(store.get(T1, rev(any)).unwrap(), Some(row(any)));
            }
            // A view is consistent: rows and position agree.
            let view = store.view();
            let rows = view.scan(T1, rev(0), i64::MAX).count() as u64;
            assert_eq!(view.position().index, if rows == 0 { 0 } else { rows + 1 });
            from = if from > LAST / 2 { 2 } else { from + 37 };
        }
    });
    store.persist().unwrap();
    assert_eq!(store.scan(T1, rev(0), i64::MAX).count() as i64, LAST - 1);
}
