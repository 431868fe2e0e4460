//! A small pool of low-priority threads for hashing, with a memory budget and a short queue that is
//! fair between tenants, sources and users.

use super::LoginError;
use super::schedule::{self, Schedule, Turn, WITHIN_CLASS};
use parking_lot::{Condvar, Mutex};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The queue holds as many jobs as this many full classes.
const FULL_CLASSES_MAX: usize = 4;
/// What a job is charged when it starts, so that other threads serve other accounts meanwhile.
const START_COST: Duration = Duration::from_millis(1);
/// How often jobs are examined that cannot begin. They may wait for a job of another pool.
const BEGIN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A job of the pool. It also reports its result.
pub(super) trait Work: Send {
    /// The accounts for scheduling.
    fn turn(&self) -> Turn;
    /// Memory that the job needs while it runs.
    fn memory_bytes(&self) -> u64;
    /// Whether the result is still wanted.
    fn is_wanted(&self) -> bool;
    /// Whether the job may run now. After [`Begin::Now`] it is always run, recalled or refused.
    fn begin(&mut self, now: Instant) -> Begin;
    /// Reports the result if no hashing is needed; otherwise returns the job. Called after
    /// [`Begin::Now`].
    fn recall(self: Box<Self>, waited: Duration) -> Option<Box<dyn Work>>;
    /// Runs the job and reports the result. `waited` is the time in the queue.
    fn run(self: Box<Self>, waited: Duration);
    /// Reports an error without running the job. Also permitted after [`Begin::Now`].
    fn refuse(self: Box<Self>, why: LoginError);
}

/// Whether a job can start when it reaches the front of the queue.
pub(super) enum Begin {
    Now,
    /// A running job must end first.
    Later,
    Refused(LoginError),
}

/// Resource limits of a pool.
#[derive(Clone, Copy, Debug)]
pub(super) struct PoolLimits {
    pub(super) threads: usize,
    /// Total memory of all running jobs. A job that needs more runs alone.
    pub(super) memory_bytes: u64,
    /// Maximum queued jobs of one class of a tenant.
    pub(super) queue: usize,
    /// Maximum time in the queue.
    pub(super) patience: Duration,
    /// Share of a core that each thread may use in the long run. Niceness alone is not enough:
    /// hashing also uses memory bandwidth and the other hyper-thread of a core, even while no
    /// request needs the core itself.
    pub(super) share: f64,
}

/// CPU time that a thread may use at once after being idle: about 250 logins. After a restart, all
/// clients log in at once and must renew their leases.
pub(super) const BURST: Duration = Duration::from_secs(3);

/// Token bucket for the CPU time of a thread.
pub(super) struct Allowance {
    share: f64,
    /// Remaining seconds. If negative, the thread must pause.
    left: f64,
    at: Instant,
}

impl Allowance {
    pub(super) fn new(share: f64, now: Instant) -> Allowance {
        Allowance {
            share,
            left: BURST.as_secs_f64(),
            at: now,
        }
    }

    /// Deducts used CPU time. Returns until when the thread must pause.
    pub(super) fn spend(&mut self, used: Duration, now: Instant) -> Instant {
        let gained = now.saturating_duration_since(self.at).as_secs_f64() * self.share;
        self.left = (self.left + gained).min(BURST.as_secs_f64()) - used.as_secs_f64();
        self.at = now;
        // A very small share must not cause an endless pause.
        let rest = (-self.left / self.share.max(0.01)).clamp(0.0, 60.0);
        now + Duration::from_secs_f64(rest)
    }
}

/// Current usage of a pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PoolUse {
    pub(super) waiting: usize,
    pub(super) running: usize,
    pub(super) memory_bytes: u64,
}

/// The pool. When it is stopped or dropped, each thread ends after its current job.
pub(super) struct Pool {
    shared: Arc<Shared>,
}

struct Shared {
    limits: PoolLimits,
    state: Mutex<State>,
    /// Notified when a job is queued or ends, and when the pool stops.
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The oldest first.
    queue: Vec<Waiting>,
    schedule: Schedule,
    running: usize,
    running_memory_bytes: u64,
    stopped: bool,
}

