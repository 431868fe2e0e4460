//! Writes a tenant's next full backup or increment to a temporary file. The file and its
//! description for the manifest come from one view of the store, so they always agree.

use super::leader_context::LeaderContext;
use super::spool::{Spool, copy_rows};
use crate::continuous::clock::RevisionMark;
use crate::continuous::file::{PartItem, PartWriter};
use crate::continuous::{ArchiveError, Part};
use crate::file::TemporaryFile;
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use holdfast_state::{StoredTenant, TenantRecord, TenantUid, registry_record_tenant};
use holdfast_storage::TenantId;
use holdfast_storage::backend::StoreView;
use parking_lot::Mutex;
use prost::Message;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// The hashes of a tenant's state records at a log index, by their keys.
#[derive(Clone)]
pub(super) struct RecordHashes {
    pub(super) index: u64,
    hashes: Arc<BTreeMap<Vec<u8>, u64>>,
    /// Only for the registry: the tenants that a restore includes, each with the id of its latest
    /// move.
    pub(super) moves: Arc<Vec<(TenantId, TenantUid, u128)>>,
}

/// A file that waits for its upload.
pub(super) struct CapturedPart {
    /// `None` if nothing has changed.
    pub(super) file: Option<TemporaryFile>,
    pub(super) part: Part,
    pub(super) records: RecordHashes,
    /// Keeps the spool's disk space reserved until the file is dropped.
    _units: Vec<OwnedSemaphorePermit>,
}

/// What is backed up: a tenant, or without a UID the registry.
#[derive(Clone)]
pub(super) struct BackupSource {
    pub(super) shared: Arc<LeaderContext>,
    pub(super) id: TenantId,
    pub(super) uid: Option<TenantUid>,
    pub(super) spool: Arc<Mutex<Spool>>,
    /// The state records of the last part. `None` until this leader has compared that part with its
    /// store.
    pub(super) records: Option<RecordHashes>,
}

impl BackupSource {
    /// Writes the file that follows `last`. `None` if an increment cannot follow it.
    pub(super) fn capture(
        &self,
        last: &Part,
        is_full: bool,
    ) -> Result<Option<CapturedPart>, ArchiveError> {
        let uploader = &self.shared.uploader;
        // The spool has the rows that compactions have dropped since `last`. Its lock is held while
        // the view is taken, so that each row is in the spool or in the view.
        let mut spool = self.spool.lock();
        let view = uploader.tenants.store().view();
        let mut part = self.describe(&view, last)?;
        let saved = spool.restart(Some(part.revision));
        drop(spool);
        // A full backup copies all rows. An increment appends the remaining ones to the spool's
        // file.
        let (after, writer) = match saved.continues_after() {
            _ if is_full => (0, None),
            Some(after) if continues(last, &part) => (after, saved.writer),
            _ => return Ok(None),
        };
        let mut writer =
            writer.map_or_else(|| PartWriter::create(&uploader.options.directory), Ok)?;
        let add = |row: &PartItem| writer.add(row).map(|()| true);
        if !copy_rows(&view, self.id, (after, part.revision), add)? && !is_full {
            return Ok(None);
        }
        let records = self.write_records(&view, &mut part, is_full, &mut writer)?;
        let state = |part: &Part| (part.revision, part.compacted, part.records_hash);
        let has_changed = is_full || state(&part) != state(last);
        // Add the marks since `last`, which tell a restore the revision of each second.
        let mut marks = uploader.clock.lock().marks(self.shared.alignment, self.id);
        marks.retain(|mark| {
            mark.to > last.until && (last.revision..=part.revision).contains(&mark.revision)
        });
        marks.push(RevisionMark {
            from: part.time,
            to: part.time,
            revision: part.revision,
        });
        for mark in marks {
            writer.add(&PartItem::of_mark(mark))?;
        }
        let file = has_changed.then(|| writer.finish()).transpose()?;
        Ok(Some(CapturedPart {
            file,
            part,
            records,
            _units: saved.units,
        }))
    }

