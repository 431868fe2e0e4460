//! Uploads the next files of one tenant, and adds them to the leader's manifest.

use super::capture::{BackupSource, CapturedPart};
use super::leader_context::LeaderContext;
use super::spool::Spool;
use crate::continuous::clock::Stamp;
use crate::continuous::manifest::REGISTRY;
use crate::continuous::retention::chain_directory;
use crate::continuous::stream::Section;
use crate::continuous::{ArchiveError, Chain, Part};
use crate::file::ReadAt;
use holdfast_state::TenantUid;
use holdfast_storage::TenantId;
use parking_lot::Mutex;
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
    /// An increment whose upload failed, with rows that the store no longer has.
    pending: Option<CapturedPart>,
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
        let spool = Arc::new(Mutex::new(Spool::default()));
        // The lock keeps a compaction from reporting rows between the read of the compacted
        // revision and the insertion of the spool.
        let mut spools = shared.uploader.spools.lock();
        let tenant = shared.uploader.tenants.get(id);
        spool.lock().dropped_through = tenant.map_or(0, |tenant| tenant.compacted());
        spools.insert(id, Arc::downgrade(&spool));
        drop(spools);
        let backup = TenantBackup {
            uid: uid.map_or(REGISTRY.to_owned(), |uid| uid.to_string()),
            source: BackupSource {
                shared,
                id,
                uid,
                spool,
                records: None,
            },
            pending: None,
            was_large: false,
            pause_ms: 0,
            retry_at_ms: 0,
            next_full_at_ms: 0,
        };
        backup.rewind();
        backup
    }

    fn newest_chain(&self) -> Option<Chain> {
        self.source
            .shared
            .manifest
            .lock()
            .newest_chain(&self.uid)
            .cloned()
    }

    /// Whether an increment may follow: the chain is intact, and has the present key and tenant
    /// number.
    fn can_extend(&self, chain: &Chain) -> bool {
        let key_id = self.source.shared.uploader.archive.key_id();
        !chain.is_damaged
            && !chain.is_interrupted
            && !chain.is_unproven
            && (chain.key_id, chain.tenant_id) == (key_id, self.source.id.0)
    }

    /// Restarts the spool, so that the next increment follows the last part in the manifest.
    fn rewind(&self) {
        let revision = self.newest_chain().map(|chain| chain.last.revision);
        self.source.spool.lock().restart(revision);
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
        if records
            .as_ref()
            .is_none_or(|known| known.index < tenants.records_changed_at(*id))
        {
            return false;
        }
        let mut manifest = shared.manifest.lock();
        let chain = manifest
            .newest_chain(&self.uid)
            .filter(|chain| self.can_extend(chain));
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
            // Keep the captured file for the retry only if the store may have dropped some of its
            // rows.
            let uploaded = self.newest_chain().map_or(0, |chain| chain.last.revision);
            if self.pending.is_none() || self.source.spool.lock().dropped_through <= uploaded {
                self.pending = None;
                self.rewind();
            }
        }
    }

    async fn upload(&mut self, renews: bool) -> Result<(), ArchiveError> {
        let uploader = self.source.shared.uploader.clone();
        let permits = if self.was_large {
            &uploader.large_uploads
        } else {
            &uploader.uploads
        };
        let permit = permits.acquire().await;
        self.upload_pending().await?;
        // An increment comes first even for a renewal, so that no revision is missing between the
        // chains.
        let mut is_continued = false;
        if self
            .newest_chain()
            .is_some_and(|chain| self.can_extend(&chain))
        {
            self.pending = self.capture(false).await?;
            is_continued = self.pending.is_some();
            self.upload_pending().await?;
            if !is_continued {
                self.source.spool.lock().restart(None);
            } else if !renews {
                return Ok(());
            }
        }
        drop(permit);
        // While another tenant's full backup takes long, this one's increments must continue.
        let _permit = match uploader.full_backups.try_acquire() {
            _ if uploader.member.monotonic_ms() < self.next_full_at_ms => return Ok(()),
            Ok(permit) => Ok(permit),
            Err(_) if is_continued => return Ok(()),
            Err(_) => uploader.full_backups.acquire().await,
        };
        self.upload_full().await?;
        self.next_full_at_ms = uploader.member.monotonic_ms() + self.pause_ms;
        Ok(())
    }

    async fn capture(&mut self, is_full: bool) -> Result<Option<CapturedPart>, ArchiveError> {
        let member = &self.source.shared.uploader.member;
        let (source, started_at_ms) = (self.source.clone(), member.monotonic_ms());
        let last = self.newest_chain().unwrap_or_default().last;
        let captured = tokio::task::spawn_blocking(move || source.capture(&last, is_full)).await;
        self.pause_ms = ((member.monotonic_ms() - started_at_ms) * PAUSE_FACTOR).min(PAUSE_MAX_MS);
        captured.map_err(io::Error::other)?
    }

    /// Appends the captured increment, if there is one, to the newest chain.
    async fn upload_pending(&mut self) -> Result<(), ArchiveError> {
        let (Some(next), Some(chain)) = (&self.pending, self.newest_chain()) else {
            return Ok(());
        };
        let shared = &self.source.shared;
        if let Some(file) = &next.file {
            let bytes = file.length()?;
            let mut section = Section {
                follows: chain.last.id,
                previous_until: chain.last.until,
                part: Part {
                    id: rand::random(),
                    ..next.part.clone()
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
            shared.append_section(&self.uid, section, bytes);
        } else if let Some(listed) = shared.manifest.lock().newest_chain(&self.uid) {
            listed.last.until = next.part.until;
        }
        self.source.records = self.pending.take().map(|uploaded| uploaded.records);
        Ok(())
    }

    /// Captures and uploads a full backup, which begins a new chain.
    async fn upload_full(&mut self) -> Result<(), ArchiveError> {
        let Some(CapturedPart {
            file: Some(file),
            part,
            records,
            ..
        }) = self.capture(true).await?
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
        }
        self.source.records = Some(records);
        Ok(())
    }
}
