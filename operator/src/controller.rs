//! The loop of every controller: back-off, log and metrics.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::StreamExt;
use kube::{
    ResourceExt,
    core::NamespaceResourceScope,
    runtime::{
        Controller,
        controller::{self, Action},
    },
};
use parking_lot::Mutex;

use crate::{
    checked::Checked,
    context::Context,
    error::{Error, Result},
    objects::Object,
    status,
};

const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Runs `controller` for ever. `reconcile` writes the status, also if it fails. An object that
/// cannot be decoded does not reach it, and gets a false `condition`.
pub(crate) async fn run<K, F>(
    controller: Controller<Checked<K>>,
    context: Arc<Context>,
    condition: &'static str,
    reconcile: impl Fn(Arc<K>) -> F,
) where
    K: Object<Scope = NamespaceResourceScope>,
    F: Future<Output = Result<Action>> + Send + 'static,
{
    let kind = K::kind(&());
    let store = controller.store();
    context.metrics.count_objects(&kind, move || {
        let objects = store.state();
        objects
            .iter()
            .map(|object| status::summary(&**object, condition))
            .collect()
    });
    let failures = Arc::new(FailureTimes::default());
    let attempt = |object: Arc<Checked<K>>, context: Arc<Context>| {
        let work = match &*object {
            Checked::Valid(valid) => Ok(Box::pin(reconcile(valid.clone()))),
            Checked::Invalid { error, .. } => Err(Error::blocked("Invalid", error)),
        };
        let (kind, failures) = (kind.clone(), failures.clone());
        async move {
            let started_at = Instant::now();
            let result = match work {
                Ok(work) => work.await,
                Err(error) => status::write_failure(&context.client, &*object, condition, &error)
                    .await
                    .map(|()| Action::await_change()),
            };
            context.metrics.record_reconciliation(
                &kind,
                log(&*object, &result),
                started_at.elapsed(),
            );
            if result.is_ok() {
                failures.0.lock().remove(&object.uid().unwrap_or_default());
            }
            result
        }
    };
    let retry = |object: Arc<Checked<K>>, _: &Error, _| {
        Action::requeue(failures.back_off(object.uid().unwrap_or_default(), Instant::now()))
    };
    let mut results = Box::pin(controller.run(attempt, retry, context));
    while let Some(result) = results.next().await {
        if let Err(controller::Error::QueueError(error)) = result {
            tracing::warn!(%kind, %error, "a watch failed and is retried");
        }
    }
}

/// Logs a result, and returns its label for the metrics.
fn log<K: Object>(object: &K, result: &Result<Action>) -> &'static str {
    let (kind, namespace, name) = (K::kind(&()), object.namespace(), object.name_any());
    let outcome = match result {
        Ok(_) => "success",
        Err(Error::Blocked { .. } | Error::JobPending(_)) => "blocked",
        Err(error) if error.http_status() == Some(409) => "conflict",
        Err(error) => {
            tracing::warn!(%kind, namespace, name, %error, "a reconciliation failed and is retried");
            return "error";
        }
    };
    let error = result.as_ref().err().map(Error::to_string);
    tracing::debug!(%kind, namespace, name, outcome, error, "reconciled");
    outcome
}

/// The times of the first and the latest failure in a row, by the object's UID.
#[derive(Default)]
struct FailureTimes(Mutex<HashMap<String, (Instant, Instant)>>);

impl FailureTimes {
    /// The delay is a quarter of the time since the first failure: 10 s after 40 s of failures. So
    /// it grows exponentially, and prolongs an outage by at most a quarter.
    fn back_off(&self, uid: String, now: Instant) -> Duration {
        let mut failures = self.0.lock();
        // A deleted object has no success that would remove its entry.
        failures.retain(|_, (_, latest)| now - *latest < RETRY_DELAY_MAX * 10);
        let (first, latest) = failures.entry(uid).or_insert((now, now));
        *latest = now;
        ((now - *first) / 4).clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX)
    }
}
