//! Callers see and change only what they were granted at that position in the log. The test checks
//! the responses and the written rows, not the requests.

use crate::node::{NOW, Node};
use crate::strategies::auth::{CallerChoice, auth_change, set_up, who};
use crate::strategies::{LEASES, command, compare, put, range};
use bytes::Bytes;
use holdfast_auth::{AuthChange, Caller, KeyRange, Permission, PermissionKind, Policy, Verb};
use holdfast_model::{AuthModel, all_keys};
use holdfast_state::request::{Op, Range, Txn};
use holdfast_state::{
    Command, CommandResponse, Outcome, RangeResponse, StepResponse, TxnResponse, validate_put,
    validate_txn,
};
use holdfast_storage::{Revision, Row, TenantId};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::collections::BTreeMap;

const TENANT: TenantId = TenantId::DEFAULT;

#[derive(Clone, Debug)]
enum Step {
    /// One entry. Requests of clients in it passed the server's check, which used the state before
    /// the entry.
    Entry(Vec<(CallerChoice, Command)>),
    Read(CallerChoice, Range),
    ReadTxn(CallerChoice, Txn),
    LeaseKeys(CallerChoice, i64),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let command = prop_oneof![
        8 => (who(), command()),
        // Ensures that there is data, and that permissions change between the commands.
        4 => (Just(CallerChoice::Server), put().prop_map(Command::Put)),
        1 => (Just(CallerChoice::Server), auth_change().prop_map(Command::Auth)),
    ];
    let reads = (
        vec(compare(), 0..3),
        vec(range().prop_map(Op::Range), 0..3),
        vec(range().prop_map(Op::Range), 0..3),
    );
    let reads = reads.prop_map(|(compares, success, failure)| Txn {
        compares,
        success,
        failure,
    });
    let lease = prop::sample::select(LEASES.to_vec());
    prop_oneof![
        16 => vec(command, 1..6).prop_map(Step::Entry),
        24 => (who(), range()).prop_map(|(who, range)| Step::Read(who, range)),
        8 => (who(), reads).prop_map(|(who, txn)| Step::ReadTxn(who, txn)),
        2 => (who(), lease).prop_map(|(who, lease)| Step::LeaseKeys(who, lease)),
        1 => Just(Step::Restart),
    ]
}

/// All rows that a response shows.
fn shown(outcome: &Outcome) -> Vec<&Row> {
    match outcome {
        Ok(CommandResponse::Put(put)) => put.previous.iter().collect(),
        Ok(CommandResponse::Delete(delete)) => delete.previous.iter().collect(),
        Ok(CommandResponse::Txn(txn)) => shown_in_txn(txn),
        _ => vec![],
    }
}

fn shown_in_txn(txn: &TxnResponse) -> Vec<&Row> {
    txn.steps
        .iter()
        .flat_map(|step| match step {
            StepResponse::Range(range) => range.rows.iter().collect(),
            StepResponse::Put(put) => put.previous.iter().collect::<Vec<_>>(),
            StepResponse::Delete(delete) => delete.previous.iter().collect(),
            StepResponse::Txn(inner) => shown_in_txn(inner),
        })
        .collect()
}

/// Counters that show whether the test has tested anything.
#[derive(Default)]
struct Coverage {
    shown: usize,
    changed: usize,
    denied: usize,
}

struct Run {
    node: Node,
    auth: AuthModel,
    owners: BTreeMap<i64, Bytes>,
    coverage: Coverage,
}

impl Run {
    /// Applies one entry, and checks each command against the rows of the revision that it has
    /// written.
    fn entry(&mut self, commands: Vec<(Caller, Command)>) {
        let tenant = self.node.tenant(TENANT);
        let before = tenant.revision();
        let entry: Vec<_> = commands
            .iter()
            .map(|(caller, command)| (TENANT, caller.clone(), command.clone()))
            .collect();
        let outcomes = self.node.apply_by(&entry);
        let store = self.node.machine().tenants().store().clone();
        let rows: Vec<Row> = store
            .scan(TENANT, Revision::first(before + 1), i64::MAX)
            .map(|row| row.unwrap())
            .collect();
        let mut last = before;
        for ((caller, command), outcome) in commands.iter().zip(&outcomes) {
            let now = revision_after(outcome).unwrap_or(last);
            let written = last + 1..=now;
            let changed = rows
                .iter()
                .filter(|row| written.contains(&row.revision.main));
            last = now;
            self.check(caller, command, outcome, changed);
            if let (Command::Auth(change), Ok(_)) = (command, outcome) {
                self.auth.apply(change).unwrap();
            }
            match (command, outcome, caller.owner()) {
                (Command::LeaseGrant { id, .. }, Ok(_), Some(owner)) => {
                    self.owners.insert(*id, owner);
                }
                (Command::LeaseRevoke { id }, Ok(_), _) => {
                    self.owners.remove(id);
                }
                _ => {}
            }
        }
        assert_eq!(
            last,
            self.node.tenant(TENANT).revision(),
            "a change that nobody answers for"
        );
    }

