//! Uploads the next files of one tenant, and adds them to the leader's manifest.

use super::capture::{BackupSource, CapturedPart, Moment};
use super::leader_context::{Covered, LeaderContext};
use crate::continuous::clock::Stamp;
use crate::continuous::manifest::REGISTRY;
use crate::continuous::retention::chain_directory;
use crate::continuous::stream::Section;
use crate::continuous::{ArchiveError, Chain, Part};
use crate::file::ReadAt;
use holdfast_state::TenantUid;
use holdfast_storage::TenantId;
use std::io;
use std::sync::Arc;

/// After a failure, and between two full backups, a tenant pauses this many times as long as it
/// took to write the file. So it cannot keep the disk busy.
const PAUSE_FACTOR: u64 = 10;
const PAUSE_MAX_MS: u64 = 300_000;

/// A larger increment gets an object of its own, so that it does not delay the stream.
const SECTION_BYTES_MAX: u64 = if cfg!(test) { 1 << 10 } else { 256 << 10 };

/// What the leader knows about the backup of a tenant.
pub(super) struct TenantBackup {
    /// Its key in the manifest.
    pub(super) uid: String,
    pub(super) source: BackupSource,
    /// Whether its last increment was too large for a section.
    was_large: bool,
    /// The length of the next pause. The two times below are on the monotonic clock.
    pause_ms: u64,
    retry_at_ms: u64,
    next_full_at_ms: u64,
}

impl TenantBackup {
    pub(super) fn new(
        shared: Arc<LeaderContext>,
        id: TenantId,
        uid: Option<TenantUid>,
    ) -> TenantBackup {
        TenantBackup {
            uid: uid.map_or(REGISTRY.to_owned(), |uid| uid.to_string()),
            source: BackupSource {
                shared,
                id,
                uid,
                records: None,
            },
            was_large: false,
            pause_ms: 0,
            retry_at_ms: 0,
            next_full_at_ms: 0,
        }
    }

    fn newest_chain(&self) -> Option<Chain> {
        self.source
            .shared
            .manifest
            .lock()
            .newest_chain(&self.uid)
            .cloned()
    }

    /// The last part of the newest chain, or one without an id.
    fn last_part(&self) -> Part {
        self.newest_chain().unwrap_or_default().last
    }

    /// Whether an increment may follow: the chain is intact, and has the present tenant number.
    fn can_extend(&self, chain: &Chain) -> bool {
        !chain.is_damaged
            && !chain.is_interrupted
            && !chain.is_unproven
            && chain.tenant_id == self.source.id.0
    }

    fn has_present_key(&self, chain: &Chain) -> bool {
        chain.key_id == self.source.shared.uploader.archive.key_id()
    }

    /// Returns whether the manifest has the tenant's present state. If so, it extends the validity
    /// of the last part to `time`.
    pub(super) fn extend_if_unchanged(&self, time: Stamp) -> bool {
        let BackupSource {
            shared,
            id,
            records,
            ..
        } = &self.source;
        let tenants = &shared.uploader.tenants;
        // Revision, compacted revision and `is_importing`, as a part would record them. The
        // registry and a tenant in an import have no rows.
        let present = match tenants.get(*id) {
            Some(tenant) if tenant.serving.transfers().import.is_none() => {
                (tenant.revision(), tenant.compacted().max(0), false)
            }
            other => (1, 0, other.is_some()),
        };
        let (changed_at, is_present) = {
            let mut journal = tenants.journal();
            let trail = journal.trail(*id);
            (trail.records_cut, trail.latest().is_present)
        };
        if !is_present || records.as_ref().is_none_or(|known| known.cut < changed_at) {
            return false;
        }
        let mut manifest = shared.manifest.lock();
        let chain = manifest
            .newest_chain(&self.uid)
            .filter(|chain| self.can_extend(chain) && self.has_present_key(chain));
        let Some(Chain { last, .. }) = chain else {
            return false;
        };
        let is_current = present == (last.revision, last.compacted, last.is_importing);
        if is_current {
            last.until = last.until.max(time);
        }
        is_current
    }

    /// Uploads an increment. Begins a new chain if no increment is possible, or if `renews` is set.
    pub(super) async fn run(&mut self, renews: bool) {
        let uploader = self.source.shared.uploader.clone();
        if uploader.member.monotonic_ms() < self.retry_at_ms {
            return;
        }
        if let Err(error) = self.upload(renews).await {
            let tenant = uploader.tenants.get(self.source.id);
            uploader.record_failure(&tenant.map_or("all".into(), |tenant| tenant.name()), &error);
            self.retry_at_ms = uploader.member.monotonic_ms() + self.pause_ms;
        }
    }

