//! `--force-new-cluster`: one member becomes the only one of its group, while the log still has
//! entries of the old, abandoned group.

use crate::group::{Group, add, founder, publish};
use bytes::Bytes;
use holdfast_state::request::Put;
use holdfast_state::{Alarm, AlarmKind, Command, Refusal, TokenKeyRecord};
use holdfast_storage::Change;

/// Members 1 to 3, of which 1 continues alone. The log has entries up to term 4, none of them
/// applied.
fn forced() -> Group {
    let mut group = Group::found(&[founder(1), founder(2), founder(3)]);
    group.term = 4;
    group.machine().force_sole_member(1, 4).unwrap();
    group
}

fn assert_sole_member(group: &Group) {
    let members = group.members();
    assert_eq!(members.voters(), [1]);
    assert_eq!(members.len(), 1);
}

/// Whether the store has the record of the abandoned group.
fn has_abandoned_record(group: &Group) -> bool {
    let is_note = |change: &Change| matches!(change, Change::PutMeta(key, _) if key[..] == *b"f");
    group.snapshot().iter().any(is_note)
}

#[test]
fn membership_entries_of_the_abandoned_group_add_no_member() {
    for restarts in [false, true] {
        let mut group = forced();
        let apply = |group: &mut Group, command: &Command| {
            if restarts {
                group.restart(&[]);
            }
            let outcome = group.apply(command);
            assert_sole_member(group);
            outcome
        };
        let group = &mut group;
        let _ = apply(group, &add(4, "http://d", false));
        let _ = apply(group, &add(5, "http://e", true));
        // With the URL that would be free if member 1 had been removed.
        let own_url = founder(1).peer_urls.remove(0);
        assert!(apply(group, &Command::MemberRemove { id: 1 }).is_err());
        let _ = apply(group, &add(6, &own_url, false));
        for id in 1..=6 {
            assert!(apply(group, &Command::MemberPromote { id }).is_err());
        }
        for id in 2..=6 {
            assert!(apply(group, &publish(id, id)).is_err());
            assert!(apply(group, &add(id, "http://x", false)).is_err());
            assert!(apply(group, &Command::MemberRemove { id }).is_err());
            assert!(group.members().is_removed(id), "{id:x} is refused");
        }
    }
}

#[test]
fn other_entries_of_the_abandoned_group_are_applied() {
    let mut group = forced();
    let put = Command::Put(Put {
        key: "k".into(),
        value: "v".into(),
        lease: 0,
        previous: false,
        keep_value: false,
        keep_lease: false,
    });
    assert!(group.apply(&put).is_ok());
    assert!(group.apply(&publish(1, 7)).is_ok());
    let moved = Command::MemberUpdate {
        id: 1,
        peer_urls: vec!["http://elsewhere".into()],
    };
    assert!(group.apply(&moved).is_ok());
    let members = group.members();
    let own = members.get(1).unwrap();
    assert_eq!(own.instance, 7);
    assert_eq!(own.peer_urls, ["http://elsewhere"]);
}

/// Its alarms and token keys are refused, like those of the removed member 2.
#[test]
fn a_member_added_by_the_abandoned_group_counts_as_removed() {
    let mut group = forced();
    let _ = group.apply(&add(4, "http://d", false));
    for member in [2, 4] {
        let alarm = Alarm {
            member,
            kind: AlarmKind::NoSpace,
        };
        let raised = group.apply(&Command::RaiseAlarm(alarm));
        assert_eq!(raised, Err(Refusal::MemberNotFound));
        let key = Command::PublishTokenKey {
            key: TokenKeyRecord {
                kid: format!("k{member}"),
                public_key: [9; 32],
                made_at: 1,
                member,
                retires_at: None,
            },
            retire_older_at: None,
        };
        assert_eq!(group.apply(&key), Err(Refusal::MemberNotFound));
    }
}

#[test]
fn membership_changes_of_a_later_term_take_effect() {
    let mut group = forced();
    let _ = group.apply(&add(4, "http://d", false));
    group.term = 5;
    assert!(group.apply(&add(7, "http://g", false)).is_ok());
    assert_eq!(group.members().voters(), [1, 7]);
    assert!(!has_abandoned_record(&group));
    group.restart(&[]);
    assert!(group.apply(&add(8, "http://h", true)).is_ok());
    assert_eq!(group.members().learners(), [8]);
    let removed: Vec<_> = group.members().removed().collect();
    assert_eq!(removed, [2, 3, 4]);
}

#[test]
fn force_new_cluster_can_be_repeated_at_each_start() {
    let mut group = forced();
    let _ = group.apply(&add(4, "http://d", false));
    group.restart(&[]);
    group.machine().force_sole_member(1, 4).unwrap();
    let _ = group.apply(&add(5, "http://e", false));
    assert_sole_member(&group);
    group.term = 5;
    assert!(group.apply(&add(7, "http://g", false)).is_ok());
    // A member that was added since is still in the log when the member is forced again.
    group.restart(&[]);
    group.machine().force_sole_member(1, 5).unwrap();
    let _ = group.apply(&add(8, "http://h", false));
    assert_sole_member(&group);
}

/// It has a vote from then on, and needs no other member.
#[test]
fn a_learner_can_be_forced_to_be_the_sole_voter() {
    let mut group = Group::found(&[founder(2)]);
    assert!(group.apply(&add(1, "http://a", true)).is_ok());
    group.machine().force_sole_member(1, 1).unwrap();
    assert_sole_member(&group);
    let promoted = group.apply(&Command::MemberPromote { id: 1 });
    assert_eq!(promoted, Err(Refusal::NotLearner));
    assert_sole_member(&group);
}

#[test]
fn forcing_an_unknown_member_is_refused() {
    let mut group = Group::found(&[founder(1), founder(2)]);
    assert!(group.apply(&Command::MemberRemove { id: 2 }).is_ok());
    for id in [2, 9] {
        let forced = group.machine().force_sole_member(id, 1);
        assert_eq!(forced, Err(Refusal::MemberNotFound));
        assert!(!has_abandoned_record(&group));
    }
}

#[test]
fn a_damaged_record_of_the_abandoned_group_stops_the_start() {
    for (value, expected) in [
        (&[][..], "unknown format"),
        (&[2, 0, 0, 0, 0, 0, 0, 0, 0], "unknown format"),
        (&[1, 0, 0], "no term"),
    ] {
        let note = Change::PutMeta(Bytes::from_static(b"f"), Bytes::copy_from_slice(value));
        let Err(failed) = Group::with_store(&[note], &[founder(1)]) else {
            panic!("restored {value:?}");
        };
        assert!(failed.to_string().contains(expected), "{failed}");
    }
}
