//! Runs parts of a call in a task of their own, so that they progress even if its handler does not.
//!
//! A handler runs only when the worker's scheduler serves its account. A client can delay it for
//! many seconds: with many other requests or, on a stream, by not reading. If the delayed handler
//! held a shared resource, or was next in line for one, other accounts would wait as well. So such
//! steps are detached. docs/internals/admission-control.md, "What is not shared", lists the
//! exceptions.

use holdfast_runtime::shares::{Account, Charge, Resource};
use holdfast_runtime::traces::Timeline;
use std::sync::Arc;
use std::task::Poll;
use tokio::task::JoinHandle;

struct AbortOnDrop<T>(JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs `work` in a task of its own, which ends when the call is cancelled. No account is charged
/// for its time, so it must do little besides waiting. Returns `None` if the task has panicked, or
/// the runtime has ended.
pub async fn detached<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let timeline = Timeline::current().unwrap_or_else(|| Timeline::start(false));
    let mut task = AbortOnDrop(tokio::spawn(timeline.scope(work)));
    (&mut task.0).await.ok()
}

/// Like [`detached`], but `work` runs in the handler until it has to wait.
pub async fn detached_if_pending<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let mut work = Box::pin(work);
    match futures::poll!(&mut work) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => detached(work).await,
    }
}

/// Waits for one unit of `resource`, and passes its charge to `start` as soon as it is granted.
/// `start` must begin work that releases the charge without the handler. Returns `None` like
/// [`detached`].
pub async fn start_when_granted<T: Send + 'static>(
    account: &Arc<Account>,
    resource: Resource,
    start: impl FnOnce(Charge) -> T + Send + 'static,
) -> Option<T> {
    let grant = account.take(resource, 1);
    detached_if_pending(async move { start(grant.await) }).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_runtime::shares::{AccountClass, Ledger, TenantAccount};
    use std::pin::pin;
    use std::time::Duration;
    use tokio::sync::oneshot;
    use tokio::time::timeout;

    const THREADS: Resource = Resource::ReadThreads;
    const TEST_TIMEOUT: Duration = Duration::from_secs(10);

    /// An account, and all threads that it may have.
    fn with_all_threads() -> (Arc<Account>, Vec<Charge>) {
        let tenant = TenantAccount::new(Ledger::new(|_| 4, Duration::default));
        let account = Account::new(tenant, AccountClass::User, "alice".into());
        let threads = std::iter::from_fn(|| account.try_take(THREADS, 1).ok()).collect();
        (account, threads)
    }

    #[tokio::test]
    async fn a_handler_that_never_runs_again_keeps_no_thread() {
        let (account, threads) = with_all_threads();
        let (done, has_ended) = oneshot::channel();
        let mut handler = pin!(start_when_granted(&account, THREADS, |thread| {
            drop(thread);
            done.send(())
        }));
        assert!(futures::poll!(&mut handler).is_pending());
        drop(threads);
        timeout(TEST_TIMEOUT, has_ended).await.unwrap().unwrap();
        assert_eq!(account.holdings().of(THREADS), 0);
    }

    #[tokio::test]
    async fn a_cancelled_call_starts_nothing() {
        let (account, threads) = with_all_threads();
        let (done, has_started) = oneshot::channel();
        let mut handler = Box::pin(start_when_granted(&account, THREADS, |_| done.send(())));
        assert!(futures::poll!(&mut handler).is_pending());
        drop((handler, threads));
        assert!(timeout(TEST_TIMEOUT, has_started).await.unwrap().is_err());
    }
}
