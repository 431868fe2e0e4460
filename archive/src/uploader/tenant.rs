//! Brings the backup of one tenant up to date.

use super::spool::{Spool, Spooled};
use super::{Uploader, now_ms};
use crate::{ArchiveError, names};
use holdfast_tenant::Tenant;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A tenant can force full backups by compactions. The pause after one is this many times its length.
const FULL_PAUSE_FACTOR: u32 = 10;
/// Those that it forces are also at most this many in `--backup-full-interval`, since all are kept.
const FORCED_FULL_MAX: u32 = 24;
/// Names with a later time are not from a wrong clock.
const CLOCK_ERROR_MAX_MS: u64 = 366 * 24 * 3_600_000;
/// The longest pause after failures, unless the interval is longer.
const BACKOFF_MAX: Duration = Duration::from_secs(300);

/// Changes if anything of a tenant changes that is worth a backup.
type Signature = (i64, i64, u64, bool, usize, usize);

fn signature(tenant: &Tenant) -> Signature {
    let auth = tenant.auth().clone();
    let (revision, compacted) = (tenant.revision(), tenant.compacted());
    (
        revision,
        compacted,
        auth.revision(),
        auth.is_enabled(),
        tenant.lease_count(),
        tenant.alarms().len(),
    )
}

/// The newest chain in the archive.
#[derive(Clone, Copy)]
struct Newest {
    id: u64,
    /// The revision of its last file.
    revision: i64,
}

/// What the leader knows about the backup of a tenant.
pub(super) struct TenantBackup {
    pub(super) tenant: Arc<Tenant>,
    pub(super) spool: Arc<Mutex<Spool>>,
    /// `None` until the archive was listed.
    newest: Option<Newest>,
    /// That of the newest file, if this leader has uploaded it.
    uploaded: Option<Signature>,
    failures: u32,
    retry_at: Instant,
    next_full_at: Instant,
    next_forced_at: Instant,
    /// When the archive is listed again, because others can delete its objects.
    check_at: Instant,
}

impl TenantBackup {
    pub(super) fn new(tenant: Arc<Tenant>) -> TenantBackup {
        let spool = Spool {
            covered: None,
            dropped_through: tenant.compacted(),
            time_ms: 0,
            waiting: VecDeque::new(),
        };
        TenantBackup {
            tenant,
            spool: Arc::new(Mutex::new(spool)),
            newest: None,
            uploaded: None,
            failures: 0,
            retry_at: Instant::now(),
            next_full_at: Instant::now(),
            next_forced_at: Instant::now(),
            check_at: Instant::now(),
        }
    }

    /// Whether the archive has the present state. An import is backed up when it has ended.
    pub(super) fn is_current(&self) -> bool {
        self.tenant.is_importing()
            || (self.uploaded == Some(signature(&self.tenant)) && Instant::now() < self.check_at)
    }

    pub(super) fn is_due(&self) -> bool {
        Instant::now() >= self.retry_at
    }

    /// Returns whether the archive has the state at the call.
    pub(super) async fn run(&mut self, uploader: &Arc<Uploader>) -> bool {
        let state = signature(&self.tenant);
        match self.upload(uploader).await {
            Ok(is_current) => {
                (self.failures, self.uploaded) = (0, is_current.then_some(state));
                is_current
            }
            Err(error) => {
                uploader.failed(&self.tenant.name(), &error);
                self.with_spool(Spool::release).await;
                let pause = uploader.options.interval * (1 << self.failures.min(16));
                self.retry_at = Instant::now() + (pause / 2).min(BACKOFF_MAX);
                self.failures += 1;
                false
            }
        }
    }

    async fn upload(&mut self, uploader: &Arc<Uploader>) -> Result<bool, ArchiveError> {
        let turn = uploader.uploads.acquire().await;
        let mut newest = match self.newest {
            // After a failure, this is also cheaper than a file that is written in vain.
            Some(newest) if self.failures > 0 || Instant::now() >= self.check_at => {
                self.check_chain(uploader, newest).await?
            }
            Some(newest) => newest,
            None => self.find_chain(uploader).await?,
        };
        if self.uploaded == Some(signature(&self.tenant)) {
            return Ok(true);
        }
        self.upload_waiting(uploader, &mut newest).await?;
        let (spooling, tenant) = (uploader.clone(), self.tenant.clone());
        let spooled = self
            .with_spool(move |spool| {
                Ok::<_, ArchiveError>((
                    spooling.spool_increment(&tenant, spool)?,
                    spool.covered > Some(1),
                ))
            })
            .await;
        let (is_continued, has_chain) = spooled.ok_or_else(stopped)??;
        let is_forced = has_chain && !is_continued;
        self.upload_waiting(uploader, &mut newest).await?;
        let age = Duration::from_millis(now_ms().saturating_sub(newest.id));
        if (is_continued && age < uploader.options.full_interval)
            || Instant::now() < self.next_full_at
            || (is_forced && Instant::now() < self.next_forced_at)
        {
            return Ok(is_continued);
        }
        drop(turn);
        // While another tenant's full backup takes long, this one's increments must continue.
        let _turn = match uploader.full_backups.try_acquire() {
            Ok(turn) => Ok(turn),
            Err(_) if is_continued => return Ok(true),
            Err(_) => uploader.full_backups.acquire().await,
        };
        let begun = Instant::now();
        let uploaded = self.upload_full(uploader, newest).await;
        self.next_full_at = Instant::now()
            + (begun.elapsed() * FULL_PAUSE_FACTOR).min(uploader.options.full_interval);
        if is_forced && uploaded.is_ok() {
            self.next_forced_at = Instant::now() + uploader.options.full_interval / FORCED_FULL_MAX;
        }
        if uploaded.is_err() {
            // The previous chain may be continued.
            self.with_spool(Spool::reset).await;
            (self.newest, self.next_full_at) =
                (None, self.next_full_at.min(Instant::now() + BACKOFF_MAX));
        }
        uploaded.map(|()| true)
    }

