//! Reads the newest backup of each tenant back, and checks it with the code of a restore.
//!
//! A leader verifies all tenants after its election, and again after each interval. It begins with
//! those whose last verification is oldest. The manifest has these times, so frequent leader
//! changes starve no tenant. Tenants are read in batches, which share the requests for the stream.

use super::leader_context::LeaderContext;
use super::{Uploader, VerificationStatus};
use crate::continuous::clock::unix_ms;
use crate::continuous::fetch::{BATCH_BYTES, FetchedChain, Fetcher};
use crate::continuous::key_share::KeyShares;
use crate::continuous::manifest::REGISTRY;
use crate::continuous::{ArchiveError, Chain, History, Manifest, merge};
use crate::file::check_room;
use holdfast_state::{CopyPath, Origin, Validator};
use holdfast_storage::TenantId;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::task::JoinSet;

/// How often each tenant is verified, unless full backups are more frequent. The alert
/// `HoldfastBackupFails` permits four times as long.
const VERIFICATION_INTERVAL: Duration = Duration::from_secs(6 * 3_600);
/// The average rate of downloads: 20 MB/s, or 432 GB in an interval.
const BYTES_PER_MS: u64 = 20_000;
/// The delay after a failure doubles from this up to the interval. That also limits the full
/// backups of a tenant whose every backup is damaged.
const RETRY_DELAY_MIN_MS: u64 = 10_000;
/// The free disk space that a chain needs, in multiples of its size: for the downloads, and as a
/// margin for the uploads of other tenants.
const DISK_SPACE_FACTOR: u64 = 2;
/// Fewer than a restore has, because each takes a connection and up to 1 MiB of the member.
const REQUESTS_IN_FLIGHT: usize = 8;

/// The last verification of a tenant by this leader.
struct Attempt {
    /// When the next verification is due, on the monotonic clock.
    next_at_ms: u64,
    /// 0 after a success.
    retry_delay_ms: u64,
    failure: Option<String>,
    /// The directory of a chain whose increments did not fit on the disk.
    oversized_chain: Option<String>,
}

/// A tenant's newest chain, whose verification is due.
struct DueChain {
    uid: String,
    chain: Chain,
    /// The [`Attempt::retry_delay_ms`] of its last verification.
    last_delay_ms: u64,
}

/// Schedules the verifications of one leader, one batch at a time.
#[derive(Default)]
pub(crate) struct Verifier {
    /// The last attempt for each tenant, by UID.
    attempts: BTreeMap<String, Attempt>,
    /// The UIDs that are due, the most urgent last.
    queue: Vec<String>,
    /// The manifest from which they were queued.
    written: Option<Arc<Manifest>>,
    running: JoinSet<Vec<(String, Attempt)>>,
    /// The monotonic time at which the rate limit permits the next download.
    paused_until_ms: u64,
}

impl Verifier {
    fn is_due(&self, uid: &str, now_ms: u64) -> bool {
        self.attempts
            .get(uid)
            .is_none_or(|last| last.next_at_ms <= now_ms)
    }

    /// Whether a chain must be renewed early, so that it can be verified.
    pub(super) fn is_oversized(&self, uid: &str, chain: &Chain) -> bool {
        let last = self.attempts.get(uid);
        last.is_some_and(|last| last.oversized_chain.as_ref() == Some(&chain.directory))
    }

    /// Queues the tenants that are due, and returns the results so far.
    pub(super) fn plan(
        &mut self,
        uploader: &Uploader,
        written: &Arc<Manifest>,
    ) -> VerificationStatus {
        self.written = Some(written.clone());
        let (time_ms, now_ms) = (uploader.member.time_ms(), uploader.member.monotonic_ms());
        let age_ms = |at_ms: Option<u64>| at_ms.map_or(u64::MAX, |at| time_ms.abs_diff(at));
        self.attempts.retain(|uid, _| {
            written
                .histories
                .get(uid)
                .is_some_and(|it| it.removed.is_none())
        });
        let mut due = Vec::from_iter(
            written
                .present()
                .filter(|(uid, _)| self.is_due(uid, now_ms)),
        );
        // Retries must not starve other tenants. Among equals, the tenants keep the order of their
        // sections. The registry is last, so that the first result covers all tenants.
        due.sort_by_key(|(uid, history)| {
            let is_retry = self
                .attempts
                .get(*uid)
                .is_some_and(|last| last.failure.is_some());
            let number = history.chains.last().map(|chain| chain.tenant_id);
            (
                !is_retry,
                age_ms(history.verified_at_ms),
                *uid != REGISTRY,
                Reverse(number),
            )
        });
        self.queue = due.into_iter().map(|(uid, _)| uid.clone()).collect();
        // New tenants that were not verified yet do not count. Otherwise frequent creations would
        // keep the result unknown.
        let is_new = |history: &History| {
            let created_ms = history.created_at.saturating_mul(1_000);
            history.verified_at_ms.is_none()
                && time_ms.abs_diff(created_ms) < uploader.verification_interval_ms()
        };
        let counted = written.present().filter(|(_, history)| !is_new(history));
        let times = counted.map(|(_, history)| history.verified_at_ms);
        let unverified_since = written.present().filter_map(|(_, history)| {
            let first_ms = history.chains.first().map(|it| unix_ms(it.first_time));
            history.verified_at_ms.or(first_ms)
        });
        VerificationStatus {
            at_ms: times.max_by_key(|at_ms| age_ms(*at_ms)).flatten(),
            unverified_since_ms: unverified_since.max_by_key(|at_ms| age_ms(Some(*at_ms))),
            failure: self.attempts.values().find_map(|last| last.failure.clone()),
        }
    }

