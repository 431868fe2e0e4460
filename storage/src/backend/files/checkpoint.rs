//! Checkpoints: makes the written batches durable, and removes the files that are no longer needed.
//!
//! A checkpoint first syncs the changed segments. It then records their lengths and the applied
//! position in the catalog, and flushes the catalog. That flush is the commit: after a crash, the
//! store opens in exactly that state. So an obsolete segment is removed only after a flush that no
//! longer lists it. Finally, the checkpoint merges the catalog's tables and advances the erasures
//! of removed tenants.

use super::{
    catalog::{Catalog, CatalogKind},
    directory::SegmentFile,
    segment::SegmentId,
    writer::{ErasurePhase, FileWriter, ObsoleteSegment},
};
use crate::{
    backend::errors::PersistError,
    disk::{Purpose, is_disk_full},
    keyring::SEALED_OVERHEAD_BYTES,
    types::{LogPosition, TenantId},
};
use std::{collections::BTreeSet, io, ops::Range, panic::resume_unwind, sync::Arc, thread};

/// The version of the formats of segments and catalog.
pub(super) const FORMAT_VERSION: u32 = 1;
/// Concurrent syncs share the commits of the file system's journal, and the device's latency.
const SYNC_THREADS_MAX: usize = 8;
const SYNCS_PER_THREAD_MIN: usize = 16;
/// The syncs of a checkpoint for folders and the catalog, with its share of the merges.
const CATALOG_SYNCS: u64 = 10;
/// A checkpoint comes early when the catalog's changes in memory reach this size.
const BUFFERED_BYTES_MAX: u64 = 8 << 20;
/// A checkpoint also comes early when obsolete segments of this size wait for it.
pub(super) const OBSOLETE_BYTES_MAX: u64 = 96 << 20;
/// A compaction keeps the tombstones of its own revision. The ballast has room for those of the
/// largest tenant, and for this many bytes of others.
const TOMBSTONE_BYTES_MAX: u64 = 56 << 20;

/// A file, with the range that was written since its last sync and the CRC-32C of that range.
type UnsyncedWrite = ((SegmentId, SegmentFile), (Range<u32>, u32));

pub(super) fn set_position(catalog: &mut Catalog, position: LogPosition) {
    let (index, term) = (position.index.to_be_bytes(), position.term.to_be_bytes());
    let record = [&FORMAT_VERSION.to_be_bytes()[..], &index, &term].concat();
    catalog.set(CatalogKind::Checkpoint, &[], Some(&record));
}

impl FileWriter {
    /// Whether a checkpoint would free much memory or needed space, or continue an erasure.
    pub(in crate::backend) fn wants_checkpoint(&self) -> bool {
        let waiting = self
            .obsolete
            .iter()
            .filter(|segment| segment.since > self.last_checkpoint.1);
        let waiting_bytes: u64 = waiting.map(|segment| segment.bytes).sum();
        self.catalog.buffered_bytes >= BUFFERED_BYTES_MAX
            || (waiting_bytes > 0
                && waiting_bytes >= OBSOLETE_BYTES_MAX.min(self.unreserved_bytes()))
            || self.can_continue_erasure()
    }

    /// The position of the last checkpoint.
    pub(in crate::backend) fn checkpoint_position(&self) -> LogPosition {
        self.last_checkpoint.0
    }

    /// The free space beyond all reserves.
    pub(super) fn unreserved_bytes(&self) -> u64 {
        let space = self.disk_space();
        match self.is_full {
            true => 0,
            false => space.free.saturating_sub(space.reserve(Purpose::Optional)),
        }
    }

    /// Makes all batches up to `position` durable.
    pub(in crate::backend) fn checkpoint(
        &mut self,
        position: LogPosition,
    ) -> Result<(), PersistError> {
        self.check_running()?;
        // Nothing has changed since the last checkpoint, and no cleanup is due.
        if self.changed.is_empty()
            && self.last_checkpoint == (position, self.catalog.next_seqno())
            && !self.can_continue_erasure()
            && !self.can_purge_commands(self.catalog.oldest_view())
        {
            self.renew_ballast();
            return Ok(());
        }
        if !self.changed.is_empty() {
            // A failed sync stops the store even if the cause is a full disk, because the kernel
            // may have discarded the written pages.
            self.sync_segments().map_err(|error| self.stop(error))?;
            self.record_segments();
        }
        if !self.failed_writes.is_empty() {
            // The rows of the failed writes are only in the raft log, so the checkpoint must not
            // advance.
            return Ok(());
        }
        set_position(&mut self.catalog, position);
        self.publish();
        let oldest_view = self.catalog.oldest_view();
        self.using_ballast(0, 0, |writer| writer.catalog.flush())?;
        self.last_checkpoint = (position, self.catalog.next_seqno());
        self.remove_obsolete()?;
        self.renew_ballast();
        match self.merge_catalog(oldest_view) {
            // The next checkpoint tries again.
            Err(error) if is_disk_full(&error) => {}
            merged => merged.map_err(|error| self.stop(error))?,
        }
        self.last_checkpoint.1 = self.catalog.next_seqno();
        self.publish();
        self.remove_obsolete()?;
        self.spare_inodes.renew();
        Ok(())
    }

