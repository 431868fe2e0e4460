//! A log with a keyring. The model in `crash` also runs with one.

use super::view::{View, at, batch, entries, new_keyring, open, open_with};
use bytes::Bytes;
use holdfast_doubles::MemDisk;
use holdfast_storage::keyring::{KeyId, KeyOwner};
use holdfast_storage::log::{LogError, RaftLog};

#[test]
fn a_wrong_or_missing_key_is_no_torn_tail_and_changes_nothing() {
    let (disk, plain, own) = (MemDisk::new(), MemDisk::new(), new_keyring());
    open(&plain).expect("open");
    let (mut log, _) = open_with(&disk, Some(own.clone())).expect("open");
    log.append(batch(&entries(1..4, 1, 100))).expect("append");
    own.add_log_key().expect("add");
    own.remove_log_keys_before(KeyId(u32::MAX)).expect("remove");
    // No keyring, another keyring, the own one without the entries' key, and a keyring for a plain
    // log.
    for (disk, keyring) in [
        (&disk, None),
        (&disk, Some(new_keyring())),
        (&disk, Some(own.clone())),
        (&plain, Some(own)),
    ] {
        let writes = disk.writes();
        assert!(matches!(
            open_with(disk, keyring),
            Err(LogError::Key { .. })
        ));
        assert_eq!(disk.writes(), writes);
    }
    assert_eq!(RaftLog::end_of(&disk).expect("needs no key"), at(3, 1));
}

#[test]
fn a_cut_releases_an_encryption_key_although_the_segment_stays() {
    let (disk, keyring, all) = (MemDisk::new(), new_keyring(), entries(1..7, 1, 103));
    let newest = || keyring.key_of(KeyOwner::Log).expect("key").id();
    let (mut log, _) = open_with(&disk, Some(keyring.clone())).expect("open");
    let first = newest();
    log.append(batch(&all[..3])).expect("append");
    keyring.add_log_key().expect("add");
    log.append(batch(&all[3..])).expect("append");
    assert_eq!(log.last_index_before_key(newest()), 3);
    for (index, needed) in [(2, first), (3, newest())] {
        log.compact_to(at(index, 1), Bytes::new()).expect("cut");
        assert_eq!(log.oldest_needed_key(), Some(needed));
    }
    keyring.remove_log_keys_before(newest()).expect("remove");
    let (log, _) = open_with(&disk, Some(keyring)).expect("open");
    assert_eq!(View::of(&log).entries, all[3..]);
}
