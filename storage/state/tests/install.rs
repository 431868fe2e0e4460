//! A received state replaces that of a machine, while readers continue.

use crate::replica::{received, replica, store_options};
use bytes::Bytes;
use holdfast_auth::{AuthChange, Caller, KeyRange};
use holdfast_doubles::MemoryStore;
use holdfast_state::request::{DeleteRange, Order, Put, Range, RevisionFilter};
use holdfast_state::{
    Alarm, AlarmKind, Command, CommandResponse, DeferredResponse, InstallFault, Machine,
    MachineOptions, Member, Outcome, Refusal, Tenant,
};
use holdfast_storage::lease::{Millis, NotPrimary};
use holdfast_storage::{LogPosition, TenantId};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const TENANT: TenantId = TenantId::DEFAULT;

fn member() -> Member {
    Member {
        id: 5,
        peer_urls: vec!["http://127.0.0.1:2380".into()],
        ..Member::default()
    }
}

fn options(founding: Vec<Member>) -> MachineOptions {
    MachineOptions {
        quota_bytes: None,
        index_bytes_max: u64::MAX,
        lease_checkpoint_interval: Millis(300_000),
        lease_ownership: false,
        founding,
    }
}

fn open(disk: &MemoryStore) -> Machine {
    let (store, opened) = disk.open(store_options()).unwrap();
    Machine::restore(
        Arc::new(store),
        opened.applied,
        options(vec![member()]),
        Millis(0),
    )
    .unwrap()
}

fn apply(machine: &mut Machine, commands: &[Command]) -> Vec<Outcome> {
    let mut entry = Vec::new();
    for command in commands {
        command.encode(TENANT, &Caller::Server, &mut entry);
    }
    let mut outcomes = Vec::new();
    let position = LogPosition {
        index: machine.position().index + 1,
        term: 1,
    };
    machine
        .apply(position, entry.into(), Millis(1_000), &mut outcomes)
        .unwrap();
    outcomes
}

fn put(key: &str, value: impl Into<Bytes>, lease: i64) -> Command {
    Command::Put(Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: value.into(),
        lease,
        previous: false,
        keep_value: false,
        keep_lease: false,
    })
}

fn delete(key: &str) -> Command {
    Command::DeleteRange(DeleteRange {
        keys: point(key),
        previous: false,
    })
}

fn point(key: &str) -> KeyRange {
    KeyRange::Point(Bytes::copy_from_slice(key.as_bytes()))
}

fn range(keys: KeyRange, revision: i64) -> Range {
    Range {
        keys,
        revision,
        limit: 0,
        order: Order::Natural,
        keys_only: false,
        count_only: false,
        filter: RevisionFilter::default(),
    }
}

fn tenant(machine: &Machine) -> Arc<Tenant> {
    machine.tenants().get(TENANT).unwrap()
}

/// Removes compacted rows from the index and from the store.
fn prune(machine: &mut Machine) {
    let tenant = tenant(machine);
    let (dropped, done) = tenant.index.prune(usize::MAX);
    assert!(done);
    let store = machine.tenants().store().clone();
    let rows = Vec::from_iter(dropped.iter().map(|at| store.get(TENANT, *at).unwrap()));
    let bytes = rows.iter().flatten().collect();
    machine.drop_rows(&tenant, dropped, bytes);
}

/// Everything that a client, or another member, can see of a state.
fn visible_state(machine: &Machine, tenant: &Tenant) -> String {
    let tenants = machine.tenants();
    let rows: Vec<_> = (tenant.compacted().max(1)..=tenant.revision())
        .map(|at| tenants.range(tenant, &range(KeyRange::All, at)).unwrap())
        .collect();
    let leases: Vec<_> = (1..5)
        .map(|id| {
            tenant
                .leases
                .time_to_live(id, true, Millis(0))
                .map(|life| (life.0.granted_secs, life.1))
        })
        .collect();
    format!(
        "{:?} {:?} {:?} {} {} {} {:?} {:?} {} {:?} {:?} {:?} {rows:?} {leases:?}",
        machine.position(),
        tenant.revision(),
        tenant.compacted(),
        tenant.keys(),
        tenant.size_bytes(),
        tenant.auth_hash(),
        tenant.alarms.list(),
        tenant.alarms.has(AlarmKind::Corrupt),
        tenant.leases.count(),
        tenants.hash_kv(tenant, 0).unwrap(),
        tenants.token_keys(),
        tenants.members(),
    )
}

