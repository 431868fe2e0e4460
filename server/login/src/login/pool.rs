//! A small pool of threads for hashing, with a memory budget and a short queue that is fair
//! between tenants, sources and users.
//!
//! Any client can cause a password hash, which is expensive by design. So each thread has a CPU
//! budget, and *pauses* when that is used up. A paused thread does not hash, but still responds to
//! jobs whose result is cached. Otherwise a flood of guesses would delay clients that log in again.
//!
//! The budget is the only limit: the threads have the priority of those that serve requests. With a
//! lower one, a busy member would answer logins so late that clients lose their leases.

use super::LoginError;
use super::schedule::{self, AccountPath, Schedule, WITHIN_CLASS};
use parking_lot::{Condvar, Mutex};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The whole queue holds this many times the limit of one client class ([`PoolLimits::queue`]).
const FULL_CLASSES_MAX: usize = 4;
/// What a job is charged when it starts, so that other threads serve other accounts meanwhile.
const START_COST: Duration = Duration::from_millis(1);
/// How often postponed jobs are checked again. They may wait for a job of another pool, whose end
/// does not wake this pool's threads.
const BEGIN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A job of the pool. It also reports its result.
pub(super) trait PoolJob: Send {
    /// The accounts for scheduling.
    fn account_path(&self) -> AccountPath;
    /// Memory that the job needs while it runs.
    fn memory_bytes(&self) -> u64;
    /// Whether the result is still wanted.
    fn is_wanted(&self) -> bool;
    /// Whether the job may run now. After [`JobAdmission::Now`], it is always run, refused, or
    /// completed from the cache. `is_paused` says that only the cache would be tried.
    fn begin(&mut self, now: Instant, is_paused: bool) -> JobAdmission;
    /// Notes that a paused thread found no result in the cache, and returns the job to the queue.
    fn postpone(&mut self) {}
    /// Reports the result if no hashing is needed; otherwise returns the job. Called after
    /// [`JobAdmission::Now`].
    fn respond_from_cache(self: Box<Self>, waited: Duration) -> Option<Box<dyn PoolJob>>;
    /// Runs the job and reports the result. `waited` is the time in the queue.
    fn run(self: Box<Self>, waited: Duration);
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
    /// Share of a core that each thread may use in the long run. It also applies while a core is
    /// idle, because hashing uses memory bandwidth and the core's other hyper-thread.
    pub(super) share: f64,
}

/// CPU time that a thread may use at once after being idle: 250 hashes of 12 ms, or 85 of 35 ms.
/// After a restart, all clients log in at once and must renew their leases.
pub(super) const CPU_BURST: Duration = Duration::from_secs(3);

/// Token bucket for the CPU time of a thread.
pub(super) struct CpuBudget {
    share: f64,
    /// Remaining seconds. If negative, the thread must pause.
    remaining_seconds: f64,
    /// When `remaining_seconds` was last updated.
    at: Instant,
}

impl CpuBudget {
    pub(super) fn new(share: f64, now: Instant) -> CpuBudget {
        CpuBudget {
            share,
            remaining_seconds: CPU_BURST.as_secs_f64(),
            at: now,
        }
    }

    /// Deducts used CPU time. Returns until when the thread must pause.
    pub(super) fn spend(&mut self, used: Duration, now: Instant) -> Instant {
        let gained = now.saturating_duration_since(self.at).as_secs_f64() * self.share;
        self.remaining_seconds =
            (self.remaining_seconds + gained).min(CPU_BURST.as_secs_f64()) - used.as_secs_f64();
        self.at = now;
        // A very small share must not cause an endless pause.
        let pause_seconds = (-self.remaining_seconds / self.share.max(0.01)).clamp(0.0, 60.0);
        now + Duration::from_secs_f64(pause_seconds)
    }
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

#[derive(Default)]
struct PoolState {
    /// The oldest first.
    queue: Vec<QueuedJob>,
    schedule: Schedule,
    running: usize,
    running_memory_bytes: u64,
    stopped: bool,
}

struct QueuedJob {
    job: Box<dyn PoolJob>,
    queued_at: Instant,
    /// A paused thread found that the job needs hashing. It keeps its place until a thread may hash
    /// again.
    is_admitted: bool,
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
                state: Mutex::default(),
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
        // Notify all threads, because a single one might be paused.
        self.shared.changed.notify_all();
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
    fn wait_for_job(&self, paused_until: Instant, refused: &mut RefusedJobs) -> Option<QueuedJob> {
        let mut state = self.state.lock();
        while !state.stopped {
            let now = Instant::now();
            let is_paused = now < paused_until;
            let next = state.take_next_job(now, is_paused, &self.limits, refused);
            if next.is_some() || !refused.is_empty() {
                return next;
            }
            if is_paused {
                self.changed.wait_until(&mut state, paused_until);
            } else if state.queue.is_empty() {
                self.changed.wait(&mut state);
            } else {
                self.changed.wait_for(&mut state, BEGIN_POLL_INTERVAL);
            }
        }
        None
    }

    /// Main loop of a thread.
    fn run_thread(&self, thread_time: fn() -> Duration) {
        let mut cpu_budget = CpuBudget::new(self.limits.share, Instant::now());
        let mut paused_until = Instant::now();
        loop {
            let mut refused = RefusedJobs::new();
            let next = self.wait_for_job(paused_until, &mut refused);
            if next.is_none() && refused.is_empty() {
                return;
            }
            refuse_all(refused);
            let Some(QueuedJob {
                job,
                queued_at,
                is_admitted,
            }) = next
            else {
                continue;
            };
            let (account_path, memory_bytes) = (job.account_path(), job.memory_bytes());
            let mut used = Duration::ZERO;
            // Try the cache, unless a paused thread has already done so for this job.
            let uncached = if is_admitted {
                Some(job)
            } else {
                job.respond_from_cache(queued_at.elapsed())
            };
            // Hash the password. A paused thread must not, and returns the job to the queue.
            let mut postponed = None;
            if let Some(mut job) = uncached {
                if Instant::now() < paused_until {
                    job.postpone();
                    postponed = Some(QueuedJob {
                        job,
                        queued_at,
                        is_admitted: true,
                    });
                } else {
                    let cpu_time_before = thread_time();
                    job.run(queued_at.elapsed());
                    used = thread_time().saturating_sub(cpu_time_before);
                    paused_until = cpu_budget.spend(used, Instant::now());
                }
            }
            // Charge the CPU time, and release what `take_next_job` has reserved.
            let mut state = self.state.lock();
            state.schedule.charge(account_path, used);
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

    /// Takes the next job that may run, and counts it as running; or refuses a job. A paused thread
    /// (`is_paused`) gets only jobs that no thread has examined yet, the oldest first.
    fn take_next_job(
        &mut self,
        now: Instant,
        is_paused: bool,
        limits: &PoolLimits,
        refused: &mut RefusedJobs,
    ) -> Option<QueuedJob> {
        self.remove_expired(now, limits, refused);
        let mut order: Vec<usize> = (0..self.queue.len()).collect();
        if is_paused {
            order.retain(|index| !self.queue[*index].is_admitted);
        } else {
            order.sort_by_cached_key(|index| {
                self.schedule.rank(self.queue[*index].job.account_path())
            });
        }
        for index in order {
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
            return Some(waiting);
        }
        None
    }
}
