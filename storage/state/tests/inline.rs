//! Only plainly short commands are applied on the thread that drives Raft.

use crate::backlogs::dispatch;
use crate::group::{Group, founder};
use crate::tenants::put;
use holdfast_auth::{Caller, KeyRange};
use holdfast_state::Command;
use holdfast_state::request::{
    Compare, DeleteRange, Op, Operand, Order, Range, Relation, RevisionFilter, SortTarget, Txn,
};
use holdfast_storage::TenantId;
use holdfast_storage::lease::Millis;

fn write(key: usize) -> Op {
    let Command::Put(put) = put(&format!("{key:04}"), 0) else {
        unreachable!()
    };
    Op::Put(put)
}

fn one_key() -> KeyRange {
    KeyRange::Point("0000".into())
}

fn ten_keys() -> KeyRange {
    KeyRange::From("4990".into())
}

fn first_of(keys: KeyRange, order: Order, revision: i64) -> Op {
    Op::Range(Range {
        keys,
        limit: 1,
        revision,
        order,
        keys_only: false,
        count_only: false,
        filter: RevisionFilter::default(),
    })
}

fn read(keys: KeyRange) -> Op {
    first_of(keys, Order::Natural, 0)
}

fn sorted_by(target: SortTarget) -> Op {
    first_of(
        ten_keys(),
        Order::Sorted {
            target,
            descending: false,
        },
        0,
    )
}

/// Runs one transaction for each case (name, success branch, failure branch) in a tenant with 5,000
/// keys. Checks whether it is applied at once (`is_inline`) or queued.
fn check(is_inline: bool, cases: Vec<(&str, Vec<Op>, Vec<Op>)>) {
    let mut group = Group::found(&[founder(1)]);
    let fill = Txn {
        success: (0..5_000).map(write).collect(),
        ..Txn::default()
    };
    group.apply(&Command::Txn(fill)).unwrap();
    for (name, success, failure) in cases {
        let compares = vec![Compare {
            keys: one_key(),
            relation: Relation::NotEqual,
            operand: Operand::Mod(1),
        }];
        let txn = Command::Txn(Txn {
            compares,
            success,
            failure,
        });
        let results = dispatch(group.machine(), TenantId::DEFAULT, &Caller::Server, &[txn]);
        assert_eq!(results[0].applied().is_some(), is_inline, "{name}");
        group.machine().backlogs().run_all(Millis(0)).unwrap();
    }
}

#[test]
fn the_transactions_of_kubernetes_and_of_locks_are_applied_at_once() {
    let delete = Op::DeleteRange(DeleteRange {
        keys: one_key(),
        previous: true,
    });
    let (get, holder) = (|| read(one_key()), || sorted_by(SortTarget::Create));
    let cases = vec![
        ("update", vec![write(0)], vec![get()]),
        ("delete", vec![delete], vec![get()]),
        ("lock", vec![write(0), holder()], vec![get(), holder()]),
        ("bulk load", (0..128).map(write).collect(), vec![]),
    ];
    check(true, cases);
}

#[test]
fn a_put_with_many_or_wide_reads_is_queued_whatever_their_limits() {
    let cases = [
        ("many wide spans", vec![read(KeyRange::All); 7_840]),
        ("many single keys", vec![read(one_key()); 7_840]),
        ("several narrow spans", vec![read(ten_keys()); 8]),
        ("one wide span", vec![read(KeyRange::All)]),
        ("the past", vec![first_of(ten_keys(), Order::Natural, 2)]),
        ("values", vec![sorted_by(SortTarget::Value)]),
    ];
    let nested = cases.map(|(name, success)| {
        let reads = Op::Txn(Txn {
            success,
            ..Txn::default()
        });
        (name, vec![write(0), reads], vec![])
    });
    check(false, nested.into());
}
