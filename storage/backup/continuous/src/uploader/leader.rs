//! The rounds of one leader: upload what has changed, then write the next manifest.

use super::Uploader;
use super::capture::hash;
use super::tenant::TenantBackup;
use crate::clock::{Alignment, READING_INTERVAL_MS, Stamp, unix_ms};
use crate::manifest::{NUMBER_MAX, REGISTRY, manifests_of, numbered_name, timeline_name};
use crate::{ArchiveError, Chain, Manifest};
use holdfast_state::{REGISTRY_ID, ServingState, Tenant, TenantUid, Timeline, stored_level};
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The manifests before the newest one stay for readers, and in case it is damaged.
const MANIFESTS_KEPT: usize = 3;
/// Deletions of older ones in a round, so that a backlog does not delay the next round.
const DELETIONS_MAX: usize = 8;
/// How often old chains are deleted and the newest ones checked, unless full backups are more frequent.
const CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
const SUPERSEDED: ArchiveError = ArchiveError::Conflict("another leader has written the manifest");

fn lacks_good_copy(tenant: &Tenant) -> bool {
    tenant.quarantine.is_active() || tenant.serving.is(ServingState::AwaitingRollback)
}

/// What the tasks of a leader share.
pub(super) struct Shared {
    pub(super) uploader: Arc<Uploader>,
    pub(super) timeline: String,
    pub(super) term: u64,
    pub(super) alignment: Alignment,
    /// The next manifest. All its objects are uploaded.
    pub(super) manifest: Mutex<Manifest>,
    /// By UID: when a tenant was last found in a rollback, which discards its earlier changes.
    pub(super) replaced_at: Mutex<HashMap<String, Stamp>>,
    installed_at: u64,
    /// The log index of the previous leader's last manifest.
    inherited_index: u64,
    /// Hashes of the names and ETags of the objects that the last check found intact.
    checked: Mutex<HashSet<u64>>,
}

impl Shared {
    /// The time of the applied state. A former leader may be cut off, and lack later writes.
    pub(super) fn now(&self) -> Stamp {
        let mut now = self.uploader.tick();
        if self.uploader.member.leading_term() != Some(self.term) {
            now = now.min(self.uploader.clock.lock().marked + READING_INTERVAL_MS);
        }
        self.alignment.convert(now)
    }

    /// Whether a snapshot or a repair has replaced rows, with compactions that were not reported.
    pub(super) fn is_outdated(&self) -> bool {
        self.uploader.tenants.installed_at() != self.installed_at
    }

    /// Takes the age of the backup from a written manifest.
    fn note_complete(&self, written: &Manifest) {
        let member = &self.uploader.member;
        let (time_ms, now) = (member.time_ms(), member.monotonic_ms() as i64);
        let present = written
            .histories
            .iter()
            .filter(|(_, history)| history.removed.is_none());
        let times = present.map(|(uid, history)| {
            let intact = history.chains.iter().rfind(|chain| !chain.is_damaged);
            let replaced_at = self.replaced_at.lock().get(uid).copied();
            let until = intact.map(|chain| chain.last.until).max(replaced_at);
            // The registry and `default` have no time of creation.
            let created_ms = Some(history.created_at.saturating_mul(1_000)).filter(|at| *at > 0);
            Some(now - time_ms.abs_diff(until.map(unix_ms).or(created_ms)?) as i64)
        });
        let oldest = times.min().flatten();
        *self.uploader.complete_at_ms.lock() = oldest.map(|at| (self.term, at));
    }

    /// See [`Chain::is_interrupted`].
    fn interrupt_chain(&self, uid: &str) {
        if let Some(chain) = self.manifest.lock().newest_chain(uid) {
            chain.is_interrupted = true;
        }
    }

    /// Marks all newest chains as damaged. An archive that has lost a manifest may be empty.
    fn abandon_chains(&self, missing: &str) {
        let error = ArchiveError::object(missing, "it is missing, so all tenants get full backups");
        self.uploader.failed("all", &error);
        for history in self.manifest.lock().histories.values_mut() {
            if let Some(chain) = history.chains.last_mut() {
                chain.is_damaged = true;
            }
        }
    }

    /// Marks the newest chains that are damaged, so that they are replaced, and deletes old ones.
    async fn check(&self, written: Manifest) {
        let (uploader, mut intact) = (&self.uploader, HashSet::new());
        for (uid, history) in &written.histories {
            let Some(chain) = history.chains.last().filter(|chain| !chain.is_damaged) else {
                continue;
            };
            let Err(error) = self.check_chain(chain, &mut intact).await else {
                continue;
            };
            uploader.failed(&history.name, &error);
            let mut manifest = self.manifest.lock();
            if let Some(listed) = manifest
                .newest_chain(uid)
                .filter(|listed| listed.directory == chain.directory)
            {
                listed.is_damaged |= matches!(error, ArchiveError::Object { .. });
            }
        }
        *self.checked.lock() = intact;
        let deleted =
            uploader
                .archive
                .delete_unlisted(&self.timeline, &written, uploader.options.retention);
        if let Err(error) = deleted.await {
            uploader.failed("all", &error);
        }
    }

