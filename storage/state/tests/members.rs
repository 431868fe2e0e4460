//! Single cases of the membership: where members come from, who may change them, and what is
//! removed with a member.

use crate::group::{Group, add, founder, publish};
use bytes::Bytes;
use holdfast_auth::{AuthChange, Caller, Denied, UserId};
use holdfast_state::request::Put;
use holdfast_state::{
    Alarm, AlarmKind, Command, CommandResponse, Member, MembershipFault, Refusal, RestoreError,
    TokenKeyRecord,
};
use holdfast_storage::level::newest_level;
use holdfast_storage::{Change, TenantId};

const OTHER: TenantId = TenantId(7);

/// A tenant without users, limits and CAs (`docs/internals/formats.md`, "State records").
fn tenant_record(tenant: TenantId) -> Change {
    let uid = u128::from(tenant.0).to_be_bytes();
    let value = [
        &[2, 0][..],
        &[0; 8],
        &uid,
        &[0; 17],
        &[5, 0],
        b"other",
        &[0; 4],
    ]
    .concat();
    record(b't', &tenant.0.to_be_bytes(), &value)
}

/// A state record. The kinds are `m` for a member, `d` for a removed id, `t` for a tenant, and `v`
/// for the format level.
fn record(kind: u8, id: &[u8], value: &[u8]) -> Change {
    let key = [&[kind][..], id].concat();
    Change::PutMeta(key.into(), Bytes::copy_from_slice(value))
}

fn has_member_record(changes: &[Change], id: u64) -> bool {
    let wanted = [&b"m"[..], &id.to_be_bytes()].concat();
    changes
        .iter()
        .any(|change| matches!(change, Change::PutMeta(key, _) if *key == wanted))
}

/// A snapshot taken before the first entry has the members, and so does the store at the next
/// start.
#[test]
fn the_founding_members_are_in_the_store_from_the_beginning() {
    let mut group = Group::found(&[founder(1), founder(2), founder(3)]);
    assert_eq!(group.members().voters(), [1, 2, 3]);
    let snapshot = group.snapshot();
    assert!((1..=3).all(|id| has_member_record(&snapshot, id)));
    group.restart(&[]);
    assert_eq!(group.members().voters(), [1, 2, 3]);
    assert_eq!(group.members().get(2), Some(&founder(2)));
}

/// A joining member knows no members until it receives a snapshot.
#[test]
fn a_member_that_joins_begins_without_members() {
    let mut joiner = Group::found(&[]);
    assert!(joiner.members().is_empty());
    joiner.restart(&[]);
    assert!(joiner.members().is_empty());
    assert_eq!(joiner.members().version(), None);
}

#[test]
fn invalid_member_records_stop_the_start() {
    let member = {
        let group = Group::found(&[founder(1)]);
        let found = group
            .snapshot()
            .into_iter()
            .find_map(|change| match change {
                Change::PutMeta(key, value) if key[0] == b'm' => Some(value),
                _ => None,
            });
        found.unwrap()
    };
    let check = |changes: &[Change], expected: &str| {
        let failed = match Group::with_store(changes, &[founder(1)]) {
            Ok(group) => panic!("restored {:?}", group.members()),
            Err(failed) => failed.to_string(),
        };
        assert!(failed.contains(expected), "{failed}");
    };
    let id = 1u64.to_be_bytes();
    check(&[record(b'm', &id, &[])], "is truncated");
    check(
        &[record(b'm', &id, &member[..member.len() - 1])],
        "is truncated",
    );
    check(
        &[record(b'm', &id, &[&[3], &member[1..]].concat())],
        "unknown format 3",
    );
    check(&[record(b'm', &id[1..], &member)], "no member id");
    check(&[record(b'm', &[0; 8], &member)], "member 0: id 0");
    check(
        &[record(b'd', &id, &[9]), record(b'm', &id, &member)],
        "unknown format",
    );
    check(
        &[record(b'd', &id, &[1]), record(b'm', &id, &member)],
        "as present and as removed",
    );
    check(&[record(b'd', &id, &[1])], "no voting member");
    let again = record(b'm', &2u64.to_be_bytes(), &member);
    check(
        &[record(b'm', &id, &member), again],
        "a peer URL of another",
    );
}

#[test]
fn the_level_of_the_cluster_never_falls() {
    let mut group = Group::found(&[founder(1)]);
    let mut upgrade = publish(1, 1);
    if let Command::MemberPublish { version, .. } = &mut upgrade {
        version.level = 4;
    }
    group.apply(&upgrade).unwrap();
    assert!(group.apply(&publish(1, 1)).is_err());
    // No remaining member has published the level.
    group.apply(&add(2, "http://x", false)).unwrap();
    group.apply(&Command::MemberRemove { id: 1 }).unwrap();
    group.restart(&[]);
    assert_eq!(group.members().level(), 4);
    assert!(group.apply(&publish(2, 2)).is_err());
}

