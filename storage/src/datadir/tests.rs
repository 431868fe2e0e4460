//! Which directories are accepted, repaired and refused.

use super::*;
use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
};

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().mode() & 0o7777
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

fn open(path: &Path) -> Result<DataDir, DataDirError> {
    DataDir::open(path, None)
}

#[test]
fn a_new_directory_is_private_and_opens_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a").join("b");
    let data = open(&path).unwrap();
    assert_eq!(data.warnings(), [] as [&str; 0]);
    for made in [
        &path,
        &path.join("log"),
        &path.join("store"),
        &path.join("snap"),
        &path.join("../../a"),
    ] {
        assert_eq!(mode(made), 0o700, "{}", made.display());
    }
    assert_eq!(data.log_dir(), path.join("log"));
    assert_eq!(data.identity().unwrap(), None);
    let identity = Identity {
        cluster_id: 1,
        member_id: 2,
        name: "n".to_owned(),
        profile: Profile::Etcd,
        instance: 3,
    };
    data.write_identity(&identity).unwrap();
    drop(data);
    let data = open(&path).unwrap();
    assert_eq!(data.identity().unwrap(), Some(identity));
    fs::write(path.join("identity"), "junk").unwrap();
    let error = data.identity().unwrap_err().to_string();
    assert!(error.contains("identity is damaged"), "{error}");
}

#[test]
fn open_permissions_are_repaired_with_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("d");
    drop(open(&path).unwrap());
    set_mode(&path, 0o755);
    set_mode(&path.join("store"), 0o770);
    let data = open(&path).unwrap();
    assert_eq!(mode(&path), 0o700);
    assert_eq!(mode(&path.join("store")), 0o700);
    let [first, second] = data.warnings() else {
        panic!("{:?}", data.warnings());
    };
    assert!(first.contains("were 0755 and are now 0700"), "{first}");
    assert!(second.contains("store were 0770"), "{second}");
}

#[test]
fn a_second_process_is_refused_with_the_pid_of_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("d");
    fs::create_dir(&path).unwrap();
    set_mode(&path, 0o700);
    // A flock belongs to the open file, so this one acts like that of another process.
    fs::write(path.join("LOCK"), "4711\n").unwrap();
    let lock_file = File::open(path.join("LOCK")).unwrap();
    lock_file.lock().unwrap();
    let error = open(&path).unwrap_err();
    assert!(matches!(
        error,
        DataDirError::InUse {
            pid: Some(4711),
            ..
        }
    ));
    let expected = format!(
        "data directory {} is used by another process (pid 4711): stop that process",
        path.display()
    );
    assert!(error.to_string().starts_with(&expected), "{error}");
    lock_file.unlock().unwrap();
    let data = open(&path).unwrap();
    // Also within one process.
    let error = open(&path).unwrap_err();
    assert!(matches!(error, DataDirError::InUse { pid: Some(p), .. } if p == std::process::id()));
    drop(data);
    open(&path).unwrap();
}

#[test]
fn a_directory_stays_locked_if_its_lock_files_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (path, wal) = (dir.path().join("d"), dir.path().join("wal"));
    let in_use = |path: &Path, wal: Option<&Path>| match DataDir::open(path, wal) {
        Err(DataDirError::InUse { path, pid }) => {
            assert_eq!(pid, Some(std::process::id()), "of {}", path.display());
            path
        }
        other => panic!("{other:?}"),
    };
    let data = DataDir::open(&path, Some(&wal)).unwrap();
    for lock in [path.join("LOCK"), wal.join("LOCK")] {
        fs::remove_file(lock).unwrap();
    }
    assert_eq!(in_use(&path, Some(&wal)), path);
    assert!(!path.join("LOCK").exists(), "nothing was touched");
    assert_eq!(in_use(&dir.path().join("other"), Some(&wal)), wal);
    drop(data);

    // Another node uses the log of this directory as its own, or a link to its store.
    let (inner, linked) = (dir.path().join("inner"), dir.path().join("linked"));
    let data = open(&inner).unwrap();
    let log = inner.join("log");
    assert_eq!(in_use(&linked, Some(&log)), log);
    fs::remove_dir_all(&linked).unwrap();
    fs::create_dir(&linked).unwrap();
    std::os::unix::fs::symlink(inner.join("store"), linked.join("store")).unwrap();
    assert_eq!(in_use(&linked, None), linked.join("store"));

    // The lock moves with the directory, and the process notices that another directory has taken
    // its place.
    data.check_in_place().unwrap();
    let moved = dir.path().join("moved");
    fs::rename(&inner, &moved).unwrap();
    let is_moved = |result| matches!(result, Err(DataDirError::Moved { path }) if path == inner);
    assert!(is_moved(data.check_in_place()));
    assert_eq!(in_use(&moved, None), moved);
    open(&inner).unwrap().check_in_place().unwrap();
    assert!(is_moved(data.check_in_place()));
}

