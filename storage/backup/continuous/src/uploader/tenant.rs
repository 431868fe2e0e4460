//! Uploads the next files of one tenant, and adds them to the leader's manifest.

use super::capture::{Captured, Source};
use super::leader::Shared;
use super::spool::Spool;
use crate::clock::Stamp;
use crate::manifest::{LISTED_PARTS_MAX, REGISTRY};
use crate::retention::chain_directory;
use crate::{ArchiveError, Chain, Part};
use holdfast_state::TenantUid;
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use prost::Message;
use std::io;
use std::sync::Arc;

/// After a failure, and between two full backups, a tenant pauses this many times as long as it
/// took to write the file. So it cannot keep the disk busy.
const PAUSE_FACTOR: u64 = 10;
const PAUSE_MAX_MS: u64 = 300_000;

/// What the leader knows about the backup of a tenant.
pub(super) struct TenantBackup {
    /// Its key in the manifest.
    pub(super) uid: String,
    pub(super) source: Source,
    /// An increment whose upload failed, with rows that the store no longer has.
    pending: Option<Captured>,
    /// These three are monotonic milliseconds.
    pause: u64,
    retry_at: u64,
    next_full_at: u64,
}

impl TenantBackup {
    pub(super) fn new(shared: Arc<Shared>, id: TenantId, uid: Option<TenantUid>) -> TenantBackup {
        let spool = Arc::new(Mutex::new(Spool::default()));
        // No compaction can report its rows between the reading and the insertion.
        let mut spools = shared.uploader.spools.lock();
        let tenant = shared.uploader.tenants.get(id);
        spool.lock().dropped_through = tenant.map_or(0, |tenant| tenant.compacted());
        spools.insert(id, Arc::downgrade(&spool));
        drop(spools);
        let backup = TenantBackup {
            uid: uid.map_or(REGISTRY.to_owned(), |uid| uid.to_string()),
            source: Source {
                shared,
                id,
                uid,
                spool,
                records: None,
            },
            pending: None,
            pause: 0,
            retry_at: 0,
            next_full_at: 0,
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

    fn can_extend(&self, chain: &Chain) -> bool {
        let key_id = self.source.shared.uploader.archive.key_id();
        !chain.is_damaged
            && !chain.is_interrupted
            && (chain.key_id, chain.tenant_id) == (key_id, self.source.id.0)
    }

    /// Makes the next increment follow the manifest.
    fn rewind(&self) {
        let revision = self.newest_chain().map(|chain| chain.last.revision);
        self.source.spool.lock().restart(revision);
    }

    /// If the manifest has the present state, notes that it was still valid at `time`.
    pub(super) fn confirm(&self, time: Stamp) -> bool {
        let Source {
            shared,
            id,
            records,
            ..
        } = &self.source;
        let tenants = &shared.uploader.tenants;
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

    /// Begins a new chain if the present one is older than `renew_before`.
    pub(super) async fn run(&mut self, renew_before: Stamp) {
        let uploader = self.source.shared.uploader.clone();
        if uploader.member.monotonic_ms() < self.retry_at {
            return;
        }
        if let Err(error) = self.upload(renew_before).await {
            let tenant = uploader.tenants.get(self.source.id);
            uploader.failed(&tenant.map_or("all".into(), |tenant| tenant.name()), &error);
            self.retry_at = uploader.member.monotonic_ms() + self.pause;
            let uploaded = self.newest_chain().map_or(0, |chain| chain.last.revision);
            if self.pending.is_none() || self.source.spool.lock().dropped_through <= uploaded {
                self.pending = None;
                self.rewind();
            }
        }
    }

    async fn upload(&mut self, renew_before: Stamp) -> Result<(), ArchiveError> {
        let uploader = self.source.shared.uploader.clone();
        let turn = uploader.uploads.acquire().await;
        self.upload_pending().await?;
        let mut is_continued = false;
        if let Some(chain) = self.newest_chain().filter(|chain| self.can_extend(chain)) {
            self.pending = self.capture(false).await?;
            is_continued = self.pending.is_some();
            let has_changed = self
                .pending
                .as_ref()
                .is_some_and(|next| next.file.is_some());
            self.upload_pending().await?;
            if !is_continued {
                self.source.spool.lock().restart(None);
            } else if !has_changed || chain.first_time >= renew_before {
                return Ok(());
            }
        }
        drop(turn);
        // While another tenant's full backup takes long, this one's increments must continue.
        let _turn = match uploader.full_backups.try_acquire() {
            _ if uploader.member.monotonic_ms() < self.next_full_at => return Ok(()),
            Ok(turn) => Ok(turn),
            Err(_) if is_continued => return Ok(()),
            Err(_) => uploader.full_backups.acquire().await,
        };
        self.upload_full().await?;
        self.next_full_at = uploader.member.monotonic_ms() + self.pause;
        Ok(())
    }

    async fn capture(&mut self, is_full: bool) -> Result<Option<Captured>, ArchiveError> {
        let member = &self.source.shared.uploader.member;
        let (source, begun) = (self.source.clone(), member.monotonic_ms());
        let last = self.newest_chain().unwrap_or_default().last;
        let captured = tokio::task::spawn_blocking(move || source.capture(&last, is_full)).await;
        self.pause = ((member.monotonic_ms() - begun) * PAUSE_FACTOR).min(PAUSE_MAX_MS);
        captured.map_err(io::Error::other)?
    }

    async fn upload_pending(&mut self) -> Result<(), ArchiveError> {
        let (Some(next), Some(mut chain)) = (&self.pending, self.newest_chain()) else {
            return Ok(());
        };
        let Shared {
            uploader, manifest, ..
        } = &*self.source.shared;
        if let Some(file) = &next.file {
            let object = uploader.archive.upload(&chain.directory, file).await?;
            uploader.member.uploaded(false, object.bytes);
            if chain.earlier.len() < LISTED_PARTS_MAX {
                chain.earlier.push(chain.last);
            } else {
                let index = chain.encode_to_vec();
                chain.index = Some(uploader.archive.upload(&chain.directory, &index).await?);
                chain.earlier.clear();
            }
            chain.bytes = chain.bytes.saturating_add(object.bytes);
            chain.last = Part {
                object,
                ..next.part.clone()
            };
        }
        chain.last.until = next.part.until;
        if let Some(listed) = manifest.lock().newest_chain(&self.uid) {
            chain.is_damaged = listed.is_damaged;
            chain.is_interrupted = listed.is_interrupted;
            *listed = chain;
        }
        self.source.records = self.pending.take().map(|uploaded| uploaded.records);
        Ok(())
    }

    async fn upload_full(&mut self) -> Result<(), ArchiveError> {
        let Some(Captured {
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
        shared.uploader.member.uploaded(true, bytes);
        if let Some(history) = shared.manifest.lock().histories.get_mut(uid) {
            tracing::info!(
                tenant = history.name,
                uid,
                revision,
                bytes,
                "uploaded a full backup"
            );
            history.chains.push(Chain {
                directory,
                tenant_id: self.source.id.0,
                key_id,
                first_time: part.time,
                first_revision: part.compacted.max(1),
                bytes,
                last: Part { object, ..part },
                ..Chain::default()
            });
        }
        self.source.records = Some(records);
        Ok(())
    }
}
