//! Single cases of the state machine.

use crate::node::{NOW, Node, TENANTS, position};
use bytes::Bytes;
use holdfast_auth::{AuthChange, Caller, KeyRange};
use holdfast_state::request::{
    DeleteRange, Op, Order, Put, Range, RevisionFilter, SortTarget, Txn,
};
use holdfast_state::{APPLIED_ROWS_MAX, Command, CommandResponse, Refusal};
use holdfast_storage::lease::Millis;
use holdfast_storage::{Change, Revision, TenantId};

/// etcd accepts any id but 0.
const LEASES: [i64; 6] = [1, 2, 3, -4, i64::MIN, i64::MAX];

/// A tenant must not notice another one: the same commands get the same responses with and without
/// a second tenant.
#[test]
fn tenants_do_not_influence_each_other() {
    let put = |key: String, value: &str| {
        Command::Put(Put {
            key: key.into(),
            value: Bytes::copy_from_slice(value.as_bytes()),
            lease: 0,
            previous: true,
            keep_value: false,
            keep_lease: false,
        })
    };
    let mut alone = Node::new();
    let mut shared = Node::new();
    for n in 0..30 {
        let mine = (TENANTS[0], put(format!("k{}", n % 4), "mine"));
        let other = [
            (TENANTS[1], put(format!("k{}", n % 3), "other")),
            (TENANTS[1], Command::Compact { revision: n }),
            (TENANTS[1], Command::LeaseGrant { id: n, ttl: 5 }),
        ];
        let responses = alone.apply(std::slice::from_ref(&mine));
        let mut entry = other.to_vec();
        entry.insert(n as usize % 4, mine);
        let shared_answers = shared.apply(&entry);
        assert_eq!(responses[0], shared_answers[n as usize % 4]);
    }
    let hash = |node: &Node| {
        let tenants = node.machine.as_ref().unwrap().tenants();
        tenants.hash_kv(&node.tenant(TENANTS[0]), 0).unwrap()
    };
    assert_eq!(hash(&alone), hash(&shared));
    assert_eq!(shared.tenant(TENANTS[0]).compacted(), -1);
    assert_eq!(shared.tenant(TENANTS[0]).leases.count(), 0);
}

fn plain_put(key: &'static str, lease: i64) -> Command {
    Command::Put(Put {
        key: key.into(),
        value: "v".into(),
        lease,
        previous: false,
        keep_value: false,
        keep_lease: false,
    })
}

/// etcd accepts any id but 0 (docs/internals/etcd-behaviour.md §3.8), and negative ones must be
/// restored from the store, too.
#[test]
fn leases_of_any_id_survive_a_restart_with_their_keys_and_checkpoints() {
    let mut node = Node::new();
    for (at, id) in LEASES.into_iter().enumerate() {
        let key = ["a", "b", "c", "d", "e", "f"][at];
        let outcomes = node.apply(&[
            (TenantId::DEFAULT, Command::LeaseGrant { id, ttl: 1000 }),
            (TenantId::DEFAULT, plain_put(key, id)),
            (
                TenantId::DEFAULT,
                Command::LeaseCheckpoint(vec![(id, 10 + at as i64)]),
            ),
        ]);
        assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    }
    node.machine().tenants().store().persist().unwrap();
    let applied = node.log.len();
    node.restart();
    assert_eq!(
        node.machine().position(),
        position(applied - 1),
        "nothing was replayed"
    );
    let tenant = node.tenant(TenantId::DEFAULT);
    for (at, id) in LEASES.into_iter().enumerate() {
        let (time, keys) = tenant.leases.time_to_live(id, true, NOW).unwrap();
        assert_eq!(
            (time.granted_secs, time.remaining_secs()),
            (1000, 10 + at as i64)
        );
        assert_eq!(keys, [vec![b'a' + at as u8]]);
    }
}

