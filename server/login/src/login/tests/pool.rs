use super::super::failure_budget::{DEBT_MAX, Origin};
use super::super::pool::{JobAdmission, PoolJob, PoolUsage};
use super::*;
use std::cell::Cell;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc;

thread_local! {
    /// The simulated CPU time of a pool's thread.
    static THREAD_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// An event of a job, as reported to the test.
#[derive(Debug, PartialEq, Eq)]
enum JobEvent {
    Ran(&'static str),
    Refused(&'static str, LoginError),
}

/// A job that runs until the test ends it.
struct TestJob {
    name: &'static str,
    tenant: u32,
    source: u32,
    memory_bytes: u64,
    trusted: bool,
    wanted: bool,
    /// Whether the job needs no hashing.
    is_cached: bool,
    is_wrong: bool,
    /// The job can begin only when this is set.
    ready: Arc<AtomicBool>,
    /// CPU time that the job uses.
    cpu_time: Duration,
    seen: mpsc::Sender<JobEvent>,
    /// If present, the job runs until this channel is closed.
    end: Option<mpsc::Receiver<()>>,
}

impl PoolJob for TestJob {
    fn account_path(&self) -> AccountPath {
        let class = ClientClass {
            is_trusted: self.trusted,
            is_root: false,
        };
        AccountPath::new(TenantId(self.tenant), class, self.source.into(), 0)
    }

    fn origin(&self) -> Option<Origin> {
        Some(Origin {
            tenant: TenantId(self.tenant),
            source: self.source.into(),
            is_known: self.trusted,
        })
    }

    fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    fn is_wanted(&self) -> bool {
        self.wanted
    }

    fn begin(&mut self, _: Instant, _: bool) -> JobAdmission {
        if self.ready.load(Ordering::SeqCst) {
            JobAdmission::Now
        } else {
            JobAdmission::Later
        }
    }

    fn respond_from_cache(self: Box<Self>, _: Duration) -> Option<Box<dyn PoolJob>> {
        if self.is_cached {
            self.seen.send(JobEvent::Ran(self.name)).unwrap();
            return None;
        }
        Some(self)
    }

    fn run(self: Box<Self>, _: &mut Hasher, _: Duration) -> bool {
        THREAD_TIME.set(THREAD_TIME.get() + self.cpu_time);
        self.seen.send(JobEvent::Ran(self.name)).unwrap();
        if let Some(end) = self.end {
            // Dropping the sender also ends the job.
            let _ = end.recv_timeout(LONG_TIMEOUT);
        }
        self.is_wrong
    }

    fn refuse(self: Box<Self>, error: LoginError) {
        self.seen.send(JobEvent::Refused(self.name, error)).unwrap();
    }
}

/// A pool, and the events of its jobs.
struct TestPool {
    pool: Pool,
    seen: mpsc::Receiver<JobEvent>,
    event_sender: mpsc::Sender<JobEvent>,
}

impl TestPool {
    fn new(threads: usize, memory_bytes: u64, queue: usize, queue_timeout: Duration) -> TestPool {
        TestPool::with(PoolLimits {
            threads,
            memory_bytes,
            queue,
            queue_timeout,
            failure_cores: 1.0,
        })
    }

    fn with(limits: PoolLimits) -> TestPool {
        let (event_sender, seen) = mpsc::channel();
        let pool = Pool::with_clock(limits, || THREAD_TIME.get()).unwrap();
        TestPool {
            pool,
            seen,
            event_sender,
        }
    }

    fn job(&self, name: &'static str, source: u32, memory_bytes: u64) -> TestJob {
        TestJob {
            name,
            tenant: 1,
            source,
            memory_bytes,
            trusted: false,
            wanted: true,
            is_cached: false,
            is_wrong: false,
            ready: Arc::new(AtomicBool::new(true)),
            cpu_time: Duration::ZERO,
            seen: self.event_sender.clone(),
            end: None,
        }
    }

    fn submit(&self, name: &'static str, source: u32) {
        self.pool.submit(Box::new(self.job(name, source, 1)));
    }

    /// Submits a job that runs until the returned sender is dropped.
    fn hold(&self, name: &'static str, source: u32, memory_bytes: u64) -> mpsc::Sender<()> {
        self.hold_job(self.job(name, source, memory_bytes))
    }

    fn hold_trusted(&self, name: &'static str, source: u32, memory_bytes: u64) -> mpsc::Sender<()> {
        let mut job = self.job(name, source, memory_bytes);
        job.trusted = true;
        self.hold_job(job)
    }

    fn hold_job(&self, mut job: TestJob) -> mpsc::Sender<()> {
        let (end, ended) = mpsc::channel();
        job.end = Some(ended);
        self.pool.submit(Box::new(job));
        end
    }

    fn next(&self) -> JobEvent {
        self.seen.recv_timeout(LONG_TIMEOUT).unwrap()
    }

    /// Waits for the next job to start, and returns its name.
    fn ran(&self) -> &'static str {
        match self.next() {
            JobEvent::Ran(name) => name,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn sources_take_turns() {
    let fixture = TestPool::new(1, 100, 64, LONG_TIMEOUT);
    let hold = fixture.hold("first", 9, 1);
    assert_eq!(fixture.ran(), "first");
    for name in ["a1", "a2", "a3"] {
        fixture.submit(name, 1);
    }
    fixture.submit("b1", 2);
    fixture.submit("b2", 2);
    fixture.submit("c1", 3);
    drop(hold);
    let order: Vec<_> = (0..6).map(|_| fixture.ran()).collect();
    assert_eq!(order, ["a1", "b1", "c1", "a2", "b2", "a3"]);
}

#[test]
fn a_full_queue_evicts_from_the_source_with_the_most_jobs() {
    let fixture = TestPool::new(1, 100, 4, LONG_TIMEOUT);
    let hold = fixture.hold("first", 9, 1);
    assert_eq!(fixture.ran(), "first");
    for name in ["a1", "a2", "a3", "a4", "a5"] {
        fixture.submit(name, 1);
    }
    assert_eq!(fixture.next(), JobEvent::Refused("a5", LoginError::Busy));
    fixture.submit("b1", 2);
    assert_eq!(fixture.next(), JobEvent::Refused("a4", LoginError::Busy));
    fixture.submit("c1", 3);
    assert_eq!(fixture.next(), JobEvent::Refused("a3", LoginError::Busy));
    // No source has more jobs than the new job's source would have.
    fixture.submit("b2", 2);
    assert_eq!(fixture.next(), JobEvent::Refused("b2", LoginError::Busy));
    assert_eq!(fixture.pool.usage().waiting, 4);
    drop(hold);
    let order: Vec<_> = (0..4).map(|_| fixture.ran()).collect();
    assert_eq!(order, ["a1", "b1", "c1", "a2"]);
}

#[test]
fn trusted_work_is_not_shut_out() {
    let fixture = TestPool::new(1, 100, 2, LONG_TIMEOUT);
    let hold = fixture.hold("first", 9, 1);
    assert_eq!(fixture.ran(), "first");
    for (name, source) in [("a", 1), ("b", 2), ("c", 3)] {
        fixture.submit(name, source);
    }
    assert_eq!(fixture.next(), JobEvent::Refused("c", LoginError::Busy));
    for (name, source) in [("x", 4), ("y", 5)] {
        let mut job = fixture.job(name, source, 1);
        job.trusted = true;
        fixture.pool.submit(Box::new(job));
    }
    drop(hold);
    let order: Vec<_> = (0..4).map(|_| fixture.ran()).collect();
    assert_eq!(order, ["x", "a", "y", "b"]);
}

#[test]
fn memory_is_bounded_and_large_jobs_are_not_overtaken() {
    let fixture = TestPool::new(3, 100, 64, LONG_TIMEOUT);
    let small = fixture.hold_trusted("small", 1, 40);
    assert_eq!(fixture.ran(), "small");
    // `large` does not fit beside `small`. The later jobs would fit, but must wait behind `large`,
    // whatever their class.
    let large = fixture.hold("large", 2, 90);
    let after = fixture.hold_trusted("after", 3, 40);
    let last = fixture.hold("last", 4, 40);
    let used = PoolUsage {
        waiting: 3,
        running: 1,
        memory_bytes: 40,
    };
    assert_eq!(fixture.pool.usage(), used);
    drop(small);
    assert_eq!(fixture.ran(), "large");
    assert_eq!(fixture.pool.usage().memory_bytes, 90);
    drop(large);
    // There is memory for both, so they run concurrently and can be reported in any order.
    let mut both = [fixture.ran(), fixture.ran()];
    both.sort_unstable();
    assert_eq!(both, ["after", "last"]);
    let used = PoolUsage {
        waiting: 0,
        running: 2,
        memory_bytes: 80,
    };
    assert_eq!(fixture.pool.usage(), used);
    let alone = fixture.hold("alone", 5, 1_000);
    drop(after);
    drop(last);
    assert_eq!(fixture.ran(), "alone", "more than all memory: by itself");
    assert_eq!(fixture.pool.usage().running, 1);
    drop(alone);
}

#[test]
fn a_postponed_job_does_not_block_later_jobs() {
    let fixture = TestPool::new(1, 100, 64, LONG_TIMEOUT);
    let hold = fixture.hold("first", 9, 1);
    assert_eq!(fixture.ran(), "first");
    let mut later = fixture.job("later", 1, 1);
    let ready = Arc::new(AtomicBool::new(false));
    later.ready = ready.clone();
    fixture.pool.submit(Box::new(later));
    fixture.submit("same source", 1);
    let last = fixture.hold("other source", 2, 1);
    drop(hold);
    assert_eq!(fixture.ran(), "same source");
    assert_eq!(fixture.ran(), "other source");
    // Jobs are examined again when a running one ends.
    ready.store(true, Ordering::SeqCst);
    drop(last);
    assert_eq!(fixture.ran(), "later");
}

#[test]
fn cancelled_and_timed_out_jobs_are_not_run() {
    let fixture = TestPool::new(1, 100, 64, LONG_TIMEOUT);
    let hold = fixture.hold("first", 9, 1);
    assert_eq!(fixture.ran(), "first");
    let mut gone = fixture.job("gone", 1, 1);
    gone.wanted = false;
    fixture.pool.submit(Box::new(gone));
    fixture.submit("wanted", 1);
    drop(hold);
    assert_eq!(fixture.next(), JobEvent::Refused("gone", LoginError::Busy));
    assert_eq!(fixture.ran(), "wanted");
    // The time in the queue is limited.
    let fixture = TestPool::new(1, 100, 64, Duration::ZERO);
    fixture.submit("late", 1);
    assert_eq!(fixture.next(), JobEvent::Refused("late", LoginError::Busy));
}

#[test]
fn a_stopped_pool_finishes_only_what_runs() {
    let fixture = TestPool::new(1, 100, 64, LONG_TIMEOUT);
    let hold = fixture.hold("first", 9, 1);
    assert_eq!(fixture.ran(), "first");
    fixture.submit("waits", 1);
    fixture.pool.stop();
    assert_eq!(
        fixture.next(),
        JobEvent::Refused("waits", LoginError::Stopping)
    );
    fixture.submit("comes", 1);
    assert_eq!(
        fixture.next(),
        JobEvent::Refused("comes", LoginError::Stopping)
    );
    drop(hold);
}

#[test]
fn right_passwords_never_pause() {
    let fixture = TestPool::with(ONE_THREAD);
    for _ in 0..3 {
        let mut right = fixture.job("right", 1, 1);
        right.cpu_time = EXHAUSTING_CPU_TIME;
        fixture.pool.submit(Box::new(right));
        assert_eq!(fixture.ran(), "right");
    }
}

#[test]
fn wrong_passwords_of_one_tenant_do_not_pause_another() {
    let (fixture, hold) = with_an_expensive_job(EXHAUSTING_CPU_TIME);
    drop(hold);
    fixture.submit("paused", 2);
    let mut other = fixture.job("other tenant", 1, 1);
    other.tenant = 2;
    fixture.pool.submit(Box::new(other));
    assert_eq!(fixture.ran(), "other tenant");
    fixture.pool.stop();
    assert_eq!(
        fixture.next(),
        JobEvent::Refused("paused", LoginError::Stopping)
    );
}

/// A pool with one thread, where a wrong password costs `cpu_time` when the sender is dropped.
fn with_an_expensive_job(cpu_time: Duration) -> (TestPool, mpsc::Sender<()>) {
    let fixture = TestPool::with(ONE_THREAD);
    let mut expensive = fixture.job("tiring", 1, 1);
    expensive.cpu_time = cpu_time;
    expensive.is_wrong = true;
    let hold = fixture.hold_job(expensive);
    assert_eq!(fixture.ran(), "tiring");
    (fixture, hold)
}

/// After a restart, many clients log in with the same password and must renew their leases.
#[test]
fn a_paused_job_still_gets_a_cached_result() {
    let (fixture, hold) = with_an_expensive_job(EXHAUSTING_CPU_TIME);
    drop(hold);
    fixture.submit("unknown", 1);
    let known = |name| {
        let mut job = fixture.job(name, 1, 1);
        job.is_cached = true;
        fixture.pool.submit(Box::new(job));
        assert_eq!(fixture.ran(), name);
    };
    known("known");
    known("known, too");
    fixture.pool.stop();
    assert_eq!(
        fixture.next(),
        JobEvent::Refused("unknown", LoginError::Stopping)
    );
}

/// Guesses that were examined while they were paused do not delay known clients.
#[test]
fn jobs_examined_during_a_pause_do_not_delay_trusted_ones() {
    // Unknown sources will pause for 200 ms.
    let (fixture, hold) = with_an_expensive_job(DEBT_MAX + Duration::from_millis(40));
    for _ in 0..20 {
        fixture.submit("guess", 2);
    }
    fixture.submit("other", 3);
    let mut trusted = fixture.job("trusted", 4, 1);
    trusted.trusted = true;
    fixture.pool.submit(Box::new(trusted));
    drop(hold);
    let first = [fixture.ran(), fixture.ran(), fixture.ran()];
    assert_eq!(first, ["trusted", "guess", "other"]);
}

#[test]
fn tenants_share_the_time_whatever_their_sources_and_costs() {
    let fixture = TestPool::new(1, 100, 64, LONG_TIMEOUT);
    let hold = fixture.hold("first", 9, 1);
    assert_eq!(fixture.ran(), "first");
    for source in 0..3 {
        let mut job = fixture.job("costly", source, 1);
        (job.tenant, job.cpu_time) = (2, Duration::from_millis(50));
        fixture.pool.submit(Box::new(job));
        fixture.submit("cheap", 1);
    }
    drop(hold);
    let order: Vec<_> = (0..5).map(|_| fixture.ran()).collect();
    assert_eq!(order, ["costly", "cheap", "cheap", "cheap", "costly"]);
}

#[test]
fn floods_of_many_tenants_displace_no_login_and_leave_room() {
    let fixture = TestPool::new(1, 100, 4, LONG_TIMEOUT);
    let _hold = fixture.hold("first", 9, 1);
    assert_eq!(fixture.ran(), "first");
    fixture.submit("early", 1);
    for source in 0..200 {
        if source == 100 {
            fixture.submit("late", 2);
        }
        let mut job = fixture.job("flood", source, 1);
        job.tenant = 2 + source % 5;
        fixture.pool.submit(Box::new(job));
    }
    // The whole queue holds four classes of four jobs. Only jobs of the flood were refused.
    assert_eq!(fixture.pool.usage().waiting, 16);
    for seen in fixture.seen.try_iter() {
        assert_eq!(seen, JobEvent::Refused("flood", LoginError::Busy));
    }
    fixture.pool.stop();
}

/// With a lower priority, a busy member would answer logins too late.
#[test]
fn passwords_are_hashed_at_the_priority_of_requests() {
    static NICENESS: Mutex<Option<i32>> = Mutex::new(None);
    fn niceness() -> Option<i32> {
        Some(rustix::process::getpriority_process(None).unwrap())
    }
    let mut fixture = TestPool::new(1, 100, 64, LONG_TIMEOUT);
    // The pool reads this clock on its own thread, before each job.
    let clock = || {
        *NICENESS.lock() = niceness();
        Duration::ZERO
    };
    fixture.pool = Pool::with_clock(ONE_THREAD, clock).unwrap();
    fixture.submit("login", 1);
    assert_eq!(fixture.ran(), "login");
    assert_eq!(*NICENESS.lock(), niceness());
}
