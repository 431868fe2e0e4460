//! A small pool of threads for hashing, with a memory budget and a short queue that is fair
//! between tenants, sources and users.
//!
//! Any client can cause a password hash, which is expensive by design. So wrong passwords have a
//! [budget](super::failure_budget), and a job is *paused* while that does not permit it. A paused
//! job is not hashed, but still gets a cached result. Otherwise a flood of guesses would delay
//! clients that log in again. Right passwords are limited only by the queue and the threads.
//!
//! The threads have the priority of those that serve requests. With a lower one, a busy member
//! would answer logins so late that clients lose their leases.

use super::LoginError;
use super::failure_budget::{FailureBudget, Origin};
use super::schedule::{self, AccountPath, Schedule, WITHIN_CLASS};
use holdfast_auth::password::Hasher;
use parking_lot::{Condvar, Mutex};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The whole queue holds this many times the limit of one client class ([`PoolLimits::queue`]).
const FULL_CLASSES_MAX: usize = 4;
/// What a job is charged when it starts, so that other threads serve other accounts meanwhile.
const START_COST: Duration = Duration::from_millis(1);
/// How often postponed jobs are checked again. They may wait for the budget, or for a job of
/// another pool, whose end does not wake this pool's threads.
const BEGIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A thread frees its memory for hashing after this time without a job.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A job of the pool. It also reports its result.
pub(super) trait PoolJob: Send {
    /// The accounts for scheduling.
    fn account_path(&self) -> AccountPath;
    /// Who pays if the password is wrong; `None` for a new password, which cannot be wrong.
    fn origin(&self) -> Option<Origin>;
    /// Memory that the job needs while it runs.
    fn memory_bytes(&self) -> u64;
    /// Whether the result is still wanted.
    fn is_wanted(&self) -> bool;
    /// Whether the job may run now. After [`JobAdmission::Now`], it is always run, refused, or
    /// completed from the cache. `is_paused` says that only the cache would be tried.
    fn begin(&mut self, now: Instant, is_paused: bool) -> JobAdmission;
    /// Notes that the job is paused and has no cached result, so that it returns to the queue.
    fn postpone(&mut self) {}
    /// Reports the result if no hashing is needed; otherwise returns the job. Called after
    /// [`JobAdmission::Now`].
    fn respond_from_cache(self: Box<Self>, waited: Duration) -> Option<Box<dyn PoolJob>>;
    /// Runs the job and reports the result. `waited` is the time in the queue. Returns whether a
    /// wrong password was hashed.
    fn run(self: Box<Self>, hasher: &mut Hasher, waited: Duration) -> bool;
    /// Reports an error without running the job. Also permitted after [`JobAdmission::Now`].
    fn refuse(self: Box<Self>, error: LoginError);
}

/// Whether a job can start when it reaches the front of the queue.
pub(super) enum JobAdmission {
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
    pub(super) queue_timeout: Duration,
    /// The cores that wrong passwords may use in the long run. That also applies while a core is
    /// idle, because hashing uses memory bandwidth and the core's other hyper-thread.
    pub(super) failure_cores: f64,
}

/// Current usage of a pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PoolUsage {
    pub(super) waiting: usize,
    pub(super) running: usize,
    pub(super) memory_bytes: u64,
}

/// The pool. When it is stopped or dropped, each thread ends after its current job.
pub(super) struct Pool {
    shared: Arc<PoolShared>,
}

struct PoolShared {
    limits: PoolLimits,
    state: Mutex<PoolState>,
    /// Notified when a job is queued or ends, and when the pool stops.
    changed: Condvar,
}

struct PoolState {
    /// The oldest first.
    queue: Vec<QueuedJob>,
    schedule: Schedule,
    budget: FailureBudget,
    running: usize,
    running_memory_bytes: u64,
    stopped: bool,
}

struct QueuedJob {
    job: Box<dyn PoolJob>,
    queued_at: Instant,
    /// The job was paused, and needs hashing. It keeps its place until the budget permits that.
    is_admitted: bool,
}

/// A job that a thread has taken from the queue.
struct TakenJob {
    queued: QueuedJob,
    /// Whether only the cache may be tried.
    is_paused: bool,
}

/// Jobs to refuse after the lock is released.
type RefusedJobs = Vec<(Box<dyn PoolJob>, LoginError)>;

