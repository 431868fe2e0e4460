//! `holdfast-operator archive`: runs in a Job, and prints its result as one line of JSON. It never
//! gets the recovery secret, so a keyring is sealed in its arguments and in its log.

use holdfast_backup::continuous::{Archive, Recovery, Target, Wanted, time_text, unix_ms};
use holdfast_backup::file::encryption::KeySet;
use k8s_openapi::{ByteString, jiff::Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{error::Error, time::Duration};

type Failure = Box<dyn Error>;
/// What a Job prints.
pub(super) type Outcome = Result<Value, String>;

/// Three rounds of the default `--backup-interval`.
const QUIET_PERIOD_MS: u64 = 30_000;

/// The flags of the command. The first three are those of `holdfastctl backup`.
#[derive(clap::Args)]
pub(crate) struct TaskArgs {
    #[arg(long)]
    backup_url: String,
    #[arg(long)]
    backup_key: Option<String>,
    #[arg(long)]
    backup_key_file: Option<String>,
    /// The task as JSON.
    task: String,
}

#[derive(Deserialize, Serialize)]
pub(crate) enum Task {
    /// Returns a [`Listing`]. It needs no backup key.
    List { keyring_name: Option<String> },
    /// Reads the list of tenants that a restore would use, and returns [`Opened`].
    Open {
        timeline: Option<String>,
        second: Option<u64>,
        checks_writer: bool,
    },
    /// Stores a keyring, if the backup key opens a timeline of this cluster.
    Store {
        keyring_name: String,
        cluster_id: u64,
        keyring: ByteString,
    },
}

#[derive(Deserialize, Serialize)]
pub(crate) struct Listing {
    pub(crate) has_timelines: bool,
    /// Whether there is a keyring of any name.
    pub(crate) has_keyrings: bool,
    /// The sealed keyring with the given name.
    pub(crate) keyring: Option<ByteString>,
}

#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Opened {
    pub(crate) timeline: String,
    /// The time of the timeline's last backup.
    pub(crate) until: String,
    /// See [`Archive::newest_timelines`].
    pub(crate) newest: Vec<String>,
    /// With `checks_writer`: a running cluster still adds to the timeline.
    pub(crate) is_written: bool,
}

impl TaskArgs {
    /// Executes the task, and returns the line to print.
    pub(crate) async fn run(&self) -> String {
        let outcome: Outcome = Box::pin(self.execute())
            .await
            .map_err(|error| error.to_string());
        json!(outcome).to_string()
    }

    async fn execute(&self) -> Result<Value, Failure> {
        let keyless = Archive::open(&self.backup_url, None)?;
        match serde_json::from_str(&self.task)? {
            Task::List { keyring_name } => {
                let keyring = match keyring_name {
                    Some(name) => keyless.attachment(&name).await?,
                    None => None,
                };
                let listing = Listing {
                    has_timelines: keyless.has_backups().await?,
                    has_keyrings: !keyless.attachments().await?.is_empty(),
                    keyring: keyring.map(ByteString),
                };
                Ok(json!(listing))
            }
            Task::Open {
                timeline,
                second,
                checks_writer,
            } => {
                let target = second.map_or(Target::Newest, Target::Second);
                Ok(json!(
                    self.open(timeline.as_deref(), target, checks_writer)
                        .await?
                ))
            }
            Task::Store {
                keyring_name,
                cluster_id,
                keyring,
            } => {
                self.check_key(cluster_id).await?;
                keyless.attach(&keyring_name, keyring.0).await?;
                Ok(Value::Null)
            }
        }
    }

    fn archive(&self) -> Result<Archive, Failure> {
        let keys = KeySet::of_flags(self.backup_key.as_deref(), self.backup_key_file.as_deref())?;
        Ok(Archive::open(&self.backup_url, keys)?)
    }

    async fn open(
        &self,
        timeline: Option<&str>,
        target: Target,
        checks_writer: bool,
    ) -> Result<Opened, Failure> {
        let recovery = Recovery::open(
            self.archive()?,
            &Wanted::new(timeline, target),
            std::env::temp_dir(),
        )
        .await?;
        recovery.registry(target).await?;
        let archive = self.archive()?;
        let time = recovery.head_manifest().time();
        let mut is_written = false;
        if checks_writer {
            let now_ms = Timestamp::now().as_millisecond().unsigned_abs();
            let left_ms = QUIET_PERIOD_MS.saturating_sub(now_ms.saturating_sub(unix_ms(time)));
            tokio::time::sleep(Duration::from_millis(left_ms)).await;
            is_written = archive.manifest(&recovery.head).await?.time() != time;
        }
        Ok(Opened {
            timeline: recovery.head,
            until: time_text(time),
            newest: archive.newest_timelines().await?,
            is_written,
        })
    }

    /// Members read their key only at startup, so the Secret may have another one by now. A keyring
    /// with that key must not replace a good keyring.
    async fn check_key(&self, cluster_id: u64) -> Result<(), Failure> {
        let archive = self.archive()?;
        let mut failure: Failure = "the archive has no timeline of this cluster".into();
        for id in archive.newest_timelines().await? {
            match archive.manifest(&id).await {
                Ok(manifest) if manifest.cluster_id == cluster_id => return Ok(()),
                Ok(_) => {}
                Err(error) => failure = error.into(),
            }
        }
        Err(failure)
    }
}
