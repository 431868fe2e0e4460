//! The backup work of one leader in one term.
//!
//! In each *round*, the leader uploads the changes of all tenants, and then writes the next
//! manifest. A manifest is created only if its number is unused, so a former leader cannot
//! overwrite its successor's. Between rounds, it does the *upkeep*: it renews old chains by full
//! backups, and verifies chains by reading them back.

use super::leader_context::LeaderContext;
use super::tenant::TenantBackup;
use super::verification::Verifier;
use super::{UpkeepStatus, Uploader};
use crate::continuous::clock::{Stamp, unix_ms};
use crate::continuous::manifest::{
    MANIFESTS_KEPT, NUMBER_MAX, REGISTRY, manifest_directory, numbered_name, timeline_name,
};
use crate::continuous::{ArchiveError, Chain, Manifest};
use holdfast_state::{REGISTRY_ID, ServingState, Tenant, TenantUid, Timeline, stored_level};
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Deletions of old manifests in a round, so that a backlog does not delay the next round.
const DELETIONS_MAX: usize = 8;
/// How often old chains are deleted, unless full backups are more frequent.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3_600);
const SUPERSEDED: ArchiveError = ArchiveError::Conflict("another leader has written the manifest");

/// Whether this member's copy of the tenant is damaged or was reset, and must not be backed up.
fn lacks_good_copy(tenant: &Tenant) -> bool {
    tenant.quarantine.is_active() || tenant.serving.is(ServingState::AwaitingRollback)
}

/// The state of a leader that has read the manifest.
pub(crate) struct Leader {
    shared: Arc<LeaderContext>,
    /// The number of the newest manifest.
    number: u64,
    /// Whether the last attempt to write a manifest failed.
    has_failed: bool,
    /// Whether this leader has found its last manifest missing, and has not begun new chains yet.
    has_lost_manifest: bool,
    /// The backup state of each tenant, by UID. `None` while an upload task owns it.
    backups: HashMap<String, Option<TenantBackup>>,
    /// The UIDs of the tenants that the last round has left out, for lack of a good copy.
    skipped: HashSet<String>,
    /// How often the state of each tenant had been replaced when this leader began.
    replacements: HashMap<TenantId, u64>,
    uploads: JoinSet<TenantBackup>,
    /// The UIDs whose chains are due for renewal, the oldest last.
    renewals: Vec<String>,
    /// The UID whose renewal is among `uploads`.
    renewing: Option<String>,
    pub(crate) verifier: Verifier,
    /// The task that deletes expired objects. At most one runs.
    cleanups: JoinSet<()>,
    cleanup_at_ms: u64,
}

impl Uploader {
    /// The newest intact manifest among `listed`.
    async fn intact_manifest(
        &self,
        directory: &str,
        listed: &[(u64, u64)],
    ) -> Result<Option<Manifest>, ArchiveError> {
        for (number, bytes) in listed.iter().rev().take(MANIFESTS_KEPT + DELETIONS_MAX) {
            match self
                .archive
                .read_message(&numbered_name(directory, *number), *bytes)
                .await
            {
                Err(error @ ArchiveError::Object { .. }) => self.record_failure("all", &error),
                other => return other.map(Some),
            }
        }
        Ok(None)
    }

    /// The manifest that this member continues, with its number. `None` if it cannot read or extend
    /// the timeline, or if that has a history that this cluster lacks.
    async fn continued_manifest(
        &self,
        timeline: Timeline,
        term: u64,
    ) -> Result<Option<(u64, Manifest)>, ArchiveError> {
        let directory = manifest_directory(&timeline_name(timeline.id));
        let listed = self.archive.list_numbered(&directory).await?;
        let Some((number, _)) = listed.last() else {
            return Ok((timeline.id != 0).then(Default::default));
        };
        let manifest = self.intact_manifest(&directory, &listed).await?;
        // The previous leader may have applied an entry before this member.
        let confirmed = self.confirm_quorum().await;
        let index = self.tenants.store().staged_position().index;
        // A manifest that is ahead of this member's log or term belongs to another history, for
        // example after all members were started on old disks.
        let is_own = |found: &Manifest| {
            found.index <= index && (found.term < term || found.writer == self.writer)
        };
        match manifest.filter(is_own) {
            Some(_) if *number == NUMBER_MAX => {
                let name = numbered_name(&directory, *number);
                self.record_failure(
                    "all",
                    &ArchiveError::object(&name, "no manifest can follow this number"),
                );
                confirmed.map(|()| None)
            }
            Some(manifest) => Ok(Some((*number, manifest))),
            None => confirmed.map(|()| None),
        }
    }

