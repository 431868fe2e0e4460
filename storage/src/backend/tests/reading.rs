//! Reads of many rows by their revisions.

use super::damage::{checkpointed, flip, segment_file};
use super::*;

const LAST: i64 = 700;

/// Rows of all sizes, of which some are compressed.
fn varied_row(main: i64) -> Row {
    let length = [0, 40, 300, 900, 1_100, 5_000, 70_000][(main * main % 61 % 7) as usize];
    let byte = |at: i64| (at * at * main / 7 * (main % 3)) as u8;
    Row {
        value: (0..length).map(byte).collect(),
        ..row(main)
    }
}

fn is_dropped(main: i64) -> bool {
    main % 11 == 0
}

#[test]
fn any_rows_are_read_in_any_order() {
    let keyring = crate::keyring::for_test();
    keyring.add_tenants([T1]).unwrap();
    let [plain, memory] = StoreLocation::both();
    let encrypted = StoreLocation::Directory(tempfile::tempdir().unwrap());
    for (location, keyring) in [(plain, None), (memory, None), (encrypted, Some(keyring))] {
        let options = StoreOptions {
            segment_bytes: 1 << 20,
            keyring,
            ..small()
        };
        let (store, _) = location.try_open(options).unwrap();
        // The last rows and drops stay staged.
        for main in 2..=LAST + 5 {
            let put = (main <= LAST).then(|| Change::PutRow(T1, varied_row(main)));
            let drop =
                (main > 6 && is_dropped(main - 5)).then(|| Change::DropRow(T1, rev(main - 5)));
            store.stage(at(main as u64), put.into_iter().chain(drop).collect());
            if main % 150 == 0 {
                store.persist().unwrap();
            }
        }
        let rows = Vec::from_iter((0..LAST + 9).map(|main| {
            ((2..=LAST).contains(&main) && !is_dropped(main)).then(|| varied_row(main))
        }));
        let scattered =
            |at: u64| (at.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % rows.len() as u64;
        for count in [0, 1, 2, 30, 256, 257, 2_000] {
            let mains = Vec::from_iter((count..2 * count).map(scattered));
            let asked = Vec::from_iter(mains.iter().map(|main| rev(*main as i64)));
            let expected = Vec::from_iter(mains.iter().map(|main| rows[*main as usize].clone()));
            for caching in [Caching::Bypass, Caching::Use, Caching::Use] {
                assert!(read_many(&store, &asked, caching) == expected, "{count}");
            }
        }
    }
}

#[test]
fn only_a_read_that_uses_the_cache_fills_it() {
    let dir = tempfile::tempdir().unwrap();
    drop(checkpointed(dir.path()));
    let (store, _) = Store::open(dir.path(), small()).unwrap();
    let asked = Vec::from_iter((2..=61).map(rev));
    read_many(&store, &asked, Caching::Bypass);
    assert_eq!(store.cache.bytes(), 0);
    read_many(&store, &asked, Caching::Use);
    assert!(store.cache.bytes() > 0);
}

#[test]
fn a_damaged_row_fails_only_the_reads_that_ask_for_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = checkpointed(dir.path());
    let segments = damage::files_in(&segment_file(dir.path(), ""));
    let is_rows = |path: &&PathBuf| path.extension().is_some_and(|it| it == "rows");
    // The second row of the first tenant.
    flip(segments.iter().find(is_rows).unwrap(), 200);
    let read = |mains: &[i64]| {
        let asked = Vec::from_iter(mains.iter().copied().map(rev));
        store.read::<ReadError>(T1, &asked, Caching::Bypass, |_, _| Ok(()))
    };
    read(&[2, 4]).unwrap();
    assert!(read(&[2, 3, 4]).is_err());
}
