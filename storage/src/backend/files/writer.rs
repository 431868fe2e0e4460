//! Writes batches: appends their rows, marks dropped ones, and buffers their state records.

use super::{
    append::SegmentAppend,
    ballast::{Ballast, STEP_BYTES_MIN},
    catalog::{Catalog, CatalogKind},
    contents::{FileEngine, StoreSpace},
    damaged_files::DamagedFiles,
    database::SeqNo,
    directory::SegmentFile,
    removed_commands::RemovedCommands,
    segment::{self, Segment, SegmentId},
    spare_inodes::{CHECKPOINT_INODES, SpareInodes},
};
use crate::{
    backend::{
        StoreOptions,
        anchor::real_path,
        batch::Batch,
        errors::{Damage, PersistError, is_damage},
    },
    disk::{DiskSpace, Purpose, is_disk_full, space_at},
    types::{LogPosition, Revision, TenantId},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    sync::Arc,
    time::Instant,
};

/// The number of rows that are marked as dropped under one lock, which blocks readers.
const DROPS_PER_LOCK: usize = 256;

/// A segment that new readers do not see any more.
pub(super) struct ObsoleteSegment {
    pub(super) id: Arc<SegmentId>,
    pub(super) bytes: u64,
    /// [`Catalog::next_seqno`] when its record had been removed.
    pub(super) since: SeqNo,
}

/// The progress of erasing a removed tenant from all files. Each phase has the sequence number that
/// the oldest view must reach before the next phase, because older views still read the data.
#[derive(Clone, Copy)]
pub(super) enum ErasurePhase {
    /// Its segments are obsolete, and its state records removed.
    Removed(SeqNo),
    /// The catalog's tables were rewritten without them.
    Merged(SeqNo),
    /// The tables from before that merge are removed.
    Unlinked(SeqNo),
}

/// The only writer of its engine.
pub(in crate::backend) struct FileWriter {
    pub(in crate::backend) engine: Arc<FileEngine>,
    /// Which reserve of the disk new rows must leave.
    pub(in crate::backend) purpose: Purpose,
    pub(super) catalog: Catalog,
    pub(super) removed_commands: RemovedCommands,
    pub(super) ballast: Ballast,
    pub(super) spare_inodes: SpareInodes,
    /// See [`StoreOptions::segment_bytes`].
    pub(super) segment_bytes: u64,
    /// The number of the next new segment.
    pub(super) next_number: u64,
    /// The length of all segments in use, and the part of it that is dropped.
    pub(super) total_bytes: u64,
    pub(super) dropped_bytes: u64,
    /// What was written to each file since its last sync, and the CRC-32C of that.
    pub(super) unsynced: BTreeMap<(SegmentId, SegmentFile), (Range<u32>, u32)>,
    /// Segments whose records in the catalog are out of date.
    pub(super) changed: BTreeSet<SegmentId>,
    pub(super) obsolete: Vec<ObsoleteSegment>,
    /// Segments that could not be read for a copy, and when.
    pub(super) unreadable: BTreeMap<SegmentId, Instant>,
    /// The first failed write of each tenant that is not repaired yet. No checkpoint may follow.
    pub(super) failed_writes: BTreeMap<TenantId, (Instant, Damage)>,
    pub(super) damaged_files: DamagedFiles,
    pub(super) erasures: BTreeMap<TenantId, ErasurePhase>,
    /// The position of the last checkpoint, and [`Catalog::next_seqno`] after it.
    pub(super) last_checkpoint: (LogPosition, SeqNo),
    /// Whether the last append found no room. That can happen with free space, if a disk quota is
    /// exhausted.
    pub(super) is_full: bool,
    /// The first failure after which the contents of the files are unknown.
    pub(super) stop_reason: Option<String>,
}

impl FileWriter {
    /// Writes a batch without making it durable. After [`PersistError::NoSpace`], nothing has
    /// changed. The engine may show a part of the batch early, but readers look at the staged
    /// changes first, which have all of it.
    pub(in crate::backend) fn write(
        &mut self,
        batch: &Batch<'_>,
        options: &StoreOptions,
    ) -> Result<(), PersistError> {
        let tenants = self.add_keys(batch)?;
        let appends = self.write_rows(batch, options)?;
        for append in &appends {
            self.engine.change(append.id.tenant, |segments| {
                let last = segments.pop_if(|last| *last.id == append.id);
                let mut last = last.unwrap_or_else(|| Segment::empty(append.id));
                append.apply_to(&mut last);
                segments.push(last);
            });
            if append.is_full(self.segment_bytes) {
                self.sync_segment(append.id)?;
                // A burst can fill the disk before the next checkpoint.
                self.renew_ballast();
            }
        }
        for of_tenant in batch.drops.chunk_by(|a, b| a.0 == b.0) {
            of_tenant
                .chunks(DROPS_PER_LOCK)
                .for_each(|rows| self.drop_rows(rows));
        }
        for (key, value) in &batch.meta {
            self.catalog.set(CatalogKind::State, key, value.as_deref());
            self.removed_commands
                .record_change(key, value.as_deref(), self.catalog.next_seqno());
        }
        batch.erased.iter().for_each(|tenant| self.erase(*tenant));
        for tenant in tenants {
            // Restart the erasure: the last checkpoint and older views may need the tenant's key
            // for the data that this batch has dropped.
            if self.erasures.contains_key(&tenant) {
                self.begin_erasure(tenant);
            }
        }
        self.catalog.check().map_err(|error| self.stop(error))?;
        self.publish();
        Ok(())
    }

