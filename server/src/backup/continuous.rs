//! Starts the continuous backup, on the threads `hf-backup` and `hf-backup-marks`.

use holdfast_archive::{Archive, ArchiveError, Member, Retention, Uploader, UploaderOptions};
use holdfast_config::Config;
use holdfast_consensus::Status;
use holdfast_metrics::BackupMetrics;
use holdfast_node::Node;
use holdfast_threads::lower_thread_priority;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Threads that write and list files for the uploads.
const BLOCKING_THREADS_MAX: usize = 16;

struct ThisMember {
    status: Arc<Status>,
    metrics: BackupMetrics,
}

impl Member for ThisMember {
    fn leading_term(&self) -> Option<u64> {
        self.status.leads().then(|| self.status.term())
    }

    fn uploaded(&self, is_full: bool, bytes: u64) {
        self.metrics.uploaded(is_full, bytes);
    }

    fn failed(&self) {
        self.metrics.failed();
    }

    fn backup_age(&self, age: Duration) {
        self.metrics.set_age(age);
    }
}

/// Checks the URL and the key, before the data directory is changed. An archive that does not answer
/// is no reason not to start.
pub(crate) fn open_archive(config: &Config) -> Result<Option<Archive>, ArchiveError> {
    let Some(backup) = &config.backup else {
        return Ok(None);
    };
    let archive = Archive::open(&backup.url, config.backup_key_file.as_deref())?;
    if config.backup_key_file.is_none() {
        tracing::warn!(
            "backups are not encrypted: whoever can read --backup-url can read the keys of all tenants; give --backup-key-file"
        );
    }
    Ok(Some(archive))
}

/// The threads end with the process: an interrupted upload leaves no object.
pub(crate) fn start_uploads(
    node: &Node,
    archive: Option<Archive>,
) -> io::Result<Option<Arc<Uploader>>> {
    let (Some(archive), Some(backup)) = (archive, &node.config.backup) else {
        return Ok(None);
    };
    if let Err(error) = Archive::create_directory(&backup.url, node.identity.cluster) {
        tracing::error!(url = backup.url, %error, "cannot create the directory for backups");
    }
    let member = ThisMember {
        status: node.status.clone(),
        metrics: node.metrics.register_backups(),
    };
    let options = UploaderOptions {
        cluster_id: node.identity.cluster,
        directory: node.snap_dir.clone(),
        interval: backup.interval,
        full_interval: backup.full_interval,
        retention: Retention {
            age: backup.retention_age,
            count: backup.retention_count,
        },
    };
    let uploader = Uploader::new(archive, node.tenants.clone(), Box::new(member), options);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_name("hf-backup-file")
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .build()?;
    let (running, marking) = (uploader.clone(), uploader.clone());
    std::thread::Builder::new()
        .name("hf-backup-marks".to_owned())
        .spawn(move || marking.record_marks())?;
    std::thread::Builder::new()
        .name("hf-backup".to_owned())
        .spawn(move || {
            lower_thread_priority();
            runtime.block_on(running.run());
        })?;
    Ok(Some(uploader))
}
