//! Killed processes, power failures and damaged files.

use super::*;
use std::fs;

/// All files below a folder.
pub(super) fn files_in(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let mut found: Vec<_> = paths
        .flat_map(|path| {
            if path.is_dir() {
                files_in(&path)
            } else {
                vec![path]
            }
        })
        .collect();
    found.sort();
    found
}

/// Copies the files of a store as a kill leaves them.
pub(super) fn image(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            image(&path, &target);
        } else {
            fs::copy(path, target).unwrap();
        }
    }
}

/// Options without a cache, with which a damaged segment is reported and does not fail the start.
pub(super) fn strict() -> StoreOptions {
    StoreOptions {
        refuses_damaged_segments: false,
        cache_bytes: 0,
        ..small()
    }
}

/// A store with a checkpoint at 61.
pub(super) fn checkpointed(path: &Path) -> Store {
    let (store, _) = Store::open(path, strict()).unwrap();
    for main in (2..=60).step_by(2) {
        stage(&store, main..=main + 1);
        store.persist().unwrap();
    }
    store.checkpoint().unwrap();
    store
}

pub(super) fn segment_file(store: &Path, name: &str) -> PathBuf {
    store.join("generation-0/segments").join(name)
}

pub(super) fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 0x70;
    fs::write(path, bytes).unwrap();
}

#[test]
fn a_store_opens_at_its_checkpoint_even_if_later_writes_are_damaged() {
    for damage in ["none", "cut", "zeros", "garbage"] {
        let dir = tempfile::tempdir().unwrap();
        let store = checkpointed(dir.path());
        let lengths = || {
            let files = files_in(&segment_file(dir.path(), "")).into_iter();
            BTreeMap::from_iter(files.map(|file| (file.clone(), fs::read(file).unwrap().len())))
        };
        let synced = lengths();
        stage(&store, 62..=160);
        store.persist().unwrap();
        drop(store);
        assert!(lengths().len() > synced.len());
        for file in lengths().keys() {
            let (mut bytes, from) = (fs::read(file).unwrap(), *synced.get(file).unwrap_or(&0));
            match damage {
                "cut" => bytes.truncate(from + 3),
                "zeros" => bytes[from..].fill(0),
                "garbage" => bytes[from..].reverse(),
                _ => {}
            }
            fs::write(file, bytes).unwrap();
        }
        fs::write(
            dir.path()
                .join("generation-0/catalog/fjall/keyspaces/1/tables/99"),
            b"half",
        )
        .unwrap();
        let (store, opened) = Store::open(dir.path(), strict()).unwrap();
        assert_eq!((opened.applied, lengths()), (at(61), synced));
        check(&store, 61);
        stage(&store, 62..=170);
        sync(&store);
        drop(store);
        check(&Store::open(dir.path(), strict()).unwrap().0, 170);
    }
}

#[test]
fn damage_to_any_file_is_an_error_or_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (original, path) = (dir.path().join("original"), dir.path().join("damaged"));
    drop(checkpointed(&original));
    // These files are empty, and a start creates them again.
    fs::remove_dir_all(original.join("generation-0/spare-inodes")).unwrap();
    let (mut refused, mut unreadable) = (0, 0);
    for file in files_in(&original) {
        let target = path.join(file.strip_prefix(&original).unwrap());
        let length = file.metadata().unwrap().len() as usize;
        // A table ends with the list of its parts.
        let end = (length.saturating_sub(200)..length).step_by(crate::quick_or_full(49, 7));
        let spread = (0..length).step_by(length / crate::quick_or_full(4, 40) + 1);
        for offset in spread.chain(end).map(Some).chain([None]) {
            image(&original, &path);
            match offset {
                Some(offset) => flip(&target, offset),
                None => fs::remove_file(&target).unwrap(),
            }
            let is_segment = target.starts_with(segment_file(&path, ""));
            match Store::open(&path, strict()) {
                Err(OpenError::Damaged { .. }) => refused += 1,
                Ok((store, _)) if is_segment => {
                    let mut rows = [T1, T2]
                        .into_iter()
                        .flat_map(|id| store.scan(id, rev(0), 99));
                    assert!(rows.any(|row| row.is_err()));
                    assert_eq!(store.damage().len(), 1);
                    unreadable += 1;
                }
                Ok((store, _)) => check(&store, 61),
                Err(error) => panic!("{} at {offset:?}: {error}", file.display()),
            }
            fs::remove_dir_all(&path).unwrap();
        }
    }
    assert!(refused > 10 && unreadable > 30, "{refused}, {unreadable}");
}

