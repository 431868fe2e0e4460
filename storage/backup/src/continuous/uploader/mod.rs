//! Uploads the changes of all tenants, on the leader.
//!
//! No client write waits for the uploader. It reads rows from the store, where they are ordered by
//! revision. A new leader reads the manifest to find out where to continue.

mod capture;
mod compaction;
mod leader;
mod leader_context;
mod marking;
mod marks;
mod readings;
mod records;
mod spool;
mod takeover;
mod tenant;
mod verification;

use crate::continuous::clock::{ArchiveClock, Stamp};
use crate::continuous::manifest::timeline_name;
use crate::continuous::renewal::CHAIN_AGE_MAX_INTERVALS;
use crate::continuous::{Archive, ArchiveError, Retention};
use crate::file::encryption::KeySet;
use futures::future::BoxFuture;
use holdfast_runtime::diagnostics::LogLimiter;
use holdfast_state::{Tenants, Timeline};
use holdfast_storage::TenantId;
pub(crate) use leader::Leader;
use parking_lot::Mutex;
use readings::Readings;
use spool::Spool;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{sleep, timeout};

/// Tenants whose increments are prepared at the same time, and as many again whose last increment
/// was large. Each takes at most 6 MiB of memory.
const UPLOADS_MAX: usize = 4;
/// Tenants whose full backups are uploaded at the same time. With two, a large tenant does not
/// block the first backup of others.
const FULL_BACKUPS_MAX: usize = 2;
/// How often a member looks whether it is the leader, or is stopping. A leader starts at most one
/// renewal and one verification in this time.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a round waits for a quorum, and a manifest for the uploads of its round.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a member tries to upload the last changes when it stops leading.
const LAST_ROUND_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a follower reads the stream, if a key service wraps the keys.
const KEY_FETCH_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum time between two log lines about failures.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// What the uploader needs from its member, and tells it.
pub trait Member: Send + Sync {
    /// The term in which this member is the leader, if it is.
    fn leading_term(&self) -> Option<u64>;
    /// Waits until the member has applied all that was committed before the call.
    fn linearize(&self) -> BoxFuture<'_, Result<(), String>>;
    /// Commits a new timeline or claim, if this member still leads in `term`.
    fn begin_timeline(&self, term: u64, timeline: Timeline) -> BoxFuture<'_, Result<(), String>>;
    /// The term of an entry of the log. If the log was cut after it, the term of the cut.
    fn term_at(&self, index: u64) -> Option<u64>;
    /// The index of the last entry of the log, committed or not.
    fn last_index(&self) -> u64;
    /// Milliseconds since the epoch.
    fn time_ms(&self) -> u64;
    /// Milliseconds since any fixed moment, by a clock that cannot be set.
    fn monotonic_ms(&self) -> u64;
    /// Counts an uploaded object.
    fn record_upload(&self, is_full: bool, bytes: u64);
    /// Counts a failure: a backup failed or was found damaged, or old ones could not be deleted.
    fn record_failure(&self);
    /// Called twice a second, with `None` unless this member is the leader.
    fn report(&self, health: Option<BackupHealth>);
    /// Called after each written manifest with the time up to which the archive has each tenant's
    /// changes, in Unix milliseconds by UID.
    fn report_backup_times(&self, _times: HashMap<String, u64>) {}
}

/// What a leader knows about the archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupHealth {
    /// The archive has all changes that are older than this. `None` until this leader has written
    /// a manifest from which the cluster can be restored.
    pub age: Option<Duration>,
    /// The last error, until all tenants have a later backup. Otherwise that of the last cleanup.
    pub failure: Option<String>,
    /// Each tenant's backup was verified within this time. `None` if one never was.
    pub verified_age: Option<Duration>,
    /// Whether a tenant's backup has waited for a verification for over a day, since the last one
    /// or since its first full backup.
    pub is_verification_overdue: bool,
    /// Why the last verification of a tenant has failed, until one succeeds.
    pub verification_failure: Option<String>,
    /// Whether the newest backup needs objects that are older than the documented bound.
    pub is_renewal_overdue: bool,
}

