//! Both formats of the catalog, and the conversion.

use super::{
    damage::{files_in, image},
    reclaiming::{SECRET, finish_erasures, has_secret},
    *,
};
use crate::{
    RecordKind,
    level::{FIRST_LEVEL, SECOND_LEVEL},
};
use std::{fs, time::Instant};

const LEVELS: [u32; 2] = [FIRST_LEVEL, SECOND_LEVEL];
const CATALOG: &str = "generation-0/catalog";

fn options(level: u32) -> StoreOptions {
    StoreOptions {
        level,
        refuses_damaged_segments: false,
        ..small()
    }
}

fn open(path: &Path, level: u32) -> Store {
    Store::open(path, options(level)).unwrap().0
}

/// A store with checkpoints at 10 and 20.
fn filled(path: &Path, level: u32) -> Store {
    let store = open(path, level);
    for mains in [2..=10, 11..=20] {
        stage(&store, mains);
        sync(&store);
    }
    store
}

fn has_only_fjall(store: &Path) -> bool {
    let entries = fs::read_dir(store.join(CATALOG)).unwrap();
    entries
        .map(|entry| entry.unwrap().file_name())
        .eq(["fjall"])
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
fn a_received_snapshot_is_on_fjall_only_from_level_2_on() {
    let dir = tempfile::tempdir().unwrap();
    let store = filled(dir.path(), FIRST_LEVEL);
    let _old = store.incoming(None).unwrap();
    store.convert_catalog().unwrap();
    let _new = store.incoming(None).unwrap();
    assert!(!dir.path().join("generation-1/catalog/fjall").exists());
    assert!(dir.path().join("generation-2/catalog/fjall").exists());
}

#[test]
fn the_old_files_and_an_erasure_wait_for_views_from_before_the_conversion() {
    let dir = tempfile::tempdir().unwrap();
    let (store, erased_tenant) = (filled(dir.path(), FIRST_LEVEL), TenantId(9));
    store.stage(at(21), vec![Change::PutMeta(SECRET.into(), Bytes::new())]);
    sync(&store);
    let view = store.view();
    store.stage(
        at(22),
        vec![
            Change::DropMeta(SECRET.into()),
            Change::EraseTenant(erased_tenant),
        ],
    );
    store.persist().unwrap();
    store.convert_catalog().unwrap();
    assert_eq!(finish_erasures(&store), []);
    assert_eq!(view.meta(SECRET).unwrap().len(), 1);
    check(&store, 20);

    // The old tree must not stand in for a lost new one.
    let lost = tempfile::tempdir().unwrap();
    image(dir.path(), lost.path());
    fs::remove_dir_all(lost.path().join(CATALOG).join("fjall")).unwrap();
    let opened = Store::open(lost.path(), options(SECOND_LEVEL));
    assert!(matches!(opened, Err(OpenError::Damaged { .. })));

    drop(view);
    assert_eq!(finish_erasures(&store), [erased_tenant]);
    assert!(has_only_fjall(dir.path()) && !has_secret(dir.path()));
}

#[test]
fn a_conversion_continues_after_a_kill_at_each_step() {
    let dir = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| dir.path().join(name));
    drop(filled(&old, FIRST_LEVEL));
    image(&old, &new);
    open(&new, SECOND_LEVEL).convert_catalog().unwrap();
    // Each case has the folder of the copy, and a missing file. The kill comes during the copy,
    // before its rename, after the rename, and after the old tree was invalidated.
    for (copy, missing) in [
        ("fjall.new", Some("fjall.new/keyspaces/1/current")),
        ("fjall.new", None),
        ("fjall", None),
        ("fjall", Some("current")),
    ] {
        let killed = tempfile::tempdir().unwrap();
        let catalog = killed.path().join(CATALOG);
        image(&old, killed.path());
        image(&new.join(CATALOG).join("fjall"), &catalog.join(copy));
        if let Some(file) = missing {
            fs::remove_file(catalog.join(file)).unwrap();
        }
        let store = open(killed.path(), SECOND_LEVEL);
        assert_eq!(store.has_old_catalog(), copy != "fjall");
        check(&store, 20);
        store.convert_catalog().unwrap();
        assert!(has_only_fjall(killed.path()));
        stage(&store, 21..=30);
        sync(&store);
        drop(store);
        check(&open(killed.path(), SECOND_LEVEL), 30);
    }
}

#[test]
fn a_flipped_truncated_or_deleted_file_of_a_catalog_never_gives_other_contents() {
    for level in LEVELS {
        let dir = tempfile::tempdir().unwrap();
        drop(filled(dir.path(), level));
        // A start removes the files that are not in use.
        drop(open(dir.path(), level));
        for file in files_in(&dir.path().join(CATALOG)) {
            let intact = fs::read(&file).unwrap();
            let is_detected = || match Store::open(dir.path(), options(level)) {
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
    for (level, restarts) in [
        (FIRST_LEVEL, false),
        (SECOND_LEVEL, false),
        (SECOND_LEVEL, true),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(dir.path(), level);
        // This view prevents the rewrite of the catalog until it is dropped.
        let view = store.view();
        queue_and_apply(&store, 80);
        assert!(store.disk_bytes() > 5 << 20);
        drop(view);
        if restarts {
            drop(store);
            store = open(dir.path(), level);
        }
        sync(&store);
        assert!(store.disk_bytes() < 64 << 10 && !has_secret(dir.path()));
    }
}

#[test]
fn a_defragmentation_ends_when_no_file_has_the_tenants_applied_commands() {
    for level in LEVELS {
        for obstacle in ["none", "view", "restart"] {
            let dir = tempfile::tempdir().unwrap();
            let mut store = open(dir.path(), level);
            queue_and_apply(&store, 1);
            assert_eq!(defragment(&store, T2), Reclaimed::Done);
            if obstacle == "view" {
                let _view = store.view();
                assert_eq!(defragment(&store, T1), Reclaimed::Waiting);
            } else if obstacle == "restart" {
                drop(store);
                store = open(dir.path(), level);
            }
            assert!(has_secret(dir.path()));
            assert_eq!(defragment(&store, T1), Reclaimed::Done);
            assert!(!has_secret(dir.path()), "{level}, {obstacle}");
        }
    }
}

#[test]
#[ignore = "prints times"]
fn measure_the_catalog_with_a_million_leases() {
    for level in LEVELS {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            level,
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
        timed("convert", &|| store.convert_catalog().unwrap());
        eprintln!("level {level}: {} bytes, {times:.2?}", store.disk_bytes());
    }
}
