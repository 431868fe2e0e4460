//! The limit of the total length of a tenant's keys.

use crate::node::{Node, TENANTS};
use crate::rollback::stage;
use crate::tenants::put;
use holdfast_auth::KeyRange;
use holdfast_state::request::DeleteRange;
use holdfast_state::{Command, ImportStep, Refusal, RollbackStep};
use holdfast_storage::{Revision, TenantId};

const ID: TenantId = TENANTS[1];
const FULL: Result<(), Refusal> = Err(Refusal::NoSpace);

/// Admits and applies a command.
fn write(node: &mut Node, limit: u64, command: Command) -> Result<(), Refusal> {
    let _reserved = node.tenant(ID).reserve_key_bytes(&command, limit)?;
    node.apply(&[(ID, command)]).remove(0).unwrap();
    Ok(())
}

#[test]
fn keys_count_from_their_admission_until_they_are_pruned() {
    let node = &mut Node::new();
    // A command in flight has reserved one of the five bytes.
    let in_flight = node.tenant(ID).reserve_key_bytes(&put("a", 0), 5).unwrap();
    assert_eq!(write(node, 5, put("12345", 0)), FULL);
    drop(in_flight);
    write(node, 5, put("12345", 0)).unwrap();
    let delete = Command::DeleteRange(DeleteRange {
        keys: KeyRange::All,
        previous: false,
    });
    // A key that the index has can be written and deleted even above the limit.
    for command in [put("12345", 0), delete.clone(), put("12345", 0), delete] {
        write(node, 1, command).unwrap();
    }
    // The deleted key still counts, also after a restart.
    node.machine().tenants().store().persist().unwrap();
    node.restart();
    assert_eq!(write(node, 5, put("a", 0)), FULL);
    write(node, 6, put("a", 0)).unwrap();
    // Compaction and pruning free its bytes.
    let revision = node.tenant(ID).revision();
    write(node, 5, Command::Compact { revision }).unwrap();
    assert!(node.prune(ID, 100, true));
    write(node, 5, put("bcde", 0)).unwrap();
}

/// Deletes all keys in one revision, and compacts at that revision.
fn delete_all_and_compact(node: &mut Node) {
    let delete = Command::DeleteRange(DeleteRange {
        keys: KeyRange::All,
        previous: false,
    });
    write(node, 0, delete).unwrap();
    let revision = node.tenant(ID).revision();
    write(node, 0, Command::Compact { revision }).unwrap();
    assert!(node.prune(ID, 100, true));
}

#[test]
fn keys_that_were_deleted_in_the_compacted_revision_count_only_if_they_are_written_again() {
    let node = &mut Node::new();
    write(node, 5, put("12345", 0)).unwrap();
    delete_all_and_compact(node);
    assert_eq!(node.tenant(ID).total_key_bytes(), 0);
    node.machine().tenants().store().persist().unwrap();
    node.restart();
    write(node, 5, put("a", 0)).unwrap();
    assert_eq!(write(node, 5, put("12345", 0)), FULL);
    write(node, 6, put("12345", 0)).unwrap();
    assert_eq!(node.tenant(ID).total_key_bytes(), 6);
    // The limit may have been lowered far below what the tenant had.
    delete_all_and_compact(node);
    write(node, 1, put("b", 0)).unwrap();
    assert_eq!(write(node, 1, put("c", 0)), FULL);
}

#[test]
fn a_rollback_may_stage_the_limit_or_what_the_tenant_has() {
    let node = &mut Node::new();
    write(node, 6, put("123456", 0)).unwrap();
    // Each staged key has one byte. With the limit 1, the tenant's present 6 bytes are allowed.
    for (id, limit, bytes) in [(1, 8, 8), (2, 1, 6)] {
        let mut stage = |part, keys| write(node, limit, Command::Import(stage(id, part, keys)));
        stage(0, 0..3).unwrap();
        stage(1, 3..bytes).unwrap();
        // A repeated part is not counted again.
        stage(1, 3..bytes).unwrap();
        assert_eq!(stage(2, 9..10), FULL);
    }
}

#[test]
fn an_import_counts_each_key_once() {
    let ImportStep::Rollback(RollbackStep::Stage(part)) = stage(1, 0, 0..5) else {
        unreachable!()
    };
    let import = Command::Import(ImportStep::Rows {
        after: Revision::first(0),
        rows: [part.rows.clone(), part.rows].concat(),
        through: 9,
        held_max: 0,
    });
    let node = Node::new();
    let admit = |limit| node.tenant(ID).reserve_key_bytes(&import, limit).map(drop);
    assert_eq!([4, 5].map(admit), [FULL, Ok(())]);
}