impl BackupHealth {
    /// Uploads take seconds. A backup with a greater [`Self::age`] has failed many times.
    pub const AGE_MAX: Duration = Duration::from_mins(15);
    const UNVERIFIED_AGE_MAX: Duration = Duration::from_hours(24);
}

/// The results of verifications.
struct VerificationStatus {
    /// The oldest of the tenants' last successes, in milliseconds since the epoch.
    at_ms: Option<u64>,
    /// The same, but a tenant that was never verified counts from its first full backup.
    unverified_since_ms: Option<u64>,
    failure: Option<String>,
}

/// The state of renewals and verifications, as of a leader's last manifest.
struct UpkeepStatus {
    term: u64,
    /// When the oldest of the tenants' newest chains began, in milliseconds since the epoch.
    oldest_chain_ms: Option<u64>,
    verified: VerificationStatus,
}

/// The settings of an [`Uploader`].
#[derive(Clone, Debug)]
pub struct UploaderOptions {
    /// The cluster.
    pub cluster_id: u64,
    /// For files that wait for their upload or their verification.
    pub directory: PathBuf,
    /// The time between two rounds.
    pub interval: Duration,
    /// The time between two full backups of a tenant.
    pub full_interval: Duration,
    /// The most memory for the journal, and again for the keys of a verification.
    pub memory_bytes: usize,
    /// What is kept.
    pub retention: Retention,
}

/// Keeps the archive up to date.
pub struct Uploader {
    pub(crate) archive: Archive,
    tenants: Arc<Tenants>,
    member: Box<dyn Member>,
    options: UploaderOptions,
    /// Random. With a term, it identifies a leader.
    process_id: u64,
    clock: Mutex<ArchiveClock>,
    readings: Mutex<Readings>,
    /// For each tenant, the rows that the store has dropped before their upload.
    spools: Mutex<HashMap<TenantId, Arc<Mutex<Spool>>>>,
    /// The disk space that all spools share.
    spool_units: Arc<Semaphore>,
    uploads: Semaphore,
    large_uploads: Semaphore,
    full_backups: Semaphore,
    verifications: Arc<Semaphore>,
    upkeep: Mutex<Option<UpkeepStatus>>,
    /// A term, and the monotonic time up to which its last manifest has all changes.
    complete_at_ms: Mutex<Option<(u64, i64)>>,
    /// A term, and [`Uploader::archived_move`] as of its last manifest.
    moves: Mutex<(u64, HashMap<TenantId, u128>)>,
    /// The last error, with its monotonic time.
    failure: Mutex<Option<(i64, String)>>,
    /// Why the last cleanup has failed. No upload makes up for that.
    cleanup_failure: Mutex<Option<String>>,
    is_stopping: AtomicBool,
    stopped: Notify,
    failure_lines: LogLimiter,
}

impl Uploader {
    /// An uploader that does nothing until [`Uploader::run`].
    pub fn new(
        archive: Archive,
        tenants: Arc<Tenants>,
        member: Box<dyn Member>,
        options: UploaderOptions,
    ) -> Arc<Uploader> {
        // What the journal of an earlier uploader has is of no use without its readings.
        let index = tenants.store().staged_position().index;
        tenants.journal().forget(None, index);
        Arc::new(Uploader {
            archive,
            tenants,
            member,
            options,
            process_id: rand::random(),
            clock: Mutex::default(),
            readings: Mutex::default(),
            spools: Mutex::default(),
            spool_units: Arc::new(Semaphore::new(spool::UNITS_MAX)),
            uploads: Semaphore::new(UPLOADS_MAX),
            large_uploads: Semaphore::new(UPLOADS_MAX),
            full_backups: Semaphore::new(FULL_BACKUPS_MAX),
            verifications: Arc::new(Semaphore::new(1)),
            upkeep: Mutex::default(),
            complete_at_ms: Mutex::default(),
            failure: Mutex::default(),
            cleanup_failure: Mutex::default(),
            moves: Mutex::default(),
            is_stopping: AtomicBool::new(false),
            stopped: Notify::new(),
            failure_lines: LogLimiter::new(1, LOG_INTERVAL),
        })
    }

