//! The operator's requests to one cluster's archive.

use super::pod;
use crate::api::cluster::{HoldfastCluster, Restore};
use crate::archive::jobs::{ArchiveJobs, RETRY_INTERVAL};
use crate::archive::task::{Listing, Opened, Task};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::keyring::{Keyring, RECOVERY_SECRET, RecoverySecret};
use crate::settings::Settings;
use k8s_openapi::{ByteString, jiff::Timestamp};
use kube::ResourceExt;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// How often `spec.restore` of an existing cluster is checked again.
const PREVIEW_INTERVAL: Duration = Duration::from_hours(1);

/// A cluster's archive. Each request fails with [`Error::JobPending`] until its Job has ended.
pub(crate) struct ClusterArchive<'a> {
    pub(crate) jobs: &'a ArchiveJobs,
    pub(crate) settings: &'a Settings,
    pub(crate) cluster: &'a HoldfastCluster,
}

/// What an archive has, as far as that is known without the backup key.
pub(crate) enum ArchiveContents {
    /// Also for a cluster without a backup.
    Empty,
    Keyring(Keyring),
    /// There are backups, but no keyring can be opened, for this reason.
    Locked(String),
}

impl<'a> ClusterArchive<'a> {
    pub(super) fn new(context: &'a Context, cluster: &'a HoldfastCluster) -> ClusterArchive<'a> {
        ClusterArchive {
            jobs: &context.archive_jobs,
            settings: &context.settings,
            cluster,
        }
    }

    /// `token` is that of the last founding, so that no result from before it is used.
    pub(crate) async fn list(
        &self,
        secret: Option<&RecoverySecret>,
        token: &str,
    ) -> Result<ArchiveContents> {
        let Some(backup) = &self.cluster.spec.backup else {
            return Ok(ArchiveContents::Empty);
        };
        let name = self.cluster.name_any();
        let keyring_name = secret.map(|it| it.keyring_name(&name));
        let inputs = format!("{token} {}", keyring_name.as_deref().unwrap_or_default());
        let task = Task::List { keyring_name };
        let found: Listing = self
            .run("list-backup", &task, &inputs, RETRY_INTERVAL)
            .await?;
        let url = &backup.url;
        Ok(match (secret, found.keyring) {
            (Some(secret), Some(sealed)) => match secret.unseal(&name, &sealed.0) {
                Ok(keyring) => ArchiveContents::Keyring(keyring),
                Err(_) => ArchiveContents::Locked(format!(
                    "the newest object in {url}/attachments/{} is damaged and must be removed",
                    secret.keyring_name(&name)
                )),
            },
            (Some(_), None) if found.has_keyrings => ArchiveContents::Locked(format!(
                "the keyring in {url} needs another secret than that in {RECOVERY_SECRET}, or \
                 belongs to another cluster than {name}"
            )),
            (None, _) if found.has_keyrings => ArchiveContents::Locked(format!(
                "the keyring in {url} needs the Secret {RECOVERY_SECRET}"
            )),
            _ if found.has_timelines => {
                ArchiveContents::Locked(format!("{url} has backups, but no keyring"))
            }
            _ => ArchiveContents::Empty,
        })
    }

    /// Opens the backup that `restore` selects, and checks that it may be restored.
    pub(super) async fn open(
        &self,
        restore: &Restore,
        token: &str,
        is_founding: bool,
    ) -> Result<Opened> {
        let second = |at: &String| {
            let parsed = at.parse::<Timestamp>().ok();
            parsed
                .and_then(|it| u64::try_from(it.as_second()).ok())
                .ok_or_else(|| {
                    Error::blocked(
                        "Invalid",
                        "spec.restore.at must be a time such as 2026-01-31T23:59:59Z",
                    )
                })
        };
        let task = Task::Open {
            timeline: restore.timeline.clone(),
            second: restore.at.as_ref().map(second).transpose()?,
            checks_writer: is_founding,
        };
        let max_age = if is_founding {
            RETRY_INTERVAL
        } else {
            PREVIEW_INTERVAL
        };
        let inputs = format!("{token} {is_founding}");
        let opened = self.run("open-backup", &task, &inputs, max_age).await?;
        check_restore(restore, &opened)?;
        Ok(opened)
    }

    /// `digest` identifies the keyring and the secret, because each sealing gives other bytes.
    pub(super) async fn store(
        &self,
        secret: &RecoverySecret,
        keyring: &Keyring,
        digest: &str,
        cluster_id: u64,
    ) -> Result<()> {
        let name = self.cluster.name_any();
        let task = Task::Store {
            keyring_name: secret.keyring_name(&name),
            cluster_id,
            keyring: ByteString(secret.seal(&name, keyring)?),
        };
        self.run("store-keyring", &task, digest, Duration::ZERO)
            .await
    }

    async fn run<T: DeserializeOwned>(
        &self,
        suffix: &str,
        task: &Task,
        inputs: &str,
        max_age: Duration,
    ) -> Result<T> {
        let cluster = self.cluster;
        let name = format!("{}-{suffix}", cluster.name_any());
        let (uid, generation) = (
            cluster.uid().unwrap_or_default(),
            cluster.metadata.generation,
        );
        let inputs = format!("{uid} {} {inputs}", generation.unwrap_or(0));
        let template = pod::archive_template(cluster, self.settings, task)?;
        let result = self.jobs.poll(&name, template, &inputs, max_age).await?;
        result.ok_or(Error::JobPending(name))
    }
}

