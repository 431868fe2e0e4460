//! Attributes damage in segments to their tenants, and replaces a tenant's segments.

use super::{
    catalog::Kind,
    contents::FileEngine,
    directory::Part,
    segment::{Segment, SegmentId},
    writer::FileWriter,
};
use crate::{
    backend::{
        anchor::shown,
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

    /// Records what a read has found, unless it has used an old view of a replaced segment.
    pub(super) fn note_damage(
        &self,
        id: SegmentId,
        part: Part,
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

    fn record_damage(&self, id: SegmentId, part: Part, offset: Option<u32>, damage: &Damage) {
        if let Entry::Vacant(entry) = self.damaged.lock().entry(id) {
            entry.insert(damage.clone());
            let path = shown(&self.directory.path_of(id, part));
            tracing::error!(path = %path.display(), offset, error = %damage, "a segment of the store is damaged");
        }
    }
}

impl FileWriter {
    /// Takes a failed write or sync as damage of the file's tenant, or returns the error. The
    /// segment then lists rows that its file lacks, which their checksums show.
    pub(super) fn contain_failure(
        &mut self,
        id: SegmentId,
        part: Part,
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

    /// A failed write for which the store must stop after all.
    pub(super) fn unrepaired_write(&self) -> Option<String> {
        let mut failed = self.failed_writes.values();
        let (_, damage) = failed.find(|(at, _)| at.elapsed() > WRITE_REPAIR_TIMEOUT)?;
        Some(format!("{damage}, and no repair followed"))
    }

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

    /// Gives `copy` numbers that no segment here has. The checksums of headers cover the number, so
    /// a segment keeps it when it moves.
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
        let files = || segments().flat_map(|segment| Part::BOTH.map(|part| (*segment.id, part)));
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
            self.catalog.set(Kind::State, key, value.as_deref());
            self.removed_commands
                .count(key, value.as_deref(), self.catalog.now());
        }
        self.replace_segments(tenant, new);
        self.publish();
        Ok(())
    }

    /// Without known damage, the tenant's hash has differed, and any of its files may show why.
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
            for part in Part::BOTH {
                self.kept_files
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