    /// Checks that the caller may read each returned row, and may write each changed row.
    fn check<'r>(
        &mut self,
        caller: &Caller,
        command: &Command,
        outcome: &Outcome,
        changed: impl Iterator<Item = &'r Row>,
    ) {
        let mut changed = changed.peekable();
        if outcome.is_err() {
            assert!(
                changed.peek().is_none(),
                "{command:?} was refused and changed something"
            );
            self.coverage.denied += 1;
            return;
        }
        let who = self.auth.who(caller, false);
        let who = who.unwrap_or_else(|denied| panic!("{denied} did not stop {caller:?}"));
        for row in shown(outcome) {
            assert!(
                who.may(Verb::Read, &row.key),
                "{caller:?} saw {row:?} by {command:?}"
            );
            self.coverage.shown += usize::from(!who.admin);
        }
        // Revoking a lease deletes its keys, even if permissions have changed since they were
        // attached.
        let owns = match command {
            Command::LeaseRevoke { id } if self.node.lease_ownership => self
                .owners
                .get(id)
                .cloned()
                .is_some_and(|owner| Some(owner) == caller.owner()),
            _ => false,
        };
        for row in changed {
            let may = owns || who.may(Verb::Write, &row.key);
            assert!(may, "{caller:?} changed {row:?} by {command:?}");
            self.coverage.changed += usize::from(!who.admin);
        }
    }

    fn check_range(&mut self, caller: &Caller, range: &Range, response: &RangeResponse) {
        let who = self.auth.who(caller, false).unwrap();
        for row in &response.rows {
            assert!(
                who.may(Verb::Read, &row.key),
                "{caller:?} saw {row:?} by {range:?}"
            );
            self.coverage.shown += usize::from(!who.admin);
        }
        // A count reveals something about all keys that it counts.
        let counted = response.count > 0;
        let all = || all_keys().filter(|key| range.keys.contains(key));
        assert!(
            !counted || all().all(|key| who.may(Verb::Read, &key)),
            "{caller:?}: {range:?}"
        );
    }

    fn step(&mut self, step: Step) {
        let tenant = self.node.tenant(TENANT);
        let state = tenant.auth().clone();
        let policy = Some(Policy::KeyScoped);
        match step {
            Step::Entry(commands) => {
                let admitted = commands.into_iter().filter_map(|(who, command)| {
                    let caller = who.resolve(&self.auth);
                    let valid = match &command {
                        Command::Put(put) => validate_put(put).is_ok(),
                        Command::Txn(txn) => validate_txn(txn).is_ok(),
                        // Alarms would block the other commands.
                        Command::RaiseAlarm(_) => false,
                        _ => true,
                    };
                    if caller == Caller::Server {
                        return valid.then_some((caller, command));
                    }
                    let authorized = state.authorize(&caller, policy, command).ok()?;
                    let caller = authorized.caller().clone();
                    valid.then(|| (caller, authorized.into_request()))
                });
                let admitted = admitted.collect();
                self.entry(admitted);
            }
            Step::Read(who, range) => {
                let caller = who.resolve(&self.auth);
                let Ok(range) = state.authorize(&caller, policy, range) else {
                    return;
                };
                let tenants = self.node.machine().tenants().clone();
                if let Ok(response) = tenants.range(&tenant, range.request()) {
                    self.check_range(&caller, range.request(), &response);
                }
            }
            Step::ReadTxn(who, txn) => {
                let caller = who.resolve(&self.auth);
                let Ok(txn) = state.authorize(&caller, policy, txn) else {
                    return;
                };
                let tenants = self.node.machine().tenants().clone();
                if let Ok(response) = tenants.read_txn(&tenant, txn.request(), u64::MAX) {
                    let who = self.auth.who(&caller, false).unwrap();
                    for row in shown_in_txn(&response) {
                        assert!(who.may(Verb::Read, &row.key), "{caller:?} saw {row:?}");
                        self.coverage.shown += usize::from(!who.admin);
                    }
                }
            }
            Step::LeaseKeys(who, id) => {
                let caller = who.resolve(&self.auth);
                let Ok(access) = state.access(&caller) else {
                    return;
                };
                let found = tenant
                    .leases
                    .time_to_live_for(&access, &caller, id, true, NOW);
                if let Ok(Some((_, keys))) = found {
                    let who = self.auth.who(&caller, false).unwrap();
                    for key in keys {
                        assert!(
                            who.may(Verb::Read, &key),
                            "{caller:?} saw {key:?} on lease {id}"
                        );
                        self.coverage.shown += usize::from(!who.admin);
                    }
                }
            }
            Step::Restart => self.node.restart(),
        }
    }
}

