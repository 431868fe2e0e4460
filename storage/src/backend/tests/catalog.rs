//! The files of the catalog.

use super::{
    damage::files_in,
    reclaiming::{SECRET, has_secret},
    *,
};
use crate::RecordKind;
use std::{fs, time::Instant};

const CATALOG: &str = "generation-0/catalog";

fn options() -> StoreOptions {
    StoreOptions {
        refuses_damaged_segments: false,
        ..small()
    }
}

fn open(path: &Path) -> Store {
    Store::open(path, options()).unwrap().0
}

/// A store with checkpoints at 10 and 20.
fn filled(path: &Path) -> Store {
    let store = open(path);
    for mains in [2..=10, 11..=20] {
        stage(&store, mains);
        sync(&store);
    }
    store
}

fn record_key(kind: RecordKind, number: u64) -> Bytes {
    [
        &[kind as u8][..],
        &T1.0.to_be_bytes(),
        &number.to_be_bytes(),
    ]
    .concat()
    .into()
}

#[test]
fn a_flipped_truncated_or_deleted_file_of_a_catalog_never_gives_other_contents() {
    let dir = tempfile::tempdir().unwrap();
    drop(filled(dir.path()));
    // A start removes the files that are not in use.
    drop(open(dir.path()));
    for file in files_in(&dir.path().join(CATALOG)) {
        let intact = fs::read(&file).unwrap();
        let is_detected = || match Store::open(dir.path(), options()) {
            Err(OpenError::Damaged { .. }) => true,
            Err(error) => panic!("{}: {error}", file.display()),
            Ok((store, opened)) => {
                assert_eq!(opened.applied, at(20));
                check(&store, 20);
                false
            }
        };
        for offset in (0..intact.len()).step_by(crate::quick_or_full(37, 1)) {
            fs::write(&file, &intact[..offset]).unwrap();
            assert!(is_detected(), "{} cut at {offset}", file.display());
            let mut flipped = intact.clone();
            flipped[offset] ^= 1 << (offset % 8);
            fs::write(&file, flipped).unwrap();
            // A table has some bytes that are never read.
            assert!(is_detected() || file.parent().unwrap().ends_with("tables"));
        }
        fs::remove_file(&file).unwrap();
        assert!(is_detected(), "without {}", file.display());
        // The refusals have destroyed nothing.
        fs::write(&file, intact).unwrap();
        assert!(!is_detected());
    }
}

/// Queues commands of 64 KiB that cannot be compressed, and removes them after some checkpoints.
fn queue_and_apply(store: &Store, count: u64) {
    let key = |number| record_key(RecordKind::Queued, number);
    for number in 0..count {
        let words = (number << 13..).take(1 << 13).map(u64::to_le_bytes);
        let mut value: Vec<u8> = words
            .flat_map(|word| xxhash_rust::xxh3::xxh3_64(&word).to_le_bytes())
            .collect();
        value.extend(SECRET);
        store.stage(at(1), vec![Change::PutMeta(key(number), value.into())]);
    }
    for index in 2..6 {
        store.stage(at(index), Vec::new());
        sync(store);
    }
    store.stage(at(6), (0..count).map(key).map(Change::DropMeta).collect());
    sync(store);
}

#[test]
fn applied_commands_leave_the_catalog_by_themselves_when_they_take_much_space() {
    for restarts in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(dir.path());
        // This view prevents the rewrite of the catalog until it is dropped.
        let view = store.view();
        queue_and_apply(&store, 80);
        assert!(store.disk_bytes() > 5 << 20);
        drop(view);
        if restarts {
            drop(store);
            store = open(dir.path());
        }
        sync(&store);
        assert!(store.disk_bytes() < 64 << 10 && !has_secret(dir.path()));
    }
}

#[test]
fn a_defragmentation_ends_when_no_file_has_the_tenants_applied_commands() {
    for obstacle in ["none", "view", "restart"] {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(dir.path());
        queue_and_apply(&store, 1);
        assert_eq!(defragment(&store, T2), Reclaimed::Done);
        if obstacle == "view" {
            let _view = store.view();
            assert_eq!(defragment(&store, T1), Reclaimed::Waiting);
        } else if obstacle == "restart" {
            drop(store);
            store = open(dir.path());
        }
        assert!(has_secret(dir.path()));
        assert_eq!(defragment(&store, T1), Reclaimed::Done);
        assert!(!has_secret(dir.path()), "{obstacle}");
    }
}

#[test]
#[ignore = "prints times"]
fn measure_the_catalog_with_a_million_leases() {
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions {
        keyring: Some(crate::keyring::for_test()),
        ..StoreOptions::default()
    };
    let open = || Store::open(dir.path(), options.clone()).unwrap().0;
    // Elapsed time, and the CPU time of this thread.
    let mut times = BTreeMap::<&str, (Duration, Duration)>::new();
    let cpu = || {
        let text = fs::read_to_string("/proc/thread-self/schedstat").unwrap();
        Duration::from_nanos(text.split(' ').next().unwrap().parse().unwrap())
    };
    let mut timed = |name, work: &dyn Fn()| {
        let (started_at, used) = (Instant::now(), cpu());
        work();
        let sum = times.entry(name).or_default();
        *sum = (sum.0 + started_at.elapsed(), sum.1 + cpu() - used);
    };
    let store = open();
    for round in 0..20 {
        let lease = |id| Change::PutMeta(record_key(RecordKind::Lease, id), vec![1; 24].into());
        store.stage(
            at(round + 1),
            (round * 50_000..).take(50_000).map(lease).collect(),
        );
        timed("write", &|| _ = store.persist().unwrap());
        timed("20 checkpoints", &|| _ = store.checkpoint().unwrap());
    }
    drop(store);
    timed("open", &|| drop(open()));
    let store = open();
    timed("read", &|| {
        assert_eq!(store.meta(b"").unwrap().len(), 1_000_000)
    });
    eprintln!("{} bytes, {times:.2?}", store.disk_bytes());
}
