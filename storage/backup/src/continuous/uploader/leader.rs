//! The backup work of one leader in one term.
//!
//! In each *round*, the leader collects the changes of all tenants, and writes them as the next
//! object of the stream. Between rounds, it does the *upkeep*: it renews old chains by full
//! backups, and verifies chains by reading them back.

use super::leader_context::{Covered, LeaderContext};
use super::takeover::SUPERSEDED;
use super::tenant::TenantBackup;
use super::verification::Verifier;
use super::{UpkeepStatus, Uploader};
use crate::continuous::clock::{Stamp, unix_ms};
use crate::continuous::manifest::{Milestone, REGISTRY, timeline_name};
use crate::continuous::stream::{CHECKPOINT_OBJECTS, PREFIX, object_name};
use crate::continuous::{ArchiveError, Chain, History, Manifest};
use holdfast_state::{REGISTRY_ID, ServingState, Tenant, TenantUid, Timeline, stored_level};
use holdfast_storage::TenantId;
use object_store::PutPayload;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::task::JoinSet;

/// How often old chains are deleted, unless full backups are more frequent.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3_600);
/// The newest state needs all objects since the last checkpoint, so that must not become older
/// than this, or than half the time between two full backups.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);

/// Whether this member's copy of the tenant is damaged or was reset, and must not be backed up.
fn lacks_good_copy(tenant: &Tenant) -> bool {
    tenant.quarantine.is_active() || tenant.serving.is(ServingState::AwaitingRollback)
}

/// The state of a leader that has read the manifest.
pub(crate) struct Leader {
    shared: Arc<LeaderContext>,
    /// The manifest of the last object that this leader has written.
    written: Option<Arc<Manifest>>,
    /// The next object with its whole manifest, if the attempt to write it has failed.
    unwritten: Option<(Arc<Manifest>, PutPayload)>,
    /// What the journal may release when that object is written.
    covered: Vec<Covered>,
    /// The time of the last checkpoint, and the id of its key.
    checkpoint_time: Stamp,
    checkpoint_key: u64,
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
    fn cleanup_interval_ms(&self) -> u64 {
        CLEANUP_INTERVAL.min(self.options.full_interval).as_millis() as u64
    }
}