/// A restore of anything but the newest state must name the newest timeline. Each restore begins a
/// newer one, so a value that was left in the manifests cannot go back a second time.
fn check_restore(restore: &Restore, opened: &Opened) -> Result<()> {
    if opened.is_written {
        let message = format!(
            "a running cluster still writes the timeline {}: stop it, or restore a copy of the bucket",
            opened.timeline
        );
        return Err(Error::blocked("BackupInUse", message));
    }
    let is_default = restore.timeline.is_none() && restore.at.is_none();
    let is_named =
        |id: &String| restore.timeline.as_ref() == Some(id) || restore.abandon.contains(id);
    if is_default || opened.newest.iter().all(is_named) {
        return Ok(());
    }
    let message = format!(
        "spec.restore selects an earlier state than the newest: set `restore: {{}}` for the newest, \
         or confirm the loss of later writes with `abandon: [\"{}\"]` in spec.restore",
        opened.newest.join("\", \"")
    );
    Err(Error::blocked("RestoreOutdated", message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn refusal(restore: &Value, newest: &str, is_written: bool) -> Option<&'static str> {
        let opened = Opened {
            newest: vec![newest.to_owned()],
            is_written,
            ..Opened::default()
        };
        let restore = serde_json::from_value(restore.clone()).unwrap();
        check_restore(&restore, &opened)
            .err()
            .map(|error| error.reason())
    }

    #[test]
    fn only_the_default_restore_stays_valid_after_it_has_begun_a_new_timeline() {
        for restore in [
            json!({"timeline": "b"}),
            json!({"timeline": "b", "at": "noon"}),
            json!({"at": "noon", "abandon": ["b"]}),
            json!({"timeline": "a", "abandon": ["b"]}),
        ] {
            assert_eq!(refusal(&restore, "b", false), None);
            assert_eq!(refusal(&restore, "c", false), Some("RestoreOutdated"));
        }
        assert_eq!(
            refusal(&json!({"at": "noon"}), "c", false),
            Some("RestoreOutdated")
        );
        assert_eq!(refusal(&json!({}), "c", false), None);
    }

    #[test]
    fn the_timeline_of_a_running_cluster_is_not_restored() {
        assert_eq!(refusal(&json!({}), "a", true), Some("BackupInUse"));
    }
}