#[test]
fn an_installed_state_equals_that_of_its_sender() {
    let disk = MemoryStore::default();
    let mut machine = open(&disk);
    apply(
        &mut machine,
        &[
            Command::LeaseGrant { id: 1, ttl: 50 },
            put("gone", "1", 1),
            put("kept", "2", 0),
        ],
    );
    machine.promote_leases(Millis(0), Millis(0));
    let tenant = tenant(&machine);
    let mut ahead = replica(&machine);
    assert_eq!(
        visible_state(&machine, &tenant),
        visible_state(&ahead, &self::tenant(&ahead))
    );

    apply(
        &mut ahead,
        &[
            Command::Auth(AuthChange::UserAdd {
                name: "root".into(),
                password: None,
            }),
            Command::LeaseRevoke { id: 1 },
            Command::LeaseGrant { id: 2, ttl: 70 },
            put("new", "3", 2),
            put("kept", "4", 0),
            Command::MemberAdd {
                id: 6,
                peer_urls: vec!["http://127.0.0.2:2380".into()],
                is_learner: true,
                max_learners: 1,
                wants_vote: false,
            },
            Command::Compact { revision: 4 },
            Command::RaiseAlarm(Alarm {
                member: 5,
                kind: AlarmKind::NoSpace,
            }),
        ],
    );
    prune(&mut ahead);
    let incoming = received(machine.tenants().store(), ahead.tenants().store());
    machine.install(incoming, Millis(0)).unwrap();
    let expected = visible_state(&ahead, &self::tenant(&ahead));
    assert_eq!(visible_state(&machine, &tenant), expected);
    assert!(Arc::ptr_eq(&tenant, &self::tenant(&machine)));
    assert!(tenant.alarms.has(AlarmKind::NoSpace));

    // A member that receives a state is not the leader.
    assert!(tenant.due_lease_owners(Millis(u64::MAX)).is_empty());
    assert_eq!(tenant.leases.renew(2, Millis(0)), Err(NotPrimary));

    // Both machines must stay equal after further commands, and after a restart.
    let more = [
        Command::ClearAlarm(Alarm {
            member: 5,
            kind: AlarmKind::NoSpace,
        }),
        put("new", "5", 0),
        delete("kept"),
    ];
    assert_eq!(apply(&mut machine, &more), apply(&mut ahead, &more));
    let expected = visible_state(&ahead, &self::tenant(&ahead));
    assert_eq!(visible_state(&machine, &tenant), expected);

    machine.tenants().store().persist().unwrap();
    drop((machine, tenant));
    let machine = open(&disk);
    assert_eq!(visible_state(&machine, &self::tenant(&machine)), expected);
}

#[test]
fn an_old_snapshot_or_one_without_members_is_refused() {
    let disk = MemoryStore::default();
    let mut machine = open(&disk);
    apply(&mut machine, &[put("a", "1", 0)]);
    let old = received(machine.tenants().store(), machine.tenants().store());
    apply(&mut machine, &[put("a", "2", 0)]);
    let same = received(machine.tenants().store(), machine.tenants().store());
    let before = visible_state(&machine, &tenant(&machine));
    for incoming in [old, same] {
        let refused = machine.install(incoming, Millis(0));
        assert!(matches!(refused, Err(InstallFault::Old { applied: 2, .. })));
    }
    let (store, _) = MemoryStore::default().open(store_options()).unwrap();
    let nobody = options(Vec::new());
    let mut nobody =
        Machine::restore(Arc::new(store), LogPosition::default(), nobody, Millis(0)).unwrap();
    for _ in 0..3 {
        apply(&mut nobody, &[put("b", "1", 0)]);
    }
    let incoming = received(machine.tenants().store(), nobody.tenants().store());
    let refused = machine.install(incoming, Millis(0));
    assert!(matches!(refused, Err(InstallFault::NoMembers)));
    assert_eq!(visible_state(&machine, &tenant(&machine)), before);
}

