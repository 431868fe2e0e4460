//! Failed writes, full disks, kills and power failures at each step of a change.

use super::*;
use crate::memory_disk::MemDisk;
use proptest::prelude::*;

/// A keyring key that is its own wrapping.
fn key(number: u8) -> (Secret, Wrapping) {
    (
        Secret::new([number; 32]),
        Wrapping {
            wrapped_keys: vec![vec![number]],
            rotated_at: 0,
        },
    )
}

fn start(disk: &MemDisk) -> Result<Keyring, KeyringError> {
    match LockedKeyring::read(disk.clone())? {
        Some(locked) => {
            let (secret, _) = key(locked.wrapping().wrapped_keys[0][0]);
            locked.unlock(secret)
        }
        None => Keyring::create(disk.clone(), key(0).0, key(0).1),
    }
}

fn sealed(keyring: &Keyring, owner: KeyOwner) -> Vec<u8> {
    let mut out = Vec::new();
    keyring
        .key_of(owner)
        .unwrap()
        .seal(b"", &[b"data"], &mut out)
        .unwrap();
    out
}

/// Ciphertexts that must stay readable, and those that must not.
#[derive(Default)]
struct Expectations {
    readable: Vec<(KeyOwner, Vec<u8>)>,
    erased: Vec<(KeyOwner, Vec<u8>)>,
}

impl Expectations {
    /// Makes a change, and records what must hold afterwards. `kind` 0 adds the tenant with the
    /// number `step`, 1 adds a log key, 2 rotates the keyring key, and 3 removes all tenants below
    /// `step`.
    fn change(&mut self, keyring: &Keyring, kind: u8, step: u8) -> Result<(), KeyringError> {
        let tenant = TenantId(step.into());
        let owner = match kind {
            0 => keyring
                .add_tenants([tenant])
                .map(|()| KeyOwner::Tenant(tenant))?,
            1 => keyring.add_log_key().map(|()| KeyOwner::Log)?,
            2 => keyring
                .rotate(key(step).0, key(step).1)
                .map(|()| KeyOwner::Member)?,
            _ => {
                let of_tenants = self
                    .readable
                    .extract_if(.., |(owner, _)| matches!(owner, KeyOwner::Tenant(_)));
                let given_up: Vec<_> = of_tenants.collect();
                keyring.remove_tenants(&(0..tenant.0).map(TenantId).collect())?;
                self.erased.extend(given_up);
                return Ok(());
            }
        };
        self.readable.push((owner, sealed(keyring, owner)));
        Ok(())
    }

    fn check(&self, disk: &MemDisk) {
        let keyring = start(&disk.fork()).unwrap();
        let opens =
            |(owner, sealed): &(KeyOwner, Vec<u8>)| keyring.open(*owner, b"", sealed).is_ok();
        assert!(self.readable.iter().all(opens));
        assert!(!self.erased.iter().any(opens));
    }
}

proptest! {
    #[test]
    fn no_fault_loses_a_used_key_or_brings_back_a_removed_one(
        steps in proptest::collection::vec((0..4_u8, 0..4_u8, 1..10_u64, 0..4_u8), 1..30),
        mut seed: u64,
    ) {
        let (disk, mut promises, mut running) = (MemDisk::new(), Expectations::default(), None);
        for (step, (kind, fault, nth, end)) in (1..).zip(steps) {
            match fault {
                0 => disk.fail_sync(nth),
                1 => disk.fail_write(nth, io::ErrorKind::StorageFull),
                _ => {}
            }
            running = running.or_else(|| start(&disk).ok());
            if let Some(keyring) = &running {
                let _may_fail = promises.change(keyring, kind, step);
            }
            // The step ends with a power failure (0), a kill (1), or the process keeps running.
            running = running.filter(|_| end > 1);
            if end == 0 {
                disk.crash(&mut |below| {
                    seed = xxhash_rust::xxh3::xxh3_64(&seed.to_le_bytes());
                    seed % below
                });
            }
            promises.check(&disk);
        }
    }
}

#[test]
fn a_full_disk_permits_changes_until_the_reserve_is_used() {
    let (disk, mut promises) = (MemDisk::new(), Expectations::default());
    let keyring = start(&disk).unwrap();
    disk.set_capacity(Some(2 * disk.len(KEYRING_FILES[0]).unwrap()));
    assert!(
        keyring
            .add_tenants((0..9_000).map(TenantId))
            .unwrap_err()
            .is_disk_full()
    );
    for kind in 0..4 {
        promises.change(&keyring, kind, 1 + kind).unwrap();
        promises.check(&disk);
    }
}

#[test]
fn one_damaged_file_is_repaired_but_only_with_the_right_key() {
    let (disk, mut promises) = (MemDisk::new(), Expectations::default());
    promises.change(&start(&disk).unwrap(), 0, 1).unwrap();
    for name in KEYRING_FILES {
        disk.replace(name, b"damaged".to_vec());
        let locked = LockedKeyring::read(disk.clone()).unwrap().unwrap();
        assert!(matches!(
            locked.unlock(key(9).0),
            Err(KeyringError::Cipher(_))
        ));
        assert_eq!(disk.len(name).unwrap(), 7);
        start(&disk).unwrap();
        promises.check(&disk);
    }
    // An existing keyring is never created again, and two damaged files are an error.
    assert!(Keyring::create(disk.clone(), key(0).0, key(0).1).is_err());
    KEYRING_FILES
        .iter()
        .for_each(|name| disk.replace(name, Vec::new()));
    assert!(matches!(start(&disk), Err(KeyringError::Damaged(_))));
}

#[test]
fn a_key_whose_removal_has_failed_is_synced_before_its_next_use() {
    for nth in 1..=2 {
        let (disk, mut promises) = (MemDisk::new(), Expectations::default());
        let keyring = start(&disk).unwrap();
        promises.change(&keyring, 0, 1).unwrap();
        disk.fail_sync(nth);
        promises.change(&keyring, 3, 2).unwrap_err();
        promises.change(&keyring, 0, 1).unwrap();
        promises.check(&disk);
    }
}

#[test]
fn both_files_are_durable_although_an_earlier_sync_has_failed() {
    for nth in 1..=6 {
        let disk = MemDisk::new();
        disk.fail_sync(nth);
        let _may_fail = start(&disk);
        start(&disk).unwrap().add_tenants([TenantId(1)]).unwrap();
        let contents = || KEYRING_FILES.map(|name| disk.contents(name));
        let visible = contents();
        disk.crash(&mut |_| 0);
        assert!(contents() == visible, "sync {nth}");
    }
}