#[test]
fn a_directory_is_free_when_it_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let wal = dir.path().join("wal");
    let data = DataDir::open(dir.path(), Some(&wal)).unwrap();
    // Copies of the descriptors, like those in a child process that is being started.
    let copies = data._locks.0.iter().map(|lock| lock.0.try_clone().unwrap());
    let copies: Vec<File> = copies.collect();
    // The directory and the file, both for data directory and log, and the store.
    assert_eq!(copies.len(), 5);
    drop(data);
    DataDir::open(dir.path(), Some(&wal)).unwrap();
}

#[test]
fn a_newer_a_damaged_and_a_missing_format_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("d");
    drop(open(&path).unwrap());
    let format = path.join("FORMAT");
    let good = fs::read(&format).unwrap();
    // A newer, an obsolete and a malformed `FORMAT` file.
    fs::write(&format, "holdfast-data 9\n").unwrap();
    set_mode(&path, 0o750);
    let error = open(&path).unwrap_err().to_string();
    assert!(
        error.contains("has format 9") && error.contains("up to 7"),
        "{error}"
    );
    fs::write(&format, "holdfast-data 4\n").unwrap();
    assert!(matches!(open(&path), Err(DataDirError::OlderFormat { .. })));
    assert_eq!(mode(&path), 0o750, "a refused directory was touched");
    for bad in ["", "holdfast-data", "holdfast-data 0", "x 1"] {
        fs::write(&format, bad).unwrap();
        assert!(matches!(open(&path), Err(DataDirError::BadFormat { .. })));
    }
    fs::remove_file(&format).unwrap();
    // The directories are empty: an interrupted first startup.
    drop(open(&path).unwrap());
    assert_eq!(fs::read(&format).unwrap(), good);
    // Without `FORMAT`, a directory that has data is refused.
    fs::remove_file(&format).unwrap();
    fs::write(path.join("log").join("1"), "entries").unwrap();
    assert!(matches!(
        open(&path),
        Err(DataDirError::MissingFormat { .. })
    ));
}

#[test]
fn a_foreign_directory_is_refused_and_not_changed() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "x").unwrap();
    for path in [&file, &file.join("below")] {
        assert!(matches!(
            open(path),
            Err(DataDirError::NotADirectory { .. })
        ));
    }

    let etcd = dir.path().join("etcd");
    fs::create_dir_all(etcd.join("member").join("snap")).unwrap();
    let error = open(&etcd).unwrap_err().to_string();
    assert!(error.contains("was made by etcd"), "{error}");

    let home = dir.path().join("home");
    fs::create_dir(&home).unwrap();
    fs::write(home.join("thesis.txt"), "x").unwrap();
    set_mode(&home, 0o755);
    let error = open(&home).unwrap_err().to_string();
    assert!(error.contains("it holds \"thesis.txt\""), "{error}");

    let shared = dir.path().join("shared");
    fs::create_dir(&shared).unwrap();
    set_mode(&shared, 0o1777);
    assert!(matches!(open(&shared), Err(DataDirError::Shared { .. })));
    for (path, expected) in [(&home, 0o755), (&shared, 0o1777)] {
        assert_eq!(mode(path), expected);
        assert!(!path.join("LOCK").exists());
    }

    // A new volume with only `lost+found` counts as empty.
    let volume = dir.path().join("volume");
    fs::create_dir_all(volume.join("lost+found")).unwrap();
    open(&volume).unwrap();
}

#[test]
fn a_joining_member_keeps_unrelated_files() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("new_member_envs");
    fs::write(&file, "x").unwrap();
    drop(DataDir::open_among_files(dir.path(), None).unwrap());
    assert_eq!(fs::read_to_string(file).unwrap(), "x");
}