    fn cleanup_interval_ms(&self) -> u64 {
        CLEANUP_INTERVAL.min(self.options.full_interval).as_millis() as u64
    }
}

impl Leader {
    /// Continues the cluster's timeline, or else begins a new one.
    pub(super) async fn new(uploader: &Arc<Uploader>, term: u64) -> Result<Leader, ArchiveError> {
        let mut timeline = Timeline::read(&uploader.tenants.store().view())?;
        let continued_manifest = uploader.continued_manifest(timeline, term).await?;
        if continued_manifest.is_none() {
            if uploader.member.leading_term() != Some(term) {
                return Err(SUPERSEDED);
            }
            timeline = Timeline {
                id: rand::random(),
                ..timeline.child()
            };
            let committed = uploader.member.begin_timeline(term, timeline).await;
            committed.map_err(ArchiveError::Cluster)?;
            tracing::info!(
                timeline = timeline_name(timeline.id),
                "began a new timeline of backups"
            );
        }
        let (number, mut manifest) = continued_manifest.unwrap_or_default();
        uploader.tick();
        let alignment = uploader
            .clock
            .lock()
            .align(manifest.periods.last(), manifest.index);
        (manifest.writer, manifest.term) = (uploader.writer, term);
        manifest.cluster_id = uploader.options.cluster_id;
        if timeline.parent != 0 {
            manifest.parent = timeline_name(timeline.parent);
            if manifest.ancestors.is_empty() {
                manifest.ancestors = uploader.archive.ancestors_of(&manifest.parent).await;
            }
        }
        let shared = LeaderContext {
            uploader: uploader.clone(),
            timeline: timeline_name(timeline.id),
            term,
            alignment,
            inherited_index: manifest.index,
            manifest: Mutex::new(manifest),
            installed_at: uploader.tenants.installed_at(),
            replaced_at: Mutex::default(),
        };
        let tenants = uploader.tenants.all().into_iter();
        Ok(Leader {
            skipped: HashSet::new(),
            replacements: tenants.map(|it| (it.id, it.index.replacements())).collect(),
            shared: Arc::new(shared),
            number,
            has_failed: false,
            has_lost_manifest: false,
            backups: HashMap::new(),
            uploads: JoinSet::new(),
            renewals: Vec::new(),
            renewing: None,
            verifier: Verifier::default(),
            cleanups: JoinSet::new(),
            // The first cleanup is due at once, because leaders may change more often than the
            // interval.
            cleanup_at_ms: 0,
        })
    }

    /// Uploads that take longer than `upload_timeout` continue, and get into a later manifest.
    /// Returns whether the manifest has all changes from before the call that this member can read.
    pub(super) async fn round(&mut self, upload_timeout: Duration) -> Result<bool, ArchiveError> {
        let shared = self.shared.clone();
        shared.uploader.archive.create_directory(&shared.timeline)?;
        if shared.is_outdated() {
            self.interrupt_repaired().await?;
            return Err(ArchiveError::Conflict(
                "a snapshot or a repair has replaced rows",
            ));
        }
        if self.has_failed {
            // First test whether the archive works again. That is cheaper than writing the files of
            // all tenants in vain.
            self.write_manifest().await?;
        }
        let now = shared.now();
        let mut written = self.upload(now, upload_timeout).await?;
        if self.has_lost_manifest {
            written = self.upload(now, upload_timeout).await?;
        }
        let mut present = written
            .histories
            .iter()
            .filter(|(uid, history)| history.removed.is_none() && !self.skipped.contains(*uid));
        let is_complete = present.all(|(_, history)| {
            history
                .chains
                .last()
                .is_some_and(|chain| !chain.is_damaged && chain.last.until >= now)
        });
        self.plan_upkeep(&written);
        self.cleanups.try_join_next();
        let now_ms = shared.uploader.member.monotonic_ms();
        if self.cleanups.is_empty() && now_ms >= self.cleanup_at_ms {
            self.cleanup_at_ms = now_ms + shared.uploader.cleanup_interval_ms();
            let number = self.number;
            self.cleanups
                .spawn(async move { shared.clean_up(written, number).await });
        }
        Ok(is_complete)
    }

