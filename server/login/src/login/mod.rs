//! Password checks: back-off, and the threads that hash.
//!
//! Every password that a client presents goes through [`Logins::check`], and every new password
//! through [`Logins::hash`]. No lock is held while a password is hashed. An unknown user costs the
//! same time, memory and back-off as an existing one.
//!
//! One difference remains visible: an imported hash (bcrypt, or Argon2id with another cost) takes
//! its own time. The first successful login replaces a bcrypt hash.

mod backoff;
mod pool;
mod remembered;
mod schedule;
#[cfg(test)]
mod tests;

pub(crate) use backoff::BlockedBy;

use crate::metrics::{HashingMetrics, LoginStats};
use backoff::{Attempt, Backoff, Source, Verdict};
use holdfast_auth::password::{self, HashParams, MAX_PASSWORD_BYTES};
use holdfast_auth::{PasswordHash, ROOT};
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use pool::{Begin, Pool, PoolLimits, Work};
use rand::TryRng;
use rand::rngs::SysRng;
use remembered::{Remembered, Was};
use schedule::{Class, Turn};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use zeroize::Zeroizing;

/// Maximum length of a user name. No user has a longer one.
const MOST_NAME_BYTES: usize = 256;

/// Maximum queued passwords of one [`Class`] of a tenant.
const QUEUE: usize = 64;
/// Maximum time in the queue. Clients time out soon after.
const PATIENCE: Duration = Duration::from_secs(10);
/// One thread per this many cores.
const CORES_FOR_EACH_THREAD: usize = 4;

/// Cost of hashing, and limits on its resources.
pub struct LoginOptions {
    /// Memory for hashing, which limits the number of threads. One imported hash may be verified
    /// in addition.
    pub memory_bytes: u64,
    /// Cores available to this process.
    pub cores: usize,
    /// Long-term share of all cores that hashing may use, at most 1. Imported hashes get the part
    /// of one thread in addition.
    pub share_of_cores: f64,
    /// Cost of new hashes, and of the check for unknown users.
    pub params: HashParams,
    /// Receives the queue time and the hashing time of each password.
    pub metrics: HashingMetrics,
}

/// Result of a password check.
#[derive(Debug)]
pub enum Checked {
    /// The password is right.
    Right {
        /// A new hash of the same password, if the stored one is outdated.
        upgrade: Option<PasswordHash>,
    },
    /// The password is wrong, the user does not exist, or it has no password.
    Wrong,
}

/// Why a password was not checked. No reason depends on whether the user exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// Too many wrong passwords. `ResourceExhausted`.
    #[error("etcdserver: too many requests")]
    Blocked(BlockedBy),
    /// The queue is full, or the time in it exceeded its limit.
    /// `Unavailable`: clients retry only for this code, and after a restart all log in at once.
    #[error("etcdserver: too many logins at this moment, try again")]
    Busy,
    /// The password or the name is longer than permitted. `InvalidArgument`.
    #[error("etcdserver: user name or password is too long")]
    TooLong,
    /// The server is shutting down. `Unavailable`.
    #[error("etcdserver: server stopped")]
    Stopping,
    /// No random bytes or no memory; the server's log has the reason. `Internal`.
    #[error("etcdserver: password could not be hashed")]
    Failed,
}

/// Checks and hashes passwords. There is one per process.
pub struct Logins {
    pool: Pool,
    /// Verifies imported hashes. One can take a second and cannot be interrupted, so other logins
    /// must not wait for it or for the pause after it.
    imported_pool: Pool,
    shared: Arc<Shared>,
}

/// State shared by all jobs.
struct Shared {
    backoff: Mutex<Backoff>,
    remembered: Remembered,
    params: HashParams,
    /// Memory for one hash with the configured cost.
    own_memory_bytes: u64,
    /// The hash that passwords of unknown users are compared with.
    decoy: PasswordHash,
    counts: Counts,
    metrics: HashingMetrics,
}

#[derive(Default)]
struct Counts {
    right: AtomicU64,
    wrong: AtomicU64,
    blocked_user: AtomicU64,
    blocked_source: AtomicU64,
    busy: AtomicU64,
    too_long: AtomicU64,
    stored: AtomicU64,
    hashing_nanos: AtomicU64,
}

impl Logins {
    /// Starts the threads.
    ///
    /// # Errors
    /// The memory is not enough for one hash, or no thread can be started.
    pub fn new(options: LoginOptions) -> io::Result<Arc<Logins>> {
        Logins::with_patience(options, PATIENCE)
    }