/// A put is pruned. Then a snapshot is installed that still has the put. If the tombstone that was
/// pruned before were now dropped from the new store, a restart would bring the key back.
#[test]
fn rows_pruned_before_an_install_are_not_dropped_from_the_new_store() {
    let disk = MemoryStore::default();
    let mut machine = open(&disk);
    apply(&mut machine, &[put("a", "1", 0)]);
    apply(&mut machine, &[delete("a")]);
    apply(
        &mut machine,
        &[put("b", "1", 0), Command::Compact { revision: 4 }],
    );
    let tenant = tenant(&machine);
    let mut ahead = replica(&machine);
    apply(&mut ahead, &[put("b", "2", 0)]);

    let (dropped, _) = tenant.index.prune(1);
    assert_eq!(dropped.len(), 1);
    machine.drop_rows(&tenant, dropped, holdfast_state::RowBytes::default());
    let (dropped, done) = tenant.index.prune(1);
    assert!(done && dropped.len() == 1);
    let incoming = received(machine.tenants().store(), ahead.tenants().store());
    machine.install(incoming, Millis(0)).unwrap();
    machine.drop_rows(&tenant, dropped, holdfast_state::RowBytes::default());
    machine.tenants().store().persist().unwrap();
    drop((machine, tenant));

    let mut machine = open(&disk);
    let read = |machine: &Machine| {
        let tenant = self::tenant(machine);
        let response = machine.tenants().range(&tenant, &range(point("a"), 0));
        response.unwrap().rows
    };
    assert_eq!(read(&machine), []);
    prune(&mut machine);
    machine.tenants().store().persist().unwrap();
    drop(machine);
    assert_eq!(read(&open(&disk)), []);
}

const KEYS: usize = 60;

/// Writes one value to all keys, with one put for each key, in one entry.
fn write_all(machine: &mut Machine, value: usize) {
    let puts: Vec<Command> = (0..KEYS)
        .map(|key| put(&format!("k{key:02}"), value.to_string(), 0))
        .collect();
    apply(machine, &puts);
}

/// Counts the reads, and stops the readers.
#[derive(Default)]
struct Readers {
    stop: AtomicBool,
    reads: AtomicUsize,
}

