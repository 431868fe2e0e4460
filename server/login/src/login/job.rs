//! One password on its way through the pool.

use super::backoff::{Attempt, BackoffDecision};
use super::failure_budget::Origin;
use super::pool::{JobAdmission, PoolJob};
use super::schedule::AccountPath;
use super::{IsProven, LoginError, LoginState, PasswordCheck};
use holdfast_auth::PasswordHash;
use holdfast_auth::password::Hasher;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use zeroize::Zeroizing;

pub(super) type Responder<T> = oneshot::Sender<Result<T, LoginError>>;

/// A password in the queue or being hashed.
pub(super) struct Job {
    pub(super) shared: Arc<LoginState>,
    pub(super) account_path: AccountPath,
    pub(super) password: Zeroizing<Vec<u8>>,
    pub(super) memory_bytes: u64,
    /// The attempt is pending in both back-offs: see [`LoginState::unhashed`].
    pub(super) is_postponed: bool,
    pub(super) task: Task,
}

/// What a job does with its password: compare it with a stored hash, or hash it for storage.
pub(super) enum Task {
    Check {
        attempt: Attempt,
        /// See [`Origin::is_known`].
        is_known: bool,
        is_proven: IsProven,
        stored: Option<PasswordHash>,
        /// The result, and how long to delay it.
        responder: Responder<(PasswordCheck, Duration)>,
    },
    Hash {
        responder: Responder<PasswordHash>,
    },
}

impl PoolJob for Job {
    fn account_path(&self) -> AccountPath {
        self.account_path
    }

    fn origin(&self) -> Option<Origin> {
        match self.task {
            Task::Check {
                attempt, is_known, ..
            } => Some(Origin {
                tenant: attempt.tenant,
                source: attempt.source,
                is_known,
            }),
            Task::Hash { .. } => None,
        }
    }

    fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    fn is_wanted(&self) -> bool {
        match &self.task {
            Task::Check { responder, .. } => !responder.is_closed(),
            Task::Hash { responder } => !responder.is_closed(),
        }
    }

    fn begin(&mut self, now: Instant, is_paused: bool) -> JobAdmission {
        let Task::Check { attempt, .. } = &self.task else {
            return JobAdmission::Now;
        };
        let mut backoff = self.shared.backoff.lock();
        if is_paused {
            let is_known = backoff.is_known(attempt, now);
            let unhashed = self.shared.unhashed.lock();
            if unhashed.decision_for(attempt, is_known, now) != BackoffDecision::Allowed {
                return JobAdmission::Later;
            }
        }
        match backoff.begin(attempt, now) {
            BackoffDecision::Allowed => JobAdmission::Now,
            BackoffDecision::Later => JobAdmission::Later,
            BackoffDecision::Blocked(by) => JobAdmission::Refused(LoginError::Blocked(by)),
        }
    }

    fn postpone(&mut self) {
        if let Task::Check { attempt, .. } = &self.task {
            self.is_postponed = true;
            let mut unhashed = self.shared.unhashed.lock();
            unhashed.add_pending(attempt, Instant::now());
        }
    }

    fn respond_from_cache(self: Box<Self>, waited: Duration) -> Option<Box<dyn PoolJob>> {
        let Job { shared, task, .. } = &*self;
        let Task::Check {
            attempt,
            stored,
            is_proven,
            ..
        } = task
        else {
            return Some(self);
        };
        let Some(checked) =
            shared.lookup_cached(attempt, &self.password, stored.as_ref(), is_proven())
        else {
            return Some(self);
        };
        shared.metrics.waiting_seconds.observe(waited.as_secs_f64());
        if let Task::Check { responder, .. } = self.task {
            // The receiver may have been cancelled.
            let _ = responder.send(Ok(checked));
        }
        None
    }

    fn run(self: Box<Self>, hasher: &mut Hasher, waited: Duration) -> bool {
        let shared = &self.shared;
        shared.metrics.waiting_seconds.observe(waited.as_secs_f64());
        let started_at = Instant::now();
        let record_duration = || {
            let took = started_at.elapsed();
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
                is_proven,
                responder,
                ..
            } => {
                if self.is_postponed {
                    shared.unhashed.lock().release(&attempt, started_at);
                }
                let stored = stored.as_ref();
                if let Some(cached) =
                    shared.lookup_cached(&attempt, &self.password, stored, is_proven())
                {
                    let _ = responder.send(Ok(cached));
                    return false;
                }
                let matches = hasher.verify(&self.password, stored.unwrap_or(&shared.decoy));
                let checked = shared.finish_attempt(
                    hasher,
                    &attempt,
                    &self.password,
                    stored,
                    matches,
                    started_at,
                );
                record_duration();
                let is_wrong = matches!(checked, PasswordCheck::Wrong);
                let _ = responder.send(Ok((checked, Duration::ZERO)));
                is_wrong
            }
            Task::Hash { responder } => {
                let hash = shared.hash(hasher, &self.password);
                record_duration();
                let _ = responder.send(hash);
                false
            }
        }
    }

    fn refuse(self: Box<Self>, error: LoginError) {
        if let Task::Check { attempt, .. } = &self.task
            && self.is_postponed
        {
            let now = Instant::now();
            self.shared.backoff.lock().release(attempt, now);
            self.shared.unhashed.lock().record_failure(attempt, now);
        }
        if !self.is_wanted() {
            return;
        }
        let error = self.shared.count_error(error);
        match self.task {
            Task::Check { responder, .. } => {
                let _ = responder.send(Err(error));
            }
            Task::Hash { responder } => {
                let _ = responder.send(Err(error));
            }
        }
    }
}
