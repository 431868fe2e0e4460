//! Watches that are far behind do not delay those that are almost up to date, and one account
//! does not delay another.

use bytes::Bytes;
use holdfast_auth::{Caller, Denied, KeyRange};
use holdfast_runtime::shares::{Account, AccountClass, Ledger, Pool, TenantAccount};
use holdfast_state::watch::{
    Delivery, DeliveryKind, Event, History, Hub, HubLimits, Inbox, Message, StreamId, Transaction,
    Wake, WatchRequest, WatchSink,
};
use holdfast_storage::{Revision, Row, TenantId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

const REVISIONS: i64 = 50_000;

/// One put of the key `x` at every revision. Before it, revision 2 has `.1` puts of `y`, and `.2`
/// counts how many of those were read.
struct Puts(AtomicI64, i64, AtomicI64);

fn row(main: i64, key: &'static [u8]) -> Row {
    Row {
        revision: Revision::first(main),
        key: Bytes::from_static(key),
        value: Bytes::new(),
        create_revision: 1,
        version: main,
        lease: 0,
        writer: 0,
        tombstone: false,
    }
}

impl History for Puts {
    fn revision(&self, _: TenantId) -> i64 {
        self.0.load(Ordering::SeqCst)
    }

    fn compacted(&self, _: TenantId) -> i64 {
        -1
    }

    fn published(&self, _: TenantId) -> i64 {
        self.0.load(Ordering::SeqCst)
    }

    fn scan(
        &self,
        _: TenantId,
        from: i64,
        through: i64,
        visit: &mut dyn FnMut(Row) -> bool,
    ) -> Result<(), String> {
        for main in from..=through {
            let mut others = (0..if main == 2 { self.1 } else { 0 })
                .inspect(|_| _ = self.2.fetch_add(1, Ordering::SeqCst));
            if !others.all(|_| visit(row(main, b"y"))) || !visit(row(main, b"x")) {
                break;
            }
        }
        Ok(())
    }

    fn before(
        &self,
        _: TenantId,
        _: &[u8],
        _: i64,
    ) -> Result<Option<Row>, holdfast_state::Refusal> {
        Ok(None)
    }

    fn may_watch(&self, _: TenantId, _: &Caller, _: &KeyRange) -> Result<(), Denied> {
        Ok(())
    }

    fn row(&self, _: TenantId, _: Revision) -> Result<Option<Row>, holdfast_state::Refusal> {
        Ok(None)
    }
}

/// Keeps the events of each watch.
struct Sink(Mutex<BTreeMap<i64, Vec<Bytes>>>, Arc<Account>);

impl Sink {
    fn events(&self) -> usize {
        self.0.lock().values().map(Vec::len).sum()
    }
}

impl WatchSink for Sink {
    fn push(&self, delivery: Delivery) {
        if let DeliveryKind::Events { events, .. } = delivery.kind {
            self.0
                .lock()
                .entry(delivery.watch_id)
                .or_default()
                .extend(events);
        }
    }

    fn account(&self) -> Option<&Arc<Account>> {
        Some(&self.1)
    }

    fn has_room(&self) -> bool {
        true
    }
}

struct NoWake;

impl Wake for NoWake {
    fn wake(&self) {}
}

fn encode(row: &Row, _: Option<&Row>) -> Bytes {
    format!("{}{}", row.key.escape_ascii(), row.revision.main).into()
}

fn key(key: &'static str) -> KeyRange {
    KeyRange::Point(key.into())
}

struct World {
    hub: Hub,
    inbox: Arc<Inbox>,
    history: Arc<Puts>,
    alice: Arc<Account>,
    bob: Arc<Account>,
    tenant: Arc<TenantAccount>,
}

impl World {
    fn new(revision: i64) -> World {
        World::with_large_revision(revision, 0, 1 << 30)
    }

    fn with_large_revision(revision: i64, rows: i64, memory: u64) -> World {
        let history = Arc::new(Puts(revision.into(), rows, 0.into()));
        let inbox = Arc::new(Inbox::default());
        let limits = HubLimits {
            watches_per_stream: 100_000,
            fragment_bytes: 1 << 20,
            progress_interval: Duration::from_secs(600),
        };
        let tenant = TenantAccount::new(Ledger::new(|_| memory, Duration::default));
        World {
            hub: Hub::new(
                inbox.clone(),
                history.clone(),
                Arc::new(NoWake),
                encode,
                limits,
                Instant::now(),
            ),
            inbox,
            history,
            alice: Account::new(tenant.clone(), AccountClass::User, "alice".into()),
            bob: Account::new(tenant.clone(), AccountClass::User, "bob".into()),
            tenant,
        }
    }

    /// Opens a stream of an account, with one watch from revision `start` for each range.
    fn open(
        &self,
        stream: u64,
        account: &Arc<Account>,
        watches: Vec<KeyRange>,
        start: i64,
    ) -> Arc<Sink> {
        let (stream, sink) = (
            StreamId(stream),
            Arc::new(Sink(Mutex::default(), account.clone())),
        );
        self.inbox.push(Message::Open {
            stream,
            tenant: TenantId::DEFAULT,
            sink: sink.clone(),
        });
        for keys in watches {
            let request = WatchRequest {
                id: 0,
                keys,
                start,
                progress: false,
                no_put: false,
                no_delete: false,
                previous: false,
                fragment: false,
            };
            self.inbox.push(Message::Create {
                stream,
                request,
                caller: Caller::Anonymous,
            });
        }
        sink
    }

    fn write(&self, keys: &[&'static str]) {
        let main = self.history.0.fetch_add(1, Ordering::SeqCst) + 1;
        let event = |key: &&'static str| Event {
            row: row(main, key.as_bytes()),
            replaced: None,
        };
        let events = keys.iter().map(event).collect();
        let tenant = TenantId::DEFAULT;
        self.inbox.push(Message::Applied(vec![Transaction {
            tenant,
            main,
            events,
        }]));
    }

    fn step(&mut self) -> bool {
        self.hub.step(Instant::now())
    }
}

#[test]
fn watches_far_behind_do_not_delay_one_that_is_nearly_current() {
    let mut world = World::new(REVISIONS);
    // A catch-up round serves 512 watches and 1,000 revisions, so these watches need 10 × 50
    // rounds.
    world.open(1, &world.alice, vec![key("nothing"); 5_120], 1);
    let almost = world.open(2, &world.alice, vec![key("x")], REVISIONS - 9);
    let mut rounds = 0;
    while almost.events() < 10 {
        rounds += 1;
        assert!(rounds <= 60, "it still waits");
        world.step();
    }
}

#[test]
fn many_watches_delay_only_their_own_account_and_get_the_right_events() {
    let mut world = World::new(1);
    let span = KeyRange::Span {
        start: "b".into(),
        end: "x".into(),
    };
    let kinds = [key("x"), span, KeyRange::From("c".into()), key("y")];
    let watches = kinds.into_iter().cycle().take(40_000).collect();
    let many = world.open(1, &world.alice, watches, 0);
    let one = world.open(2, &world.bob, vec![key("x")], 0);
    while world.step() {}
    world.write(&["x", "a", "c", "b"]);
    world.write(&["x"]);
    while one.events() < 2 {
        world.step();
        assert!(many.events() < 2_000, "bob has waited for alice");
    }
    while world.step() {}
    let expected: [&[&str]; 3] = [&["x2", "x3"], &["c2", "b2"], &["x2", "c2", "x3"]];
    assert_eq!(many.0.lock().len(), 30_000);
    for (id, events) in many.0.lock().iter() {
        assert_eq!(events, expected[*id as usize % 4]);
    }
    world.inbox.push(Message::Close {
        stream: StreamId(1),
    });
    while world.step() {}
    assert_eq!(world.alice.holdings().in_pool(Pool::Memory), 0);
}

#[test]
fn an_account_whose_backlog_overflows_gets_each_event_once() {
    let mut world = World::new(1);
    let slow_lane = world.hub.slow_lane();
    // With more than four accounts, the hub also queues the work for the whole tenant.
    let users =
        [(); 5].map(|()| Account::new(world.tenant.clone(), AccountClass::User, "carol".into()));
    let users = (1..).zip(users.iter().chain([&world.alice]));
    let sinks: Vec<_> = users
        .map(|(stream, user)| world.open(stream, user, vec![key("x"); 2], 0))
        .collect();
    let thread = std::thread::spawn(|| slow_lane.run());
    while world.step() {}
    for _ in 0..20 {
        (0..2_000).for_each(|_| world.write(&["x"]));
        world.step();
    }
    let deadline = Instant::now() + Duration::from_secs(30);
    while sinks.iter().any(|sink| sink.events() < 2 * 40_000) {
        assert!(Instant::now() < deadline, "events are missing");
        world.step();
    }
    let all: Vec<_> = (2..40_002).map(|main| format!("x{main}")).collect();
    for sink in sinks {
        assert!(sink.0.lock().values().all(|events| *events == all));
    }
    assert!(
        world.alice.usage().units > 0,
        "nothing was read from the store"
    );
    drop(world);
    thread.join().unwrap();
}

#[test]
fn a_catch_up_that_is_split_for_a_small_account_has_every_event() {
    let mut world = World::new(1_000);
    let tenant = TenantAccount::new(Ledger::new(|_| 2_000, Duration::default));
    let account = Account::new(tenant, AccountClass::User, "carol".into());
    let sink = world.open(1, &account, vec![key("x")], 1);
    for _ in 0..1_000 {
        world.step();
    }
    let all = (1..=1_000).map(|main| encode(&row(main, b"x"), None));
    assert_eq!(sink.0.lock()[&0], all.collect::<Vec<_>>());
}

#[test]
fn a_revision_is_read_only_as_far_as_its_events_fit_the_account() {
    let mut world = World::with_large_revision(3, 1_000_000, 8 << 20);
    let all = world.open(1, &world.alice, vec![KeyRange::All], 2);
    while world.step() {}
    assert_eq!((all.events(), world.inbox.load().watches), (0, 0));
    assert!(world.history.2.load(Ordering::SeqCst) < 200_000);
}

#[test]
fn watches_whose_events_exceed_one_round_all_get_a_large_revision_whole() {
    let mut world = World::with_large_revision(3, 5_000, 1 << 30);
    let watches = [KeyRange::All, key("x")].into_iter().cycle().take(400);
    let sink = world.open(1, &world.alice, watches.collect(), 1);
    while world.step() {}
    assert_eq!(sink.0.lock().len(), 400);
    for (id, events) in sink.0.lock().iter() {
        assert_eq!(events.len(), if id % 2 == 0 { 5_003 } else { 3 });
        assert_eq!(events[events.len() - 2..], ["x2", "x3"]);
    }
}