    /// About how many syncs a checkpoint would make now.
    pub(in crate::backend) fn checkpoint_syncs(&self) -> u64 {
        self.unsynced.len() as u64 + CATALOG_SYNCS
    }

    /// Syncs all changed files, on several threads if there are many.
    fn sync_segments(&mut self) -> io::Result<()> {
        let files = Vec::from_iter(std::mem::take(&mut self.unsynced));
        let (directory, failures) = (&self.engine.directory, parking_lot::Mutex::new(Vec::new()));
        let sync = |files: &[UnsyncedWrite]| {
            let mut files = files.iter().cloned();
            files.try_for_each(|((id, part), (extent, crc))| {
                if let Err(error) = directory.sync(id, part, extent.clone(), crc) {
                    failures.lock().push((id, part, extent.start, error));
                }
                io::Result::Ok(())
            })
        };
        let mut groups = files.chunks(
            files
                .len()
                .div_ceil(SYNC_THREADS_MAX)
                .max(SYNCS_PER_THREAD_MIN),
        );
        thread::scope(|scope| {
            let (own_group, mut threads) = (groups.next().unwrap_or_default(), Vec::new());
            for group in groups {
                match thread::Builder::new().spawn_scoped(scope, || sync(group)) {
                    Ok(handle) => threads.push(handle),
                    Err(_) => sync(group)?,
                }
            }
            sync(own_group)?;
            threads
                .into_iter()
                .try_for_each(|handle| handle.join().unwrap_or_else(|panic| resume_unwind(panic)))
        })?;
        for (id, part, synced, error) in failures.into_inner() {
            self.treat_as_tenant_damage(id, part, synced, error)?;
        }
        self.engine.directory.sync_names()
    }

    /// Writes the header length and the bitmap of dropped rows of each changed segment to the
    /// catalog.
    fn record_segments(&mut self) {
        let (changed, contents) = (
            std::mem::take(&mut self.changed),
            self.engine.contents.read(),
        );
        let tenants: BTreeSet<TenantId> = changed.iter().map(|id| id.tenant).collect();
        let segments = tenants
            .into_iter()
            .flat_map(|tenant| contents.segments(tenant));
        for segment in segments.filter(|segment| changed.contains(&segment.id)) {
            let record = [
                &segment.header_bytes.to_be_bytes()[..],
                &segment.dropped.to_bytes(),
            ]
            .concat();
            self.catalog
                .set(CatalogKind::Segment, &segment.id.key(), Some(&record));
        }
    }

    /// Removes the files that neither a reader nor the last checkpoint needs.
    pub(super) fn remove_obsolete(&mut self) -> Result<(), PersistError> {
        let oldest_view = self.catalog.oldest_view();
        self.catalog
            .remove_replaced()
            .map_err(|error| self.stop(error))?;
        self.removed_commands.mark_unlinked(oldest_view);
        let is_unused = |segment: &mut ObsoleteSegment| {
            segment.since <= self.last_checkpoint.1 && Arc::strong_count(&segment.id) == 1
        };
        let unused: Vec<_> = self.obsolete.extract_if(.., is_unused).collect();
        if unused.is_empty() {
            return Ok(());
        }
        let directory = &self.engine.directory;
        let mut files = unused
            .iter()
            .flat_map(|segment| SegmentFile::BOTH.map(|part| (*segment.id, part)));
        let removed = files.try_for_each(|(id, part)| directory.truncate(id, part, 0));
        // A file system with a journal reuses the blocks only after a sync.
        removed
            .and_then(|()| directory.sync_names())
            .map_err(|error| self.stop(error))?;
        self.publish();
        Ok(())
    }