#[test]
fn readers_see_the_state_before_or_the_state_after() {
    let disk = MemoryStore::default();
    let mut machine = open(&disk);
    write_all(&mut machine, 0);
    let tenants = machine.tenants().clone();
    let tenant = tenant(&machine);
    let readers = Readers::default();
    thread::scope(|scope| {
        for kind in 0..4 {
            let (tenants, tenant, readers) = (&tenants, &tenant, &readers);
            scope.spawn(move || {
                while !readers.stop.load(Ordering::SeqCst) {
                    read(kind, tenants, tenant);
                    readers.reads.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
        for round in 1..crate::quick_or_full(15, 60) {
            let mut ahead = replica(&machine);
            let before = tenant.revision();
            for value in 0..3 {
                write_all(&mut ahead, round * 10 + value);
            }
            if round % 3 != 0 {
                // The data that the readers are using is compacted.
                let revision = before + KEYS as i64 + (round % 7) as i64;
                apply(&mut ahead, &[Command::Compact { revision }]);
                prune(&mut ahead);
            }
            let incoming = received(tenants.store(), ahead.tenants().store());
            let reads = readers.reads.load(Ordering::SeqCst);
            machine.install(incoming, Millis(0)).unwrap();
            let until = Instant::now() + Duration::from_secs(60);
            while readers.reads.load(Ordering::SeqCst) < reads + 4 {
                assert!(Instant::now() < until, "the readers stand still");
                thread::yield_now();
            }
            if round % 2 == 0 {
                write_all(&mut machine, round * 10 + 5);
            }
        }
        readers.stop.store(true, Ordering::SeqCst);
    });
}

fn read(kind: usize, tenants: &holdfast_state::Tenants, tenant: &Tenant) {
    match kind {
        // Short and long reads of the current state: never an error.
        0 => {
            let limited = Range {
                limit: 100,
                ..range(KeyRange::All, 0)
            };
            check_rows(tenants.range(tenant, &limited).unwrap());
        }
        1 => check_rows(tenants.range(tenant, &range(KeyRange::All, 0)).unwrap()),
        // Reads in several steps at one revision: complete, or compacted.
        2 => {
            let snapshot = tenants.snapshot(tenant).unwrap();
            let mut found = Vec::new();
            for key in 0..KEYS {
                let piece = range(point(&format!("k{key:02}")), snapshot.revision());
                match tenants.range_in(tenant.id, &snapshot, &piece, u64::MAX) {
                    Ok(response) => found.extend(response.rows),
                    Err(Refusal::Compacted) => return,
                    Err(other) => panic!("{other}"),
                }
            }
            assert_eq!(found.len(), KEYS);
            assert!(
                found
                    .iter()
                    .all(|row| row.revision.main <= snapshot.revision())
            );
        }
        // The checksum must be that of one state, not of a mix of two.
        _ => match (tenants.hash_kv(tenant, 0), tenants.hash_kv(tenant, 0)) {
            (Ok(one), Ok(two))
                if one.revision == two.revision && one.compact_revision == two.compact_revision =>
            {
                assert_eq!(one, two);
            }
            (Ok(_), Ok(_)) => {}
            other => panic!("{other:?}"),
        },
    }
}

fn check_rows(response: holdfast_state::RangeResponse) {
    assert_eq!(response.rows.len(), KEYS);
    for row in &response.rows {
        assert!(row.revision.main <= response.revision);
    }
    // Each command is one revision, and the last ones have written each key once, in turn.
    let newest = response.rows.iter().map(|row| row.revision.main).max();
    assert_eq!(newest, Some(response.revision));
}

#[test]
#[ignore = "tells how long it takes; run it with --nocapture"]
fn measure_the_install_of_a_million_rows() {
    let mut machine = open(&MemoryStore::default());
    apply(&mut machine, &[put("a", "1", 0)]);
    let mut ahead = replica(&machine);
    for some in 0..1_000 {
        let puts: Vec<Command> = (0..1_000)
            .map(|key| put(&format!("key/{some:04}/{key:04}"), vec![b'v'; 64], 0))
            .collect();
        apply(&mut ahead, &puts);
    }
    for round in 0..2 {
        apply(&mut ahead, &[put("a", "2", 0)]);
        let incoming = received(machine.tenants().store(), ahead.tenants().store());
        let started_at = Instant::now();
        let state =
            holdfast_state::IncomingState::read(incoming, machine.options(), Millis(0)).unwrap();
        println!("{round}: building took {:?}", started_at.elapsed());
        let (tenants, tenant) = (machine.tenants().clone(), tenant(&machine));
        let stop = AtomicBool::new(false);
        thread::scope(|scope| {
            let longest = scope.spawn(|| {
                let mut longest = Duration::ZERO;
                while !stop.load(Ordering::SeqCst) {
                    let started_at = Instant::now();
                    tenants.range(&tenant, &range(point("a"), 0)).unwrap();
                    longest = longest.max(started_at.elapsed());
                }
                longest
            });
            thread::sleep(Duration::from_millis(50));
            let started_at = Instant::now();
            machine.install_state(state, Millis(0)).unwrap();
            println!(
                "{round}: putting it in place, freeing included, took {:?}",
                started_at.elapsed()
            );
            stop.store(true, Ordering::SeqCst);
            println!(
                "{round}: the longest read took {:?}",
                longest.join().unwrap()
            );
        });
    }
}

/// Deletes a key, and compacts its value away. Returns the deletion's *deferred* response, whose
/// previous value is still to be read from the store.
fn deferred_and_compacted(machine: &mut Machine) -> DeferredResponse {
    machine.defer_rows_after(0);
    let delete = Command::DeleteRange(DeleteRange {
        keys: point("a"),
        previous: true,
    });
    let compact = Command::Compact { revision: 4 };
    let commands = [put("a", "1", 0), delete, put("b", "2", 0), compact];
    match apply(machine, &commands).swap_remove(1) {
        Ok(CommandResponse::Deferred(deferred)) => *deferred,
        outcome => panic!("not deferred: {outcome:?}"),
    }
}

#[test]
fn the_rows_of_a_deferred_response_are_not_pruned_while_it_exists() {
    let mut machine = open(&MemoryStore::default());
    let deferred = deferred_and_compacted(&mut machine);
    let tenant = tenant(&machine);
    assert!(tenant.index.has_pinned_rows());
    assert_eq!(tenant.index.prune(usize::MAX), (Vec::new(), false));
    assert_eq!(
        tenant.index.prune_more(usize::MAX),
        Some((Vec::new(), false))
    );

    let Ok(CommandResponse::Delete(response)) =
        machine.tenants().complete(&tenant, &deferred, u64::MAX)
    else {
        panic!("no answer");
    };
    assert_eq!(response.previous[0].value, "1");
    drop(deferred);
    assert!(!tenant.index.has_pinned_rows());
    assert_eq!(tenant.index.prune(usize::MAX).0.len(), 2);
}

#[test]
fn a_deferred_response_is_lost_if_its_rows_are_unpinned_and_pruned() {
    let mut machine = open(&MemoryStore::default());
    let deferred = deferred_and_compacted(&mut machine);
    let tenant = tenant(&machine);
    tenant.index.unpin_rows(4);
    prune(&mut machine);
    let response = machine.tenants().complete(&tenant, &deferred, u64::MAX);
    assert_eq!(response, Err(Refusal::ResponseLost));
}

#[test]
fn a_deferred_response_takes_no_rows_from_a_received_state() {
    let mut machine = open(&MemoryStore::default());
    let deferred = deferred_and_compacted(&mut machine);
    let mut ahead = replica(&machine);
    apply(&mut ahead, &[put("c", "3", 0)]);
    let incoming = received(machine.tenants().store(), ahead.tenants().store());
    machine.install(incoming, Millis(0)).unwrap();
    let response = machine
        .tenants()
        .complete(&tenant(&machine), &deferred, u64::MAX);
    assert_eq!(response, Err(Refusal::ResponseLost));
}

#[test]
fn a_pin_keeps_only_what_was_compacted_after_it() {
    let mut machine = open(&MemoryStore::default());
    let _first = deferred_and_compacted(&mut machine);
    let delete = Command::DeleteRange(DeleteRange {
        keys: point("b"),
        previous: true,
    });
    let compact = Command::Compact { revision: 6 };
    let _second = apply(&mut machine, &[delete, put("c", "3", 0), compact]);
    let tenant = tenant(&machine);
    tenant.index.unpin_rows(4);
    assert!(tenant.index.has_pinned_rows());
    let (dropped, is_done) = tenant.index.prune(usize::MAX);
    assert_eq!(Vec::from_iter(dropped.iter().map(|row| row.main)), [2, 3]);
    assert!(!is_done);
}