/// Commands that the server would refuse must not lead to a state that cannot be read back.
#[test]
fn hostile_commands_leave_a_state_that_restores() {
    let mut node = Node::new();
    let extremes = [i64::MIN, i64::MIN + 1, -1, 0, 1, i64::MAX - 1, i64::MAX];
    let mut entry = Vec::new();
    for n in extremes {
        entry.push((TenantId::DEFAULT, Command::Compact { revision: n }));
        for ttl in extremes {
            entry.push((TenantId::DEFAULT, Command::LeaseGrant { id: n, ttl }));
            entry.push((TenantId::DEFAULT, Command::LeaseCheckpoint(vec![(n, ttl)])));
            entry.push((TenantId::DEFAULT, Command::LeaseRevoke { id: n }));
        }
        entry.push((TenantId::DEFAULT, Command::LeaseGrant { id: n, ttl: n }));
        entry.push((TenantId::DEFAULT, plain_put("k", n)));
        entry.push((TenantId::DEFAULT, plain_put("", 0)));
        entry.push((
            TenantId::DEFAULT,
            Command::DeleteRange(DeleteRange {
                keys: KeyRange::Point(Bytes::new()),
                previous: true,
            }),
        ));
        let range = Range {
            keys: KeyRange::All,
            limit: n as u64,
            revision: n,
            order: Order::Natural,
            keys_only: false,
            count_only: false,
            filter: RevisionFilter {
                min_mod: n,
                max_mod: n,
                min_create: n,
                max_create: n,
            },
        };
        entry.push((
            TenantId::DEFAULT,
            Command::Txn(Txn {
                success: vec![
                    Op::Range(range),
                    Op::Put(Put {
                        key: Bytes::new(),
                        value: "v".into(),
                        lease: 0,
                        previous: true,
                        keep_value: false,
                        keep_lease: false,
                    }),
                ],
                ..Txn::default()
            }),
        ));
    }
    let outcomes = node.apply(&entry);
    for ((_, command), outcome) in entry.iter().zip(&outcomes) {
        match (command, outcome) {
            (Command::LeaseGrant { id: 0, .. }, outcome) => assert!(outcome.is_err()),
            (Command::Put(put), outcome) if put.key.is_empty() => {
                assert_eq!(*outcome, Err(Refusal::EmptyKey));
            }
            (Command::LeaseGrant { .. }, Ok(CommandResponse::LeaseGranted { ttl, .. })) => {
                assert!(
                    (1..=9_000_000_000).contains(ttl),
                    "the answer names the granted time"
                );
            }
            _ => {}
        }
    }
    let before = node.tenant(TenantId::DEFAULT);
    let (revision, leases) = (before.revision(), before.leases.count());
    assert_eq!(leases, extremes.len() - 1);
    for owner in before.due_lease_owners(Millis(u64::MAX)) {
        before.take_due_leases(owner, Millis(u64::MAX), usize::MAX);
    }
    node.machine()
        .promote_leases(Millis(u64::MAX), Millis(u64::MAX));
    drop(before);
    node.machine().tenants().store().persist().unwrap();
    node.restart();
    let after = node.tenant(TenantId::DEFAULT);
    assert_eq!((after.revision(), after.leases.count()), (revision, leases));
}

/// A row cannot be read while an entry is applied. Other members can read it, and would get another
/// state. The steps before it are already done.
#[test]
fn an_unreadable_row_stops_its_tenant_instead_of_half_a_transaction() {
    let mut node = Node::new();
    node.apply(&[(TenantId::DEFAULT, plain_put("a", 0))]);
    let store = node.machine().tenants().store().clone();
    let lost = Change::DropRow(TenantId::DEFAULT, Revision::first(2));
    store.stage(position(0), vec![lost]);
    let with_previous = |key: &'static str| {
        Op::Put(Put {
            key: key.into(),
            value: "w".into(),
            lease: 0,
            previous: true,
            keep_value: false,
            keep_lease: false,
        })
    };
    let txn = Txn {
        success: vec![with_previous("b"), with_previous("a")],
        ..Txn::default()
    };
    let mut entry = Vec::new();
    Command::Txn(txn).encode(TenantId::DEFAULT, &Caller::Server, &mut entry);
    node.machine().defer_rows_after(APPLIED_ROWS_MAX);
    let mut outcomes = Vec::new();
    node.machine()
        .apply(position(1), entry.into(), NOW, &mut outcomes)
        .unwrap();
    assert!(
        outcomes.is_empty(),
        "a transaction was answered that is half done"
    );
    assert!(node.tenant(TenantId::DEFAULT).quarantine.is_active());
}

/// Keys alone come from the index and without their lease, except if the order depends on the value
/// (observed on etcd 3.7.1, also for a single key).
#[test]
fn a_key_that_is_sorted_by_value_keeps_its_lease() {
    let mut node = Node::new();
    node.apply(&[
        (TenantId::DEFAULT, Command::LeaseGrant { id: 9, ttl: 100 }),
        (TenantId::DEFAULT, plain_put("x", 9)),
    ]);
    let tenants = node.machine().tenants().clone();
    let lease = |keys: KeyRange, order| {
        let range = Range {
            keys,
            limit: 0,
            revision: 0,
            order,
            keys_only: true,
            count_only: false,
            filter: RevisionFilter::default(),
        };
        let response = tenants
            .range(&node.tenant(TenantId::DEFAULT), &range)
            .unwrap();
        assert!(response.rows[0].value.is_empty());
        response.rows[0].lease
    };
    for keys in [KeyRange::Point("x".into()), KeyRange::All] {
        assert_eq!(lease(keys.clone(), Order::Natural), 0);
        assert_eq!(
            lease(keys.clone(), Order::SortedPrefix(SortTarget::Value)),
            9
        );
        let sorted = Order::Sorted {
            target: SortTarget::Value,
            descending: false,
        };
        assert_eq!(lease(keys, sorted), 9);
    }
}

/// Puts or deletes many keys below `many/`.
fn change_many(node: &mut Node, command: impl Fn(Bytes) -> Command) {
    const KEYS: usize = 30_000;
    let keys = (0..KEYS).map(|number| Bytes::from(format!("many/{number:06}")));
    let commands: Vec<_> = keys.map(|key| (TenantId::DEFAULT, command(key))).collect();
    assert!(node.apply(&commands).iter().all(Result::is_ok));
}