    /// Reads each object once, and again when its ETag has changed.
    async fn check_chain(
        &self,
        chain: &Chain,
        intact: &mut HashSet<u64>,
    ) -> Result<(), ArchiveError> {
        let archive = &self.uploader.archive;
        let files = archive.list(&chain.directory).await?.files;
        for part in archive.parts_of(chain).await? {
            let name = format!("{:016x}", part.object.id);
            let tag = files.get(&name).and_then(|file| file.e_tag.as_ref());
            let version = tag.map(|tag| hash(&(name + tag)));
            if version.is_none_or(|version| !self.checked.lock().contains(&version)) {
                archive
                    .download(&chain.directory, &part.object, std::io::sink())
                    .await?;
            }
            intact.extend(version);
        }
        Ok(())
    }
}

/// The state of a leader that has read the manifest.
pub(crate) struct Leader {
    shared: Arc<Shared>,
    /// That of the newest manifest.
    number: u64,
    /// Whether the last attempt to write a manifest failed.
    has_failed: bool,
    /// Whether it has found its last manifest missing, and has not begun new chains yet.
    has_lost_manifest: bool,
    /// By UID; `None` while a task has it.
    backups: HashMap<String, Option<TenantBackup>>,
    /// The UIDs of the tenants that the last round has left out, for lack of a good copy.
    skipped: HashSet<String>,
    /// How often the state of each tenant had been replaced when this leader began.
    replacements: HashMap<TenantId, u64>,
    uploads: JoinSet<TenantBackup>,
    /// At most one.
    pub(crate) checks: JoinSet<()>,
    pub(crate) check_at_ms: u64,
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
                .message(&numbered_name(directory, *number), *bytes)
                .await
            {
                Err(error @ ArchiveError::Object { .. }) => self.failed("all", &error),
                other => return other.map(Some),
            }
        }
        Ok(None)
    }

    /// The manifest that this member continues, with its number. `None` if it cannot read or extend
    /// the timeline, or if that has a history that this cluster lacks.
    async fn continued(
        &self,
        timeline: Timeline,
        term: u64,
    ) -> Result<Option<(u64, Manifest)>, ArchiveError> {
        let directory = manifests_of(&timeline_name(timeline.id));
        let listed = self.archive.numbered(&directory).await?;
        let Some((number, _)) = listed.last() else {
            return Ok((timeline.id != 0).then(Default::default));
        };
        let manifest = self.intact_manifest(&directory, &listed).await?;
        // The previous leader may have applied an entry before this member.
        let confirmed = self.confirm().await;
        let index = self.tenants.store().staged_position().index;
        let is_own = |found: &Manifest| {
            found.index <= index && (found.term < term || found.writer == self.writer)
        };
        match manifest.filter(is_own) {
            Some(_) if *number == NUMBER_MAX => {
                let name = numbered_name(&directory, *number);
                self.failed(
                    "all",
                    &ArchiveError::object(&name, "no manifest can follow this number"),
                );
                confirmed.map(|()| None)
            }
            Some(manifest) => Ok(Some((*number, manifest))),
            None => confirmed.map(|()| None),
        }
    }

    fn check_interval_ms(&self) -> u64 {
        CHECK_INTERVAL.min(self.options.full_interval).as_millis() as u64
    }
}