    /// The id of a tenant's latest move that a restore of the newest backup would know, with the
    /// tenant's data. `None` if this leader has written no such backup.
    pub fn archived_move(&self, tenant: TenantId) -> Option<u128> {
        let (term, moves) = &*self.moves.lock();
        moves
            .get(&tenant)
            .copied()
            .filter(|_| self.member.leading_term() == Some(*term))
    }

    /// Advances the archive's clock, and returns the present stamp.
    fn tick(&self) -> Stamp {
        let (index, mut clock) = (
            self.tenants.store().staged_position().index,
            self.clock.lock(),
        );
        clock.tick(self.member.time_ms(), self.member.monotonic_ms(), index)
    }

    async fn confirm_quorum(&self) -> Result<(), ArchiveError> {
        self.confirm_quorum_within(ROUND_TIMEOUT).await
    }

    pub(crate) fn health(&self) -> Option<BackupHealth> {
        let Some(term) = self.member.leading_term() else {
            *self.failure.lock() = None;
            *self.cleanup_failure.lock() = None;
            return None;
        };
        let complete = *self.complete_at_ms.lock();
        let complete_at = complete.and_then(|(of_term, at)| (of_term == term).then_some(at));
        let (now, mut failure) = (self.member.monotonic_ms() as i64, self.failure.lock());
        failure.take_if(|(at, _)| Some(*at) < complete_at);
        let upkeep = self.upkeep.lock();
        let upkeep = upkeep.as_ref().filter(|upkeep| upkeep.term == term);
        let age_of = |at_ms: u64| Duration::from_millis(self.member.time_ms().abs_diff(at_ms));
        let chain_age = upkeep.and_then(|it| it.oldest_chain_ms).map(age_of);
        let unverified_since_ms = upkeep.and_then(|it| it.verified.unverified_since_ms);
        Some(BackupHealth {
            age: complete_at.map(|at| Duration::from_millis(now.abs_diff(at))),
            failure: failure
                .as_ref()
                .map(|(_, error)| error.clone())
                .or_else(|| self.cleanup_failure.lock().clone()),
            verified_age: upkeep.and_then(|it| it.verified.at_ms).map(age_of),
            is_verification_overdue: unverified_since_ms.map(age_of)
                > Some(BackupHealth::UNVERIFIED_AGE_MAX),
            verification_failure: upkeep.and_then(|it| it.verified.failure.clone()),
            is_renewal_overdue: chain_age
                > Some(self.options.full_interval * CHAIN_AGE_MAX_INTERVALS),
        })
    }

    /// Uploads while this member is the leader, until [`Uploader::stop`]. Needs a runtime of its
    /// own, because it reads files and encrypts them.
    pub async fn run(self: Arc<Self>) {
        // A crash may have left downloads, whose keys ended with its process.
        let _ = std::fs::remove_dir_all(self.download_directory());
        let mut fetched_at = Instant::now();
        loop {
            let was_stopping = self.is_stopping.load(Relaxed);
            let is_done = match self.member.leading_term() {
                Some(term) => self.lead(term).await,
                None => was_stopping,
            };
            if is_done {
                return self.stopped.notify_one();
            }
            if fetched_at.elapsed() >= KEY_FETCH_INTERVAL {
                self.fetch_leaders_key().await;
                fetched_at = Instant::now();
            }
            sleep(LEADER_POLL_INTERVAL).await;
        }
    }

    /// Caches the key of the stream, so that this member can take over while the key service is
    /// down.
    async fn fetch_leaders_key(&self) {
        if !self.archive.key.as_ref().is_some_and(KeySet::is_wrapping) {
            return;
        }
        let Ok(timeline) = Timeline::read(&self.tenants.store().view()) else {
            return;
        };
        let timeline = timeline_name(timeline.id);
        let read = async {
            let (number, _) = self.archive.last_objects(&timeline).await.ok()?.pop()?;
            self.archive.open_object(&timeline, number).await.ok()
        };
        // The leader reports the errors of the archive.
        let _ = timeout(ROUND_TIMEOUT, read).await;
    }

