//! Checks strict serializability by revision. The revisions define the order, so it suffices that
//! every response matches its position and that the order respects time.
//!
//! * Every revision was created completely by one call or by the expiry of a lease.
//! * Every acknowledged write has the revision of its response, and no write is applied twice.
//! * Every response matches the state at its position.
//! * A call that started after another call's response, or after a watcher saw a revision, comes
//!   later in the order.
//! * No lease expired early.

use super::{Model, Operation, Outcome, Request};
use crate::{
    event_text,
    history::{History, is_delete, mod_revision},
};
use bytes::Bytes;
use holdfast_proto::{etcdserverpb as pb, mvccpb::Event};
use pb::{request_op::Request as Op, response_op::Response};
use std::{
    collections::{HashMap, HashSet},
    time::{Duration, Instant},
};

/// Checks the responses of all clients against all events. `seen` has the time at which watchers
/// first saw each revision. Returns descriptions of all violations.
pub fn check_order(
    operations: &[Operation],
    history: &History,
    seen: &HashMap<i64, Instant>,
) -> Vec<String> {
    let mut check = Check {
        operations,
        history,
        seen,
        violations: Vec::new(),
        writers: HashMap::new(),
        written: written_by(operations),
    };
    check.assign_acknowledged_writes();
    check.check_revisions();
    check.check_time();
    check.violations
}

struct Check<'a> {
    operations: &'a [Operation],
    history: &'a History,
    seen: &'a HashMap<i64, Instant>,
    violations: Vec<String>,
    /// The call that created each revision.
    writers: HashMap<i64, usize>,
    /// The call that wrote each value to each key.
    written: HashMap<(Bytes, Bytes), usize>,
}

fn written_by(operations: &[Operation]) -> HashMap<(Bytes, Bytes), usize> {
    let mut written = HashMap::new();
    for (index, operation) in operations.iter().enumerate() {
        let mut puts = Vec::new();
        match &operation.request {
            Request::Put(put) => puts.push(put),
            Request::Txn(txn) => collect_puts(txn, &mut puts),
            _ => {}
        }
        for put in puts {
            let former = written.insert((put.key.clone(), put.value.clone()), index);
            assert!(
                former.is_none_or(|former| former == index),
                "clients must put different values"
            );
        }
    }
    written
}

fn collect_puts<'a>(txn: &'a pb::TxnRequest, puts: &mut Vec<&'a pb::PutRequest>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match op.request.as_ref() {
            Some(Op::RequestPut(put)) => puts.push(put),
            Some(Op::RequestTxn(txn)) => collect_puts(txn, puts),
            _ => {}
        }
    }
}

/// A response without its headers.
pub fn without_headers(outcome: &Outcome) -> Option<Response> {
    fn strip(response: &mut Response) {
        match response {
            Response::ResponseRange(range) => range.header = None,
            Response::ResponsePut(put) => put.header = None,
            Response::ResponseDeleteRange(delete) => delete.header = None,
            Response::ResponseTxn(txn) => {
                txn.header = None;
                for response in &mut txn.responses {
                    strip(response.response.as_mut().expect("a response"));
                }
            }
        }
    }
    let mut response = match outcome.clone() {
        Outcome::Range(range) => Response::ResponseRange(range),
        Outcome::Put(put) => Response::ResponsePut(put),
        Outcome::Delete(delete) => Response::ResponseDeleteRange(delete),
        Outcome::Txn(txn) => Response::ResponseTxn(txn),
        _ => return None,
    };
    strip(&mut response);
    Some(response)
}

fn texts(events: &[Event]) -> Vec<String> {
    events.iter().map(event_text).collect()
}