    fn needs_renewal(&self, uid: &str, chain: &Chain) -> bool {
        let uploader = &self.shared.uploader;
        let is_due = chain.is_due(
            uid,
            uploader.options.full_interval,
            uploader.member.time_ms(),
        );
        (is_due || self.verifier.is_oversized(uid, chain)) && !self.skipped.contains(uid)
    }

    /// Queues the renewals and verifications that are due, and publishes what they have achieved.
    fn plan_upkeep(&mut self, written: &Manifest) {
        let newest = written
            .present()
            .filter_map(|(uid, it)| Some((uid, it.chains.last()?)));
        let mut chains = Vec::from_iter(newest);
        let uploader = &self.shared.uploader;
        *uploader.upkeep.lock() = Some(UpkeepStatus {
            term: self.shared.term,
            oldest_chain_ms: chains.iter().map(|(_, it)| unix_ms(it.first_time)).min(),
            verified: self.verifier.plan(uploader, written),
        });
        chains.retain(|(uid, chain)| self.needs_renewal(uid, chain));
        chains.sort_by_key(|(_, chain)| Reverse(chain.first_time));
        self.renewals = chains.into_iter().map(|(uid, _)| uid.clone()).collect();
    }

    /// Between rounds: starts the next renewal and verification. Returns whether either is running.
    /// Only one renewal runs at a time, which leaves a permit for tenants that need a full backup
    /// at once.
    pub(super) fn poll_upkeep(&mut self) -> bool {
        if self.has_failed || self.shared.is_outdated() {
            return false;
        }
        while let Some(Ok(backup)) = self.uploads.try_join_next() {
            self.finish_upload(backup);
        }
        // Renew the oldest due chain whose tenant has no running upload.
        while self.renewing.is_none()
            && let Some(at) = self
                .renewals
                .iter()
                .rposition(|uid| !matches!(self.backups.get(uid), Some(None)))
        {
            let uid = self.renewals.remove(at);
            let chain = self.shared.manifest.lock().newest_chain(&uid).cloned();
            let tenants = &self.shared.uploader.tenants;
            let has_good_copy = |backup: &mut TenantBackup| {
                tenants
                    .get(backup.source.id)
                    .is_none_or(|tenant| !lacks_good_copy(&tenant))
            };
            if chain.is_some_and(|chain| self.needs_renewal(&uid, &chain))
                && let Some(backup) = self
                    .backups
                    .get_mut(&uid)
                    .and_then(|it| it.take_if(has_good_copy))
            {
                self.spawn(backup, true);
                self.renewing = Some(uid);
            }
        }
        self.verifier.poll(&self.shared) || self.renewing.is_some()
    }

    /// Waits for the cleanup, and for up to `steps` renewals and verifications.
    #[cfg(test)]
    pub(crate) async fn finish_upkeep(&mut self, steps: usize) {
        self.cleanups.join_next().await.transpose().unwrap();
        for _ in 0..steps {
            if !self.poll_upkeep() {
                break;
            }
            self.verifier.join().await;
            while let Some(backup) = self.uploads.join_next().await {
                self.finish_upload(backup.unwrap());
            }
        }
    }

    fn spawn(&mut self, mut backup: TenantBackup, renews: bool) {
        self.uploads.spawn(async move {
            backup.run(renews).await;
            backup
        });
    }

    /// Takes the result of a task in `uploads`.
    fn finish_upload(&mut self, backup: TenantBackup) {
        self.renewing.take_if(|uid| *uid == backup.uid);
        self.backups.insert(backup.uid.clone(), Some(backup));
    }

    /// Ends the chains of repaired tenants, whose quarantine may have been shorter than a round.
    async fn interrupt_repaired(&mut self) -> Result<(), ArchiveError> {
        let (shared, tenants) = (&self.shared, &self.shared.uploader.tenants);
        // A former leader may have received a snapshot, which replaces all tenants.
        if shared.uploader.member.leading_term() != Some(shared.term) {
            return Ok(());
        }
        self.uploads.shutdown().await;
        for tenant in tenants.all() {
            let before = self.replacements.get(&tenant.id).copied().unwrap_or(0);
            let uid = tenants.registry().get(tenant.id).map(|record| record.uid);
            if let Some(uid) = uid
                && (tenant.quarantine.is_active() || tenant.index.replacements() != before)
            {
                shared.interrupt_chain(&uid.to_string());
            }
        }
        self.write_manifest().await.map(drop)
    }

