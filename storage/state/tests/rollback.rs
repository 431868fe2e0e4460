//! Rollbacks and fences, with a restart after each command. A rollback *stages* the new contents in
//! parts, and its *commit* makes them replace the old ones. A *fence* stops the writes of a tenant
//! that migrates.

use crate::node::{Node, TENANTS};
use holdfast_auth::{AuthChange, AuthState, Caller, Revocation, RevocationTarget, UserId};
use holdfast_state::{
    Alarm, AlarmKind, Command, CommandResponse, ImportError, ImportStep, Refusal, RollbackPart,
    RollbackStep, TenantChange, TenantError,
};
use holdfast_storage::lease::{LeaseRecord, Millis};
use holdfast_storage::{Revision, Row, TenantId};

const ID: TenantId = TENANTS[1];

fn apply(node: &mut Node, step: ImportStep) -> Result<(), Refusal> {
    let outcome = node.apply(&[(ID, Command::Import(step))]).remove(0);
    node.machine().tenants().store().persist().unwrap();
    node.restart();
    outcome.map(drop)
}

/// Stages part `number` of the rollback `id`. Its keys have a lease with the same id, which takes
/// at most five keys.
pub(crate) fn stage(id: u64, number: u64, keys: std::ops::Range<u32>) -> ImportStep {
    let row = |key: u32| Row {
        revision: Revision::first(0),
        key: key.to_string().into(),
        value: "v".into(),
        create_revision: 0,
        version: 0,
        lease: id as i64,
        tombstone: false,
        writer: 0,
    };
    ImportStep::Rollback(RollbackStep::Stage(RollbackPart {
        id,
        number,
        leases: vec![(id as i64, LeaseRecord::nearest(9, 0))],
        rows: keys.map(row).collect(),
        bytes_max: 100_000,
        lease_keys_max: 5,
    }))
}

fn commit(id: u64, parts: u64, leases_max: u64) -> ImportStep {
    ImportStep::Rollback(RollbackStep::Commit {
        id,
        parts,
        leases_max,
    })
}

/// Continues a committed rollback to its end, as the leader does. Reads must fail until then.
fn complete(node: &mut Node) {
    while node.tenant(ID).serving.transfers().rollback.is_running() {
        let tenant = node.tenant(ID);
        assert_eq!(
            node.machine().tenants().snapshot(&tenant).err(),
            Some(ImportError::RollingBack.into())
        );
        apply(
            node,
            ImportStep::Rollback(RollbackStep::Continue(tenant.revision())),
        )
        .unwrap();
    }
}

/// The ids under which the store has rows. Staged parts have an id of their own.
fn has_rows(node: &mut Node) -> Vec<TenantId> {
    node.machine().tenants().store().tenants().unwrap()
}

#[test]
fn readers_see_the_old_or_the_new_contents() {
    let node = &mut Node::new();
    let contents = |node: &Node| (node.tenant(ID).keys(), node.tenant(ID).leases.ids());
    apply(node, stage(1, 0, 0..1_100)).unwrap();
    apply(node, commit(1, 1, 9)).unwrap();
    complete(node);
    assert_eq!(node.tenant(ID).leases.key_count(1), 5);
    // Rollback 3 replaces the staged rollback 2, and repeats a part. Readers still see the old
    // contents.
    for step in [
        stage(2, 0, 0..9),
        stage(3, 0, 0..2),
        stage(3, 1, 2..3),
        stage(3, 1, 2..3),
    ] {
        apply(node, step).unwrap();
    }
    assert_eq!(contents(node), (1_100, vec![1]));
    assert!(node.tenant(ID).serving.transfers().import.is_none());
    apply(node, commit(3, 2, 9)).unwrap();
    for step in [ImportStep::Follow { compacted: 0 }, stage(4, 0, 0..1)] {
        assert_eq!(apply(node, step), Err(ImportError::RollingBack.into()));
    }
    complete(node);
    // A repeated commit does not start the rollback again.
    apply(node, commit(3, 2, 9)).unwrap();
    assert!(node.tenant(ID).serving.transfers().import.is_none());
    assert_eq!(contents(node), (3, vec![3]));
    assert_eq!(has_rows(node), [ID]);
}