struct Waiting {
    work: Box<dyn Work>,
    since: Instant,
    /// A paused thread found that the job needs hashing. It keeps its place until a thread may hash
    /// again.
    is_begun: bool,
}

/// Jobs to refuse after the lock is released.
type Refused = Vec<(Box<dyn Work>, LoginError)>;

impl Pool {
    /// Starts the threads.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub(super) fn start(limits: PoolLimits) -> io::Result<Pool> {
        Pool::with_clock(limits, holdfast_threads::thread_time)
    }

    /// Like [`Pool::start`]. `thread_time` returns the CPU time that the calling thread has used.
    pub(super) fn with_clock(
        limits: PoolLimits,
        thread_time: fn() -> Duration,
    ) -> io::Result<Pool> {
        let pool = Pool {
            shared: Arc::new(Shared {
                limits,
                state: Mutex::default(),
                changed: Condvar::new(),
            }),
        };
        for number in 0..limits.threads {
            let shared = pool.shared.clone();
            std::thread::Builder::new()
                .name(format!("hf-login-{number}"))
                .spawn(move || shared.work(thread_time))?;
        }
        Ok(pool)
    }

    /// Queues a job, or refuses it at once. If the queue is full, another job may make room:
    /// see [`schedule::displaced`].
    pub(super) fn submit(&self, work: Box<dyn Work>) {
        let mut refused = Refused::new();
        {
            let mut state = self.shared.state.lock();
            if state.stopped {
                refused.push((work, LoginError::Stopping));
            } else {
                let waiting = Waiting {
                    work,
                    since: Instant::now(),
                    is_begun: false,
                };
                state.queue(waiting, &self.shared.limits, &mut refused);
            }
        }
        // Notify all threads, because a single one might be paused.
        self.shared.changed.notify_all();
        answer(refused);
    }

    /// Current usage.
    pub(super) fn usage(&self) -> PoolUse {
        let state = self.shared.state.lock();
        PoolUse {
            waiting: state.queue.len(),
            running: state.running,
            memory_bytes: state.running_memory_bytes,
        }
    }

    /// Refuses queued and new jobs. Running jobs are finished.
    pub(super) fn stop(&self) {
        let mut refused = Refused::new();
        {
            let mut state = self.shared.state.lock();
            state.stopped = true;
            let all = state.queue.drain(..);
            refused.extend(all.map(|waiting| (waiting.work, LoginError::Stopping)));
        }
        self.shared.changed.notify_all();
        answer(refused);
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.stop();
    }
}

fn answer(refused: Refused) {
    for (work, why) in refused {
        work.refuse(why);
    }
}

impl Shared {
    /// Waits for a job to run or for jobs to refuse. Returns neither when the pool has stopped.
    fn wait_for_job(&self, rest_until: Instant, refused: &mut Refused) -> Option<Waiting> {
        let mut state = self.state.lock();
        while !state.stopped {
            let now = Instant::now();
            let rests = now < rest_until;
            let next = state.next(now, rests, &self.limits, refused);
            if next.is_some() || !refused.is_empty() {
                return next;
            }
            if rests {
                self.changed.wait_until(&mut state, rest_until);
            } else if state.queue.is_empty() {
                self.changed.wait(&mut state);
            } else {
                self.changed.wait_for(&mut state, BEGIN_POLL_INTERVAL);
            }
        }
        None
    }

    /// Main loop of a thread.
    fn work(&self, thread_time: fn() -> Duration) {
        holdfast_threads::lower_thread_priority();
        let mut allowance = Allowance::new(self.limits.share, Instant::now());
        let mut rest_until = Instant::now();
        loop {
            let mut refused = Refused::new();
            let next = self.wait_for_job(rest_until, &mut refused);
            if next.is_none() && refused.is_empty() {
                return;
            }
            answer(refused);
            let Some(Waiting {
                work,
                since,
                is_begun,
            }) = next
            else {
                continue;
            };
            let (turn, memory_bytes) = (work.turn(), work.memory_bytes());
            let mut used = Duration::ZERO;
            let unknown = if is_begun {
                Some(work)
            } else {
                work.recall(since.elapsed())
            };
            let mut left = None;
            if let Some(work) = unknown {
                if Instant::now() < rest_until {
                    left = Some(Waiting {
                        work,
                        since,
                        is_begun: true,
                    });
                } else {
                    let began = thread_time();
                    work.run(since.elapsed());
                    used = thread_time().saturating_sub(began);
                    rest_until = allowance.spend(used, Instant::now());
                }
            }
            let mut state = self.state.lock();
            state.schedule.charge(turn, used);
            state.running -= 1;
            state.running_memory_bytes -= memory_bytes;
            let refused = match left {
                Some(waiting) if state.stopped => vec![(waiting.work, LoginError::Stopping)],
                Some(waiting) => {
                    state.put_back(waiting);
                    Refused::new()
                }
                None => Refused::new(),
            };
            drop(state);
            answer(refused);
            self.changed.notify_all();
        }
    }
}