impl Pool {
    /// Starts the threads.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub(super) fn start(limits: PoolLimits) -> io::Result<Pool> {
        Pool::with_clock(limits, holdfast_runtime::threads::thread_time)
    }

    /// Like [`Pool::start`]. `thread_time` returns the CPU time that the calling thread has used.
    pub(super) fn with_clock(
        limits: PoolLimits,
        thread_time: fn() -> Duration,
    ) -> io::Result<Pool> {
        let pool = Pool {
            shared: Arc::new(PoolShared {
                limits,
                state: Mutex::new(PoolState {
                    queue: Vec::new(),
                    schedule: Schedule::default(),
                    budget: FailureBudget::new(limits.failure_cores, Instant::now()),
                    running: 0,
                    running_memory_bytes: 0,
                    stopped: false,
                }),
                changed: Condvar::new(),
            }),
        };
        for number in 0..limits.threads {
            let shared = pool.shared.clone();
            std::thread::Builder::new()
                .name(format!("hf-login-{number}"))
                .spawn(move || shared.run_thread(thread_time))?;
        }
        Ok(pool)
    }

    /// Queues a job, or refuses it at once. If the queue is full, another job may make room:
    /// see [`schedule::job_to_evict`].
    pub(super) fn submit(&self, job: Box<dyn PoolJob>) {
        let mut refused = RefusedJobs::new();
        {
            let mut state = self.shared.state.lock();
            if state.stopped {
                refused.push((job, LoginError::Stopping));
            } else {
                let waiting = QueuedJob {
                    job,
                    queued_at: Instant::now(),
                    is_admitted: false,
                };
                state.enqueue(waiting, &self.shared.limits, &mut refused);
            }
        }
        self.shared.changed.notify_one();
        refuse_all(refused);
    }

    /// Current usage.
    pub(super) fn usage(&self) -> PoolUsage {
        let state = self.shared.state.lock();
        PoolUsage {
            waiting: state.queue.len(),
            running: state.running,
            memory_bytes: state.running_memory_bytes,
        }
    }

    /// Refuses queued and new jobs. Running jobs are finished.
    pub(super) fn stop(&self) {
        let mut refused = RefusedJobs::new();
        {
            let mut state = self.shared.state.lock();
            state.stopped = true;
            let all = state.queue.drain(..);
            refused.extend(all.map(|waiting| (waiting.job, LoginError::Stopping)));
        }
        self.shared.changed.notify_all();
        refuse_all(refused);
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.stop();
    }
}

fn refuse_all(refused: RefusedJobs) {
    for (job, error) in refused {
        job.refuse(error);
    }
}

impl PoolShared {
    /// Waits for a job to run or for jobs to refuse. Returns neither when the pool has stopped.
    fn wait_for_job(&self, hasher: &mut Hasher, refused: &mut RefusedJobs) -> Option<TakenJob> {
        let mut state = self.state.lock();
        while !state.stopped {
            let next = state.take_next_job(Instant::now(), &self.limits, refused);
            if next.is_some() || !refused.is_empty() {
                return next;
            }
            if !state.queue.is_empty() {
                self.changed.wait_for(&mut state, BEGIN_POLL_INTERVAL);
            } else if self.changed.wait_for(&mut state, IDLE_TIMEOUT).timed_out() {
                *hasher = Hasher::default();
            }
        }
        None
    }

    /// Main loop of a thread.
    fn run_thread(&self, thread_time: fn() -> Duration) {
        let mut hasher = Hasher::default();
        loop {
            let mut refused = RefusedJobs::new();
            let next = self.wait_for_job(&mut hasher, &mut refused);
            if next.is_none() && refused.is_empty() {
                return;
            }
            refuse_all(refused);
            let Some(TakenJob { queued, is_paused }) = next else {
                continue;
            };
            let QueuedJob {
                job,
                queued_at,
                is_admitted,
            } = queued;
            let account_path = job.account_path();
            let memory_bytes = job.memory_bytes();
            let origin = job.origin();
            // Try the cache, unless that was done while the job was paused.
            let uncached = if is_admitted {
                Some(job)
            } else {
                job.respond_from_cache(queued_at.elapsed())
            };
            let mut postponed = None;
            let mut used = Duration::ZERO;
            let mut is_wrong = false;
            match uncached {
                Some(mut job) if is_paused => {
                    job.postpone();
                    postponed = Some(QueuedJob {
                        job,
                        queued_at,
                        is_admitted: true,
                    });
                }
                Some(job) => {
                    let cpu_time_before = thread_time();
                    is_wrong = job.run(&mut hasher, queued_at.elapsed());
                    used = thread_time().saturating_sub(cpu_time_before);
                }
                None => {}
            }
            // Charge the CPU time, and release what `take_next_job` has reserved.
            let mut state = self.state.lock();
            state.schedule.charge(account_path, used);
            if let Some(origin) = origin.filter(|_| is_wrong) {
                state.budget.charge(origin, used, Instant::now());
            }
            state.running -= 1;
            state.running_memory_bytes -= memory_bytes;
            let refused = match postponed {
                Some(waiting) if state.stopped => vec![(waiting.job, LoginError::Stopping)],
                Some(waiting) => {
                    state.put_back(waiting);
                    RefusedJobs::new()
                }
                None => RefusedJobs::new(),
            };
            drop(state);
            refuse_all(refused);
            self.changed.notify_all();
        }
    }
}

