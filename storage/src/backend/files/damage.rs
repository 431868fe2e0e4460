//! Confines damage in a segment to its tenant, and replaces a tenant's segments in a repair.
//!
//! A segment has the rows of only one tenant. So a failed read is recorded as damage of that
//! tenant, and the store goes on serving the others. A failed write is treated alike if another
//! member can supply a copy. Checkpoints then do not advance until the repair, because the lost
//! rows are only in the raft log. Without a repair in time, the store stops.

use super::{
    catalog::CatalogKind,
    contents::FileEngine,
    directory::SegmentFile,
    segment::{Segment, SegmentId},
    writer::FileWriter,
};
use crate::{
    backend::{
        anchor::real_path,
        errors::{Damage, is_damage},
    },
    types::TenantId,
};
use bytes::Bytes;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs, io,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

/// How long checkpoints wait for the repair after a failed write. The raft log grows meanwhile.
const WRITE_REPAIR_TIMEOUT: Duration = Duration::from_secs(60);
/// More than the segments of any tenant: 128 TiB at 8 MiB each.
const COPY_SEGMENTS_MAX: u64 = 1 << 24;

impl FileEngine {
    pub(in crate::backend) fn damage(&self) -> Vec<Damage> {
        self.damaged.lock().values().cloned().collect()
    }

    /// Records damage that a read has found, unless the segment has been replaced since the reader
    /// took its view.
    pub(super) fn report_read_damage(
        &self,
        id: SegmentId,
        part: SegmentFile,
        offset: Option<u32>,
        damage: Damage,
    ) -> Damage {
        let contents = self.contents.read();
        if contents
            .segments(id.tenant)
            .iter()
            .any(|segment| *segment.id == id)
        {
            self.record_damage(id, part, offset, &damage);
        }
        damage
    }

    fn record_damage(
        &self,
        id: SegmentId,
        part: SegmentFile,
        offset: Option<u32>,
        damage: &Damage,
    ) {
        if let Entry::Vacant(entry) = self.damaged.lock().entry(id) {
            entry.insert(damage.clone());
            let path = real_path(&self.directory.path_of(id, part));
            tracing::error!(path = %path.display(), offset, error = %damage, "a segment of the store is damaged");
        }
    }
}

impl FileWriter {
    /// Records a failed write or sync as damage of the file's tenant. Returns the error instead if
    /// the store must stop. A damaged segment lists rows that its file lacks; reads detect that by
    /// the checksums.
    pub(super) fn treat_as_tenant_damage(
        &mut self,
        id: SegmentId,
        part: SegmentFile,
        synced_bytes: u32,
        error: io::Error,
    ) -> io::Result<()> {
        let damage = Damage::of_file(id.tenant, &self.engine.directory.path_of(id, part), &error);
        // A restart replays the log, which undoes any failure but the loss of older rows.
        let can_replay = error.kind() != io::ErrorKind::NotFound || synced_bytes == 0;
        if can_replay {
            if !is_damage(&error) || !self.engine.can_repair.load(Ordering::Relaxed) {
                return Err(error);
            }
            self.failed_writes
                .entry(damage.tenant)
                .or_insert((Instant::now(), damage.clone()));
        }
        self.engine.record_damage(id, part, None, &damage);
        Ok(())
    }

    /// Describes a failed write that was not repaired within [`WRITE_REPAIR_TIMEOUT`], if there is
    /// one. The store must then stop.
    pub(super) fn unrepaired_write(&self) -> Option<String> {
        let mut failed = self.failed_writes.values();
        let (_, damage) = failed.find(|(at, _)| at.elapsed() > WRITE_REPAIR_TIMEOUT)?;
        Some(format!("{damage}, and no repair followed"))
    }

    /// Clears a tenant's recorded damage. Fails after a failed write, which only a repair can undo.
    pub(in crate::backend) fn forget_damage(&self, tenant: TenantId) -> Result<(), Damage> {
        if let Some((_, damage)) = self.failed_writes.get(&tenant) {
            return Err(damage.clone());
        }
        self.engine
            .damaged
            .lock()
            .retain(|_, damage| damage.tenant != tenant);
        Ok(())
    }

    /// Reserves a range of segment numbers for `copy`, which receives a tenant from another member.
    /// Its segments cannot be renumbered when they move here, because the checksums of headers
    /// cover the number.
    pub(in crate::backend) fn reserve_numbers_for(&mut self, copy: &mut FileWriter) {
        copy.next_number = self.next_number;
        self.next_number += COPY_SEGMENTS_MAX;
    }

    /// Moves the synced segments of `copy` here, in place of the tenant's, and changes `records`.
    pub(in crate::backend) fn adopt(
        &mut self,
        tenant: TenantId,
        copy: &FileWriter,
        records: &BTreeMap<Bytes, Option<Bytes>>,
    ) -> io::Result<()> {
        let mut new = copy.engine.contents.read().tenants.clone();
        new.retain(|id, _| id.owner() == tenant);
        let segments = || new.values().flat_map(|segments| segments.iter());
        let files =
            || segments().flat_map(|segment| SegmentFile::BOTH.map(|part| (*segment.id, part)));
        let (from, to) = (&copy.engine.directory, &self.engine.directory);
        let moved = files()
            .try_for_each(|(id, part)| fs::rename(from.path_of(id, part), to.path_of(id, part)));
        if let Err(error) = moved.and_then(|()| to.sync_names()) {
            files().try_for_each(|(id, part)| to.truncate(id, part, 0))?;
            return Err(error);
        }
        self.keep_damaged_files(tenant);
        for segment in segments() {
            self.total_bytes += segment.bytes();
            self.changed.insert(*segment.id);
        }
        for (key, value) in records {
            self.catalog.set(CatalogKind::State, key, value.as_deref());
            self.removed_commands
                .record_change(key, value.as_deref(), self.catalog.next_seqno());
        }
        self.replace_segments(tenant, new);
        self.publish();
        Ok(())
    }

    /// Preserves a tenant's damaged files for examination. If no segment is known to be damaged,
    /// the cause of the repair was a hash mismatch, so all files of the tenant are preserved.
    fn keep_damaged_files(&mut self, tenant: TenantId) {
        let mut ids: Vec<SegmentId> = self.engine.damaged.lock().keys().copied().collect();
        ids.retain(|id| id.tenant.owner() == tenant);
        if ids.is_empty() {
            ids.extend(
                self.engine
                    .contents
                    .read()
                    .segments(tenant)
                    .iter()
                    .map(|segment| *segment.id),
            );
        }
        for id in ids {
            for part in SegmentFile::BOTH {
                self.damaged_files
                    .keep(tenant, &self.engine.directory.path_of(id, part));
            }
        }
    }

    /// Retires all segments of a tenant. Readers see `new` together with the present catalog.
    pub(super) fn replace_segments(
        &mut self,
        tenant: TenantId,
        new: BTreeMap<TenantId, Arc<Vec<Segment>>>,
    ) {
        let catalog = self.catalog.view();
        let mut locked = self.engine.contents.write();
        let contents = Arc::make_mut(&mut locked);
        let unopened = Arc::make_mut(&mut contents.unopened)
            .extract_if(.., |_, damage| damage.tenant == tenant);
        let mut old: Vec<Segment> = unopened.map(|(id, _)| Segment::empty(id)).collect();
        for id in tenant.with_staging() {
            old.extend(Arc::unwrap_or_clone(
                contents.tenants.remove(&id).unwrap_or_default(),
            ));
        }
        contents.tenants.extend(new);
        contents.catalog = catalog;
        drop(locked);
        self.retire(old);
        self.failed_writes.remove(&tenant);
    }
}
