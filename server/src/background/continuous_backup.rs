//! Starts the continuous backup, on the threads `hf-backup` and `hf-backup-marks`.

use futures::future::BoxFuture;
use holdfast_backup_file::encryption::{KeyError, KeySet};
use holdfast_config::Config;
use holdfast_continuous_backup::metrics::BackupMetrics;
use holdfast_continuous_backup::{
    Archive, ArchiveError, BackupHealth, Member, Retention, Uploader, UploaderOptions,
};
use holdfast_metrics::Registry;
use holdfast_node::Node;
use holdfast_state::{Command, TenantChange, Timeline};
use holdfast_storage::TenantId;
use holdfast_threads::lower_thread_priority;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

/// Threads that write and list files for the uploads.
const BLOCKING_THREADS_MAX: usize = 16;

struct ThisMember {
    node: Arc<Node>,
    started: Instant,
    metrics: BackupMetrics,
}

impl Member for ThisMember {
    fn leading_term(&self) -> Option<u64> {
        // Until it is ready, a new cluster may lack its initial users.
        (self.node.raft.status.leads() && self.node.lifecycle.is_ready())
            .then(|| self.node.raft.status.term())
    }

    fn linearize(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async {
            self.node
                .raft
                .linearizable()
                .await
                .map_err(|error| error.to_string())
        })
    }

    fn begin_timeline(&self, term: u64, timeline: Timeline) -> BoxFuture<'_, Result<(), String>> {
        let command = Command::Tenant(TenantChange::BeginTimeline(timeline));
        Box::pin(async move {
            let applied = self
                .node
                .raft
                .propose_in_term(term, TenantId::DEFAULT, &command)
                .await;
            applied.map(drop).map_err(|error| error.to_string())
        })
    }

    fn time_ms(&self) -> u64 {
        SystemTime::UNIX_EPOCH
            .elapsed()
            .map_or(0, |time| time.as_millis() as u64)
    }

    fn monotonic_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn uploaded(&self, is_full: bool, bytes: u64) {
        self.metrics.uploaded(is_full, bytes);
    }

    fn failed(&self) {
        self.metrics.failed();
    }

    fn report(&self, health: Option<BackupHealth>) {
        self.metrics.set_age(
            health
                .as_ref()
                .map_or(Some(Duration::ZERO), |health| health.age),
        );
        let (health, mut findings) = (
            health.unwrap_or_default(),
            self.node.cluster.findings.lock(),
        );
        (findings.backup_age, findings.backup_failure) = (health.age, health.failure);
    }
}

/// Checks the URL and the key, before the data directory is changed. An archive that does not answer
/// is no reason not to start.
pub(crate) fn open_archive(
    config: &Config,
    keys: Option<KeySet>,
) -> Result<Option<Archive>, ArchiveError> {
    let Some(backup) = &config.backup else {
        return Ok(None);
    };
    let archive = Archive::open(&backup.url, keys)?;
    if config.backup_keys.is_empty() {
        if !config.encryption.keys.is_empty() {
            return Err(KeyError::Required.into());
        }
        tracing::warn!(
            "backups are not encrypted: whoever can read --backup-url can read the keys of all tenants; give --backup-key-file"
        );
    }
    Ok(Some(archive))
}

/// The threads end after [`Uploader::stop`], or with the process: an
/// interrupted upload leaves no object.
pub(crate) fn start_uploads(
    node: &Arc<Node>,
    archive: Option<Archive>,
    registry: &Registry,
) -> io::Result<Option<Arc<Uploader>>> {
    let (Some(archive), Some(backup)) = (archive, &node.config.backup) else {
        return Ok(None);
    };
    let member = ThisMember {
        node: node.clone(),
        started: Instant::now(),
        metrics: BackupMetrics::new(registry),
    };
    let options = UploaderOptions {
        cluster_id: node.identity.cluster,
        directory: node.store.snap_dir.clone(),
        interval: backup.interval,
        full_interval: backup.full_interval,
        retention: Retention {
            age: backup.retention_age,
            count: backup.retention_count,
        },
    };
    let uploader = Uploader::new(
        archive,
        node.state.tenants.clone(),
        Box::new(member),
        options,
    );
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_name("hf-backup-file")
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .build()?;
    let timers = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()?;
    let (running, marking) = (uploader.clone(), uploader.clone());
    std::thread::Builder::new()
        .name("hf-backup-marks".to_owned())
        .spawn(move || timers.block_on(marking.record_marks()))?;
    std::thread::Builder::new()
        .name("hf-backup".to_owned())
        .spawn(move || {
            lower_thread_priority();
            runtime.block_on(running.run());
            runtime.shutdown_background();
        })?;
    Ok(Some(uploader))
}
