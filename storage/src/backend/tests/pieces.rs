//! Batches that are written in several pieces.

use super::*;

/// The lengths of all files of segments below a folder.
fn segment_files(folder: &Path) -> BTreeMap<PathBuf, u64> {
    let mut files = BTreeMap::new();
    for entry in folder.read_dir().unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(segment_files(&path));
        } else if path
            .extension()
            .is_some_and(|extension| extension == "rows" || extension == "headers")
        {
            files.insert(path.clone(), path.metadata().unwrap().len());
        }
    }
    files
}

#[test]
fn a_full_disk_at_a_later_piece_undoes_the_earlier_pieces() {
    for is_tail_synced in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let open = || Store::open(&dir.path().join("s"), small()).unwrap().0;
        let store = open();
        store.stage(at(1), vec![put(T1, 2)]);
        store.persist().unwrap();
        if is_tail_synced {
            store.checkpoint().unwrap();
        }
        let before = segment_files(dir.path());
        // Writes to a later segment fail as on a full disk. The failed write removes this link.
        let later = before.keys().next().unwrap().with_file_name("1-15.rows");
        std::os::unix::fs::symlink("/dev/full", later).unwrap();

        store.stage(at(2), (3..2_000).map(|main| put(T1, main)).collect());
        assert!(matches!(store.persist(), Err(PersistError::NoSpace { .. })));
        assert_eq!(segment_files(dir.path()), before);
        assert_eq!(store.checkpoint().unwrap(), at(1));
        assert!(store.disk_bytes() < small().max_batch_bytes as u64);

        sync(&store);
        drop(store);
        let store = open();
        let rows = store.scan(T1, rev(0), i64::MAX).map(Result::unwrap);
        assert!(rows.eq((2..2_000).map(row)));
    }
}