    pub(super) fn new_segment(&mut self, tenant: TenantId) -> Segment {
        let number = self.next_number;
        self.next_number += 1;
        Segment::empty(SegmentId { tenant, number })
    }

    /// Writes all `appends` or none. The caller must then apply them to their segments. Only a
    /// write that `frees_space` may use the ballast.
    pub(super) fn write_appends(
        &mut self,
        appends: &mut [SegmentAppend],
        reserve_bytes: Option<u64>,
        frees_space: bool,
    ) -> Result<(), PersistError> {
        appends
            .iter_mut()
            .try_for_each(SegmentAppend::end_block)
            .map_err(|reason| self.stop(reason))?;
        let bytes: u64 = appends.iter().map(SegmentAppend::bytes).sum();
        let writes = || {
            appends
                .iter()
                .flat_map(|append| append.writes().map(|write| (append.id, write)))
        };
        let kept = if frees_space {
            self.checkpoint_ballast_bytes()
        } else {
            u64::MAX
        };
        self.using_ballast(bytes, kept, |writer| {
            let (space, engine) = (writer.disk_space(), Arc::clone(&writer.engine));
            let directory = &engine.directory;
            let reserve = reserve_bytes.unwrap_or_else(|| space.reserve(writer.purpose));
            // A write that needs no reserve is always tried, because a disk with few inodes reports
            // no free space although it has some.
            if reserve > 0 && space.free < reserve.saturating_add(bytes) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let written = writes().try_for_each(|(id, (part, offset, bytes))| {
                match directory.write(id, part, offset, bytes) {
                    Err(error) if is_damage(&error) => {
                        let synced = writer
                            .unsynced
                            .get(&(id, part))
                            .map_or(offset, |(extent, _)| extent.start);
                        writer.treat_as_tenant_damage(id, part, synced, error)
                    }
                    written => written,
                }
            });
            if written.is_err() {
                writes()
                    .try_for_each(|(id, (part, offset, _))| directory.truncate(id, part, offset))?;
            }
            written
        })?;
        for (id, (part, offset, bytes)) in writes() {
            let (extent, crc) = self
                .unsynced
                .entry((id, part))
                .or_insert((offset..offset, 0));
            extent.end += bytes.len() as u32;
            *crc = crc32c::crc32c_append(*crc, bytes);
            self.changed.insert(id);
        }
        self.total_bytes += bytes;
        Ok(())
    }

    /// Syncs a finished segment while its pages are still in memory.
    pub(super) fn sync_segment(&mut self, id: SegmentId) -> Result<(), PersistError> {
        for part in SegmentFile::BOTH {
            if let Some((extent, crc)) = self.unsynced.remove(&(id, part)) {
                let synced = self.engine.directory.sync(id, part, extent.clone(), crc);
                synced
                    .or_else(|error| self.treat_as_tenant_damage(id, part, extent.start, error))
                    .map_err(|error| self.stop(error))?;
            }
        }
        Ok(())
    }

    /// Marks rows of one tenant as dropped, and retires the segments that have no live row left.
    fn drop_rows(&mut self, rows: &[(TenantId, Revision)]) {
        let mut emptied = Vec::new();
        self.engine.change(rows[0].0, |segments| {
            for (_, revision) in rows {
                let Some((at, row)) = segment::find(segments, *revision) else {
                    continue;
                };
                let segment = &mut segments[at];
                self.dropped_bytes += u64::from(segment.drop_row(row));
                self.changed.insert(*segment.id);
                if segment.dropped_bytes == segment.row_bytes() {
                    emptied.push(segments.remove(at));
                }
            }
        });
        self.retire(emptied);
    }

    /// Drops all rows of a tenant, and begins its erasure.
    fn erase(&mut self, tenant: TenantId) {
        self.replace_segments(tenant, BTreeMap::new());
        self.begin_erasure(tenant);
    }

