//! Password checks: back-off, and the threads that hash.
//!
//! Every password that a client presents goes through [`Logins::check`], and every new password
//! through [`Logins::hash`]. No lock is held while a password is hashed. An unknown user costs the
//! same time, memory and back-off as an existing one.
//!
//! One difference remains visible: an imported hash (bcrypt, or Argon2id with another cost) takes
//! its own time. The first successful login replaces a bcrypt hash.

mod backoff;
mod failure_budget;
mod job;
mod pool;
mod refusals;
mod result_cache;
mod schedule;
#[cfg(test)]
mod tests;

pub(crate) use backoff::BlockedBy;

use crate::metrics::{HashingMetrics, LoginStats};
use backoff::{Attempt, Backoff, BackoffDecision, Source};
use holdfast_auth::password::{self, HashParams, Hasher, MAX_PASSWORD_BYTES};
use holdfast_auth::{PasswordHash, ROOT};
use holdfast_storage::TenantId;
use job::{Job, Responder, Task};
use parking_lot::Mutex;
use pool::{Pool, PoolLimits};
use rand::TryRng;
use rand::rngs::SysRng;
use refusals::Refusals;
use result_cache::{CachedResult, ResultCache};
use schedule::{AccountPath, ClientClass};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use zeroize::Zeroizing;

/// Maximum length of a user name. No user has a longer one.
const NAME_BYTES_MAX: usize = 256;

/// Maximum queued passwords of one [`ClientClass`] of a tenant. Each login scans the queue under a
/// lock, so a longer one lets a flood delay the workers.
const CLASS_QUEUE_MAX: usize = 64;
/// Maximum time in the queue. Clients time out soon after.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// One thread per this many cores.
const CORES_FOR_EACH_THREAD: usize = 4;

/// Cost of hashing, and limits on its resources.
pub struct LoginOptions {
    /// Memory for hashing, which limits the number of threads. One imported hash may be verified
    /// in addition.
    pub memory_bytes: u64,
    /// Cores available to this process.
    pub cores: usize,
    /// Long-term share of all cores that wrong passwords may use, at most 1. Imported hashes get
    /// the part of one thread in addition.
    pub share_of_cores: f64,
    /// Cost of new hashes, and of the check for unknown users.
    pub params: HashParams,
    /// Receives the queue time and the hashing time of each password.
    pub metrics: HashingMetrics,
}

/// A name and a password that a client presents.
pub struct Login<'a> {
    /// The tenant of the connection.
    pub tenant: TenantId,
    /// The name, which need not be that of a user.
    pub user: &'a str,
    /// The client's address.
    pub source: Option<SocketAddr>,
    /// The call carries a valid token of this user, so it does not wait for first logins.
    pub has_token: bool,
    /// The password.
    pub password: Zeroizing<Vec<u8>>,
    /// The user's hash. `None` if the user does not exist or has no password.
    pub stored: Option<PasswordHash>,
    /// Is asked when the login has its turn, and the back-off permits it. Otherwise guesses could
    /// be compared without being counted.
    pub is_proven: IsProven,
}

/// Whether a [`crate::PasswordProof`] shows that the password is right.
pub type IsProven = Box<dyn Fn() -> bool + Send>;

/// Result of a password check.
#[derive(Debug)]
pub enum PasswordCheck {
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
    /// must not wait for it.
    imported_pool: Pool,
    refusals: Refusals,
    shared: Arc<LoginState>,
}

/// State shared by all jobs.
struct LoginState {
    backoff: Mutex<Backoff>,
    /// Counts the passwords of paused jobs that were not in the cache, and that left the queue
    /// without being hashed. They may be right, so they are no failed logins. But a guesser learns
    /// from the missing response that they are not the cached password. So the same rules limit
    /// them here, with a milder effect: the next attempt waits until it may be hashed.
    unhashed: Mutex<Backoff>,
    result_cache: ResultCache,
    params: HashParams,
    /// Memory for one hash with the configured cost.
    hash_memory_bytes: u64,
    /// The hash that passwords of unknown users are compared with.
    decoy: PasswordHash,
    counts: LoginCounters,
    metrics: HashingMetrics,
}

