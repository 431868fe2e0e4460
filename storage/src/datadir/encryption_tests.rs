//! Encrypting a directory, with a failure or a kill at each step.

use super::encryption::{COPYING, commit, copy};
use super::*;
use crate::backend::{Store, StoreOptions};
use crate::disk::RealDisk;
use crate::keyring::{KEYRING_FILES, LockedKeyring, Secret, Wrapping};
use crate::log::{Entry, HardState, LogBatch, LogOptions, RaftLog};
use crate::{Change, LogPosition, Revision, Row, TenantId};
use bytes::Bytes;
use std::{fs, io, sync::Arc};

const SECRET: &str = "Zq8#Lw2!Xv5%Jk7";
const MARK: LogPosition = LogPosition { index: 4, term: 2 };
const HARD_STATE: HardState = HardState {
    term: 3,
    vote: 7,
    commit: 4,
};

fn open(base: &Path) -> DataDir {
    DataDir::open(&base.join("data"), Some(&base.join("wal"))).unwrap()
}

fn entry() -> Entry {
    Entry {
        index: 5,
        term: 3,
        kind: 1,
        data: SECRET.into(),
        context: "context".into(),
    }
}

fn row() -> Row {
    Row {
        revision: Revision::first(2),
        key: SECRET.into(),
        value: SECRET.into(),
        create_revision: 2,
        version: 1,
        lease: 0,
        tombstone: false,
        writer: 9,
    }
}

fn plain(base: &Path) -> DataDir {
    let dir = open(base);
    let options = LogOptions {
        segment_bytes: 4096,
        ..LogOptions::default()
    };
    let (mut log, _) = RaftLog::open(RealDisk::open(dir.log_dir()).unwrap(), options).unwrap();
    log.install_snapshot(MARK, "voters".into(), HARD_STATE)
        .unwrap();
    log.append(LogBatch {
        entries: &[entry()],
        hard_state: None,
    })
    .unwrap();
    let (store, _) = Store::open(&dir.store_dir(), StoreOptions::default()).unwrap();
    store.stage(
        MARK,
        vec![
            Change::PutRow(TenantId(2), row()),
            Change::PutMeta(SECRET.into(), Bytes::new()),
        ],
    );
    store.persist().unwrap();
    store.checkpoint().unwrap();
    store.mark_installed().unwrap();
    for file in ["data/seed", "data/seed.new", "wal/spare-00000009.log"] {
        fs::write(base.join(file), SECRET).unwrap();
    }
    dir
}

fn has_secret(path: &Path) -> bool {
    assert!(!path.ends_with(COPYING));
    match fs::read_dir(path) {
        Ok(all) => {
            all.filter(|one| has_secret(&one.as_ref().unwrap().path()))
                .count()
                > 0
        }
        Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap()).contains(SECRET),
    }
}

fn check(base: &Path, is_encrypted: bool) {
    let dir = open(base);
    assert_eq!(has_secret(base), !is_encrypted);
    assert!(dir.root().join("seed").exists());
    let locked = LockedKeyring::read(RealDisk::open(dir.root()).unwrap()).unwrap();
    let keyring = locked.map(|locked| Arc::new(locked.unlock(Secret::default()).unwrap()));
    assert_eq!(keyring.is_some(), is_encrypted);
    let options = LogOptions {
        keyring: keyring.clone(),
        ..LogOptions::default()
    };
    let (log, _) = RaftLog::open(RealDisk::open(dir.log_dir()).unwrap(), options).unwrap();
    assert_eq!((log.mark(), log.hard_state()), (MARK, HARD_STATE));
    assert_eq!(*log.conf_state(), "voters");
    assert_eq!(log.entries(5, 6, 0).unwrap(), [entry()]);
    let (store, opened) = Store::open(
        &dir.store_dir(),
        StoreOptions {
            keyring,
            ..StoreOptions::default()
        },
    )
    .unwrap();
    assert_eq!((opened.applied, opened.installed), (MARK, true));
    let found = store.get(TenantId(2), row().revision).unwrap().unwrap();
    assert_eq!((found.writer, found), (9, row()));
    assert_eq!(store.meta(&[]).unwrap()[0].0, SECRET);
}

#[test]
fn a_kill_at_any_step_leaves_a_wholly_plain_or_a_wholly_encrypted_directory() {
    for steps in (0..100_u32).step_by(crate::quick_or_full(2, 1)) {
        let base = tempfile::tempdir().unwrap();
        let dir = plain(base.path());
        copy(&dir, Secret::default(), Wrapping::default(), |_, folder| {
            Ok(fs::write(folder.join("seed"), "sealed")?)
        })
        .unwrap();
        let mut left = 0..steps;
        let ended = commit(&dir, &mut || {
            left.next().map(drop).ok_or(io::Error::other("killed"))
        });
        drop(dir);
        check(base.path(), steps > 0);
        if ended.is_ok() {
            return;
        }
    }
    panic!("the conversion does not end");
}

#[test]
fn a_failure_damaged_plaintext_or_a_lost_keyring_leave_the_directory_as_it_was() {
    let base = tempfile::tempdir().unwrap();
    let base = base.path();
    let attempt = |seed: &str| {
        encrypt(
            &open(base),
            Secret::default(),
            Wrapping::default(),
            |_, folder| Ok(fs::write(folder.join(seed), "sealed")?),
        )
    };
    let refused = |seed: &str, text: &str| {
        let error = attempt(seed).unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    };
    drop(plain(base));
    // Refused: a file that cannot be written, and a damaged store that would stay unencrypted.
    refused("missing/seed", "stays as it was");
    fs::create_dir(base.join("data/store.damaged-1")).unwrap();
    refused("seed", "store.damaged-1");
    fs::remove_dir(base.join("data/store.damaged-1")).unwrap();
    check(base, false);
    attempt("seed").unwrap();
    // Refused: a second encryption, also after the keyring was lost.
    refused("seed", "has a keyring");
    let move_keyring = |from: &Path, to: &Path| {
        for name in KEYRING_FILES {
            fs::rename(from.join(name), to.join(name)).unwrap();
        }
    };
    move_keyring(&base.join("data"), base);
    refused("seed", "there is no keyring");
    move_keyring(base, &base.join("data"));
    check(base, true);
}

#[test]
fn a_directory_whose_log_or_store_is_not_mounted_stays_plain() {
    for part in ["wal", "data/store"] {
        let base = tempfile::tempdir().unwrap();
        let (part, away) = (base.path().join(part), base.path().join("away"));
        let store_dir = plain(base.path()).store_dir();
        let store = || Store::open(&store_dir, StoreOptions::default()).unwrap().0;
        // With the flag `installed`, a store without a log would be accepted.
        store().confirm_install().unwrap();
        fs::rename(&part, &away).unwrap();
        let refused = encrypt(
            &open(base.path()),
            Secret::default(),
            Wrapping::default(),
            |_, _| Ok(()),
        );
        assert!(refused.unwrap_err().to_string().contains("are mounted"));
        fs::remove_dir_all(&part).unwrap();
        fs::rename(&away, &part).unwrap();
        store().mark_installed().unwrap();
        check(base.path(), false);
    }
}