    pub(in crate::backend) fn begin_erasure(&mut self, tenant: TenantId) {
        if let Err(error) = self.damaged_files.remove_of(tenant) {
            self.stop(error);
        }
        self.catalog
            .set(CatalogKind::Erasure, &tenant.0.to_be_bytes(), Some(&[]));
        self.erasures
            .insert(tenant, ErasurePhase::Removed(self.catalog.next_seqno()));
        self.publish();
    }

    /// Makes segments obsolete that were removed from the contents. Their files are deleted after a
    /// checkpoint.
    pub(super) fn retire(&mut self, segments: Vec<Segment>) {
        for segment in segments {
            let (id, bytes) = (*segment.id, segment.bytes());
            self.total_bytes -= bytes;
            self.dropped_bytes -= u64::from(segment.dropped_bytes);
            self.changed.remove(&id);
            self.unreadable.remove(&id);
            self.engine.damaged.lock().remove(&id);
            for part in SegmentFile::BOTH {
                self.unsynced.remove(&(id, part));
            }
            self.catalog.set(CatalogKind::Segment, &id.key(), None);
            self.obsolete.push(ObsoleteSegment {
                id: segment.id,
                bytes,
                since: self.catalog.next_seqno(),
            });
        }
    }

    /// Shows readers the present catalog and sizes.
    pub(super) fn publish(&mut self) {
        let view = self.catalog.view();
        Arc::make_mut(&mut self.engine.contents.write()).catalog = view;
        *self.engine.space.lock() = StoreSpace {
            live_bytes: self.total_bytes - self.dropped_bytes + self.catalog.disk_bytes(),
            reclaimable_bytes: self.dropped_bytes + self.obsolete_bytes(),
            erasures: self.erasures.len(),
        };
    }

    pub(super) fn obsolete_bytes(&self) -> u64 {
        self.obsolete.iter().map(|segment| segment.bytes).sum()
    }

    pub(super) fn disk_space(&self) -> DiskSpace {
        space_at(&self.engine.path).unwrap_or(DiskSpace::UNLIMITED)
    }

    /// The part of the ballast that only a checkpoint may use: room for one flush of the catalog.
    pub(super) fn checkpoint_ballast_bytes(&self) -> u64 {
        (self.total_bytes / 8 + self.catalog.disk_bytes()).clamp(256 << 10, 4 << 20)
    }

    /// Runs `work`, which writes about `bytes`. While the disk is full, it shrinks the ballast and
    /// tries again. The steps start at about `bytes` and double, because another program may take
    /// any surplus.
    ///
    /// At least `kept_bytes` of the ballast remain: 0 lets `work` use all of the ballast and of the
    /// spare inodes, and `u64::MAX` none. Any other value keeps the inodes for a checkpoint.
    pub(super) fn using_ballast(
        &mut self,
        bytes: u64,
        kept_bytes: u64,
        work: impl Fn(&mut FileWriter) -> io::Result<()>,
    ) -> Result<(), PersistError> {
        let (before, mut step) = (self.ballast.bytes(), bytes + STEP_BYTES_MIN);
        let can_help =
            before.saturating_sub(kept_bytes) >= bytes.saturating_sub(self.disk_space().free);
        let kept_inodes = match kept_bytes {
            0 => 0,
            u64::MAX => usize::MAX,
            _ => CHECKPOINT_INODES,
        };
        let result = loop {
            let smaller = before.saturating_sub(step).max(kept_bytes);
            match work(self) {
                Ok(()) => break Ok(()),
                Err(error) if !is_disk_full(&error) => return Err(self.stop(error)),
                Err(error) if self.spare_inodes.release_after(&error, kept_inodes) => {}
                Err(_) if can_help && self.ballast.shrink_to(smaller) => step *= 2,
                Err(_) => {
                    break Err(PersistError::NoSpace {
                        path: real_path(&self.engine.path),
                    });
                }
            }
        };
        self.ballast.grow_to(before);
        self.spare_inodes.renew();
        result
    }

    pub(in crate::backend) fn check_running(&mut self) -> Result<(), PersistError> {
        match self.stop_reason.clone().or_else(|| self.unrepaired_write()) {
            None => Ok(()),
            Some(reason) => Err(self.stop(reason)),
        }
    }

    /// Refuses all further writes.
    pub(in crate::backend) fn stop(&mut self, reason: impl std::fmt::Display) -> PersistError {
        PersistError::Stopped {
            path: real_path(&self.engine.path),
            reason: self.stop_reason.insert(reason.to_string()).clone(),
        }
    }
}