    /// Uploads the changes before `now`, and returns the manifest that it has written.
    async fn upload(
        &mut self,
        now: Stamp,
        upload_timeout: Duration,
    ) -> Result<Manifest, ArchiveError> {
        self.has_lost_manifest = false;
        self.skipped.clear();
        let mut started = HashSet::new();
        while let Some(Ok(backup)) = self.uploads.try_join_next() {
            self.finish_upload(backup);
        }
        // The registry comes first, so that each of its tenants gets a backup in this round.
        self.shared
            .manifest
            .lock()
            .histories
            .entry(REGISTRY.to_owned())
            .or_default();
        started.extend(self.renewing.clone().filter(|uid| uid == REGISTRY));
        self.wait_for_uploads(&mut started, upload_timeout).await;
        started.extend(self.start_upload(REGISTRY_ID, None, now));
        self.wait_for_uploads(&mut started, upload_timeout).await;
        for (id, uid) in self.update_tenants(now) {
            started.extend(self.start_upload(id, Some(uid), now));
        }
        self.wait_for_uploads(&mut started, upload_timeout).await;
        self.write_manifest().await
    }

    /// Records new, renamed and removed tenants, and returns the present ones.
    fn update_tenants(&mut self, now: Stamp) -> Vec<(TenantId, TenantUid)> {
        let LeaderContext {
            uploader, manifest, ..
        } = &*self.shared;
        let all: Vec<_> = uploader
            .tenants
            .registry()
            .iter()
            .filter(|(_, record)| !record.is_elsewhere())
            .map(|(id, record)| (id, record.clone()))
            .collect();
        let histories = &mut manifest.lock().histories;
        // Mark all tenants as removed, and then clear that mark for those in the registry.
        for (_, history) in histories.iter_mut().filter(|(uid, _)| *uid != REGISTRY) {
            history.removed.get_or_insert(now);
        }
        for (id, record) in &all {
            let history = histories.entry(record.uid.to_string()).or_default();
            // An arrival sets the time of creation. A reset changes only the number.
            if !history.chains.is_empty() && history.created_at != record.created_at {
                history.returned_as = id.0;
            }
            history.name.clone_from(&record.name);
            (history.created_at, history.removed) = (record.created_at, None);
        }
        self.backups.retain(|uid, _| {
            histories
                .get(uid)
                .is_some_and(|history| history.removed.is_none())
        });
        uploader
            .spools
            .lock()
            .retain(|_, spool| spool.strong_count() > 0);
        all.iter().map(|(id, record)| (*id, record.uid)).collect()
    }

    /// Starts an upload if a tenant has changed, and returns its key in the manifest then.
    fn start_upload(&mut self, id: TenantId, uid: Option<TenantUid>, now: Stamp) -> Option<String> {
        let (shared, key) = (
            &self.shared,
            uid.map_or(REGISTRY.to_owned(), |uid| uid.to_string()),
        );
        let tenant = shared.uploader.tenants.get(id);
        if let Some(name) = tenant
            .as_ref()
            .filter(|it| lacks_good_copy(it))
            .map(|it| it.name())
        {
            shared
                .uploader
                .record_failure(&name, &ArchiveError::NoGoodCopy(name.to_string()));
            shared.interrupt_chain(&key);
            self.skipped.insert(key);
            return None;
        }
        // An earlier leader may have uploaded commands that are still queued here.
        if tenant.is_some_and(|tenant| tenant.lag.is_before(shared.inherited_index)) {
            return None;
        }
        let new = || Some(TenantBackup::new(shared.clone(), id, uid));
        let slot = self.backups.entry(key.clone()).or_insert_with(new);
        // The same UID has another tenant number now, so its backup state starts afresh.
        if slot.as_ref()?.source.id != id {
            *slot = new();
        }
        let backup = slot.take_if(|backup| !backup.extend_if_unchanged(now))?;
        self.spawn(backup, false);
        Some(key)
    }