/// Members of the previous release apply the same log, and go on with the same store.
#[test]
fn entries_of_level_1_are_applied_until_level_2_is_recorded() {
    let mut group = Group::found(&[founder(1)]);
    let is_recorded = |group: &mut Group| {
        let store = group.machine().tenants().store();
        !store.meta(b"v").unwrap().is_empty()
    };
    group.apply(&publish(1, 1)).unwrap();
    assert!(!is_recorded(&mut group));
    let finalization = group.members().get(1).unwrap().publish_level(2);
    group.apply(&finalization).unwrap();
    assert!(is_recorded(&mut group));
}

#[test]
fn a_store_of_a_higher_level_stops_the_start() {
    for (level, is_known) in [(newest_level(), true), (newest_level() + 1, false)] {
        let stored = [record(b'v', &[], &level.to_le_bytes())];
        let mut group = Group::found(&[founder(1)]);
        let store = group.machine().tenants().store();
        store.stage(store.staged_position(), stored.to_vec());
        let checked = holdfast_state::check_stored_level(store);
        assert_eq!(checked.is_ok(), is_known, "{checked:?}");
    }
}

#[test]
fn invalid_initial_members_stop_the_start() {
    let learner = Member {
        is_learner: true,
        ..founder(1)
    };
    let failed = Group::with_store(&[], &[learner]).map(|_| ());
    assert!(matches!(
        failed,
        Err(RestoreError::Founding(MembershipFault::NoVoter))
    ));
}

/// A member may only run on the data directory that it first published.
#[test]
fn a_wiped_member_does_not_come_back_under_its_id() {
    let mut group = Group::found(&[founder(1), founder(2)]);
    assert!(group.apply(&publish(2, 8)).is_ok());
    let as_it_was = group.members();
    assert_eq!(group.apply(&publish(2, 9)), Err(Refusal::MemberInstance));
    assert_eq!(
        group.apply(&publish(2, 8)),
        Ok(CommandResponse::Members(as_it_was))
    );
    assert!(group.apply(&Command::MemberRemove { id: 2 }).is_ok());
    assert_eq!(group.apply(&publish(2, 8)), Err(Refusal::MemberNotFound));
    assert_eq!(
        group.apply(&add(2, "http://x", false)),
        Err(Refusal::MemberNotFound)
    );
    assert!(
        group.apply(&add(3, "https://m2:2380", true)).is_ok(),
        "its URLs are free"
    );
    assert!(group.apply(&publish(3, 9)).is_ok());
    assert_eq!(group.apply(&publish(77, 1)), Err(Refusal::MemberNotFound));
}

fn alarm(member: u64, kind: AlarmKind) -> Alarm {
    Alarm { member, kind }
}

fn token_key(kid: &str, member: u64) -> Command {
    Command::PublishTokenKey {
        key: TokenKeyRecord {
            kid: kid.into(),
            public_key: [member as u8; 32],
            made_at: 1,
            member,
            retires_at: None,
        },
        retire_older_at: None,
    }
}

/// No repair can clear the alarms of a removed member, and its disk still has the private keys.
#[test]
fn removing_a_member_removes_its_alarms_and_token_keys() {
    let mut group = Group::with_store(&[tenant_record(OTHER)], &[founder(1), founder(2)]).unwrap();
    for kid in [
        token_key("one", 1),
        token_key("two", 2),
        token_key("too", 2),
    ] {
        assert!(group.apply(&kid).is_ok());
    }
    for (tenant, alarm) in [
        (TenantId::DEFAULT, alarm(1, AlarmKind::NoSpace)),
        (TenantId::DEFAULT, alarm(2, AlarmKind::NoSpace)),
        (OTHER, alarm(2, AlarmKind::Corrupt)),
    ] {
        let raised = group.apply_by(tenant, &Caller::Server, &Command::RaiseAlarm(alarm));
        assert!(raised.is_ok());
    }
    assert!(group.apply(&Command::MemberRemove { id: 2 }).is_ok());
    for restarted in [false, true] {
        if restarted {
            group.restart(&[]);
        }
        let tenants = group.machine().tenants().clone();
        let of_default = tenants.get(TenantId::DEFAULT).unwrap();
        assert_eq!(of_default.alarms.list(), [alarm(1, AlarmKind::NoSpace)]);
        assert!(of_default.alarms.has(AlarmKind::NoSpace));
        let of_other = tenants.get(OTHER).unwrap();
        assert_eq!(of_other.alarms.list(), []);
        assert!(!of_other.alarms.has(AlarmKind::Corrupt));
        let keys: Vec<_> = tenants
            .token_keys()
            .iter()
            .map(|key| key.kid.clone())
            .collect();
        assert_eq!(keys, ["one"]);
        // Member 2 has proposed these commands before it learned of its removal.
        let late = Command::RaiseAlarm(alarm(2, AlarmKind::Corrupt));
        assert_eq!(group.apply(&late), Err(Refusal::MemberNotFound));
        assert_eq!(
            group.apply(&token_key("new", 2)),
            Err(Refusal::MemberNotFound)
        );
    }
}