    /// Like [`Logins::new`], with `patience` as the maximum time in the queue.
    fn with_patience(options: LoginOptions, patience: Duration) -> io::Result<Arc<Logins>> {
        let decoy = password::decoy(&options.params).map_err(io::Error::other)?;
        let own_memory_bytes = password::memory_bytes(&decoy);
        let at_once = options.memory_bytes / own_memory_bytes.max(1);
        if at_once == 0 {
            let text = format!(
                "{} bytes of memory for password hashes are not enough: one hash needs {own_memory_bytes}",
                options.memory_bytes
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        let threads = (options.cores / CORES_FOR_EACH_THREAD).max(1);
        let threads = usize::try_from(at_once).map_or(threads, |at_once| threads.min(at_once));
        let limits = PoolLimits {
            threads,
            share: (options.share_of_cores * options.cores as f64 / threads as f64).min(1.0),
            memory_bytes: options.memory_bytes,
            queue: QUEUE,
            patience,
        };
        let pool = Pool::start(limits)?;
        let imported_pool = Pool::start(PoolLimits {
            threads: 1,
            ..limits
        })?;
        let shared = Arc::new(Shared {
            backoff: Mutex::new(Backoff::new(backoff::MOST_ENTRIES)),
            remembered: Remembered::new(Instant::now())?,
            params: options.params,
            own_memory_bytes,
            decoy,
            counts: Counts::default(),
            metrics: options.metrics,
        });
        Ok(Arc::new(Logins {
            pool,
            imported_pool,
            shared,
        }))
    }

    /// Compares a password with the user's hash. `stored` is `None` if the user does not exist or
    /// has no password. The password is wiped from memory after use.
    ///
    /// # Errors
    /// The password was not checked because of the back-off, the load or its length. If the caller
    /// is cancelled, a check that has begun is finished and counted.
    pub async fn check(
        &self,
        tenant: TenantId,
        user: &str,
        source: Option<SocketAddr>,
        password: Vec<u8>,
        stored: Option<PasswordHash>,
    ) -> Result<Checked, LoginError> {
        let password = Zeroizing::new(password);
        let source = Source::of(source);
        if user.len() > MOST_NAME_BYTES {
            return Err(self.shared.counted(LoginError::TooLong));
        }
        self.shared.check_length(&password)?;
        let (attempt, is_trusted) = {
            let backoff = self.shared.backoff.lock();
            let (attempt, now) = (backoff.attempt(tenant, user, source), Instant::now());
            // The back-off is checked again after the queue. A refusal now saves a place in it.
            match backoff.verdict(&attempt, now) {
                Verdict::Go | Verdict::Later => (attempt, backoff.is_known(&attempt, now)),
                Verdict::Blocked(by) => {
                    return Err(self.shared.counted(LoginError::Blocked(by)));
                }
            }
        };
        let memory_bytes = match &stored {
            None => self.shared.own_memory_bytes,
            Some(stored) if password::needs_upgrade(stored) => {
                password::memory_bytes(stored).max(self.shared.own_memory_bytes)
            }
            Some(stored) => password::memory_bytes(stored),
        };
        let is_imported = stored
            .as_ref()
            .is_some_and(|stored| stored.scheme() != self.shared.decoy.scheme());
        let pool = match is_imported {
            true => &self.imported_pool,
            false => &self.pool,
        };
        let is_root = user == ROOT;
        let class = Class {
            is_trusted,
            is_root,
        };
        let turn = Turn::new(tenant, class, attempt.source, attempt.user);
        let task = |answer| Task::Check {
            attempt,
            stored,
            answer,
        };
        let (checked, hold_back) = self
            .submit(pool, turn, password, memory_bytes, task)
            .await?;
        if !hold_back.is_zero() {
            tokio::time::sleep(hold_back).await;
        }
        Ok(checked)
    }

    /// Hashes a new password for an authorized caller, to whose name the time is charged.
    ///
    /// # Errors
    /// The password was not hashed. Never [`LoginError::Blocked`].
    pub async fn hash(
        &self,
        tenant: TenantId,
        caller: &str,
        source: Option<SocketAddr>,
        password: Vec<u8>,
    ) -> Result<PasswordHash, LoginError> {
        let password = Zeroizing::new(password);
        self.shared.check_length(&password)?;
        let memory_bytes = self.shared.own_memory_bytes;
        let keys = self
            .shared
            .backoff
            .lock()
            .attempt(tenant, caller, Source::of(source));
        let class = Class {
            is_trusted: true,
            is_root: caller == ROOT,
        };
        // The key differs from that of the caller's logins, so that they do not wait behind these.
        let turn = Turn::new(tenant, class, keys.pair, keys.user);
        let task = |answer| Task::Hash { answer };
        self.submit(&self.pool, turn, password, memory_bytes, task)
            .await
    }

    async fn submit<T>(
        &self,
        pool: &Pool,
        turn: Turn,
        password: Zeroizing<Vec<u8>>,
        memory_bytes: u64,
        task: impl FnOnce(Answer<T>) -> Task,
    ) -> Result<T, LoginError> {
        let (answer, answered) = oneshot::channel();
        pool.submit(Box::new(Job {
            shared: self.shared.clone(),
            turn,
            password,
            memory_bytes,
            is_begun: false,
            task: task(answer),
        }));
        // The channel closes without an answer if the job's thread panicked.
        answered.await.unwrap_or(Err(LoginError::Stopping))
    }

    /// Counters and gauges for metrics.
    pub fn stats(&self) -> LoginStats {
        let counts = &self.shared.counts;
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let (usage, imported) = (self.pool.usage(), self.imported_pool.usage());
        LoginStats {
            right: read(&counts.right),
            wrong: read(&counts.wrong),
            blocked_user: read(&counts.blocked_user),
            blocked_source: read(&counts.blocked_source),
            busy: read(&counts.busy),
            too_long: read(&counts.too_long),
            stored: read(&counts.stored),
            hashing_nanos: read(&counts.hashing_nanos),
            waiting: usage.waiting + imported.waiting,
            running: usage.running + imported.running,
            memory_bytes: usage.memory_bytes + imported.memory_bytes,
            remembered: self.shared.backoff.lock().entries(),
        }
    }

    /// Refuses queued and new work. Each thread ends after its current job; does not wait for that.
    pub fn stop(&self) {
        self.pool.stop();
        self.imported_pool.stop();
    }
}

impl Shared {
    fn check_length(&self, password: &[u8]) -> Result<(), LoginError> {
        if password.len() > MAX_PASSWORD_BYTES {
            return Err(self.counted(LoginError::TooLong));
        }
        Ok(())
    }

    /// Counts an error and returns it.
    fn counted(&self, error: LoginError) -> LoginError {
        let count = match error {
            LoginError::Blocked(BlockedBy::User) => &self.counts.blocked_user,
            LoginError::Blocked(BlockedBy::Source) => &self.counts.blocked_source,
            LoginError::Busy => &self.counts.busy,
            LoginError::TooLong => &self.counts.too_long,
            LoginError::Stopping | LoginError::Failed => return error,
        };
        count.fetch_add(1, Ordering::Relaxed);
        error
    }

    /// Looks up a recent check of the same password, and ends the attempt. Returns the result and
    /// how long to delay it.
    fn recall(
        &self,
        attempt: &Attempt,
        password: &[u8],
        stored: Option<&PasswordHash>,
    ) -> Option<(Checked, Duration)> {
        let now = Instant::now();
        let was = self.remembered.recall(attempt, stored, password, now)?;
        let mut backoff = self.backoff.lock();
        Some(match was {
            Was::Right => {
                backoff.succeeded(attempt, now);
                self.counts.right.fetch_add(1, Ordering::Relaxed);
                (Checked::Right { upgrade: None }, Duration::ZERO)
            }
            Was::Wrong { took } => {
                backoff.repeated(attempt, now);
                self.counts.wrong.fetch_add(1, Ordering::Relaxed);
                (Checked::Wrong, took)
            }
        })
    }

    /// Ends an attempt whose password was compared since `begun`.
    fn conclude(
        &self,
        attempt: &Attempt,
        password: &[u8],
        stored: Option<&PasswordHash>,
        matches: bool,
        begun: Instant,
    ) -> Checked {
        let right = stored.filter(|_| matches);
        let was = match right {
            Some(_) => Was::Right,
            None => Was::Wrong {
                took: begun.elapsed(),
            },
        };
        self.remembered
            .remember(attempt, stored, password, was, Instant::now());
        {
            let mut backoff = self.backoff.lock();
            let now = Instant::now();
            match right {
                Some(_) => backoff.succeeded(attempt, now),
                None => backoff.failed(attempt, now),
            }
        }
        let Some(stored) = right else {
            self.counts.wrong.fetch_add(1, Ordering::Relaxed);
            return Checked::Wrong;
        };
        self.counts.right.fetch_add(1, Ordering::Relaxed);
        // If hashing fails, the old hash remains.
        let upgrade = password::needs_upgrade(stored)
            .then(|| self.hash(password).ok())
            .flatten();
        Checked::Right { upgrade }
    }

    fn hash(&self, password: &[u8]) -> Result<PasswordHash, LoginError> {
        let mut salt = [0; 16];
        SysRng.try_fill_bytes(&mut salt).map_err(|error| {
            tracing::error!(%error, "cannot get random bytes for the salt of a password");
            LoginError::Failed
        })?;
        let hash = password::hash_argon2id(password, salt, &self.params).map_err(|error| {
            tracing::error!(%error, "cannot hash a password");
            LoginError::Failed
        })?;
        self.counts.stored.fetch_add(1, Ordering::Relaxed);
        Ok(hash)
    }
}

type Answer<T> = oneshot::Sender<Result<T, LoginError>>;

/// A password in the queue or being hashed.
struct Job {
    shared: Arc<Shared>,
    turn: Turn,
    password: Zeroizing<Vec<u8>>,
    memory_bytes: u64,
    /// The attempt has been counted by the back-off.
    is_begun: bool,
    task: Task,
}

enum Task {
    Check {
        attempt: Attempt,
        stored: Option<PasswordHash>,
        /// The result, and how long to delay it.
        answer: Answer<(Checked, Duration)>,
    },
    Hash {
        answer: Answer<PasswordHash>,
    },
}

impl Work for Job {
    fn turn(&self) -> Turn {
        self.turn
    }

    fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    fn is_wanted(&self) -> bool {
        match &self.task {
            Task::Check { answer, .. } => !answer.is_closed(),
            Task::Hash { answer } => !answer.is_closed(),
        }
    }

    fn begin(&mut self, now: Instant) -> Begin {
        match &self.task {
            Task::Check { attempt, .. } => match self.shared.backoff.lock().begin(attempt, now) {
                Verdict::Go => {
                    self.is_begun = true;
                    Begin::Now
                }
                Verdict::Later => Begin::Later,
                Verdict::Blocked(by) => Begin::Refused(LoginError::Blocked(by)),
            },
            Task::Hash { .. } => Begin::Now,
        }
    }

    fn recall(self: Box<Self>, waited: Duration) -> Option<Box<dyn Work>> {
        let Job { shared, task, .. } = &*self;
        let Task::Check {
            attempt, stored, ..
        } = task
        else {
            return Some(self);
        };
        let Some(checked) = shared.recall(attempt, &self.password, stored.as_ref()) else {
            return Some(self);
        };
        shared.metrics.waiting_seconds.observe(waited.as_secs_f64());
        if let Task::Check { answer, .. } = self.task {
            // The receiver may have been cancelled.
            let _ = answer.send(Ok(checked));
        }
        None
    }

    fn run(self: Box<Self>, waited: Duration) {
        let shared = &self.shared;
        shared.metrics.waiting_seconds.observe(waited.as_secs_f64());
        let begun = Instant::now();
        let finished = || {
            let took = begun.elapsed();
            shared.metrics.hashing_seconds.observe(took.as_secs_f64());
            let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
            shared
                .counts
                .hashing_nanos
                .fetch_add(nanos, Ordering::Relaxed);
        };
        // The receiver may have been cancelled, so ignore errors of `send`.
        match self.task {
            Task::Check {
                attempt,
                stored,
                answer,
            } => {
                let recalled = shared.recall(&attempt, &self.password, stored.as_ref());
                let checked = recalled.unwrap_or_else(|| {
                    let (password, stored) = (&self.password, stored.as_ref());
                    let hash = stored.unwrap_or(&shared.decoy);
                    let matches = password::verify(password, hash);
                    let checked = shared.conclude(&attempt, password, stored, matches, begun);
                    finished();
                    (checked, Duration::ZERO)
                });
                let _ = answer.send(Ok(checked));
            }
            Task::Hash { answer } => {
                let hash = shared.hash(&self.password);
                finished();
                let _ = answer.send(hash);
            }
        }
    }

    fn refuse(self: Box<Self>, why: LoginError) {
        if let Task::Check { attempt, .. } = &self.task
            && self.is_begun
        {
            // The password was compared with remembered ones, so it counts as a guess.
            self.shared.backoff.lock().failed(attempt, Instant::now());
        }
        if !self.is_wanted() {
            return;
        }
        let why = self.shared.counted(why);
        match self.task {
            Task::Check { answer, .. } => {
                let _ = answer.send(Err(why));
            }
            Task::Hash { answer } => {
                let _ = answer.send(Err(why));
            }
        }
    }
}