/// The counters behind the fields of the same names in [`LoginStats`].
#[derive(Default)]
struct LoginCounters {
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
        Logins::with_queue_timeout(options, QUEUE_TIMEOUT)
    }

    /// Like [`Logins::new`], with `queue_timeout` as the maximum time in the queue.
    fn with_queue_timeout(
        options: LoginOptions,
        queue_timeout: Duration,
    ) -> io::Result<Arc<Logins>> {
        let decoy = password::decoy(&options.params).map_err(io::Error::other)?;
        let hash_memory_bytes = password::memory_bytes(&decoy);
        let max_concurrent = options.memory_bytes / hash_memory_bytes.max(1);
        if max_concurrent == 0 {
            let text = format!(
                "{} bytes of memory for password hashes are not enough: one hash needs {hash_memory_bytes}",
                options.memory_bytes
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        let threads = (options.cores / CORES_FOR_EACH_THREAD).max(1);
        let threads = usize::try_from(max_concurrent)
            .map_or(threads, |max_concurrent| threads.min(max_concurrent));
        let limits = PoolLimits {
            threads,
            failure_cores: options.share_of_cores * options.cores as f64,
            memory_bytes: options.memory_bytes,
            queue: CLASS_QUEUE_MAX,
            queue_timeout,
        };
        let pool = Pool::start(limits)?;
        let imported_pool = Pool::start(PoolLimits {
            threads: 1,
            failure_cores: limits.failure_cores / threads as f64,
            ..limits
        })?;
        let shared = Arc::new(LoginState {
            backoff: Mutex::new(Backoff::new(backoff::ENTRIES_MAX)),
            unhashed: Mutex::new(Backoff::new(backoff::ENTRIES_MAX)),
            result_cache: ResultCache::new(Instant::now())?,
            params: options.params,
            hash_memory_bytes,
            decoy,
            counts: LoginCounters::default(),
            metrics: options.metrics,
        });
        Ok(Arc::new(Logins {
            pool,
            imported_pool,
            refusals: Refusals::default(),
            shared,
        }))
    }

    /// Compares a password with the user's hash.
    ///
    /// # Errors
    /// The password was not checked because of the back-off, the load or its length. If the caller
    /// is cancelled, a check that has begun is finished and counted.
    pub async fn check(&self, login: Login<'_>) -> Result<PasswordCheck, LoginError> {
        if login.user.len() > NAME_BYTES_MAX {
            return Err(self.shared.count_error(LoginError::TooLong));
        }
        self.shared.check_length(&login.password)?;
        let (attempt, is_known, decision) = {
            let backoff = self.shared.backoff.lock();
            let attempt = backoff.attempt(login.tenant, login.user, Source::of(login.source));
            let now = Instant::now();
            let is_known = backoff.is_known(&attempt, now);
            (attempt, is_known, backoff.decision(&attempt, now))
        };
        let class = ClientClass {
            is_trusted: is_known || login.has_token,
            is_root: login.user == ROOT,
        };
        let checked = match decision {
            // Refuse a blocked attempt now, so that it takes no room in the queue. The back-off is
            // checked again when the job starts.
            BackoffDecision::Blocked(by) => Err(self.shared.count_error(LoginError::Blocked(by))),
            BackoffDecision::Allowed | BackoffDecision::Later => {
                self.check_in_turn(login, attempt, is_known, class).await
            }
        };
        if let Ok(PasswordCheck::Wrong) | Err(LoginError::Blocked(_) | LoginError::Busy) = checked {
            self.refusals.wait_for_turn((attempt.tenant, class)).await;
        }
        checked
    }

    /// Queues a login in the pool for its kind of hash.
    async fn check_in_turn(
        &self,
        login: Login<'_>,
        attempt: Attempt,
        is_known: bool,
        class: ClientClass,
    ) -> Result<PasswordCheck, LoginError> {
        let Login {
            tenant,
            password,
            stored,
            is_proven,
            ..
        } = login;
        // An upgrade computes the new hash after verifying the old one, so it needs the larger of
        // the two amounts of memory.
        let memory_bytes = match &stored {
            None => self.shared.hash_memory_bytes,
            Some(stored) if password::needs_upgrade(stored) => {
                password::memory_bytes(stored).max(self.shared.hash_memory_bytes)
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
        let account_path = AccountPath::new(tenant, class, attempt.source, attempt.user);
        let task = |responder| Task::Check {
            attempt,
            is_known,
            is_proven,
            stored,
            responder,
        };
        let (checked, delay) = self
            .submit(pool, account_path, password, memory_bytes, task)
            .await?;
        // A cached wrong password is delayed by the time of a hash: see `CachedResult::Wrong`.
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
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
        let memory_bytes = self.shared.hash_memory_bytes;
        let keys = self
            .shared
            .backoff
            .lock()
            .attempt(tenant, caller, Source::of(source));
        let class = ClientClass {
            is_trusted: true,
            is_root: caller == ROOT,
        };
        // Pass `pair` as the source, which gives a different account than the caller's logins have.
        // So its logins do not wait behind its new passwords.
        let account_path = AccountPath::new(tenant, class, keys.pair, keys.user);
        let task = |responder| Task::Hash { responder };
        self.submit(&self.pool, account_path, password, memory_bytes, task)
            .await
    }

    /// Queues a job in `pool`, and waits for its result.
    async fn submit<T>(
        &self,
        pool: &Pool,
        account_path: AccountPath,
        password: Zeroizing<Vec<u8>>,
        memory_bytes: u64,
        task: impl FnOnce(Responder<T>) -> Task,
    ) -> Result<T, LoginError> {
        let (responder, response) = oneshot::channel();
        pool.submit(Box::new(Job {
            shared: self.shared.clone(),
            account_path,
            password,
            memory_bytes,
            is_postponed: false,
            task: task(responder),
        }));
        // The channel closes without a response if the job's thread panicked.
        response.await.unwrap_or(Err(LoginError::Stopping))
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

impl LoginState {
    fn check_length(&self, password: &[u8]) -> Result<(), LoginError> {
        if password.len() > MAX_PASSWORD_BYTES {
            return Err(self.count_error(LoginError::TooLong));
        }
        Ok(())
    }

    /// Counts an error and returns it.
    fn count_error(&self, error: LoginError) -> LoginError {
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
    fn lookup_cached(
        &self,
        attempt: &Attempt,
        password: &[u8],
        stored: Option<&PasswordHash>,
        is_proven: bool,
    ) -> Option<(PasswordCheck, Duration)> {
        let now = Instant::now();
        let result = if is_proven {
            CachedResult::Right
        } else {
            self.result_cache
                .lookup_cached(attempt, stored, password, now)?
        };
        let mut backoff = self.backoff.lock();
        Some(match result {
            CachedResult::Right => {
                backoff.record_success(attempt, now);
                self.counts.right.fetch_add(1, Ordering::Relaxed);
                (PasswordCheck::Right { upgrade: None }, Duration::ZERO)
            }
            CachedResult::Wrong { took } => {
                backoff.release(attempt, now);
                self.counts.wrong.fetch_add(1, Ordering::Relaxed);
                (PasswordCheck::Wrong, took)
            }
        })
    }

    /// Ends an attempt whose password was compared since `started_at`.
    fn finish_attempt(
        &self,
        hasher: &mut Hasher,
        attempt: &Attempt,
        password: &[u8],
        stored: Option<&PasswordHash>,
        matches: bool,
        started_at: Instant,
    ) -> PasswordCheck {
        let right = stored.filter(|_| matches);
        let result = match right {
            Some(_) => CachedResult::Right,
            None => CachedResult::Wrong {
                took: started_at.elapsed(),
            },
        };
        self.result_cache
            .insert(attempt, stored, password, result, Instant::now());
        {
            let mut backoff = self.backoff.lock();
            let now = Instant::now();
            match right {
                Some(_) => backoff.record_success(attempt, now),
                None => backoff.record_failure(attempt, now),
            }
        }
        let Some(stored) = right else {
            self.counts.wrong.fetch_add(1, Ordering::Relaxed);
            return PasswordCheck::Wrong;
        };
        self.counts.right.fetch_add(1, Ordering::Relaxed);
        // If hashing fails, the old hash remains.
        let upgrade = password::needs_upgrade(stored)
            .then(|| self.hash(hasher, password).ok())
            .flatten();
        PasswordCheck::Right { upgrade }
    }

    fn hash(&self, hasher: &mut Hasher, password: &[u8]) -> Result<PasswordHash, LoginError> {
        let mut salt = [0; 16];
        SysRng.try_fill_bytes(&mut salt).map_err(|error| {
            tracing::error!(%error, "cannot get random bytes for the salt of a password");
            LoginError::Failed
        })?;
        let hash = hasher.hash(password, salt, &self.params).map_err(|error| {
            tracing::error!(%error, "cannot hash a password");
            LoginError::Failed
        })?;
        self.counts.stored.fetch_add(1, Ordering::Relaxed);
        Ok(hash)
    }
}