impl Leader {
    /// Continues the cluster's timeline, or else begins a new one.
    pub(super) async fn new(uploader: &Arc<Uploader>, term: u64) -> Result<Leader, ArchiveError> {
        let (timeline, manifest) = uploader.take_over(term).await?;
        uploader.tick();
        let alignment = uploader
            .clock
            .lock()
            .align(manifest.periods.last(), manifest.log_index);
        let shared = LeaderContext {
            uploader: uploader.clone(),
            timeline,
            term,
            alignment,
            inherited_index: manifest.log_index,
            inherited_round: (manifest.round_time, manifest.round_index),
            sections: Mutex::default(),
            needs_checkpoint: false.into(),
            manifest: Mutex::new(manifest),
            installations: uploader.tenants.installations(),
            replaced_at: Mutex::default(),
        };
        let tenants = uploader.tenants.all().into_iter();
        Ok(Leader {
            skipped: HashSet::new(),
            replacements: tenants.map(|it| (it.id, it.index.replacements())).collect(),
            shared: Arc::new(shared),
            written: None,
            unwritten: None,
            covered: Vec::new(),
            checkpoint_time: 0,
            checkpoint_key: 0,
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
        shared
            .uploader
            .archive
            .create_directory(&format!("{PREFIX}/{}", shared.timeline))?;
        if shared.is_outdated() {
            self.interrupt_repaired().await?;
            return Err(ArchiveError::Conflict(
                "a snapshot or a repair has replaced rows",
            ));
        }
        let is_claimed = shared.manifest.lock().is_claimed;
        if !is_claimed && shared.uploader.can_claim() {
            return Err(ArchiveError::Conflict("the format level has risen"));
        }
        if self.unwritten.is_some() {
            // First test whether the archive works again. That is cheaper than writing the files of
            // all tenants in vain.
            self.write_object().await?;
        }
        let now = shared.now();
        let written = self.upload(now, upload_timeout).await?;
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
            self.cleanups
                .spawn(async move { shared.clean_up(&written).await });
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
    fn plan_upkeep(&mut self, written: &Arc<Manifest>) {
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
        if self.unwritten.is_some() || self.shared.is_outdated() {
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
        let shared = self.shared.clone();
        let tenants = &shared.uploader.tenants;
        // A former leader may have received a snapshot, which replaces all tenants.
        if shared.uploader.member.leading_term() != Some(shared.term) {
            return Ok(());
        }
        self.uploads.shutdown().await;
        if self.unwritten.is_some() {
            self.write_object().await?;
        }
        for tenant in tenants.all() {
            let before = self.replacements.get(&tenant.id).copied().unwrap_or(0);
            let uid = tenants.registry().get(tenant.id).map(|record| record.uid);
            if let Some(uid) = uid
                && (tenant.quarantine.is_active() || tenant.index.replacements() != before)
            {
                shared.interrupt_chain(&uid.to_string());
            }
        }
        self.write_object().await.map(drop)
    }

    /// Uploads the changes before `now`, and returns the manifest that it has written.
    async fn upload(
        &mut self,
        now: Stamp,
        upload_timeout: Duration,
    ) -> Result<Arc<Manifest>, ArchiveError> {
        self.skipped.clear();
        let index = self.shared.uploader.tenants.store().staged_position().index;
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
        {
            let mut manifest = self.shared.manifest.lock();
            manifest.round_time = now;
            manifest.round_index = index;
        }
        self.write_object().await
    }

    /// Records new, renamed and removed tenants. Returns the present ones, and the removed ones
    /// whose last changes the archive lacks.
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
        let mut found = Vec::from_iter(all.iter().map(|(id, record)| (*id, record.uid)));
        let absent = uploader.tenants.journal().absent();
        for (id, record) in absent {
            let was_present = uploader
                .tenants
                .journal()
                .trail(id)
                .present_since()
                .is_some();
            let is_kept = uploader.tenants.get(id).is_some();
            if was_present && found.iter().all(|(_, uid)| *uid != record.uid) {
                let new = History::removed_at(now);
                histories.entry(record.uid.to_string()).or_insert(new).name = record.name.clone();
                found.push((id, record.uid));
            } else if !is_kept && !found.contains(&(id, record.uid)) {
                // The tenant continues under another number, or its move was aborted.
                let mut journal = uploader.tenants.journal();
                let cut = journal.cut();
                journal.release(id, cut, i64::MAX);
            }
        }
        let uids = HashSet::<String>::from_iter(found.iter().map(|(_, uid)| uid.to_string()));
        self.backups
            .retain(|uid, _| uid == REGISTRY || uids.contains(uid));
        found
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

    /// Takes the sections and the manifest for the next object.
    fn next_object(&mut self) -> Result<(Arc<Manifest>, PutPayload), ArchiveError> {
        let (shared, uploader) = (&self.shared, &self.shared.uploader);
        let mut next = shared.manifest.lock();
        let (mut periods, checked_at) = (next.periods.clone(), next.time());
        uploader.clock.lock().extend(shared.alignment, &mut periods);
        // The level is read after the clock, so it covers every state in this manifest.
        next.record_level(stored_level(&uploader.tenants.store().view())?, checked_at);
        next.periods = periods;
        let position = uploader.tenants.store().staged_position();
        (next.log_index, next.log_term) = (position.index, position.term);
        uploader.options.retention.expire(&mut next);
        let (number, time) = (next.number, next.time());
        let age_max = CHECKPOINT_INTERVAL.min(uploader.options.full_interval / 2);
        // The newest state must not need a key that was rotated.
        let key = uploader.archive.key_id();
        let previous = self.written.as_ref().filter(|written| {
            number - written.checkpoint < CHECKPOINT_OBJECTS
                && key == self.checkpoint_key
                && Duration::from_millis(time.abs_diff(self.checkpoint_time)) < age_max
                && written
                    .histories
                    .keys()
                    .all(|uid| next.histories.contains_key(uid))
                && !shared.needs_checkpoint.swap(false, Relaxed)
        });
        if previous.is_none() {
            next.checkpoint = number;
            self.checkpoint_time = time;
            self.checkpoint_key = key;
            let is_due =
                |last: &Milestone| time.abs_diff(last.time) >= uploader.cleanup_interval_ms();
            if next.milestones.last().is_none_or(is_due) {
                next.milestones.push(Milestone { number, time });
            }
        }
        let manifest = next.clone();
        let pending = std::mem::take(&mut *shared.sections.lock());
        let sections = pending.encoded;
        self.covered = pending.covered;
        next.number += 1;
        drop(next);
        let changes = previous.map(|previous| manifest.clone().changes_since(previous));
        let name = object_name(&shared.timeline, number);
        match uploader
            .archive
            .encode_object(&name, changes.as_ref().unwrap_or(&manifest), sections)
        {
            Ok(payload) => Ok((Arc::new(manifest), payload)),
            Err(error) => {
                uploader.record_failure("all", &error.into());
                Err(ArchiveError::Conflict("the sections of a round are lost"))
            }
        }
    }

    /// Writes the next object of the stream, unless another process has written one. After a
    /// conflict, the leader begins again from what the stream has.
    async fn write_object(&mut self) -> Result<Arc<Manifest>, ArchiveError> {
        let next = self
            .unwritten
            .take()
            .map_or_else(|| self.next_object(), Ok)?;
        let (manifest, payload) = self.unwritten.insert(next).clone();
        let (shared, uploader) = (&self.shared, &self.shared.uploader);
        if timeline_name(Timeline::read(&uploader.tenants.store().view())?.id) != shared.timeline {
            return Err(SUPERSEDED);
        }
        // The previous object is gone if the archive was emptied, or if it has expired long after
        // another leader took over.
        if let Some(previous) = &self.written {
            let name = object_name(&shared.timeline, previous.number);
            match uploader.archive.read_piece(&name, 0..1).await {
                Err(error @ ArchiveError::Object { .. }) => {
                    uploader.record_failure("all", &error);
                    return Err(SUPERSEDED);
                }
                read => read?,
            };
        }
        let (name, bytes) = (
            object_name(&shared.timeline, manifest.number),
            payload.content_length(),
        );
        if !uploader.archive.create_object(&name, payload).await? {
            return Err(SUPERSEDED);
        }
        uploader.member.record_upload(false, bytes as u64);
        (self.written, self.unwritten) = (Some(manifest.clone()), None);
        for it in self.covered.drain(..) {
            let tenants = &uploader.tenants;
            tenants.journal().release(it.tenant, it.cut, it.revision);
        }
        shared.record_complete_time(&manifest);
        self.record_archived_moves(&manifest);
        Ok(manifest)
    }
}
