use super::super::pool::{Allowance, BURST, PoolUse};
use super::*;
use std::cell::Cell;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc;

/// CPU time after which a thread makes its longest pause, which is a minute.
const EXHAUSTING: Duration = Duration::from_secs(3600);

thread_local! {
    /// The simulated CPU time of a pool's thread.
    static THREAD_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// An event of a job, as reported to the test.
#[derive(Debug, PartialEq, Eq)]
enum Seen {
    Ran(&'static str),
    Refused(&'static str, LoginError),
}

/// A job that runs until the test ends it.
struct Piece {
    name: &'static str,
    tenant: u32,
    source: u32,
    memory_bytes: u64,
    trusted: bool,
    wanted: bool,
    /// Whether the job needs no hashing.
    is_known: bool,
    /// The job can begin only when this is set.
    ready: Arc<AtomicBool>,
    /// CPU time that the job uses.
    uses: Duration,
    seen: mpsc::Sender<Seen>,
    end: Option<mpsc::Receiver<()>>,
}

impl Work for Piece {
    fn turn(&self) -> Turn {
        let class = Class {
            is_trusted: self.trusted,
            is_root: false,
        };
        Turn::new(TenantId(self.tenant), class, self.source.into(), 0)
    }

    fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    fn is_wanted(&self) -> bool {
        self.wanted
    }

    fn begin(&mut self, _: Instant) -> Begin {
        if self.ready.load(Ordering::SeqCst) {
            Begin::Now
        } else {
            Begin::Later
        }
    }

    fn recall(self: Box<Self>, _: Duration) -> Option<Box<dyn Work>> {
        if self.is_known {
            self.seen.send(Seen::Ran(self.name)).unwrap();
            return None;
        }
        Some(self)
    }

    fn run(self: Box<Self>, _: Duration) {
        THREAD_TIME.set(THREAD_TIME.get() + self.uses);
        self.seen.send(Seen::Ran(self.name)).unwrap();
        if let Some(end) = self.end {
            // Dropping the sender also ends the job.
            let _ = end.recv_timeout(LONG);
        }
    }

    fn refuse(self: Box<Self>, why: LoginError) {
        self.seen.send(Seen::Refused(self.name, why)).unwrap();
    }
}

/// A pool, and the events of its jobs.
struct Bench {
    pool: Pool,
    seen: mpsc::Receiver<Seen>,
    tell: mpsc::Sender<Seen>,
}

impl Bench {
    fn new(threads: usize, memory_bytes: u64, queue: usize, patience: Duration) -> Bench {
        Bench::with(PoolLimits {
            threads,
            memory_bytes,
            queue,
            patience,
            share: 1.0,
        })
    }

    fn with(limits: PoolLimits) -> Bench {
        let (tell, seen) = mpsc::channel();
        let pool = Pool::with_clock(limits, || THREAD_TIME.get()).unwrap();
        Bench { pool, seen, tell }
    }

    fn piece(&self, name: &'static str, source: u32, memory_bytes: u64) -> Piece {
        Piece {
            name,
            tenant: 1,
            source,
            memory_bytes,
            trusted: false,
            wanted: true,
            is_known: false,
            ready: Arc::new(AtomicBool::new(true)),
            uses: Duration::ZERO,
            seen: self.tell.clone(),
            end: None,
        }
    }

    fn submit(&self, name: &'static str, source: u32) {
        self.pool.submit(Box::new(self.piece(name, source, 1)));
    }

    /// Submits a job that runs until the returned sender is dropped.
    fn hold(&self, name: &'static str, source: u32, memory_bytes: u64) -> mpsc::Sender<()> {
        self.hold_piece(self.piece(name, source, memory_bytes))
    }

    fn hold_trusted(&self, name: &'static str, source: u32, memory_bytes: u64) -> mpsc::Sender<()> {
        let mut piece = self.piece(name, source, memory_bytes);
        piece.trusted = true;
        self.hold_piece(piece)
    }

    fn hold_piece(&self, mut piece: Piece) -> mpsc::Sender<()> {
        let (end, ended) = mpsc::channel();
        piece.end = Some(ended);
        self.pool.submit(Box::new(piece));
        end
    }

    fn next(&self) -> Seen {
        self.seen.recv_timeout(LONG).unwrap()
    }

    fn ran(&self) -> &'static str {
        match self.next() {
            Seen::Ran(name) => name,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn sources_take_turns() {
    let bench = Bench::new(1, 100, 64, LONG);
    let hold = bench.hold("first", 9, 1);
    assert_eq!(bench.ran(), "first");
    for name in ["a1", "a2", "a3"] {
        bench.submit(name, 1);
    }
    bench.submit("b1", 2);
    bench.submit("b2", 2);
    bench.submit("c1", 3);
    drop(hold);
    let order: Vec<_> = (0..6).map(|_| bench.ran()).collect();
    assert_eq!(order, ["a1", "b1", "c1", "a2", "b2", "a3"]);
}

#[test]
fn a_full_queue_takes_from_whoever_has_most() {
    let bench = Bench::new(1, 100, 4, LONG);
    let hold = bench.hold("first", 9, 1);
    assert_eq!(bench.ran(), "first");
    for name in ["a1", "a2", "a3", "a4", "a5"] {
        bench.submit(name, 1);
    }
    assert_eq!(bench.next(), Seen::Refused("a5", LoginError::Busy));
    bench.submit("b1", 2);
    assert_eq!(bench.next(), Seen::Refused("a4", LoginError::Busy));
    bench.submit("c1", 3);
    assert_eq!(bench.next(), Seen::Refused("a3", LoginError::Busy));
    // No source has more jobs than the new job's source would have.
    bench.submit("b2", 2);
    assert_eq!(bench.next(), Seen::Refused("b2", LoginError::Busy));
    assert_eq!(bench.pool.usage().waiting, 4);
    drop(hold);
    let order: Vec<_> = (0..4).map(|_| bench.ran()).collect();
    assert_eq!(order, ["a1", "b1", "c1", "a2"]);
}

#[test]
fn trusted_work_is_not_shut_out() {
    let bench = Bench::new(1, 100, 2, LONG);
    let hold = bench.hold("first", 9, 1);
    assert_eq!(bench.ran(), "first");
    for (name, source) in [("a", 1), ("b", 2), ("c", 3)] {
        bench.submit(name, source);
    }
    assert_eq!(bench.next(), Seen::Refused("c", LoginError::Busy));
    for (name, source) in [("x", 4), ("y", 5)] {
        let mut piece = bench.piece(name, source, 1);
        piece.trusted = true;
        bench.pool.submit(Box::new(piece));
    }
    drop(hold);
    let order: Vec<_> = (0..4).map(|_| bench.ran()).collect();
    assert_eq!(order, ["x", "a", "y", "b"]);
}

#[test]
fn memory_is_bounded_and_large_pieces_are_not_overtaken() {
    let bench = Bench::new(3, 100, 64, LONG);
    let small = bench.hold_trusted("small", 1, 40);
    assert_eq!(bench.ran(), "small");
    // It must run next, regardless of the class of the other jobs.
    let large = bench.hold("large", 2, 90);
    let after = bench.hold_trusted("after", 3, 40);
    let last = bench.hold("last", 4, 40);
    let used = PoolUse {
        waiting: 3,
        running: 1,
        memory_bytes: 40,
    };
    assert_eq!(bench.pool.usage(), used);
    drop(small);
    assert_eq!(bench.ran(), "large");
    assert_eq!(bench.pool.usage().memory_bytes, 90);
    drop(large);
    // There is memory for both, so they run concurrently and can be reported in any order.
    let mut both = [bench.ran(), bench.ran()];
    both.sort_unstable();
    assert_eq!(both, ["after", "last"]);
    let used = PoolUse {
        waiting: 0,
        running: 2,
        memory_bytes: 80,
    };
    assert_eq!(bench.pool.usage(), used);
    let alone = bench.hold("alone", 5, 1_000);
    drop(after);
    drop(last);
    assert_eq!(bench.ran(), "alone", "more than all memory: by itself");
    assert_eq!(bench.pool.usage().running, 1);
    drop(alone);
}

#[test]
fn what_must_wait_lets_others_go_first() {
    let bench = Bench::new(1, 100, 64, LONG);
    let hold = bench.hold("first", 9, 1);
    assert_eq!(bench.ran(), "first");
    let mut later = bench.piece("later", 1, 1);
    let ready = Arc::new(AtomicBool::new(false));
    later.ready = ready.clone();
    bench.pool.submit(Box::new(later));
    bench.submit("same source", 1);
    let last = bench.hold("other source", 2, 1);
    drop(hold);
    assert_eq!(bench.ran(), "same source");
    assert_eq!(bench.ran(), "other source");
    // Jobs are examined again when a running one ends.
    ready.store(true, Ordering::SeqCst);
    drop(last);
    assert_eq!(bench.ran(), "later");
}

#[test]
fn work_for_nobody_is_not_done() {
    let bench = Bench::new(1, 100, 64, LONG);
    let hold = bench.hold("first", 9, 1);
    assert_eq!(bench.ran(), "first");
    let mut gone = bench.piece("gone", 1, 1);
    gone.wanted = false;
    bench.pool.submit(Box::new(gone));
    bench.submit("wanted", 1);
    drop(hold);
    assert_eq!(bench.next(), Seen::Refused("gone", LoginError::Busy));
    assert_eq!(bench.ran(), "wanted");
    // The time in the queue is limited.
    let bench = Bench::new(1, 100, 64, Duration::ZERO);
    bench.submit("late", 1);
    assert_eq!(bench.next(), Seen::Refused("late", LoginError::Busy));
}

#[test]
fn a_stopped_pool_finishes_only_what_runs() {
    let bench = Bench::new(1, 100, 64, LONG);
    let hold = bench.hold("first", 9, 1);
    assert_eq!(bench.ran(), "first");
    bench.submit("waits", 1);
    bench.pool.stop();
    assert_eq!(bench.next(), Seen::Refused("waits", LoginError::Stopping));
    bench.submit("comes", 1);
    assert_eq!(bench.next(), Seen::Refused("comes", LoginError::Stopping));
    drop(hold);
}

#[test]
fn what_comes_does_not_wait_for_a_thread_that_rests() {
    let bench = Bench::with(PoolLimits {
        threads: 2,
        memory_bytes: 100,
        queue: 64,
        patience: LONG,
        share: 0.01,
    });
    let mut tiring = bench.piece("tiring", 1, 1);
    tiring.uses = EXHAUSTING;
    bench.pool.submit(Box::new(tiring));
    assert_eq!(bench.ran(), "tiring");
    // Repeat it often: the error occurs only if the other thread is asleep again.
    for _ in 0..1_000 {
        while bench.pool.usage().running > 0 {
            std::thread::sleep(Duration::from_micros(50));
        }
        bench.submit("next", 2);
        let seen = bench.seen.recv_timeout(LONG / 2);
        assert_eq!(seen, Ok(Seen::Ran("next")));
    }
}

/// A pool with one thread, which is charged `uses` when the returned sender is dropped.
fn with_a_tiring_job(uses: Duration) -> (Bench, mpsc::Sender<()>) {
    let bench = Bench::with(PoolLimits {
        threads: 1,
        memory_bytes: 1,
        queue: 64,
        patience: LONG,
        share: 0.2,
    });
    let mut tiring = bench.piece("tiring", 1, 1);
    tiring.uses = uses;
    let hold = bench.hold_piece(tiring);
    assert_eq!(bench.ran(), "tiring");
    (bench, hold)
}

/// After a restart, many clients log in with the same password and must renew their leases.
#[test]
fn a_thread_that_rests_answers_what_takes_no_hashing() {
    let (bench, hold) = with_a_tiring_job(EXHAUSTING);
    drop(hold);
    bench.submit("unknown", 1);
    let known = |name| {
        let mut piece = bench.piece(name, 1, 1);
        piece.is_known = true;
        bench.pool.submit(Box::new(piece));
        assert_eq!(bench.ran(), name);
    };
    known("known");
    known("known, too");
    bench.pool.stop();
    assert_eq!(bench.next(), Seen::Refused("unknown", LoginError::Stopping));
}

/// Guesses that a paused thread has examined do not delay known clients.
#[test]
fn what_was_looked_at_keeps_its_turn() {
    // The thread will pause for 200 ms.
    let (bench, hold) = with_a_tiring_job(BURST + Duration::from_millis(40));
    for _ in 0..20 {
        bench.submit("guess", 2);
    }
    bench.submit("other", 3);
    let mut trusted = bench.piece("trusted", 4, 1);
    trusted.trusted = true;
    bench.pool.submit(Box::new(trusted));
    drop(hold);
    let first = [bench.ran(), bench.ran(), bench.ran()];
    assert_eq!(first, ["trusted", "guess", "other"]);
}

/// Continuous hashing gets its share of the CPU in the long run. A burst runs without a pause.
#[test]
fn a_thread_rests_in_proportion_to_its_work() {
    let (begin, piece) = (Instant::now(), Duration::from_millis(25));
    let mut allowance = Allowance::new(0.2, begin);
    let (mut now, mut used, mut at_once) = (begin, Duration::ZERO, 0);
    while now < begin + Duration::from_secs(1_000) {
        now += piece;
        used += piece;
        let rest_until = allowance.spend(piece, now);
        if rest_until <= now && now < begin + Duration::from_secs(10) {
            at_once += 1;
        }
        now = now.max(rest_until);
    }
    let share = used.as_secs_f64() / 1_000.0;
    assert!((0.19..0.21).contains(&share), "{share}");
    assert!((120..200).contains(&at_once), "{at_once}");
    // A long idle time does not permit more than one burst.
    now += Duration::from_secs(3600);
    let rest_until = allowance.spend(Duration::from_secs(4), now);
    assert!(rest_until > now + Duration::from_secs(2));
}

#[test]
fn tenants_share_the_time_whatever_their_sources_and_costs() {
    let bench = Bench::new(1, 100, 64, LONG);
    let hold = bench.hold("first", 9, 1);
    assert_eq!(bench.ran(), "first");
    for source in 0..3 {
        let mut piece = bench.piece("costly", source, 1);
        (piece.tenant, piece.uses) = (2, Duration::from_millis(50));
        bench.pool.submit(Box::new(piece));
        bench.submit("cheap", 1);
    }
    drop(hold);
    let order: Vec<_> = (0..5).map(|_| bench.ran()).collect();
    assert_eq!(order, ["costly", "cheap", "cheap", "cheap", "costly"]);
}

#[test]
fn floods_of_many_tenants_displace_no_login_and_leave_room() {
    let bench = Bench::new(1, 100, 4, LONG);
    let _hold = bench.hold("first", 9, 1);
    assert_eq!(bench.ran(), "first");
    bench.submit("early", 1);
    for source in 0..200 {
        if source == 100 {
            bench.submit("late", 2);
        }
        let mut piece = bench.piece("flood", source, 1);
        piece.tenant = 2 + source % 5;
        bench.pool.submit(Box::new(piece));
    }
    assert_eq!(bench.pool.usage().waiting, 16);
    for seen in bench.seen.try_iter() {
        assert_eq!(seen, Seen::Refused("flood", LoginError::Busy));
    }
    bench.pool.stop();
}