impl State {
    fn turns(&self) -> impl Iterator<Item = Turn> {
        self.queue.iter().map(|waiting| waiting.work.turn())
    }

    /// The level of accounts on which a new job lacks room, if it does.
    fn full_level(&self, turn: Turn, limits: &PoolLimits) -> Option<usize> {
        let class = self
            .turns()
            .filter(|other| other.is_beside(turn, WITHIN_CLASS));
        if class.count() >= limits.queue {
            return Some(WITHIN_CLASS);
        }
        (self.queue.len() >= FULL_CLASSES_MAX * limits.queue).then_some(0)
    }

    fn queue(&mut self, waiting: Waiting, limits: &PoolLimits, refused: &mut Refused) {
        let turn = waiting.work.turn();
        self.sweep(waiting.since, limits, refused);
        if let Some(level) = self.full_level(turn, limits) {
            let turns: Vec<Turn> = self.turns().collect();
            let Some(index) = schedule::displaced(&turns, turn, level) else {
                refused.push((waiting.work, LoginError::Busy));
                return;
            };
            refused.push((self.queue.remove(index).work, LoginError::Busy));
        }
        let others = self.queue.iter().map(|other| other.work.turn());
        self.schedule.arrive(turn, others);
        self.queue.push(waiting);
    }

    /// Returns a job to its former place in the queue.
    fn put_back(&mut self, waiting: Waiting) {
        let since = waiting.since;
        let at = self.queue.partition_point(|other| other.since <= since);
        self.queue.insert(at, waiting);
    }

    /// Removes jobs that are no longer wanted or have waited too long.
    fn sweep(&mut self, now: Instant, limits: &PoolLimits, refused: &mut Refused) {
        let over = self.queue.extract_if(.., |waiting| {
            now.saturating_duration_since(waiting.since) >= limits.patience
                || !waiting.work.is_wanted()
        });
        refused.extend(over.map(|waiting| (waiting.work, LoginError::Busy)));
    }

    /// Takes the next job that may run, and counts it as running; or refuses a job. A paused thread
    /// (`rests`) gets only jobs that no thread has examined yet, the oldest first.
    fn next(
        &mut self,
        now: Instant,
        rests: bool,
        limits: &PoolLimits,
        refused: &mut Refused,
    ) -> Option<Waiting> {
        self.sweep(now, limits, refused);
        let mut order: Vec<usize> = (0..self.queue.len()).collect();
        if rests {
            order.retain(|index| !self.queue[*index].is_begun);
        } else {
            order.sort_by_cached_key(|index| self.schedule.rank(self.queue[*index].work.turn()));
        }
        for index in order {
            let waiting = &mut self.queue[index];
            let in_use = self.running_memory_bytes;
            let memory_bytes = in_use.saturating_add(waiting.work.memory_bytes());
            if in_use > 0 && memory_bytes > limits.memory_bytes {
                // Do not skip it: otherwise small jobs could delay a large one indefinitely.
                return None;
            }
            let begin = match waiting.is_begun {
                true => Begin::Now,
                false => waiting.work.begin(now),
            };
            if matches!(begin, Begin::Later) {
                continue;
            }
            let waiting = self.queue.remove(index);
            if !rests {
                self.schedule.charge(waiting.work.turn(), START_COST);
            }
            if let Begin::Refused(why) = begin {
                refused.push((waiting.work, why));
                return None;
            }
            self.running += 1;
            self.running_memory_bytes = memory_bytes;
            return Some(waiting);
        }
        None
    }
}