#[test]
fn a_joining_member_refuses_the_data_of_etcd_and_of_other_members() {
    for name in [
        "member/wal/0.wal",
        "wal/0.wal",
        "FORMAT",
        "identity",
        "db",
        "peers",
        "member-key",
        "log/0.log",
        "store/current",
    ] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "holdfast-data 2\n").unwrap();
        let opened = DataDir::open_among_files(dir.path(), None);
        assert!(opened.is_err(), "{name}");
    }
}

#[test]
fn another_owner_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("d");
    fs::create_dir(&path).unwrap();
    // Only root can change an owner. For other users, the root directory belongs to somebody else.
    let foreign = if rustix::process::geteuid().is_root() {
        std::os::unix::fs::chown(&path, Some(12345), None).unwrap();
        path.as_path()
    } else {
        Path::new("/")
    };
    let error = open(foreign).unwrap_err();
    assert!(matches!(error, DataDirError::WrongOwner { .. }), "{error}");
}

#[test]
fn a_directory_that_cannot_be_written_is_named() {
    if rustix::process::geteuid().is_root() {
        // Root ignores permissions, but `/proc` refuses even root with one of these errors.
        let error = open(Path::new("/proc/holdfast-test")).unwrap_err();
        assert!(error.to_string().contains("/proc/holdfast-test"), "{error}");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("d");
    fs::create_dir(&path).unwrap();
    set_mode(&path, 0o500);
    let error = open(&path).unwrap_err();
    assert!(matches!(error, DataDirError::ReadOnly { .. }), "{error}");
    set_mode(&path, 0o700);
}

#[test]
fn a_changed_or_shared_wal_dir_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (path, wal) = (dir.path().join("d"), dir.path().join("wal"));
    let data = DataDir::open(&path, Some(&wal)).unwrap();
    assert_eq!(data.log_dir(), wal);
    assert_eq!(mode(&wal), 0o700);
    // Two nodes cannot share a log.
    assert!(matches!(
        DataDir::open(&dir.path().join("other"), Some(&wal)),
        Err(DataDirError::InUse { .. })
    ));
    drop(data);
    DataDir::open(&path, Some(&wal)).unwrap();
    let error = open(&path).unwrap_err();
    assert!(
        matches!(&error, DataDirError::LogDirChanged { was, .. } if *was == wal),
        "{error}"
    );

    // A log that has entries in the data directory cannot be replaced by `--wal-dir` either.
    let inside = dir.path().join("inside");
    drop(open(&inside).unwrap());
    fs::write(inside.join("log").join("1"), "entries").unwrap();
    assert!(matches!(
        DataDir::open(&inside, Some(&dir.path().join("wal2"))),
        Err(DataDirError::LogDirChanged { .. })
    ));
}

#[test]
fn a_store_is_set_aside_whole_and_replaces_no_earlier_one() {
    let base = tempfile::tempdir().unwrap();
    let dir = DataDir::open(&base.path().join("data"), None).unwrap();
    for name in ["store.damaged-1", "store.damaged-2"] {
        fs::write(dir.store_dir().join("current"), name).unwrap();
        let aside = dir.set_store_aside().unwrap();
        assert_eq!(aside, dir.root().join(name));
        assert_eq!(fs::read(aside.join("current")).unwrap(), name.as_bytes());
        assert_eq!(dir.store_dir().read_dir().unwrap().count(), 0);
    }
    assert_eq!(dir.damaged_stores().unwrap().len(), 2);
}

#[test]
fn a_wal_dir_in_the_place_of_etcds_is_opened_again_unless_it_has_etcds_files() {
    for place in ["member/wal", "member/wal/dedicated", "member", "wal"] {
        for is_prepared in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let wal = root.path().join(place);
            if is_prepared {
                fs::create_dir_all(&wal).unwrap();
            }
            for _ in 0..2 {
                assert_eq!(
                    DataDir::open(root.path(), Some(&wal)).unwrap().log_dir(),
                    wal
                );
            }
            let forgotten = DataDir::open(root.path(), None);
            assert!(matches!(forgotten, Err(DataDirError::LogDirChanged { .. })));
        }
    }
    let root = tempfile::tempdir().unwrap();
    let wal = root.path().join("member/wal");
    fs::create_dir_all(&wal).unwrap();
    fs::write(wal.join("0000000000000000-0000000000000000.wal"), "").unwrap();
    let of_etcd = DataDir::open(root.path(), Some(&wal));
    assert!(matches!(of_etcd, Err(DataDirError::Etcd { .. })));
}