#[test]
fn a_short_segment_is_reported_or_refused_and_stays_untouched() {
    for name in ["1-0.rows", "1-0.headers"] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        drop(checkpointed(&path));
        fs::write(segment_file(&path, name), b"short").unwrap();
        // Without `refuses_damaged_segments`, only the segment's tenant is affected.
        let (store, _) = Store::open(&path, strict()).unwrap();
        assert!(
            matches!(&store.damage()[..], [one] if one.tenant == T1 && one.part.ends_with(name))
        );
        assert!(matches!(store.get(T1, rev(61)), Err(ReadError::Damaged(_))));
        assert_eq!(store.tenants().unwrap(), [T1, T2]);
        store.scrub(T2).unwrap();
        drop(store);
        // With that option, the start fails, and does not even remove unlisted files.
        fs::write(segment_file(&path, "1-77.rows"), b"unlisted").unwrap();
        let refused = Store::open(&path, small());
        assert!(matches!(refused, Err(OpenError::Damaged { .. })));
        assert_eq!(fs::read(segment_file(&path, name)).unwrap(), b"short");
        assert!(segment_file(&path, "1-77.rows").exists());
    }
}

#[test]
fn missing_folders_are_damage() {
    for folder in [
        "generation-0",
        "generation-0/catalog",
        "generation-0/catalog/fjall",
        "generation-0/catalog/fjall/keyspaces",
        "generation-0/catalog/fjall/keyspaces/0",
        "generation-0/catalog/fjall/keyspaces/1",
        "generation-0/catalog/fjall/keyspaces/1/tables",
        "generation-0/segments",
    ] {
        let dir = tempfile::tempdir().unwrap();
        drop(checkpointed(dir.path()));
        fs::remove_dir_all(dir.path().join(folder)).unwrap();
        assert!(matches!(
            Store::open(dir.path(), strict()),
            Err(OpenError::Damaged { .. })
        ));
    }
}

#[test]
fn a_damaged_row_is_named_and_stays_damaged_when_it_is_copied() {
    let dir = tempfile::tempdir().unwrap();
    let store = checkpointed(dir.path());
    flip(&segment_file(dir.path(), "1-0.rows"), 30);
    store.stage(at(62), vec![Change::DropRow(T1, rev(3))]);
    assert_eq!(defragment(&store, T1), Reclaimed::Done);
    let error = store.get(T1, rev(2)).unwrap_err().to_string();
    assert_eq!(
        error,
        "row 2/0 of tenant 1 is damaged: checksum does not match"
    );
    assert_eq!(store.get(T1, rev(4)).unwrap(), Some(row(4)));
}

#[test]
fn unreadable_headers_fail_only_their_own_defragmentation() {
    let dir = tempfile::tempdir().unwrap();
    let store = checkpointed(dir.path());
    flip(&segment_file(dir.path(), "1-0.headers"), 30);
    store.stage(
        at(62),
        [T1, T2].map(|id| Change::DropRow(id, rev(3))).to_vec(),
    );
    assert_eq!(defragment(&store, T1), Reclaimed::Unreadable);
    assert_eq!(defragment(&store, T2), Reclaimed::Done);
    // The error was transient.
    flip(&segment_file(dir.path(), "1-0.headers"), 30);
    assert_eq!(defragment(&store, T1), Reclaimed::Done);
}

#[test]
fn a_write_that_was_lost_without_an_error_prevents_the_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(dir.path(), strict()).unwrap();
    stage(&store, 2..=5);
    store.persist().unwrap();
    flip(&segment_file(dir.path(), "1-0.rows"), 30);
    for _ in 0..2 {
        assert!(matches!(
            store.checkpoint(),
            Err(PersistError::Stopped { .. })
        ));
    }
}

#[test]
fn a_start_and_an_index_need_no_values() {
    let dir = tempfile::tempdir().unwrap();
    drop(checkpointed(dir.path()));
    let rows = segment_file(dir.path(), "1-0.rows");
    fs::write(&rows, vec![0; fs::read(&rows).unwrap().len()]).unwrap();
    let (store, _) = Store::open(dir.path(), strict()).unwrap();
    let expected = (2..=61).map(|main| RowHeader::of(&row(main)));
    assert!(store.row_headers(T1).map(Result::unwrap).eq(expected));
}

/// The tables' paths go through the directory's file descriptor, whose number another store may get
/// once it is closed.
#[test]
fn replaced_tables_are_removed_before_the_directory_is_closed() {
    let dir = tempfile::tempdir().unwrap();
    let tables = || {
        files_in(
            &dir.path()
                .join("generation-0/catalog/fjall/keyspaces/1/tables"),
        )
    };
    let mut store = Store::open(dir.path(), strict()).unwrap().0;
    for main in 2..=20 {
        stage(&store, main..=main);
        store.persist().unwrap();
        store.checkpoint().unwrap();
        drop(store);
        let after_close = tables();
        store = Store::open(dir.path(), strict()).unwrap().0;
        assert_eq!(after_close, tables());
    }
}