impl Check<'_> {
    fn report(&mut self, what: String) {
        self.violations.push(what);
    }

    /// Records which call created each revision, according to the responses.
    fn assign_acknowledged_writes(&mut self) {
        for (index, operation) in self.operations.iter().enumerate() {
            let Some((revision, wrote)) = operation.position() else {
                continue;
            };
            if revision > self.history.last_revision() {
                let last = self.history.last_revision();
                self.report(format!(
                    "{revision} was answered, the last is {last}: {operation:?}"
                ));
            }
            if wrote && let Some(other) = self.writers.insert(revision, index) {
                let other = &self.operations[other];
                self.report(format!("two made {revision}: {operation:?} and {other:?}"));
            }
        }
    }

    /// Checks all revisions in order, with the calls that belong to each.
    fn check_revisions(&mut self) {
        let mut readers: HashMap<i64, Vec<usize>> = HashMap::new();
        for (index, operation) in self.operations.iter().enumerate() {
            let Some((revision, false)) = operation.position() else {
                continue;
            };
            let at = match &operation.request {
                Request::Range(range) if range.revision > 0 => range.revision,
                _ => revision,
            };
            readers.entry(at).or_default().push(index);
        }
        let mut used = HashSet::new();
        let mut state = Model::default();
        for revision in 1..=self.history.last_revision() {
            let events = self.history.at(revision);
            if !events.is_empty() {
                self.check_writer(revision, events, &state, &mut used);
                state.apply(events);
            }
            for index in readers.get(&revision).into_iter().flatten() {
                self.check_response(*index, revision, &state, &[]);
            }
        }
    }

    /// Checks that the events of a revision match the request that created it.
    fn check_writer(
        &mut self,
        revision: i64,
        events: &[Event],
        before: &Model,
        used: &mut HashSet<usize>,
    ) {
        if let Some(index) = self.writers.get(&revision).copied() {
            used.insert(index);
            self.check_response(index, revision, before, events);
            return;
        }
        // No response names this revision. A put is identified by its unique value, and a deletion
        // by its effect. Deletions without any call must be the expiry of a lease.
        let written: Vec<_> = events.iter().filter(|event| !is_delete(event)).collect();
        let writer = match written.first() {
            Some(event) => {
                let kv = event.kv.as_ref().expect("an event has a key");
                self.written
                    .get(&(kv.key.clone(), kv.value.clone()))
                    .copied()
            }
            None => self.find_deleter(revision, events, before, used),
        };
        let Some(index) = writer else {
            if written.is_empty() && self.is_lease_end(revision, events, before) {
                return;
            }
            let events = texts(events);
            return self.report(format!("nobody asked for {revision}: {events:?}"));
        };
        // That call must have had no response (or be a lease revocation), must be applied only
        // once, and must explain exactly these events.
        let operation = &self.operations[index];
        if !matches!(operation.outcome, Outcome::Unknown | Outcome::Revoked) {
            let events = texts(events);
            self.report(format!(
                "{revision} has {events:?} of a call that was answered otherwise: {operation:?}"
            ));
        }
        if !used.insert(index) {
            self.report(format!(
                "executed twice, the second time as {revision}: {operation:?}"
            ));
        }
        if before.effect(&operation.request, revision).events != events {
            let events = texts(events);
            self.report(format!(
                "{revision} has {events:?}, which is not what was asked for: {operation:?}"
            ));
        }
        self.writers.insert(revision, index);
    }

    /// A call without a response, or the revocation of a lease, that may have deleted these keys.
    fn find_deleter(
        &self,
        revision: i64,
        events: &[Event],
        before: &Model,
        used: &HashSet<usize>,
    ) -> Option<usize> {
        let seen = self.seen.get(&revision);
        let fits = |(index, operation): &(usize, &Operation)| {
            matches!(operation.outcome, Outcome::Unknown | Outcome::Revoked)
                && !used.contains(index)
                && seen.is_none_or(|seen| operation.called < *seen)
                && before.effect(&operation.request, revision).events == events
        };
        let mut operations = self.operations.iter().enumerate();
        operations.find(fits).map(|(index, _)| index)
    }

    /// Whether the events are the deletion of all keys of an expired lease.
    fn is_lease_end(&mut self, revision: i64, events: &[Event], before: &Model) -> bool {
        let key = |event: &Event| event.kv.as_ref().expect("an event has a key").key.clone();
        let lease = before.get(&key(&events[0])).map_or(0, |kv| kv.lease);
        let all: Vec<_> = before.leased(lease).map(|kv| kv.key.clone()).collect();
        if lease == 0 || events.iter().map(key).collect::<Vec<_>>() != all {
            return false;
        }
        let Some(seen) = self.seen.get(&revision) else {
            return true;
        };
        // Each renewal proves that the lease existed at some time after the call started, and for
        // its TTL from then on.
        let kept = self.operations.iter().filter_map(|operation| {
            let of = match &operation.request {
                Request::Grant(grant) => grant.id,
                Request::Renew(id) => *id,
                _ => return None,
            };
            match operation.outcome {
                Outcome::Lease(ttl @ 1..) if of == lease => {
                    Some(operation.called + Duration::from_secs(ttl.unsigned_abs()))
                }
                _ => None,
            }
        });
        if let Some(until) = kept.max()
            && *seen < until
        {
            let early = until - *seen;
            self.report(format!(
                "lease {lease} ended {early:?} early, as {revision}"
            ));
        }
        true
    }

    /// Checks the response and the events of a call against the state.
    fn check_response(&mut self, index: usize, revision: i64, state: &Model, events: &[Event]) {
        let operation = &self.operations[index];
        let effect = state.effect(&operation.request, revision);
        let response = without_headers(&operation.outcome);
        if response != effect.response {
            let expected = effect.response;
            self.report(format!(
                "the answer at {revision} should be {expected:?}: {operation:?}"
            ));
        }
        if effect.events != events {
            let (found, expected) = (texts(events), texts(&effect.events));
            self.report(format!(
                "{revision} has {found:?}, not {expected:?}: {operation:?}"
            ));
        }
    }

    /// Checks that a call comes after everything that was known before it started.
    fn check_time(&mut self) {
        // Pairs of a time and the revision known since then.
        let mut known: Vec<(Instant, i64)> = self
            .seen
            .iter()
            .map(|(revision, at)| (*at, *revision))
            .collect();
        // For each call: its start, its revision, whether it wrote, and its index.
        let mut calls: Vec<(Instant, i64, bool, usize)> = Vec::new();
        for (index, operation) in self.operations.iter().enumerate() {
            if let Some((revision, wrote)) = operation.position() {
                known.push((operation.returned, revision));
                if !operation.is_local() {
                    calls.push((operation.called, revision, wrote, index));
                }
            }
        }
        for (revision, index) in &self.writers {
            let operation = &self.operations[*index];
            if operation.position().is_none() {
                calls.push((operation.called, *revision, true, *index));
            }
        }
        known.sort_unstable();
        calls.sort_unstable();
        // `floor` is the highest revision known before a call started. A read must be at `floor` or
        // later, and a write after it.
        let (mut next, mut floor) = (0, 0);
        for (called, revision, wrote, index) in calls {
            while known.get(next).is_some_and(|(at, _)| *at < called) {
                floor = floor.max(known[next].1);
                next += 1;
            }
            if revision < floor || (wrote && revision == floor) {
                let operation = &self.operations[index];
                self.report(format!(
                    "{floor} was known before this call, which is at {revision}: {operation:?}"
                ));
            }
        }
    }
}

