//! Starts Jobs, collects their results, and caches those. No call waits for a Job.

use super::task::Outcome;
use crate::error::{Error, Result};
use crate::{objects, sealing};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::api::{DeleteParams, ListParams, LogParams};
use kube::{Api, Client, ResourceExt};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// On a Job: the digest of its inputs.
const INPUTS_ANNOTATION: &str = "holdfast.io/inputs";
pub(crate) const CONTAINER: &str = "archive";
const DEADLINE_SECONDS: u32 = 300;
/// A failed task is repeated after this time.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_mins(1);
/// A keyring has about 15 kB.
const LOG_BYTES_MAX: i64 = 1 << 20;
/// The log comes from the pod's node, which may have failed.
const LOG_TIMEOUT: Duration = Duration::from_secs(10);

/// The Jobs of this process.
pub(crate) struct ArchiveJobs {
    jobs: Api<Job>,
    pods: Api<Pod>,
    /// A Job of an earlier process or from an export has a result of unknown age.
    process_id: u64,
    /// The results and their expiry, by the digest of their inputs.
    results: Mutex<HashMap<String, (Outcome, Instant)>>,
}

impl ArchiveJobs {
    pub(crate) fn new(client: &Client, namespace: &str) -> ArchiveJobs {
        ArchiveJobs {
            jobs: Api::namespaced(client.clone(), namespace),
            pods: Api::namespaced(client.clone(), namespace),
            process_id: rand::random(),
            results: Mutex::default(),
        }
    }

    /// The result of the Job with this pod template, or `None` while it runs. The Job runs again
    /// when `inputs` change, or when its result is older than `max_age`.
    pub(crate) async fn poll<T: DeserializeOwned>(
        &self,
        name: &str,
        template: Value,
        inputs: &str,
        max_age: Duration,
    ) -> Result<Option<T>> {
        let digest = sealing::derive(name, format!("{} {inputs}", self.process_id).as_bytes());
        let mut outcome = self.cached(&digest);
        if outcome.is_none() {
            outcome = Box::pin(self.advance(name, template, &digest)).await?;
            if let Some(new) = outcome.clone() {
                let lifetime = if new.is_ok() { max_age } else { RETRY_INTERVAL };
                self.results
                    .lock()
                    .insert(digest, (new, Instant::now() + lifetime));
            }
        }
        let value = outcome.transpose().map_err(|cause| {
            Error::blocked(
                "BackupUnusable",
                format!("the Job {name} cannot use the backup: {cause}"),
            )
        })?;
        Ok(value.map(serde_json::from_value).transpose()?)
    }

    fn cached(&self, digest: &str) -> Option<Outcome> {
        let mut results = self.results.lock();
        results.retain(|_, (_, expiry)| *expiry > Instant::now());
        results.get(digest).map(|(outcome, _)| outcome.clone())
    }

    async fn advance(&self, name: &str, template: Value, digest: &str) -> Result<Option<Outcome>> {
        if let Some(job) = self.jobs.get_opt(name).await? {
            let is_current = job
                .annotations()
                .get(INPUTS_ANNOTATION)
                .is_some_and(|it| it == digest);
            if is_current {
                let outcome = self.outcome(&job).await?;
                if outcome.is_some() {
                    self.jobs.delete(name, &DeleteParams::background()).await?;
                }
                return Ok(outcome);
            }
            self.jobs.delete(name, &DeleteParams::background()).await?;
        }
        let mut job = json!({
            "metadata": objects::metadata(name, &[]),
            "spec": {
                "backoffLimit": 0, "activeDeadlineSeconds": DEADLINE_SECONDS,
                "ttlSecondsAfterFinished": DEADLINE_SECONDS, "template": template,
            },
        });
        job["metadata"]["annotations"] = json!({INPUTS_ANNOTATION: digest});
        objects::create_once(&self.jobs, &serde_json::from_value(job)?).await?;
        Ok(None)
    }

    async fn outcome(&self, job: &Job) -> Result<Option<Outcome>> {
        let uid = job.uid().unwrap_or_default();
        let own =
            ListParams::default().labels(&format!("batch.kubernetes.io/controller-uid={uid}"));
        for pod in self.pods.list(&own).await? {
            if has_task_ended(&pod) {
                return Ok(Some(self.read_log(&pod.name_any()).await));
            }
        }
        let mut conditions = job.status.iter().flat_map(|it| &it.conditions).flatten();
        let has_ended = conditions.any(|it| it.status == "True" && it.type_ != "Suspended");
        Ok(has_ended.then(|| Err("its pod did not finish: see `kubectl events`".to_owned())))
    }

    async fn read_log(&self, pod: &str) -> Outcome {
        let params = LogParams {
            container: Some(CONTAINER.to_owned()),
            limit_bytes: Some(LOG_BYTES_MAX),
            ..LogParams::default()
        };
        let log = tokio::time::timeout(LOG_TIMEOUT, self.pods.logs(pod, &params)).await;
        let log = log.map_err(|_| "its node does not send the log".to_owned())?;
        let log = log.map_err(|error| Error::from(error).to_string())?;
        let found = log
            .lines()
            .find_map(|line| serde_json::from_str::<Outcome>(line).ok());
        found.unwrap_or_else(|| Err(format!("it ended without a result: {log:.300}")))
    }
}

/// The pod's phase does not tell, because an injected sidecar may never end.
fn has_task_ended(pod: &Pod) -> bool {
    let containers = pod.status.iter().flat_map(|it| &it.container_statuses);
    let task = containers.flatten().find(|it| it.name == CONTAINER);
    task.and_then(|it| it.state.as_ref()?.terminated.as_ref())
        .is_some()
}