    /// Starts the next verification if it may. Returns whether one is running.
    pub(super) fn poll(&mut self, shared: &Arc<LeaderContext>) -> bool {
        for (uid, attempt) in self.running.try_join_next().into_iter().flatten().flatten() {
            if attempt.oversized_chain.is_some() {
                // The chain was not downloaded, so it does not count for the rate limit.
                self.paused_until_ms = 0;
            }
            self.attempts.insert(uid, attempt);
        }
        let now_ms = shared.uploader.member.monotonic_ms();
        if self.running.is_empty() && now_ms >= self.paused_until_ms {
            let batch = self.next_batch(shared, now_ms);
            let bytes: u64 = batch.iter().map(|it| it.chain.bytes).sum();
            self.paused_until_ms = now_ms + bytes / BYTES_PER_MS;
            if !batch.is_empty() {
                let shared = shared.clone();
                self.running
                    .spawn(async move { Box::pin(shared.verify(batch)).await });
            }
        }
        !self.running.is_empty()
    }

    /// Takes the most urgent tenants from the queue, as many as fit into a batch and onto the disk.
    fn next_batch(&mut self, shared: &LeaderContext, now_ms: u64) -> Vec<DueChain> {
        let (mut batch, mut weight) = (Vec::new(), 0);
        while let Some(uid) = self.queue.pop() {
            // Only a written manifest's sections can be read.
            let chain = self
                .written
                .as_ref()
                .and_then(|it| it.histories.get(&uid)?.chains.last());
            let Some(chain) = chain.filter(|it| !it.is_damaged && self.is_due(&uid, now_ms)) else {
                continue;
            };
            weight += chain.weight();
            let has_room = || {
                check_room(
                    &shared.uploader.options.directory,
                    weight * DISK_SPACE_FACTOR,
                )
                .is_ok()
            };
            if !batch.is_empty() && (weight > BATCH_BYTES || !has_room()) {
                self.queue.push(uid);
                break;
            }
            let last_delay_ms = self
                .attempts
                .get(&uid)
                .map_or(0, |last| last.retry_delay_ms);
            batch.push(DueChain {
                chain: chain.clone(),
                uid,
                last_delay_ms,
            });
        }
        batch
    }

    /// Waits for the running verification.
    #[cfg(test)]
    pub(super) async fn join(&mut self) {
        self.attempts.extend(
            self.running
                .join_next()
                .await
                .into_iter()
                .flat_map(Result::unwrap),
        );
    }
}

impl Uploader {
    fn verification_interval_ms(&self) -> u64 {
        VERIFICATION_INTERVAL
            .min(self.options.full_interval)
            .as_millis() as u64
    }

    /// The directory for downloads. They cannot be unlinked open files, because a chain may have
    /// more files than a process can open.
    pub(super) fn download_directory(&self) -> PathBuf {
        self.options.directory.join("verification")
    }
}

