//! Rollbacks and fences, with a restart after each command.

use crate::node::{Node, TENANTS};
use holdfast_auth::{Caller, UserId};
use holdfast_state::{
    Alarm, AlarmKind, Command, ImportError, ImportStep, Refusal, RollbackPart, RollbackStep,
    TenantChange,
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

/// The keys have the lease `id`.
fn stage(id: u64, number: u64, keys: std::ops::Range<u32>) -> ImportStep {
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
    apply(node, commit(3, 2, 9)).unwrap();
    assert!(node.tenant(ID).serving.transfers().import.is_none());
    assert_eq!(contents(node), (3, vec![3]));
    assert_eq!(has_rows(node), [ID]);
}

#[test]
fn staged_parts_keep_to_the_limits_and_leave_nothing_behind() {
    let node = &mut Node::new();
    apply(node, stage(1, 0, 0..1_000)).unwrap();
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