/// A faulty leader may propose a key of a member that never existed, which no removal would remove.
/// It may also propose so many keys that others find no room.
#[test]
fn token_keys_need_an_existing_member_and_are_limited_per_member() {
    let mut group = Group::found(&[founder(1), founder(2)]);
    assert_eq!(
        group.apply(&token_key("nobody's", 99)),
        Err(Refusal::MemberNotFound)
    );
    for number in 0..70 {
        let key = token_key(&format!("of-2-{number}"), 2);
        assert!(group.apply(&key).is_ok());
    }
    assert!(group.apply(&token_key("of-1", 1)).is_ok());
    let keys = group.machine().tenants().token_keys();
    let of = |member| keys.iter().filter(|key| key.member == member).count();
    assert_eq!((of(1), of(2)), (1, 16));
}

/// Removing the faulty member is the repair.
#[test]
fn alarms_do_not_keep_members_from_being_changed() {
    let mut group = Group::found(&[founder(1), founder(2)]);
    for kind in [AlarmKind::NoSpace, AlarmKind::Corrupt] {
        assert!(group.apply(&Command::RaiseAlarm(alarm(2, kind))).is_ok());
    }
    let put = Command::Put(Put {
        key: "k".into(),
        value: "v".into(),
        lease: 0,
        previous: false,
        keep_value: false,
        keep_lease: false,
    });
    assert_eq!(group.apply(&put), Err(Refusal::Corrupt));
    assert!(group.apply(&publish(1, 1)).is_ok());
    assert!(group.apply(&add(3, "http://c", true)).is_ok());
    assert!(group.apply(&Command::MemberPromote { id: 3 }).is_ok());
    assert!(group.apply(&Command::MemberRemove { id: 2 }).is_ok());
    assert!(group.apply(&put).is_ok(), "its alarms are gone");
}

/// Checked when the command is applied, like all permissions.
#[test]
fn only_root_of_tenant_default_changes_members() {
    let mut group = Group::with_store(&[tenant_record(OTHER)], &[founder(1), founder(2)]).unwrap();
    let user = |id| Caller::User {
        id: UserId(id),
        token: None,
    };
    let changes = [
        add(3, "http://c", true),
        Command::MemberPromote { id: 3 },
        Command::MemberUpdate {
            id: 3,
            peer_urls: vec!["http://d".into()],
        },
        Command::MemberRemove { id: 3 },
    ];
    for tenant in [TenantId::DEFAULT, OTHER] {
        let name = |name: &str| name.to_owned();
        for change in [
            AuthChange::UserAdd {
                name: name("root"),
                password: None,
            },
            AuthChange::UserAdd {
                name: name("ann"),
                password: None,
            },
            AuthChange::RoleAdd { name: name("root") },
            AuthChange::UserGrantRole {
                user: name("root"),
                role: name("root"),
            },
            AuthChange::Enable,
        ] {
            let outcome = group.apply_by(tenant, &Caller::Server, &Command::Auth(change));
            // Some clusters have the role from the beginning.
            assert!(
                outcome.is_ok()
                    || outcome == Err(Refusal::Auth(holdfast_auth::AuthError::RoleExists)),
                "{outcome:?}"
            );
        }
    }
    let id_of = |group: &mut Group, tenant, name: &str| {
        let tenant = group.machine().tenants().get(tenant).unwrap();
        let auth = tenant.auth();
        auth.user(name).unwrap().id.0
    };
    let denied = Err(Refusal::Denied(Denied::NotPermitted));
    let ann = user(id_of(&mut group, TenantId::DEFAULT, "ann"));
    let root = user(id_of(&mut group, TenantId::DEFAULT, "root"));
    let root_of_other = user(id_of(&mut group, OTHER, "root"));
    for change in &changes {
        assert_eq!(group.apply_by(TenantId::DEFAULT, &ann, change), denied);
        assert!(
            group
                .apply_by(TenantId::DEFAULT, &Caller::Anonymous, change)
                .is_err()
        );
        assert_eq!(group.apply_by(OTHER, &root_of_other, change), denied);
        assert_eq!(group.apply_by(OTHER, &Caller::Server, change), denied);
        let by_root = group.apply_by(TenantId::DEFAULT, &root, change);
        assert!(by_root.is_ok(), "{change:?}: {by_root:?}");
    }
    // Not even root may publish a member's attributes: only the server does.
    assert_eq!(
        group.apply_by(TenantId::DEFAULT, &root, &publish(1, 4)),
        denied
    );
    assert_eq!(group.members().get(1).unwrap().instance, 0);
    assert!(group.apply(&publish(1, 4)).is_ok());
}
