//! Starts the continuous backup, on the threads `hf-backup` and `hf-backup-marks`.

use futures::future::BoxFuture;
use holdfast_backup::continuous::metrics::BackupMetrics;
use holdfast_backup::continuous::{
    Archive, ArchiveError, BackupHealth, Member, Retention, Uploader, UploaderOptions,
};
use holdfast_backup::file::encryption::{KeyError, KeySet};
use holdfast_config::Config;
use holdfast_node::Node;
use holdfast_runtime::metrics::Registry;
use holdfast_runtime::threads::lower_thread_priority;
use holdfast_state::{Command, TenantChange, Timeline};
use holdfast_storage::TenantId;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

/// Threads that write and list files for the uploads.
const BLOCKING_THREADS_MAX: usize = 16;

/// Gives the uploader access to this member's raft group, clocks and metrics.
struct ThisMember {
    node: Arc<Node>,
    started_at: Instant,
    metrics: BackupMetrics,
}

impl Member for ThisMember {
    fn leading_term(&self) -> Option<u64> {
        // Do not upload before this member is ready: a new cluster may still lack its initial
        // users.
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

    fn term_at(&self, index: u64) -> Option<u64> {
        self.node.raft.group.term_at(index)
    }

    fn last_index(&self) -> u64 {
        self.node.raft.group.last_index()
    }

    fn time_ms(&self) -> u64 {
        SystemTime::UNIX_EPOCH
            .elapsed()
            .map_or(0, |time| time.as_millis() as u64)
    }

    fn monotonic_ms(&self) -> u64 {
        self.started_at.elapsed().as_millis() as u64
    }

    fn record_upload(&self, is_full: bool, bytes: u64) {
        self.metrics.record_upload(is_full, bytes);
    }

    fn record_failure(&self) {
        self.metrics.record_failure();
    }

    fn report_backup_times(&self, times: HashMap<String, u64>) {
        self.node.cluster.findings.lock().backup_times = Some(Arc::new(times));
    }

    fn report(&self, health: Option<BackupHealth>) {
        if health.is_none() {
            self.node.cluster.findings.lock().backup_times = None;
        }
        self.metrics.report(health.as_ref());
        let (health, mut findings) = (
            health.unwrap_or_default(),
            self.node.cluster.findings.lock(),
        );
        (findings.backup_age, findings.backup_failure) = (health.age, health.failure);
        findings.backup_verified_age = health.verified_age;
        findings.is_backup_verification_overdue = health.is_verification_overdue;
        findings.backup_verification_failure = health.verification_failure;
        findings.is_backup_renewal_overdue = health.is_renewal_overdue;
    }
}

/// Checks the URL and the key, before the data directory is changed. An archive that does not
/// answer is no reason not to start.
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

/// Starts the uploads, if there is an archive. The threads end after [`Uploader::stop`], or with
/// the process: an interrupted upload leaves no object.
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
        started_at: Instant::now(),
        metrics: BackupMetrics::new(registry),
    };
    let options = UploaderOptions {
        cluster_id: node.identity.cluster,
        directory: node.store.snap_dir.clone(),
        interval: backup.interval,
        full_interval: backup.full_interval,
        memory_bytes: node.config.memory_limit.backup_bytes(),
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
    // *Marks* are the states of each second, which a restore to a point in time needs. Their
    // thread has normal priority, so that it misses no second.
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