impl Leader {
    /// Continues the cluster's timeline, or else begins a new one.
    pub(super) async fn new(uploader: &Arc<Uploader>, term: u64) -> Result<Leader, ArchiveError> {
        let mut timeline = Timeline::read(&uploader.tenants.store().view())?;
        let continued = uploader.continued(timeline, term).await?;
        if continued.is_none() {
            if uploader.member.leading_term() != Some(term) {
                return Err(SUPERSEDED);
            }
            timeline = Timeline {
                id: rand::random(),
                ..timeline.child()
            };
            let begun = uploader.member.begin_timeline(term, timeline).await;
            begun.map_err(ArchiveError::Cluster)?;
            tracing::info!(
                timeline = timeline_name(timeline.id),
                "began a new timeline of backups"
            );
        }
        let (number, mut manifest) = continued.unwrap_or_default();
        uploader.tick();
        let alignment = uploader
            .clock
            .lock()
            .align(manifest.periods.last(), manifest.index);
        (manifest.writer, manifest.term) = (uploader.writer, term);
        manifest.cluster_id = uploader.options.cluster_id;
        if timeline.parent != 0 {
            manifest.parent = timeline_name(timeline.parent);
        }
        let shared = Shared {
            uploader: uploader.clone(),
            timeline: timeline_name(timeline.id),
            term,
            alignment,
            inherited_index: manifest.index,
            manifest: Mutex::new(manifest),
            installed_at: uploader.tenants.installed_at(),
            replaced_at: Mutex::default(),
            checked: Mutex::default(),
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
            checks: JoinSet::new(),
            // Leaders may change more often than the interval.
            check_at_ms: 0,
        })
    }

    /// Uploads that take longer than `patience` continue, and get into a later manifest. Returns
    /// whether the manifest has all changes from before the call that this member can read.
    pub(super) async fn round(&mut self, patience: Duration) -> Result<bool, ArchiveError> {
        let shared = self.shared.clone();
        shared.uploader.archive.create_directory(&shared.timeline)?;
        if shared.is_outdated() {
            self.interrupt_repaired().await?;
            return Err(ArchiveError::Conflict(
                "a snapshot or a repair has replaced rows",
            ));
        }
        if self.has_failed {
            // This is cheaper than files of all tenants that are written in vain.
            self.commit().await?;
        }
        let now = shared.now();
        let mut written = self.upload(now, patience).await?;
        if self.has_lost_manifest {
            written = self.upload(now, patience).await?;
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
        self.checks.try_join_next();
        let now_ms = shared.uploader.member.monotonic_ms();
        if self.checks.is_empty() && now_ms >= self.check_at_ms {
            self.check_at_ms = now_ms + shared.uploader.check_interval_ms();
            self.checks
                .spawn(async move { shared.check(written).await });
        }
        Ok(is_complete)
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
        self.commit().await.map(drop)
    }

    /// Uploads the changes before `now`, and returns the manifest that it has written.
    async fn upload(&mut self, now: Stamp, patience: Duration) -> Result<Manifest, ArchiveError> {
        self.has_lost_manifest = false;
        self.skipped.clear();
        let mut started = HashSet::new();
        while let Some(Ok(backup)) = self.uploads.try_join_next() {
            self.backups.insert(backup.uid.clone(), Some(backup));
        }
        // The registry comes first, so that each of its tenants gets a backup in this round.
        self.shared
            .manifest
            .lock()
            .histories
            .entry(REGISTRY.to_owned())
            .or_default();
        started.extend(self.start(REGISTRY_ID, None, now));
        self.wait(&mut started, patience).await;
        for (id, uid) in self.update_tenants(now) {
            started.extend(self.start(id, Some(uid), now));
        }
        self.wait(&mut started, patience).await;
        self.commit().await
    }

    /// Notes new, renamed and removed tenants, and returns the present ones.
    fn update_tenants(&mut self, now: Stamp) -> Vec<(TenantId, TenantUid)> {
        let Shared {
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
        for (_, history) in histories.iter_mut().filter(|(uid, _)| *uid != REGISTRY) {
            history.removed.get_or_insert(now);
        }
        for (_, record) in &all {
            let history = histories.entry(record.uid.to_string()).or_default();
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
    fn start(&mut self, id: TenantId, uid: Option<TenantUid>, now: Stamp) -> Option<String> {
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
                .failed(&name, &ArchiveError::NoGoodCopy(name.to_string()));
            shared.interrupt_chain(&key);
            self.skipped.insert(key);
            return None;
        }
        // An earlier leader may have uploaded commands that are still queued here.
        if tenant.is_some_and(|tenant| tenant.lag.is_before(shared.inherited_index)) {
            return None;
        }
        let new = || Some(TenantBackup::new(shared.clone(), id, uid));
        let place = self.backups.entry(key.clone()).or_insert_with(new);
        if place.as_ref()?.source.id != id {
            *place = new();
        }
        let mut backup = place.take_if(|backup| !backup.confirm(now))?;
        let renew_before = shared
            .manifest
            .lock()
            .before(shared.uploader.options.full_interval);
        self.uploads.spawn(async move {
            backup.run(renew_before).await;
            backup
        });
        Some(key)
    }

    async fn wait(&mut self, started: &mut HashSet<String>, patience: Duration) {
        let deadline = tokio::time::Instant::now() + patience;
        while !started.is_empty()
            && let Ok(Some(Ok(backup))) =
                tokio::time::timeout_at(deadline, self.uploads.join_next()).await
        {
            started.remove(&backup.uid);
            self.backups.insert(backup.uid.clone(), Some(backup));
        }
    }

    /// Notes the moves that a written manifest has. No task has the registry's backup since before
    /// that was written, so its records are those of the manifest.
    fn note_moves(&self, written: &Manifest) {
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
    async fn commit(&mut self) -> Result<Manifest, ArchiveError> {
        self.has_failed = true;
        let (shared, uploader) = (&self.shared, &self.shared.uploader);
        let directory = manifests_of(&shared.timeline);
        let listed = uploader.archive.numbered(&directory).await?;
        // A request that timed out may have written one of these.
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
            manifest.note_level(stored_level(&uploader.tenants.store().view())?, checked_at);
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
            .create_at_level(
                &numbered_name(&directory, number),
                &manifest,
                manifest.level(),
            )
            .await?
        {
            return Err(SUPERSEDED);
        }
        (self.number, self.has_failed) = (number, false);
        shared.note_complete(&manifest);
        self.note_moves(&manifest);
        let old = listed.len().saturating_sub(MANIFESTS_KEPT - 1);
        for (number, _) in &listed[..old.min(DELETIONS_MAX)] {
            if let Err(error) = uploader
                .archive
                .delete(&numbered_name(&directory, *number))
                .await
            {
                uploader.failed("all", &error);
                break;
            }
        }
        Ok(manifest)
    }
}