impl LeaderContext {
    /// Verifies a batch, and notes the results in the next manifest.
    async fn verify(&self, batch: Vec<DueChain>) -> Vec<(String, Attempt)> {
        let member = &self.uploader.member;
        let started = (member.time_ms(), member.monotonic_ms());
        let (mut results, batch_error) = match self.read_back(&batch).await {
            Ok(results) => (results, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let mut attempts = Vec::new();
        for (at, due) in batch.into_iter().enumerate() {
            let mut own_error = results.get_mut(at).and_then(Option::take);
            let is_damaged = own_error.as_ref().is_some_and(is_damage);
            if due.uid == REGISTRY && batch_error.is_none() {
                let found = self
                    .uploader
                    .archive
                    .readable_manifest(&self.timeline)
                    .await;
                own_error = own_error.or(found.map_or_else(Some, |found| found.damage));
                self.needs_checkpoint.fetch_or(own_error.is_some(), Relaxed);
            }
            let result = own_error
                .as_ref()
                .or(batch_error.as_ref())
                .map_or(Ok(()), Err);
            attempts.push((
                due.uid.clone(),
                self.record_attempt(due, started, result, is_damaged),
            ));
        }
        attempts
    }

    /// The two times are those of the wall clock and the monotonic clock at the start of the
    /// verification.
    fn record_attempt(
        &self,
        DueChain {
            uid,
            chain,
            last_delay_ms,
        }: DueChain,
        (time_ms, started_ms): (u64, u64),
        result: Result<(), &ArchiveError>,
        is_damaged: bool,
    ) -> Attempt {
        let (uploader, interval_ms) = (&self.uploader, self.uploader.verification_interval_ms());
        if let Some(history) = self.manifest.lock().histories.get_mut(&uid) {
            history.verified_at_ms = result.is_ok().then_some(time_ms).or(history.verified_at_ms);
            for listed in &mut history.chains {
                listed.is_damaged |= is_damaged && listed.directory == chain.directory;
            }
        }
        let Err(error) = result else {
            return Attempt {
                next_at_ms: started_ms + interval_ms,
                retry_delay_ms: 0,
                failure: None,
                oversized_chain: None,
            };
        };
        let tenant = uploader.tenants.get(TenantId(chain.tenant_id));
        let name = tenant.as_ref().map(|tenant| tenant.name());
        uploader.record_failure(name.as_deref().unwrap_or("all"), error);
        // If the chain does not fit on the disk but the tenant is much smaller, a new full backup
        // may fit.
        let is_oversized = matches!(error, ArchiveError::Io(it) if it.kind() == io::ErrorKind::StorageFull)
            && tenant.is_some_and(|tenant| tenant.size_bytes() < chain.bytes / 2);
        let retry_delay_ms = (2 * last_delay_ms).max(RETRY_DELAY_MIN_MS).min(interval_ms);
        Attempt {
            next_at_ms: uploader.member.monotonic_ms() + retry_delay_ms,
            retry_delay_ms,
            failure: Some(name.map_or(error.to_string(), |name| format!("tenant {name}: {error}"))),
            oversized_chain: is_oversized.then_some(chain.directory),
        }
    }

    /// Downloads the chains, and returns for each why its newest state cannot be restored.
    async fn read_back(
        &self,
        batch: &[DueChain],
    ) -> Result<Vec<Option<ArchiveError>>, ArchiveError> {
        let (archive, directory) = (&self.uploader.archive, self.uploader.download_directory());
        // The check of an earlier term cannot be cancelled, and may still hold its memory.
        let permit = self.uploader.verifications.clone().acquire_owned().await;
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&directory)?;
        let chains = Vec::from_iter(batch.iter().map(|due| &due.chain));
        let bytes: u64 = chains.iter().map(|chain| chain.bytes).sum();
        check_room(&directory, bytes.saturating_mul(DISK_SPACE_FACTOR))?;
        let fetcher = Fetcher {
            archive,
            timeline: &self.timeline,
            directory: &directory,
            requests_in_flight: REQUESTS_IN_FLIGHT,
        };
        let fetched = fetcher.fetch(&chains).await?;
        let tenant_of =
            |due: &DueChain| (due.uid != REGISTRY).then_some(TenantId(due.chain.tenant_id));
        let tenants = Vec::from_iter(batch.iter().map(tenant_of));
        let bytes_max = self.uploader.options.memory_bytes;
        let check = move || {
            let _permit = permit;
            let all = fetched.into_iter().zip(tenants);
            all.map(|(chain, tenant)| check_contents(&chain, tenant, bytes_max).err())
                .collect()
        };
        Ok(tokio::task::spawn_blocking(check)
            .await
            .map_err(io::Error::other)?)
    }
}

/// Checks the newest state of a chain. The registry has no `tenant`.
fn check_contents(
    chain: &FetchedChain,
    tenant: Option<TenantId>,
    bytes_max: usize,
) -> Result<(), ArchiveError> {
    chain.check_complete()?;
    let Some(tenant) = tenant else {
        Validator(CopyPath::Archive).registry(&merge::records(&chain.parts)?)?;
        return Ok(());
    };
    let state = &merge::MergedState::of_part(&chain.parts, chain.parts.len() - 1);
    let mut shares = KeyShares::new(bytes_max);
    loop {
        merge::merge(
            &chain.parts,
            (Origin::default(), tenant),
            state,
            &mut shares,
            None,
        )?;
        if !shares.advance() {
            return Ok(());
        }
    }
}

/// Whether the chain is at fault. An outage must not cause full backups.
fn is_damage(error: &ArchiveError) -> bool {
    matches!(
        error,
        ArchiveError::Object { .. } | ArchiveError::Invalid(_) | ArchiveError::Records(_)
    )
}