    /// Waits until the last changes are uploaded. Call it when the member takes no more writes.
    pub async fn stop(&self) {
        self.is_stopping.store(true, Relaxed);
        if timeout(LAST_ROUND_TIMEOUT, self.stopped.notified())
            .await
            .is_err()
        {
            tracing::error!("stopping although --backup-url lacks the last changes");
        }
    }

    /// Runs rounds while this member leads in `term`, and then a last one. Returns whether the
    /// member is stopping.
    async fn lead(self: &Arc<Self>, term: u64) -> bool {
        let (mut leader, mut next_round_at) = (None, Instant::now());
        while self.member.leading_term() == Some(term) && !self.is_stopping.load(Relaxed) {
            if Instant::now() >= next_round_at && self.confirm_quorum().await.is_ok() {
                let started_at = Instant::now();
                match self.round(&mut leader, term, ROUND_TIMEOUT).await {
                    Err(ArchiveError::Conflict(_)) => {
                        next_round_at = Instant::now() + LEADER_POLL_INTERVAL
                    }
                    _ => next_round_at = started_at + self.options.interval,
                }
            }
            if let Some(leader) = &mut leader {
                leader.poll_upkeep();
            }
            let left = next_round_at.checked_duration_since(Instant::now());
            sleep(
                left.unwrap_or(self.options.interval)
                    .min(LEADER_POLL_INTERVAL),
            )
            .await;
        }
        // There may be no next leader. The applied state is committed, so this needs no quorum.
        let is_stopping = self.is_stopping.load(Relaxed);
        let last_round = async {
            self.mark().await;
            loop {
                match self.round(&mut leader, term, ROUND_TIMEOUT).await {
                    Ok(true) => return true,
                    // The next leader has taken over.
                    Err(ArchiveError::Conflict(_)) if self.member.leading_term() != Some(term) => {
                        return true;
                    }
                    Ok(false) | Err(ArchiveError::Conflict(_)) => sleep(LEADER_POLL_INTERVAL).await,
                    Err(_) => return false,
                }
            }
        };
        if timeout(LAST_ROUND_TIMEOUT, last_round).await != Ok(true) {
            tracing::error!(
                "--backup-url lacks the last changes until another leader uploads them"
            );
        }
        is_stopping
    }

    /// See [`Leader::round`]. After a conflict, the next round reads the manifest again.
    pub(crate) async fn round(
        self: &Arc<Self>,
        leader: &mut Option<Leader>,
        term: u64,
        upload_timeout: Duration,
    ) -> Result<bool, ArchiveError> {
        let round = async {
            self.archive.key.as_ref().map(KeySet::id).transpose()?;
            match &mut *leader {
                Some(leader) => leader.round(upload_timeout).await,
                none => {
                    none.insert(Leader::new(self, term).await?)
                        .round(upload_timeout)
                        .await
                }
            }
        };
        let result = Box::pin(round).await;
        if let Err(ArchiveError::Conflict(_)) = result {
            *leader = None;
        }
        result.inspect_err(|error| self.record_failure("all", error))
    }

    fn record_failure(&self, tenant: &str, error: &ArchiveError) {
        // Conflicts are normal at a leader change. If they persist, the age of the backup shows it.
        if matches!(error, ArchiveError::Conflict(_)) {
            return tracing::debug!(tenant, %error, "repeating a backup");
        }
        self.member.record_failure();
        let now = self.member.monotonic_ms() as i64;
        *self.failure.lock() = Some((now, error.to_string()));
        if self.failure_lines.admit(Instant::now()).is_some() {
            tracing::error!(tenant, %error, "cannot update the backups at --backup-url; trying again");
        }
    }
}