fn revision_after(outcome: &Outcome) -> Option<i64> {
    Some(match outcome.as_ref().ok()? {
        CommandResponse::Put(response) => response.revision,
        CommandResponse::Delete(response) => response.revision,
        CommandResponse::Txn(response) => response.revision,
        CommandResponse::Compacted { revision }
        | CommandResponse::LeaseGranted { revision, .. }
        | CommandResponse::LeaseRevoked { revision }
        | CommandResponse::Done { revision, .. } => *revision,
        CommandResponse::Members(_)
        | CommandResponse::Tenant(..)
        | CommandResponse::Deferred(_) => return None,
    })
}

/// Permissions that are wide enough for most commands to succeed.
fn wide_grants() -> impl Iterator<Item = AuthChange> {
    let span = |role: &str, start: &'static str, end: &'static str, kind| {
        let keys = KeyRange::Span {
            start: start.into(),
            end: end.into(),
        };
        AuthChange::RoleGrantPermission {
            role: role.into(),
            permission: Some(Permission { keys, kind }),
        }
    };
    let holds = |user: &str, role: &str| AuthChange::UserGrantRole {
        user: user.into(),
        role: role.into(),
    };
    [
        span("r1", "a", "b", PermissionKind::ReadWrite),
        span("r2", "b", "d", PermissionKind::ReadWrite),
        span("r3", "aa", "c", PermissionKind::Read),
        holds("ann", "r1"),
        holds("ann", "r2"),
        holds("bob", "r2"),
        holds("cid", "r3"),
        holds("cid", "r1"),
    ]
    .into_iter()
}

#[test]
fn callers_read_and_write_only_keys_that_they_were_granted() {
    let mut total = Coverage::default();
    let cases = crate::quick_or_full(32, 128);
    let scaled = |count| count * cases as usize / 128;
    let config = ProptestConfig {
        cases,
        rng_seed: RngSeed::Fixed(20_261_120),
        failure_persistence: None,
        max_shrink_iters: 400,
        ..ProptestConfig::default()
    };
    let total_seen = std::cell::RefCell::new(&mut total);
    let inputs = (any::<bool>(), set_up(), vec(step(), 30..120));
    proptest::test_runner::TestRunner::new(config)
        .run(&inputs, |(lease_ownership, first, steps)| {
            let mut run = Run {
                node: Node::with_lease_ownership(lease_ownership),
                auth: AuthModel::new(),
                owners: BTreeMap::new(),
                coverage: Coverage::default(),
            };
            let wide = wide_grants().map(Command::Auth);
            let by_server = first.into_iter().chain(wide);
            let by_server = by_server.map(|command| (Caller::Server, command));
            run.entry(by_server.collect());
            for step in steps {
                run.step(step);
            }
            let mut total = total_seen.borrow_mut();
            total.shown += run.coverage.shown;
            total.changed += run.coverage.changed;
            total.denied += run.coverage.denied;
            Ok(())
        })
        .unwrap();
    // Without any permissions the test would show nothing.
    assert!(
        total.shown > scaled(500),
        "only {} rows were shown",
        total.shown
    );
    assert!(
        total.changed > scaled(500),
        "only {} rows were changed",
        total.changed
    );
    assert!(
        total.denied > scaled(100),
        "only {} commands were refused",
        total.denied
    );
}
