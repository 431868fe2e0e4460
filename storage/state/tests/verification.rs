//! The hashes by which members compare their tenants.

use crate::node::{Node, TENANTS};
use holdfast_auth::{AuthChange, KeyRange};
use holdfast_state::request::{DeleteRange, Put};
use holdfast_state::{Command, TenantHashes};
use holdfast_storage::{Change, TenantId};

const OTHER: TenantId = TENANTS[1];
const VERIFY: (TenantId, Command) = (TENANTS[0], Command::Verify(TENANTS[0]..=OTHER));

fn put(key: i64, value: &'static str) -> Command {
    Command::Put(Put {
        key: key.to_string().into(),
        value: value.into(),
        lease: 0,
        previous: false,
        keep_value: false,
        keep_lease: false,
    })
}

/// Runs the verification in its smallest steps. Returns the hashes and the number of steps.
fn finish(node: &mut Node) -> (TenantHashes, usize) {
    let verification = node.machine().tenants().verification().unwrap();
    (1..1_000)
        .find_map(|steps| Some((verification.step(1)?, steps)))
        .unwrap()
}

#[test]
fn hashes_depend_neither_on_later_entries_nor_on_pruning_nor_on_a_loaded_index() {
    let mut node = Node::new();
    let delete = Command::DeleteRange(DeleteRange {
        keys: KeyRange::Point("1".into()),
        previous: false,
    });
    let rest = [
        delete,
        Command::Compact { revision: 22 },
        put(2, "w"),
        Command::LeaseGrant { id: 1, ttl: 5 },
    ];
    let history = (0..20).map(|n| put(n % 4, "v")).chain(rest);
    let entry: Vec<_> = [VERIFY]
        .into_iter()
        .chain(history.map(|command| (OTHER, command)))
        .collect();
    assert!(node.apply(&entry).iter().all(Result::is_ok));
    let (expected, steps) = finish(&mut node);
    assert!(steps > 22, "each row takes a step, but there are {steps}");
    assert_eq!(expected.values().flatten().count(), 2);

    // The hashes stay the same at each stage of pruning.
    while !node.prune(OTHER, 3, true) {
        node.apply(&[VERIFY]);
        assert_eq!(finish(&mut node).0, expected);
    }
    // They are the same with an unloaded index, which stays unloaded.
    let tenant = node.tenant(OTHER);
    assert!(node.machine().unload_index(&tenant).is_some());
    node.apply(&[VERIFY]);
    assert_eq!(finish(&mut node).0, expected);
    assert!(!tenant.index.is_loaded());

    // Entries after the `Verify` command do not change them.
    node.apply(&[VERIFY]);
    let later = [
        put(0, "later"),
        Command::LeaseRevoke { id: 1 },
        Command::Compact { revision: 24 },
    ];
    node.apply(&later.map(|command| (OTHER, command)));
    assert!(node.prune(OTHER, 100, true));
    node.machine().tenants().store().persist().unwrap();
    assert_eq!(finish(&mut node).0, expected);
}

#[test]
fn users_roles_and_leases_count_and_an_invalid_record_fails_only_its_tenant() {
    let mut node = Node::new();
    node.apply(&[VERIFY]);
    let mut before = finish(&mut node).0;
    for command in [
        Command::Auth(AuthChange::UserAdd {
            name: "u".into(),
            password: None,
        }),
        Command::Auth(AuthChange::RoleAdd { name: "r".into() }),
        Command::LeaseGrant { id: 1, ttl: 5 },
    ] {
        node.apply(&[(OTHER, command), VERIFY]);
        let after = finish(&mut node).0;
        assert_eq!(TENANTS.map(|id| before[&id] == after[&id]), [true, false]);
        before = after;
    }
    // Damage the record of the lease.
    let key = [&b"l"[..], &OTHER.0.to_be_bytes(), &1_i64.to_be_bytes()].concat();
    let store = node.machine().tenants().store().clone();
    store.stage(
        store.staged_position(),
        vec![Change::PutMeta(key.into(), "?".into())],
    );
    node.apply(&[VERIFY]);
    let after = finish(&mut node).0;
    assert_eq!(TENANTS.map(|id| after[&id].is_ok()), [true, false]);
}