impl PoolState {
    fn queued_paths(&self) -> impl Iterator<Item = AccountPath> {
        self.queue.iter().map(|waiting| waiting.job.account_path())
    }

    /// The level of accounts at which the queue is full for a new job: [`WITHIN_CLASS`] if its
    /// class is full, 0 if the whole queue is, and `None` if there is room.
    fn full_level(&self, account_path: AccountPath, limits: &PoolLimits) -> Option<usize> {
        let class = self
            .queued_paths()
            .filter(|other| other.shares_ancestors(account_path, WITHIN_CLASS));
        if class.count() >= limits.queue {
            return Some(WITHIN_CLASS);
        }
        (self.queue.len() >= FULL_CLASSES_MAX * limits.queue).then_some(0)
    }

    fn enqueue(&mut self, waiting: QueuedJob, limits: &PoolLimits, refused: &mut RefusedJobs) {
        let account_path = waiting.job.account_path();
        self.remove_expired(waiting.queued_at, limits, refused);
        if let Some(level) = self.full_level(account_path, limits) {
            let queued_paths: Vec<AccountPath> = self.queued_paths().collect();
            let Some(index) = schedule::job_to_evict(&queued_paths, account_path, level) else {
                refused.push((waiting.job, LoginError::Busy));
                return;
            };
            refused.push((self.queue.remove(index).job, LoginError::Busy));
        }
        let others = self.queue.iter().map(|other| other.job.account_path());
        self.schedule.add_accounts(account_path, others);
        self.queue.push(waiting);
    }

    /// Returns a job to its former place in the queue.
    fn put_back(&mut self, waiting: QueuedJob) {
        let queued_at = waiting.queued_at;
        let at = self
            .queue
            .partition_point(|other| other.queued_at <= queued_at);
        self.queue.insert(at, waiting);
    }

    /// Removes jobs that are no longer wanted or have waited too long.
    fn remove_expired(&mut self, now: Instant, limits: &PoolLimits, refused: &mut RefusedJobs) {
        let expired = self.queue.extract_if(.., |waiting| {
            now.saturating_duration_since(waiting.queued_at) >= limits.queue_timeout
                || !waiting.job.is_wanted()
        });
        refused.extend(expired.map(|waiting| (waiting.job, LoginError::Busy)));
    }

    /// Takes the next job that may run, and counts it as running; or refuses a job. A paused job is
    /// taken only once, for the cache.
    fn take_next_job(
        &mut self,
        now: Instant,
        limits: &PoolLimits,
        refused: &mut RefusedJobs,
    ) -> Option<TakenJob> {
        self.remove_expired(now, limits, refused);
        self.budget.repay(now);
        let candidates = self
            .queue
            .iter()
            .enumerate()
            .filter_map(|(index, waiting)| {
                let origin = waiting.job.origin();
                let is_paused = origin.is_some_and(|origin| !self.budget.permits(origin));
                (!is_paused || !waiting.is_admitted).then_some((index, is_paused))
            });
        let mut order = Vec::from_iter(candidates);
        // Paused jobs need no hash, so they go first, in the order of their arrival.
        order.sort_by_cached_key(|(index, is_paused)| {
            (!is_paused).then(|| self.schedule.rank(self.queue[*index].job.account_path()))
        });
        for (index, is_paused) in order {
            let waiting = &mut self.queue[index];
            let in_use = self.running_memory_bytes;
            let memory_bytes = in_use.saturating_add(waiting.job.memory_bytes());
            if in_use > 0 && memory_bytes > limits.memory_bytes {
                // Wait for memory instead of skipping the job: otherwise small jobs could delay a
                // large one indefinitely.
                return None;
            }
            let begin = match waiting.is_admitted {
                true => JobAdmission::Now,
                false => waiting.job.begin(now, is_paused),
            };
            if matches!(begin, JobAdmission::Later) {
                continue;
            }
            let waiting = self.queue.remove(index);
            if !is_paused {
                self.schedule.charge(waiting.job.account_path(), START_COST);
            }
            if let JobAdmission::Refused(error) = begin {
                refused.push((waiting.job, error));
                return None;
            }
            self.running += 1;
            self.running_memory_bytes = memory_bytes;
            return Some(TakenJob {
                queued: waiting,
                is_paused,
            });
        }
        None
    }
}