/// The distinct revisions of the events, in order.
pub(super) fn revisions(events: &[Event]) -> Vec<i64> {
    let mut revisions: Vec<_> = events.iter().map(mod_revision).collect();
    revisions.dedup();
    revisions
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{del, get, put, put_leased};

    /// Sequential calls with correct responses.
    struct Scenario {
        start: Instant,
        operations: Vec<Operation>,
        history: History,
        state: Model,
    }

    impl Scenario {
        fn new() -> Self {
            Self {
                start: Instant::now(),
                operations: Vec::new(),
                history: History::default(),
                state: Model::default(),
            }
        }

        fn at(&self, seconds: usize) -> Instant {
            self.start + Duration::from_secs(u64::try_from(seconds).unwrap())
        }

        fn add(&mut self, request: Request, outcome: Outcome) {
            let now = self.operations.len() * 10;
            self.operations.push(Operation {
                client: 0,
                member: 0,
                called: self.at(now),
                returned: self.at(now + 1),
                request,
                outcome,
            });
        }

        fn execute(&mut self, request: &Request) -> Option<pb::ResponseHeader> {
            let revision = self.history.last_revision() + 1;
            let events = self.state.effect(request, revision).events;
            self.state.apply(&events);
            self.history.extend(events);
            Some(pb::ResponseHeader {
                revision: self.history.last_revision(),
                ..Default::default()
            })
        }

        fn put(&mut self, key: &str, value: &str) {
            let request = Request::Put(put(key, value));
            let header = self.execute(&request);
            let response = pb::PutResponse {
                header,
                prev_kv: None,
            };
            self.add(request, Outcome::Put(response));
        }

        fn get(&mut self, key: &str) {
            let response = pb::RangeResponse {
                header: Some(pb::ResponseHeader {
                    revision: self.history.last_revision(),
                    ..Default::default()
                }),
                ..self.state.range(&get(key))
            };
            self.add(Request::Range(get(key)), Outcome::Range(response));
        }

        fn delete(&mut self, key: &str) {
            let request = Request::Delete(del(key));
            let header = self.execute(&request);
            let response = pb::DeleteRangeResponse {
                header,
                deleted: 1,
                prev_kvs: Vec::new(),
            };
            self.add(request, Outcome::Delete(response));
        }

        fn violations(&self) -> Vec<String> {
            check_order(&self.operations, &self.history, &HashMap::new())
        }
    }

    fn good() -> Scenario {
        let mut scenario = Scenario::new();
        scenario.put("a", "1");
        scenario.get("a");
        scenario.put("a", "2");
        scenario.get("a");
        scenario.delete("a");
        scenario.get("a");
        scenario
    }

    #[test]
    fn a_correct_history_passes() {
        assert_eq!(good().violations(), [""; 0]);
    }

    #[test]
    fn a_stale_read_is_found() {
        let mut scenario = good();
        scenario.operations[3].outcome = scenario.operations[1].outcome.clone();
        assert_ne!(scenario.violations(), [""; 0]);
    }

    #[test]
    fn a_read_with_a_wrong_result_is_found() {
        let mut scenario = good();
        if let Outcome::Range(response) = &mut scenario.operations[3].outcome {
            response.kvs[0].value = "3".into();
        }
        assert_ne!(scenario.violations(), [""; 0]);
    }

    #[test]
    fn a_lost_write_is_found() {
        let mut scenario = good();
        let mut history = History::default();
        history.extend(scenario.history.events()[..2].to_vec());
        scenario.history = history;
        assert_ne!(scenario.violations(), [""; 0]);
    }

    #[test]
    fn a_write_that_was_done_twice_is_found() {
        let mut scenario = good();
        scenario.execute(&Request::Put(put("a", "2")));
        assert_ne!(scenario.violations(), [""; 0]);
        // The same for a write without a response.
        let mut scenario = Scenario::new();
        let request = Request::Put(put("a", "1"));
        scenario.execute(&request);
        scenario.execute(&request);
        scenario.add(request, Outcome::Unknown);
        assert_ne!(scenario.violations(), [""; 0]);
    }

    #[test]
    fn a_refused_write_that_was_done_is_found() {
        let mut scenario = good();
        let request = Request::Put(put("a", "3"));
        scenario.execute(&request);
        scenario.add(
            request,
            Outcome::Refused(tonic::Status::permission_denied("")),
        );
        assert_ne!(scenario.violations(), [""; 0]);
    }

    #[test]
    fn an_event_without_a_request_is_found() {
        let mut scenario = good();
        scenario.execute(&Request::Put(put("b", "3")));
        assert_ne!(scenario.violations(), [""; 0]);
        // A deletion is also a violation, until a call without a response explains it.
        let mut scenario = Scenario::new();
        scenario.put("a", "1");
        scenario.execute(&Request::Delete(del("a")));
        assert_ne!(scenario.violations(), [""; 0]);
        scenario.add(Request::Delete(del("a")), Outcome::Unknown);
        assert_eq!(scenario.violations(), [""; 0]);
    }

    #[test]
    fn an_order_that_contradicts_real_time_is_found() {
        let mut scenario = good();
        // The first put starts only after the other calls have ended.
        scenario.operations[0].called = scenario.at(100);
        scenario.operations[0].returned = scenario.at(101);
        assert_ne!(scenario.violations(), [""; 0]);
        // The put has no response, but its revision is between those of calls that ended before it
        // started.
        scenario.operations[0].outcome = Outcome::Unknown;
        assert_ne!(scenario.violations(), [""; 0]);
        // If it started at the beginning, any position is valid.
        scenario.operations[0].called = scenario.at(0);
        assert_eq!(scenario.violations(), [""; 0]);
    }

    #[test]
    fn a_lease_that_ended_early_is_found() {
        let mut scenario = Scenario::new();
        let grant = pb::LeaseGrantRequest { ttl: 25, id: 7 };
        scenario.add(Request::Grant(grant), Outcome::Lease(25));
        let request = Request::Put(put_leased("l", "1", 7));
        let header = scenario.execute(&request);
        let response = pb::PutResponse {
            header,
            prev_kv: None,
        };
        scenario.add(request, Outcome::Put(response));
        scenario.add(Request::Renew(7), Outcome::Lease(25));
        scenario.execute(&Request::Revoke(7));
        // The renewal started at second 20, so the lease must last until second 45.
        let ended = |scenario: &Scenario, seconds| {
            let seen = [(3, scenario.at(seconds))].into_iter().collect();
            check_order(&scenario.operations, &scenario.history, &seen).len()
        };
        assert_eq!(ended(&scenario, 46), 0);
        assert_ne!(ended(&scenario, 44), 0);
        assert_ne!(ended(&scenario, 26), 0);
    }
}