    async fn wait_for_uploads(&mut self, started: &mut HashSet<String>, upload_timeout: Duration) {
        let deadline = tokio::time::Instant::now() + upload_timeout;
        while !started.is_empty()
            && let Ok(Some(Ok(backup))) =
                tokio::time::timeout_at(deadline, self.uploads.join_next()).await
        {
            started.remove(&backup.uid);
            self.finish_upload(backup);
        }
    }

    /// Records which moves a written manifest includes. It does so only if no task owns the
    /// registry's backup, because only then are that backup's records those of the manifest.
    fn record_archived_moves(&self, written: &Manifest) {
        let Some(Some(registry)) = self.backups.get(REGISTRY) else {
            return;
        };
        let uploader = &self.shared.uploader;
        let intact = |key: &str| {
            written
                .histories
                .get(key)?
                .chains
                .last()
                .filter(|chain| !chain.is_damaged)
        };
        let records = registry
            .source
            .records
            .iter()
            .filter(|_| intact(REGISTRY).is_some());
        let moves =
            records
                .flat_map(|records| records.moves.iter())
                .filter_map(|(id, uid, move_id)| {
                    let chain = intact(&uid.to_string()).filter(|chain| chain.tenant_id == id.0)?;
                    // The archive never has more of a tenant whose own import is unfinished.
                    let own = uploader
                        .tenants
                        .get(*id)?
                        .serving
                        .transfers()
                        .serving_state();
                    let is_complete = !chain.last.is_importing
                        || matches!(own, ServingState::Copying | ServingState::Following);
                    is_complete.then_some((*id, *move_id))
                });
        let moves = moves.collect();
        *uploader.moves.lock() = (self.shared.term, moves);
    }

    /// Writes the next manifest, unless another process has written one.
    async fn write_manifest(&mut self) -> Result<Manifest, ArchiveError> {
        self.has_failed = true;
        let (shared, uploader) = (&self.shared, &self.shared.uploader);
        let directory = manifest_directory(&shared.timeline);
        let after = self
            .number
            .saturating_sub((MANIFESTS_KEPT + DELETIONS_MAX) as u64);
        let listed = uploader
            .archive
            .list_numbered_after(&directory, after)
            .await?;
        // Later manifests need not be another leader's: an own request that timed out may have
        // succeeded.
        let later = &listed[listed.partition_point(|(number, _)| *number <= self.number)..];
        let found = uploader.intact_manifest(&directory, later).await?;
        let timeline = timeline_name(Timeline::read(&uploader.tenants.store().view())?.id);
        if found.is_some_and(|found| found.writer != uploader.writer) || timeline != shared.timeline
        {
            return Err(SUPERSEDED);
        }
        if self.number > 0 && listed.iter().all(|(number, _)| *number != self.number) {
            shared.abandon_chains(&numbered_name(&directory, self.number));
            self.has_lost_manifest = true;
        }
        let manifest = {
            let mut manifest = shared.manifest.lock();
            let (mut periods, checked_at) = (manifest.periods.clone(), manifest.time());
            uploader.clock.lock().extend(shared.alignment, &mut periods);
            // The level is read after the clock, so it covers every state in this manifest.
            manifest.record_level(stored_level(&uploader.tenants.store().view())?, checked_at);
            manifest.periods = periods;
            manifest.index = uploader.tenants.store().staged_position().index;
            uploader.options.retention.expire(&mut manifest);
            manifest.clone()
        };
        let number = later.last().map_or(self.number, |(number, _)| *number) + 1;
        if number > NUMBER_MAX {
            return Err(ArchiveError::Conflict(
                "the timeline has no further numbers",
            ));
        }
        if !uploader
            .archive
            .create(&numbered_name(&directory, number), &manifest)
            .await?
        {
            return Err(SUPERSEDED);
        }
        (self.number, self.has_failed) = (number, false);
        shared.record_complete_time(&manifest);
        self.record_archived_moves(&manifest);
        let old = listed.len().saturating_sub(MANIFESTS_KEPT - 1);
        for (number, _) in &listed[..old.min(DELETIONS_MAX)] {
            if let Err(error) = uploader
                .archive
                .delete(&numbered_name(&directory, *number))
                .await
            {
                // A bucket may lock new objects. The cleanup tries again.
                tracing::debug!(%error, "cannot delete an old manifest");
                break;
            }
        }
        Ok(manifest)
    }
}