    /// Resizes the ballast. Its minimum is the space for one checkpoint and one step of reclaiming.
    /// If the disk has room beyond the log's reserve, the ballast also covers the tombstones of a
    /// large delete. A tombstone has its key in both files, so it takes about twice the size of a
    /// header.
    pub(super) fn renew_ballast(&mut self) {
        self.spare_inodes.renew();
        let for_segment = self.total_bytes.min(self.segment_bytes);
        let min_bytes = self.checkpoint_ballast_bytes() + for_segment;
        self.ballast.grow_to(min_bytes);
        let contents = Arc::clone(&self.engine.contents.read());
        let per_row = self.keyring().map_or(0, |_| SEALED_OVERHEAD_BYTES);
        let tombstones = contents.tenants.values().map(|segments| {
            segments
                .iter()
                .map(|segment| {
                    2 * u64::from(segment.header_bytes) + (per_row * segment.entries.len()) as u64
                })
                .sum::<u64>()
        });
        let max_tombstone_bytes = tombstones.clone().max().unwrap_or(0) + TOMBSTONE_BYTES_MAX;
        let bytes = min_bytes + for_segment + max_tombstone_bytes.min(tombstones.sum());
        self.ballast.shrink_to(bytes + for_segment);
        if self
            .disk_space()
            .has_room(Purpose::Records, bytes.saturating_sub(self.ballast.bytes()))
        {
            self.ballast.grow_to(bytes);
        }
    }

    /// Each step of an erasure waits for the views that are older than the previous step.
    fn can_continue_erasure(&self) -> bool {
        self.erasures.values().any(|erasure| match *erasure {
            ErasurePhase::Removed(at) => {
                at <= self.catalog.oldest_view() && self.can_rewrite_catalog()
            }
            ErasurePhase::Merged(at) => at <= self.catalog.oldest_view(),
            ErasurePhase::Unlinked(_) => false,
        })
    }

    fn can_purge_commands(&self, oldest_view: u64) -> bool {
        self.removed_commands
            .is_rewrite_due(oldest_view, self.catalog.disk_bytes())
            && self.can_rewrite_catalog()
    }

    fn can_rewrite_catalog(&self) -> bool {
        // Unlike `disk_space`, this ignores a lack of inodes, because the rewrite has spare ones.
        let stat = rustix::fs::statvfs(&self.engine.path);
        stat.map_or(u64::MAX, |stat| stat.f_bavail.saturating_mul(stat.f_frsize))
            >= self.catalog.disk_bytes()
    }

    /// Merges the catalog's tables after a flush, and advances each erasure by at most one phase.
    /// `oldest_view` must have been read before that flush.
    fn merge_catalog(&mut self, oldest_view: u64) -> io::Result<()> {
        self.spare_inodes
            .run_with_spares(|| self.catalog.merge_some())?;
        let has_room = self.can_rewrite_catalog();
        let is_due = |erasure: &ErasurePhase| {
            has_room && matches!(*erasure, ErasurePhase::Removed(at) if at <= oldest_view)
        };
        if self.erasures.values().any(is_due) || self.can_purge_commands(oldest_view) {
            self.spare_inodes
                .run_with_spares(|| self.catalog.merge_all())?;
            self.removed_commands
                .mark_rewritten(oldest_view, self.catalog.next_seqno());
        }
        for erasure in self.erasures.values_mut() {
            *erasure = match *erasure {
                due if is_due(&due) => ErasurePhase::Merged(self.catalog.next_seqno()),
                ErasurePhase::Merged(at) if at <= oldest_view => ErasurePhase::Unlinked(at),
                waiting => waiting,
            };
        }
        Ok(())
    }

    /// The tenants whose erasure has begun, and which `take_erased` has not returned yet.
    pub(in crate::backend) fn erasures(&self) -> Vec<TenantId> {
        self.erasures.keys().copied().collect()
    }

    /// Completes the erasures whose data has left all files, removes their keys, and returns their
    /// tenants.
    pub(in crate::backend) fn take_erased(&mut self) -> Vec<TenantId> {
        // An erasure is complete once no segment from before its merge waits for removal. Segments
        // of any tenant id count, because a rollback keeps a tenant's rows under a staging id.
        let oldest = self
            .obsolete
            .first()
            .map_or(u64::MAX, |segment| segment.since);
        let mut erased = self.erasures();
        erased.retain(
            |tenant| matches!(self.erasures[tenant], ErasurePhase::Unlinked(at) if at < oldest),
        );
        let Some(in_use) = self.remove_keys(&erased) else {
            return Vec::new();
        };
        for tenant in &erased {
            self.erasures.remove(tenant);
            self.catalog
                .set(CatalogKind::Erasure, &tenant.0.to_be_bytes(), None);
            self.publish();
        }
        erased.retain(|tenant| !in_use.contains(tenant));
        erased
    }
}