#[test]
fn staged_parts_keep_to_the_limits_and_leave_nothing_behind() {
    let node = &mut Node::new();
    apply(node, stage(1, 0, 0..1_000)).unwrap();
    // Refused: too many bytes, a skipped part, a wrong number of parts, a wrong id, too many
    // leases.
    for (step, refusal) in [
        (stage(1, 1, 0..1_000), Refusal::NoSpace),
        (stage(1, 2, 0..1), ImportError::NotStaged.into()),
        (commit(1, 2, 9), ImportError::NotStaged.into()),
        (commit(2, 1, 9), ImportError::NotStaged.into()),
        (commit(1, 1, 0), Refusal::TooManyLeases),
    ] {
        assert_eq!(node.apply(&[(ID, Command::Import(step))]), [Err(refusal)]);
    }
    apply(node, ImportStep::Rollback(RollbackStep::Discard(1))).unwrap();
    assert_eq!(has_rows(node), []);
    // Removing the tenant also removes its staged parts.
    apply(node, stage(2, 0, 0..1)).unwrap();
    let delete = TenantChange::Delete {
        name: "other".to_owned(),
        purged_at: 1,
    };
    let changes = [delete, TenantChange::Purge { id: ID, now: 2 }];
    node.apply(&changes.map(|change| (TenantId::DEFAULT, Command::Tenant(change))));
    node.restart();
    let found = node.machine().tenants().find_purged().unwrap().unwrap();
    node.machine().drop_purged(found);
    assert_eq!(has_rows(node), []);
}

#[test]
fn a_fence_stops_leases_and_rollbacks_until_its_own_target_lifts_it() {
    let node = &mut Node::new();
    let fence = |target: &str, lifts| ImportStep::Fence {
        target: target.to_owned(),
        lifts,
    };
    let expires = |node: &mut Node| {
        node.machine().promote_leases(Millis(0), Millis(0));
        !node.tenant(ID).due_lease_owners(Millis(99_000)).is_empty()
    };
    node.apply(&[(ID, Command::LeaseGrant { id: 1, ttl: 9 })]);
    apply(node, stage(1, 0, 0..1)).unwrap();
    apply(node, fence("a", false)).unwrap();
    for lifts in [false, true] {
        assert_eq!(
            apply(node, fence("b", lifts)),
            Err(ImportError::OtherTarget.into())
        );
    }
    assert_eq!(
        apply(node, commit(1, 1, 9)),
        Err(ImportError::Fenced.into())
    );
    assert!(!expires(node));
    apply(node, fence("a", true)).unwrap();
    assert!(expires(node));
}

#[test]
fn alarms_do_not_stop_a_committed_rollback() {
    let node = &mut Node::new();
    apply(node, stage(1, 0, 0..3)).unwrap();
    apply(node, commit(1, 1, 9)).unwrap();
    for kind in [AlarmKind::Corrupt, AlarmKind::NoSpace] {
        node.apply(&[(ID, Command::RaiseAlarm(Alarm { member: 1, kind }))]);
        assert!(node.tenant(ID).alarms.has(kind));
    }
    complete(node);
    assert_eq!(node.tenant(ID).keys(), 3);
}

#[test]
fn restored_keys_use_the_quota_of_their_writer() {
    let (node, mut step) = (&mut Node::new(), stage(1, 0, 0..2));
    let ImportStep::Rollback(RollbackStep::Stage(part)) = &mut step else {
        unreachable!()
    };
    part.rows[0].writer = 5;
    let bytes = crate::node::row_bytes(&part.rows[0]);
    apply(node, step).unwrap();
    apply(node, commit(1, 1, 9)).unwrap();
    complete(node);
    let writer = Caller::User {
        id: UserId(5),
        token: None,
    };
    assert_eq!(node.tenant(ID).stored_bytes_of(&writer), bytes);
}

fn add_user(name: &str) -> AuthChange {
    AuthChange::UserAdd {
        name: name.to_owned(),
        password: None,
    }
}

fn encoded_users(names: &[&str]) -> bytes::Bytes {
    let mut auth = AuthState::new();
    for name in names {
        auth.apply(&add_user(name)).unwrap();
    }
    auth.encode()
}

fn user_ids(node: &Node, tenant: TenantId) -> Vec<String> {
    let auth = node.tenant(tenant).auth().clone();
    auth.users()
        .map(|user| format!("{} {}", user.name, user.id.0))
        .collect()
}

fn stage_access(number: u64, piece: &[u8]) -> ImportStep {
    ImportStep::Rollback(RollbackStep::StageAccess {
        id: 1,
        number,
        bytes_max: 0,
        piece: piece.to_vec().into(),
    })
}

fn commit_with_access(parts: u64, end: u64, auth_revision: u64) -> ImportStep {
    ImportStep::Rollback(RollbackStep::CommitWithAccess {
        id: 1,
        parts,
        leases_max: 9,
        end,
        auth_revision,
    })
}