    /// Gives up the chain unless all its files are still there.
    async fn check_chain(
        &mut self,
        uploader: &Uploader,
        newest: Newest,
    ) -> Result<Newest, ArchiveError> {
        let chain = uploader
            .archive
            .chain(uploader.options.cluster_id, self.tenant.id, newest.id)
            .await?;
        self.check_at = Instant::now() + uploader.check_interval();
        if chain.map_or(0, |chain| chain.last().revision) >= newest.revision {
            return Ok(newest);
        }
        self.with_spool(Spool::reset).await;
        (self.newest, self.uploaded) = (
            Some(Newest {
                revision: 0,
                ..newest
            }),
            None,
        );
        Err(ArchiveError::Disappeared)
    }

    /// Continues the newest chain, if it is of this history and has this key.
    async fn find_chain(&mut self, uploader: &Arc<Uploader>) -> Result<Newest, ArchiveError> {
        let (archive, cluster, tenant) = (
            &uploader.archive,
            uploader.options.cluster_id,
            self.tenant.id,
        );
        let mut newest = Newest { id: 0, revision: 0 };
        for id in archive.chain_ids(cluster, tenant).await?.into_iter().rev() {
            let Some(chain) = archive.chain(cluster, tenant, id).await? else {
                continue;
            };
            let (last, checking) = (*chain.last(), uploader.clone());
            newest.id = id;
            if id.max(last.time_ms) > now_ms() + CLOCK_ERROR_MAX_MS {
                return Err(ArchiveError::object(
                    &chain.directory,
                    "its time is far in the future: remove it",
                ));
            }
            // Otherwise a cluster that was started on empty disks would have the newest backup.
            if last.revision > self.tenant.revision() {
                return Err(ArchiveError::Ahead("later revisions"));
            }
            if chain.is_broken {
                break;
            }
            let continued = self.with_spool(move |spool| {
                let found = checking.fingerprint(
                    &checking.tenants.store().view(),
                    tenant,
                    last.revision,
                )?;
                spool.time_ms = last.time_ms;
                spool.covered = (found == last.fingerprint).then_some(last.revision);
                Ok::<_, ArchiveError>(spool.covered)
            });
            newest.revision = continued.await.ok_or_else(stopped)??.unwrap_or(0);
            break;
        }
        self.check_at = Instant::now() + uploader.check_interval();
        Ok(*self.newest.insert(newest))
    }

    async fn upload_waiting(
        &mut self,
        uploader: &Uploader,
        newest: &mut Newest,
    ) -> Result<(), ArchiveError> {
        while let Some(next) = self
            .with_spool(|spool| spool.waiting.front().cloned())
            .await
            .flatten()
        {
            *newest = self.upload_file(uploader, newest.id, &next).await?;
            self.with_spool(|spool| spool.waiting.pop_front()).await;
        }
        Ok(())
    }

    async fn upload_full(
        &mut self,
        uploader: &Arc<Uploader>,
        previous: Newest,
    ) -> Result<(), ArchiveError> {
        let (writing, tenant, spool) = (uploader.clone(), self.tenant.clone(), self.spool.clone());
        let written = tokio::task::spawn_blocking(move || {
            writing.spool_full(&tenant, &spool, previous.revision)
        });
        let full = written.await.map_err(|_| stopped())??;
        self.upload_file(uploader, full.part.time_ms.max(previous.id + 1), &full)
            .await?;
        let (tenant, part) = (self.tenant.name(), full.part);
        tracing::info!(
            tenant = &*tenant,
            revision = part.revision,
            bytes = part.bytes,
            "uploaded a full backup"
        );
        Ok(())
    }

    async fn upload_file(
        &mut self,
        uploader: &Uploader,
        id: u64,
        spooled: &Spooled,
    ) -> Result<Newest, ArchiveError> {
        let (part, tenant) = (spooled.part, self.tenant.id);
        let name = part.name(&names::chain(uploader.options.cluster_id, tenant, id));
        uploader.archive.upload(&name, &spooled.file).await?;
        uploader.member.uploaded(part.is_full, part.bytes);
        uploader.marks.uploaded(tenant, part.revision);
        Ok(*self.newest.insert(Newest {
            id,
            revision: part.revision,
        }))
    }

    /// A compaction may hold the lock while it writes a file. `None` at shutdown.
    async fn with_spool<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Spool) -> T + Send + 'static,
    ) -> Option<T> {
        let spool = self.spool.clone();
        tokio::task::spawn_blocking(move || work(&mut spool.lock()))
            .await
            .ok()
    }
}

fn stopped() -> ArchiveError {
    io::Error::other("the server is stopping").into()
}