    /// Describes the tenant's state in `view`, as the part that follows `last`.
    fn describe(&self, view: &StoreView, last: &Part) -> Result<Part, ArchiveError> {
        let time = self.shared.now().max(last.until);
        if view.is_quarantined(self.id) {
            let tenant = self.shared.uploader.tenants.get(self.id);
            let name = tenant.map_or(self.id.to_string(), |it| it.name().to_string());
            return Err(ArchiveError::NoGoodCopy(name));
        }
        let mut stored = StoredTenant::read(view, self.id)?;
        if stored.uid != self.uid || self.shared.is_outdated() {
            return Err(ArchiveError::Conflict("the tenant was removed or replaced"));
        }
        // A tenant in an import is backed up as empty. But if its last backup has data, as in a
        // rollback, that backup stays the newest until the import ends.
        if stored.is_importing {
            if last.revision > 1 {
                let replaced = self.uid.map(|uid| (uid.to_string(), time));
                self.shared.replaced_at.lock().extend(replaced);
                return Err(ArchiveError::Conflict("the tenant is being replaced"));
            }
            (stored.revision, stored.compacted) = (1, 0);
        }
        Ok(Part {
            time,
            until: time,
            revision: stored.revision,
            compacted: stored.compacted,
            records_hash: last.records_hash,
            is_importing: stored.is_importing,
            ..Part::default()
        })
    }

    /// Writes the state records that the chain lacks.
    fn write_records(
        &self,
        view: &StoreView,
        part: &mut Part,
        is_full: bool,
        writer: &mut PartWriter,
    ) -> Result<RecordHashes, ArchiveError> {
        let known = self.records.as_ref().filter(|_| !is_full);
        let changed_at = self.shared.uploader.tenants.records_changed_at(self.id);
        if let Some(known) = known.filter(|known| known.index >= changed_at) {
            return Ok(known.clone());
        }
        let all = StoredTenant::records(view, self.id)?;
        let moves = all.iter().filter_map(|(key, value)| {
            let id = registry_record_tenant(key)?;
            let record = TenantRecord::from_bytes(value.clone()).filter(|it| !it.is_elsewhere())?;
            Some((id, record.uid, record.last_move?.id))
        });
        let moves = Arc::new(moves.collect());
        let all: Vec<PartItem> = all
            .into_iter()
            .map(|(key, value)| PartItem::of_record(key, Some(value)))
            .collect();
        let hashes: BTreeMap<_, _> = all
            .iter()
            .map(|item| (item.key.to_vec(), hash(item)))
            .collect();
        let joined: Vec<u8> = hashes
            .values()
            .flat_map(|hash| hash.to_be_bytes())
            .collect();
        let before = std::mem::replace(&mut part.records_hash, hash(&joined));
        // Write the changed records, and a deletion for each removed one. Without known hashes, all
        // records count as changed.
        if is_full || before != part.records_hash {
            part.has_all_records = known.is_none();
            let old = known.map(|known| known.hashes.clone()).unwrap_or_default();
            for item in all
                .iter()
                .filter(|item| old.get(&item.key[..]) != hashes.get(&item.key[..]))
            {
                writer.add(item)?;
            }
            for key in old.keys().filter(|key| !hashes.contains_key(*key)) {
                writer.add(&PartItem::of_record(Bytes::copy_from_slice(key), None))?;
            }
        }
        Ok(RecordHashes {
            index: view.position().index,
            hashes: Arc::new(hashes),
            moves,
        })
    }
}

/// Whether an increment can lead from `last` to `next`. An import begins at revision 1, and its
/// rows before the compaction are no history.
fn continues(last: &Part, next: &Part) -> bool {
    last.is_importing == next.is_importing && !(last.revision == 1 && next.compacted > 1)
}

fn hash(message: &impl Message) -> u64 {
    let first = digest(&SHA256, &message.encode_to_vec())
        .as_ref()
        .first_chunk()
        .copied();
    u64::from_be_bytes(first.unwrap_or_default())
}