    async fn upload(&mut self, renews: bool) -> Result<(), ArchiveError> {
        let uploader = self.source.shared.uploader.clone();
        let may_be_full = uploader.member.monotonic_ms() >= self.next_full_at_ms;
        // While another tenant's full backup takes long, this one's increments must continue.
        let mut full_permit = match self.newest_chain() {
            _ if !may_be_full => None,
            Some(chain) if !self.has_present_key(&chain) => {
                uploader.full_backups.acquire().await.ok()
            }
            _ if renews => uploader.full_backups.try_acquire().ok(),
            _ => None,
        };
        let permits = if self.was_large {
            &uploader.large_uploads
        } else {
            &uploader.uploads
        };
        let permit = permits.acquire().await;
        let (mut moment, is_continued) = self.upload_increment().await?;
        drop(permit);
        if !is_continued && !moment.has_departed() && may_be_full && full_permit.is_none() {
            drop(moment);
            full_permit = uploader.full_backups.acquire().await.ok();
            moment = self
                .capture(|source, last| source.moment(last).map(Arc::new))
                .await?;
        }
        // A renewal has the state of its increment, so that no second is missing between the chains.
        let is_full = full_permit.is_some() && !moment.has_departed();
        if is_full {
            let moment = moment.clone();
            let full = self.capture(move |source, last| source.full(last, &moment));
            let full = full.await?;
            self.begin_chain(full).await?;
            self.next_full_at_ms = uploader.member.monotonic_ms() + self.pause_ms;
        }
        if is_continued || is_full || moment.has_departed() {
            self.source.shared.cover(Covered {
                tenant: self.source.id,
                cut: moment.cut,
                revision: self.last_part().revision,
            });
        }
        Ok(())
    }

    /// Returns the present moment, and whether the newest chain now leads to it.
    async fn upload_increment(&mut self) -> Result<(Arc<Moment>, bool), ArchiveError> {
        let number = self.newest_chain().map(|chain| chain.tenant_id);
        if number != Some(self.source.id.0)
            && let Some(creation) = self.capture(BackupSource::creation).await?
        {
            self.begin_chain(creation).await?;
        }
        let chain = self.newest_chain().filter(|chain| self.can_extend(chain));
        let can_extend = chain.is_some();
        let capture = move |source: &BackupSource, last: &Part| {
            let moment = source.moment(last)?;
            let increment = can_extend.then(|| source.increment(last, &moment));
            Ok((increment.transpose()?.flatten(), Arc::new(moment)))
        };
        let (increment, moment) = self.capture(capture).await?;
        let Some((chain, increment)) = chain.zip(increment) else {
            return Ok((moment, false));
        };
        self.append(&chain, increment).await?;
        Ok((moment, true))
    }

    /// Runs `work` with the last part, on a thread that may block.
    async fn capture<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&BackupSource, &Part) -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let member = &self.source.shared.uploader.member;
        let (source, started_at_ms) = (self.source.clone(), member.monotonic_ms());
        let last = self.last_part();
        let captured = tokio::task::spawn_blocking(move || work(&source, &last)).await;
        self.pause_ms = ((member.monotonic_ms() - started_at_ms) * PAUSE_FACTOR).min(PAUSE_MAX_MS);
        captured.map_err(io::Error::other)?
    }

    /// Appends an increment to the newest chain.
    async fn append(&mut self, chain: &Chain, next: CapturedPart) -> Result<(), ArchiveError> {
        let shared = &self.source.shared;
        if let Some(file) = &next.file {
            let bytes = file.length()?;
            let mut section = Section {
                follows: chain.last.id,
                previous_until: chain.last.until,
                part: Part {
                    id: rand::random(),
                    ..next.part
                },
                items: Default::default(),
            };
            self.was_large = bytes > SECTION_BYTES_MAX;
            if self.was_large || !shared.has_room_for_section() {
                let object = shared
                    .uploader
                    .archive
                    .upload(&chain.directory, file)
                    .await?;
                shared.uploader.member.record_upload(false, object.bytes);
                section.part.object = Some(object);
            } else {
                let mut items = vec![0; bytes as usize];
                file.fill(&mut items, 0)?;
                section.items = items.into();
            }
            shared.append_section(&self.uid, section, bytes, next.gaps);
        } else if let Some(listed) = shared.manifest.lock().newest_chain(&self.uid) {
            listed.last.until = next.part.until;
            listed.last.index = listed.last.index.max(next.part.index);
        }
        self.source.records = Some(next.records);
        Ok(())
    }

    /// Uploads a full backup, which begins a new chain.
    async fn begin_chain(&mut self, full: CapturedPart) -> Result<(), ArchiveError> {
        let CapturedPart {
            file: Some(file),
            part,
            records,
            gaps,
        } = full
        else {
            return Ok(());
        };
        let (shared, uid) = (&self.source.shared, &self.uid);
        let archive = &shared.uploader.archive;
        let directory = chain_directory(&shared.timeline, uid, shared.term, part.time);
        // If the key is rotated during the upload, the next round begins another chain.
        let key_id = archive.key_id();
        let object = archive.upload(&directory, &file).await?;
        let (revision, bytes) = (part.revision, object.bytes);
        shared.uploader.member.record_upload(true, bytes);
        let last = Part {
            id: rand::random(),
            ..part
        };
        if let Some(history) = shared.manifest.lock().histories.get_mut(uid) {
            tracing::info!(
                tenant = history.name,
                uid,
                revision,
                bytes,
                "uploaded a full backup"
            );
            history.add_chain(Chain {
                directory,
                tenant_id: self.source.id.0,
                key_id,
                first_time: last.time,
                first_revision: last.compacted.max(1),
                bytes,
                full: Part {
                    object: Some(object),
                    ..last.clone()
                },
                last,
                ..Chain::default()
            });
            if let Some(chain) = history.chains.last_mut() {
                chain.add_gaps(gaps);
            }
        }
        self.source.records = Some(records);
        Ok(())
    }
}
