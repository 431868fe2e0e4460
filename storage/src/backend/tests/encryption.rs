//! A store with a keyring: wrong keyrings, and the life cycle of tenants' keys.

use super::damage::files_in;
use super::reclaiming::{SECRET, finish_erasures, has_secret, put_secret};
use super::*;
use crate::keyring::{self, LockedKeyring};
use crate::memory_disk::MemDisk;
use crate::snapshot::SnapshotReader;
use std::{fs, io::ErrorKind};

const ERASED: TenantId = TenantId(9);
const STAGING: TenantId = TenantId(9 | TenantId::STAGING_BIT);

fn user() -> Bytes {
    [&b"u\0\0\0\x09"[..], SECRET].concat().into()
}

fn open(dir: &Path, keyring: Option<Arc<Keyring>>) -> Result<Store, OpenError> {
    Ok(Store::open(
        dir,
        StoreOptions {
            keyring,
            cache_bytes: 0,
            ..small()
        },
    )?
    .0)
}

fn unlock(keys: &MemDisk) -> Option<Arc<Keyring>> {
    let keyring = match LockedKeyring::read(keys.clone()).unwrap() {
        Some(locked) => locked.unlock(Default::default()),
        None => Keyring::create(keys.clone(), Default::default(), Default::default()),
    };
    Some(Arc::new(keyring.unwrap()))
}

fn filled(dir: &Path, keys: &MemDisk) -> Store {
    let store = open(dir, unlock(keys)).unwrap();
    store.stage(
        at(1),
        vec![
            put(T1, 2),
            put_secret(ERASED, 2),
            put_secret(STAGING, 2),
            Change::PutMeta(user(), SECRET.into()),
        ],
    );
    sync(&store);
    store
}

fn check_filled(store: &Store) {
    for tenant in [ERASED, STAGING] {
        assert_eq!(store.get(tenant, rev(2)).unwrap().unwrap().value, SECRET);
    }
    for end in 0..=user().len() {
        assert_eq!(
            store.meta(&user()[..end]).unwrap(),
            [(user(), Bytes::from(SECRET))]
        );
    }
    assert!(store.meta(b"u\0\0\0\x09other").unwrap().is_empty());
    assert_eq!(store.tenants_with_keys(), [T1, ERASED]);
}

fn erase(store: &Store) {
    store.stage(
        at(2),
        vec![
            Change::DropMeta(user()),
            Change::DropRow(STAGING, rev(2)),
            Change::EraseTenant(ERASED),
        ],
    );
}

fn check_erased(store: &Store) {
    assert_eq!(
        (store.tenants_with_keys(), store.pending_erasures()),
        (vec![T1], 0)
    );
    assert!(store.meta(&[]).unwrap().is_empty());
    assert_eq!(store.get(T1, rev(2)).unwrap(), Some(row(2)));
}

#[test]
fn only_its_own_keyring_opens_a_store() {
    let (dir, keys) = (tempfile::tempdir().unwrap(), MemDisk::new());
    unlock(&keys);
    // A copy of the keyring from before the tenants got their keys.
    let outdated = unlock(&keys.fork());
    let [encrypted, plain] = ["encrypted", "plain"].map(|name| dir.path().join(name));
    drop((filled(&encrypted, &keys), open(&plain, None).unwrap()));
    assert!(!has_secret(dir.path()));
    let contents = || {
        Vec::from_iter(
            files_in(dir.path())
                .into_iter()
                .map(|file| (fs::read(&file).unwrap(), file)),
        )
    };
    let before = contents();
    for (path, keyring) in [
        (&encrypted, None),
        (&encrypted, Some(keyring::for_test())),
        (&plain, unlock(&keys)),
    ] {
        assert!(matches!(open(path, keyring), Err(OpenError::Key { .. })));
        assert!(contents() == before);
    }
    assert!(matches!(
        open(&encrypted, outdated),
        Err(OpenError::Key { .. })
    ));
    check_filled(&open(&encrypted, unlock(&keys)).unwrap());
}

#[test]
fn a_kill_at_any_step_of_an_erasure_neither_loses_the_key_early_nor_keeps_it() {
    for steps in 0..8 {
        let (dir, keys) = (tempfile::tempdir().unwrap(), MemDisk::new());
        let store = filled(dir.path(), &keys);
        erase(&store);
        store.persist().unwrap();
        for step in 0..steps {
            match step % 2 {
                0 => drop(store.take_erased()),
                _ => sync(&store),
            }
        }
        drop(store);
        let store = open(dir.path(), unlock(&keys)).unwrap();
        if store.staged_position() == at(1) {
            check_filled(&store);
            erase(&store);
        }
        finish_erasures(&store);
        check_erased(&store);
    }
}

#[test]
fn a_full_disk_delays_the_removal_and_the_creation_of_a_key() {
    let (dir, keys) = (tempfile::tempdir().unwrap(), MemDisk::new());
    let store = filled(dir.path(), &keys);
    erase(&store);
    keys.fail_write(1, ErrorKind::StorageFull);
    assert_eq!(
        (finish_erasures(&store), store.pending_erasures()),
        (vec![], 1)
    );
    assert_eq!(finish_erasures(&store), [ERASED]);
    check_erased(&store);
    store.stage(at(3), vec![put(T2, 2)]);
    keys.fail_write(1, ErrorKind::StorageFull);
    assert!(matches!(store.persist(), Err(PersistError::NoSpace { .. })));
    sync(&store);
    assert_eq!(store.get(T2, rev(2)).unwrap(), Some(row(2)));
}

#[test]
fn a_key_stays_while_a_received_or_a_replaced_generation_needs_it() {
    let (dir, keys) = (tempfile::tempdir().unwrap(), MemDisk::new());
    let store = filled(dir.path(), &keys);
    let receive = || {
        let mut installer = store.incoming(None).unwrap();
        for piece in SnapshotReader::new(store.view(), 7).unwrap() {
            installer.push(&piece.unwrap()).unwrap();
        }
        installer.finish().unwrap()
    };
    // A received snapshot has the tenant, so its key must outlast the erasure.
    let incoming = receive();
    assert!(!has_secret(dir.path()));
    erase(&store);
    assert_eq!(
        (finish_erasures(&store), store.pending_erasures()),
        (vec![], 1)
    );
    store.install(incoming).unwrap();
    assert_eq!(finish_erasures(&store), []);
    check_filled(&store);

    // A view of contents that a snapshot has replaced needs the key, too.
    let replaced = store.view();
    store.install(receive()).unwrap();
    erase(&store);
    assert_eq!(finish_erasures(&store), []);
    assert_eq!(replaced.meta(&[]).unwrap().len(), 1);
    drop(replaced);
    assert_eq!(finish_erasures(&store), [ERASED]);
    check_erased(&store);
}
