use super::{model::Model, *};
use crate::wire::{IntoOp, b, exists, get, put, put_leased, txn};
use holdfast_proto::etcdserverpb::{self as pb, response_op::Response};

const LOCK: &str = "/locks/leader/7";

/// A correct store with one client. Each call takes a second.
struct Store {
    checker: Checker,
    model: Model,
    revision: i64,
    now: Instant,
}

impl Store {
    /// Has `a=1` at revision 2, and the lock with lease 7 of 30 seconds at revision 3.
    fn new() -> Self {
        let now = Instant::now();
        let checker = Checker::new(1, Vec::new(), now);
        let mut store = Self {
            checker,
            model: Model::default(),
            revision: 1,
            now,
        };
        store.call(write("1"));
        store.answer(
            Request::Grant(pb::LeaseGrantRequest { id: 7, ttl: 30 }),
            Outcome::Lease(30),
        );
        store.call(Request::Put(put_leased(LOCK, "", 7)));
        store
    }

    fn execute(&mut self, request: &Request) -> Outcome {
        let effect = self.model.effect(request, self.revision + 1);
        self.model.apply(&effect.events);
        self.revision += i64::from(!effect.events.is_empty());
        self.checker.extend(&effect.events, self.revision, self.now);
        let header = Some(pb::ResponseHeader {
            revision: self.revision,
            ..Default::default()
        });
        match effect.response {
            Some(Response::ResponseRange(body)) => {
                Outcome::Range(pb::RangeResponse { header, ..body })
            }
            Some(Response::ResponsePut(body)) => Outcome::Put(pb::PutResponse { header, ..body }),
            Some(Response::ResponseTxn(body)) => Outcome::Txn(pb::TxnResponse { header, ..body }),
            _ => Outcome::Revoked,
        }
    }

    fn serve(&mut self, request: Request, server: impl FnOnce(&mut Self) -> Outcome) {
        self.now += Duration::from_secs(1);
        let start = self.checker.begin_call(self.now);
        let outcome = server(self);
        let call = Operation {
            called: start.time,
            returned: self.now,
            request,
            outcome,
        };
        self.checker.end_call(start, call);
    }

    fn call(&mut self, request: Request) {
        self.serve(request.clone(), |store| store.execute(&request));
    }

    fn answer(&mut self, request: Request, outcome: Outcome) {
        self.serve(request, |_| outcome);
    }

    fn roll_back(&mut self, target: i64) {
        let kvs = self.checker.history.range(b"\0", b"\0", target);
        self.model = kvs.iter().cloned().collect();
        self.revision += 10;
        self.checker.skip_to(self.revision, kvs, self.now);
    }

    fn watch(&mut self, after: i64, events: Vec<Event>) {
        self.checker.observe(
            self.revision,
            Observation::Watched {
                prefix: "a",
                after,
                events,
            },
        );
    }

    /// Takes the violations, whose texts must begin with `expected`.
    #[track_caller]
    fn finds(&mut self, expected: &[&str]) {
        let found = Vec::from_iter(
            self.checker
                .violations
                .drain(..)
                .map(|(check, error)| format!("{check}: {error}")),
        );
        let is_expected = found
            .iter()
            .zip(expected)
            .all(|(text, start)| text.starts_with(start));
        assert!(is_expected && found.len() == expected.len(), "{found:?}");
    }
}

fn write(value: &str) -> Request {
    Request::Put(put("a", value))
}

fn read() -> Request {
    Request::Range(get("a"))
}

fn guarded_write() -> Request {
    Request::Txn(txn(vec![exists(LOCK)], vec![put("b", "1").op()], vec![]))
}

#[test]
fn a_correct_history_passes_and_is_forgotten() {
    let mut store = Store::new();
    for request in [
        write("2"),
        guarded_write(),
        Request::Revoke(7),
        guarded_write(),
    ] {
        store.call(request);
    }
    store.checker.prune(store.now + 2 * RETENTION);
    store.call(read());
    store.finds(&[]);
    assert!(store.checker.is_settled());
    assert_eq!(store.checker.history.revisions.len(), 1);
    assert_eq!(store.checker.counts["reads"], 2);
}