#[test]
fn a_commit_replaces_the_users_and_closes_the_tenant_or_changes_nothing() {
    let node = &mut Node::new();
    node.apply(&["root", "both", "later"].map(|name| (ID, Command::Auth(add_user(name)))));
    let backup = encoded_users(&["earlier", "both", "root"]);
    let refuses = |node: &mut Node, step, error: ImportError| {
        assert_eq!(apply(node, step), Err(error.into()));
        assert_eq!(user_ids(node, ID), ["both 3", "later 4", "root 2"]);
        assert!(node.tenant(ID).serving.transfers().import.is_none());
    };
    apply(node, stage(1, 0, 0..3)).unwrap();
    // Refused: no users are staged, and then only their first bytes.
    refuses(node, commit_with_access(1, 1, 4), ImportError::NotStaged);
    apply(node, stage_access(1, &backup[..10])).unwrap();
    let truncated = ImportError::InvalidAccess("auth record is truncated".to_owned());
    refuses(node, commit_with_access(2, 2, 4), truncated);
    for _ in 0..2 {
        apply(node, stage_access(2, &backup[10..])).unwrap();
    }
    // Refused: the proposer has checked other parts, or has seen an older auth revision.
    refuses(node, commit_with_access(3, 2, 4), ImportError::NotStaged);
    refuses(
        node,
        commit_with_access(3, 3, 3),
        ImportError::AccessChanged,
    );
    // The commit succeeds, and can be repeated. Only root keeps its id.
    for _ in 0..2 {
        apply(node, commit_with_access(3, 3, 4)).unwrap();
        assert_eq!(user_ids(node, ID), ["both 5", "earlier 6", "root 2"]);
        assert!(node.tenant(ID).serving.transfers().rollback.is_running());
    }
    complete(node);
    assert_eq!(node.tenant(ID).keys(), 3);
    assert_eq!(has_rows(node), [ID]);
}

#[test]
fn a_commit_finds_the_users_that_its_own_entry_has_staged() {
    let node = &mut Node::new();
    let steps = [
        stage(1, 0, 0..1),
        stage_access(1, &encoded_users(&["ops"])),
        commit_with_access(2, 2, 1),
    ];
    let mut entry = Vec::from(steps.map(|step| (TenantId::DEFAULT, Command::Import(step))));
    // With this command, none of the entry is queued.
    entry.push((TenantId::DEFAULT, Command::EnableLeaseOwnership));
    assert!(node.apply(&entry).iter().all(Result::is_ok));
    assert_eq!(user_ids(node, TenantId::DEFAULT), ["ops 2"]);
}

#[test]
fn a_reset_tenant_keeps_its_record_and_is_closed_until_a_rollback() {
    let node = &mut Node::new();
    let revoked = |serial: u32| Revocation {
        target: RevocationTarget::Certificate {
            serial: serial.to_string().into(),
            issuer: None,
        },
        revoked_at: 1,
        revoked_by: "root".into(),
    };
    let reset = |node: &mut Node, id| {
        let change = TenantChange::Reset {
            id,
            last_revision: 1 << 50,
            revocations: (1..=1_500).map(revoked).collect(),
        };
        node.apply(&[(TenantId::DEFAULT, Command::Tenant(change))])
            .remove(0)
    };
    let before = node.machine().tenants().registry().get(ID).cloned();
    let Ok(CommandResponse::Tenant(id, record)) = reset(node, ID) else {
        panic!("the reset is refused")
    };
    assert_eq!(Some(record), before);
    assert_eq!(reset(node, ID), Err(TenantError::NotFound.into()));
    assert_eq!(
        reset(node, TenantId::DEFAULT),
        Err(TenantError::Default.into())
    );
    let user = node.tenant(id).auth().user("root").unwrap().clone();
    let root = Caller::User {
        id: user.id,
        token: None,
    };
    let closed = Some(Refusal::from(ImportError::AwaitingRollback));
    for (step, refusal) in [
        (ImportStep::Follow { compacted: 0 }, &closed),
        (ImportStep::Finish { lease_keys_max: 9 }, &closed),
        (stage(1, 0, 0..9), &None),
        (ImportStep::Rollback(RollbackStep::Discard(1)), &None),
        (stage(2, 0, 0..3), &None),
        (commit(2, 1, 9), &None),
    ] {
        let tenant = node.tenant(id);
        assert_eq!(node.machine().tenants().snapshot(&tenant).err(), closed);
        assert_eq!(tenant.auth().revocations().len(), 1_500);
        assert!(tenant.revision() > 1 << 50 && tenant.compacted() == tenant.revision());
        drop(tenant);
        let mut outcomes = node.apply_by(&[(id, root.clone(), Command::Import(step))]);
        assert_eq!(outcomes.remove(0).err(), *refusal);
        node.machine().tenants().store().persist().unwrap();
        node.restart();
    }
    while node.tenant(id).serving.transfers().rollback.is_running() {
        let step = RollbackStep::Continue(node.tenant(id).revision());
        node.apply(&[(id, Command::Import(ImportStep::Rollback(step)))])
            .remove(0)
            .unwrap();
    }
    assert!(node.tenant(id).serving.transfers().import.is_none());
    assert_eq!(node.tenant(id).keys(), 3);
}