fn put_of(key: Bytes) -> Command {
    Command::Put(Put {
        key,
        value: "v".into(),
        lease: 0,
        previous: false,
        keep_value: false,
        keep_lease: false,
    })
}

/// A transaction that writes and reads the keys below `many/` repeatedly.
fn many_reads(times: usize, range: &Range) -> Txn {
    let mut success = vec![Op::Range(range.clone()); times];
    success.push(Op::Put(Put {
        key: "mine".into(),
        value: "v".into(),
        lease: 0,
        previous: false,
        keep_value: false,
        keep_lease: false,
    }));
    Txn {
        compares: Vec::new(),
        success,
        failure: Vec::new(),
    }
}

/// The index counts the keys of an old revision one by one, also those that were deleted since.
#[test]
fn a_transaction_that_writes_may_not_count_many_old_keys_many_times() {
    let mut node = Node::new();
    change_many(&mut node, put_of);
    let tenant = node.tenant(TenantId::DEFAULT);
    let old = Range {
        keys: KeyRange::Span {
            start: "many/".into(),
            end: "many0".into(),
        },
        limit: 1,
        revision: tenant.revision(),
        order: Order::Natural,
        keys_only: false,
        count_only: false,
        filter: RevisionFilter::default(),
    };
    let present = Range {
        revision: 0,
        ..old.clone()
    };
    let counted = Range {
        limit: 0,
        count_only: true,
        ..old.clone()
    };
    change_many(&mut node, put_of);
    for is_deleted in [false, true] {
        if is_deleted {
            let delete = |key| {
                Command::DeleteRange(DeleteRange {
                    keys: KeyRange::Point(key),
                    previous: false,
                })
            };
            change_many(&mut node, delete);
        }
        let check = |txn: &Txn| tenant.check_apply_limits(&Command::Txn(txn.clone()), None);
        let few = many_reads(2, &old);
        assert_eq!(check(&few), Ok(()), "{is_deleted}");
        assert_eq!(check(&many_reads(60, &present)), Ok(()));
        let many = many_reads(60, &old);
        for txn in [&many, &many_reads(60, &counted)] {
            assert!(
                matches!(check(txn), Err(Refusal::TooManyReads { .. })),
                "{is_deleted}"
            );
        }
        // Members prune deleted keys at their own pace, so applying counts only the keys that
        // exist.
        let outcomes = node.apply(&[(TenantId::DEFAULT, Command::Txn(many))]);
        assert_eq!(outcomes[0].is_ok(), is_deleted);
    }
}

#[test]
fn the_ranges_of_a_transaction_count_the_keys_that_it_puts() {
    let mut node = Node::new();
    let tenant = node.tenant(TenantId::DEFAULT);
    let puts_and_reads = |times: usize, start: &'static str, end: &'static str| {
        let range = Range {
            keys: KeyRange::Span {
                start: start.into(),
                end: end.into(),
            },
            limit: 0,
            revision: 0,
            order: Order::Natural,
            keys_only: false,
            count_only: false,
            filter: RevisionFilter::default(),
        };
        let puts = (1_000..3_000).filter_map(|n| match put_of(format!("k{n}").into()) {
            Command::Put(put) => Some(Op::Put(put)),
            _ => None,
        });
        let puts = Txn {
            success: puts.collect(),
            ..Txn::default()
        };
        let mut txn = many_reads(times, &range);
        txn.success.insert(0, Op::Txn(puts));
        txn
    };
    let check = |txn| tenant.check_apply_limits(&Command::Txn(txn), None);
    // The range has 1,000 of the new keys, and the limit is about 1,048,576 visits. The next two
    // ranges have none of them.
    assert_eq!(check(puts_and_reads(1_040, "k2", "l")), Ok(()));
    assert_eq!(check(puts_and_reads(600, "a", "k")), Ok(()));
    assert_eq!(check(puts_and_reads(600, "k2", "k1")), Ok(()));
    let refusal = check(puts_and_reads(1_050, "k2", "l")).unwrap_err();
    assert!(matches!(refusal, Refusal::TooManyReads { .. }));

    // A faulty member may admit it.
    let mut entry = Vec::new();
    let txn = Command::Txn(puts_and_reads(600, "k", "l"));
    txn.encode(TenantId::DEFAULT, &Caller::Server, &mut entry);
    let mut outcomes = Vec::new();
    let machine = node.machine();
    machine.defer_rows_after(0);
    let applied = machine.apply(position(0), entry.into(), NOW, &mut outcomes);
    applied.unwrap();
    assert!(matches!(outcomes[..], [Err(Refusal::TooManyReads { .. })]));
    assert_eq!(tenant.keys(), 0);
}

#[test]
fn the_names_in_a_change_of_roles_count_as_its_payload() {
    let name = "r".repeat(1 << 20);
    assert!(Command::Auth(AuthChange::RoleDelete { name }).payload_bytes() >= 1 << 20);
}