#[test]
fn only_a_serializable_read_may_be_stale() {
    let mut store = Store::new();
    let stale = store.execute(&read());
    store.call(write("2"));
    store.answer(
        Request::Range(pb::RangeRequest {
            serializable: true,
            ..get("a")
        }),
        stale.clone(),
    );
    store.finds(&[]);
    store.answer(read(), stale);
    store.finds(&["linearizability: 4 was seen before"]);
}

#[test]
fn only_a_compacted_revision_may_be_unreadable() {
    let mut store = Store::new();
    store.checker.compacted = 3;
    for revision in [2, 3] {
        store.finds(&[]);
        let refusal = Outcome::Refused(tonic::Status::out_of_range(""));
        store.answer(
            Request::Range(pb::RangeRequest {
                revision,
                ..get("a")
            }),
            refusal,
        );
    }
    store.finds(&["linearizability: a revision is lost"]);
}

#[test]
fn a_lost_write_and_a_lost_key_are_found() {
    let mut store = Store::new();
    store.serve(write("2"), |store| store.execute(&write("3")));
    store.model = Model::default();
    store.call(read());
    store.finds(&[
        "linearizability: the history has",
        "linearizability: expected",
    ]);
}

#[test]
fn an_unanswered_write_may_be_applied_once_and_a_refused_one_never() {
    let mut store = Store::new();
    store.answer(write("2"), Outcome::Unknown);
    store.answer(
        write("3"),
        Outcome::Refused(tonic::Status::permission_denied("")),
    );
    store.execute(&write("2"));
    store.finds(&[]);
    store.execute(&write("2"));
    store.execute(&write("3"));
    store.finds(&["linearizability: no call explains"; 2]);
}

#[test]
fn a_watch_that_misses_or_repeats_an_event_is_found() {
    let mut store = Store::new();
    let events = store.checker.history.revisions[&2].events.clone();
    store.watch(1, events.clone());
    store.finds(&[]);
    store.watch(1, Vec::new());
    store.watch(2, events.clone());
    assert!(!store.checker.extend(&events, 2, store.now));
    assert!(!store.checker.extend(&[], 4, store.now));
    store.finds(&["watch: a watch went from"; 4]);
}

#[test]
fn a_lease_must_last_for_the_ttl_of_its_last_renewal() {
    for (seconds, expected) in [(29, &["lease: lease 7 ended 1.0s early"][..]), (30, &[])] {
        let mut store = Store::new();
        store.answer(Request::Renew(7), Outcome::Lease(30));
        store.now += Duration::from_secs(seconds);
        store.execute(&Request::Revoke(7));
        store.finds(expected);
    }
}

#[test]
fn a_second_holder_and_a_write_with_a_revoked_lock_are_found() {
    let mut store = Store::new();
    store.call(Request::Put(put("/locks/leader/1", "")));
    store.checker.observe(4, Observation::Locked(b(LOCK)));
    store.finds(&[]);
    store
        .checker
        .observe(4, Observation::Locked(b("/locks/leader/1")));
    store.answer(Request::Revoke(7), Outcome::Revoked);
    store.call(guarded_write());
    store.finds(&[
        "lock: /locks/leader/1 got the lock",
        "lock: the lock was lost",
    ]);
}

#[test]
fn a_rewind_may_end_leases_but_must_restore_its_revision_and_end_watches() {
    for (target, expected) in [(2, &[][..]), (1, &["rewind: the keys and values"])] {
        let mut store = Store::new();
        store.checker.begin_rewind();
        store.checker.end_rewind(2, store.now);
        store.roll_back(target);
        store.call(read());
        store.answer(Request::Renew(7), Outcome::Lease(0));
        store.finds(expected);
        store.watch(3, Vec::new());
        store.finds(&["watch: a watch went from 3 to 13, and missed the rewind"]);
        store.roll_back(target);
        store.finds(&["linearizability: revisions 14 to 23 are gone"]);
    }
}
