//! Turns the files of a chain into one snapshot.
//!
//! The files have every row since the full backup. The snapshot gets only those that the tenant's
//! store had: none after the target revision, and none that a compaction had removed. So the rows
//! are read twice, first to find what the compaction keeps, and then to write them.

use crate::continuous::ArchiveError;
use crate::continuous::file::Download;
use crate::continuous::key_share::KeyShares;
use crate::continuous::manifest::Part;
use crate::file::{Origin, TemporaryFile};
use bytes::Bytes;
use holdfast_state::{CopyPath, Outline, RecordChanges, TenantRecords, Validator};
use holdfast_storage::lease::LeaseRecord;
use holdfast_storage::{Revision, Row, TenantId};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;

/// The TTL of a lease that began and ended between two known states, so that neither has it.
const UNKNOWN_LEASE_SECONDS: i64 = 60;

/// The memory of a key in [`merge`] besides its name, while the table grows.
const KEY_BYTES: usize = 160;

/// One state of a chain.
pub(crate) struct MergedState {
    pub(crate) outline: Outline,
    /// Its records are those of the part at this position, with `changes`.
    pub(crate) records_part: usize,
    pub(crate) changes: RecordChanges,
    /// Whether the tenant had these records at this revision, and not at another.
    pub(crate) has_own_records: bool,
}

impl MergedState {
    pub(crate) fn of_part(files: &[(Part, Download)], position: usize) -> MergedState {
        MergedState {
            outline: files[position].0.outline(),
            records_part: position,
            changes: RecordChanges::new(),
            has_own_records: true,
        }
    }

    /// Its state records, ordered by key.
    pub(crate) fn records(&self, files: &[(Part, Download)]) -> io::Result<Vec<(Bytes, Bytes)>> {
        Ok(self.with_changes(records(&files[..=self.records_part])?))
    }

    fn with_changes(&self, mut records: Vec<(Bytes, Bytes)>) -> Vec<(Bytes, Bytes)> {
        records.retain(|(key, _)| !self.changes.contains_key(key));
        let changes = self.changes.iter();
        records.extend(changes.filter_map(|(key, value)| Some((key.clone(), value.clone()?))));
        records.sort();
        records
    }
}

/// The state records after the first files of a chain, ordered by key.
pub(crate) fn records(files: &[(Part, Download)]) -> io::Result<Vec<(Bytes, Bytes)>> {
    let first = files.iter().rposition(|(part, _)| part.has_all_records);
    scan(&files[first.unwrap_or(0)..], drop)
}

/// Like [`records`], and passes on all rows of these files in the same pass.
fn scan(
    files: &[(Part, Download)],
    mut on_row: impl FnMut(Row),
) -> io::Result<Vec<(Bytes, Bytes)>> {
    let mut records = BTreeMap::new();
    for (part, file) in files {
        if part.has_all_records {
            records.clear();
        }
        file.items(|item| {
            if !item.is_record() {
                item.into_row().into_iter().for_each(&mut on_row);
            } else if let Some(value) = item.value {
                records.insert(item.key, value);
            } else {
                records.remove(&item.key);
            }
            Ok(())
        })?;
    }
    Ok(records.into_iter().collect())
}

/// Writes the snapshot of a state, without a SHA-256. It gets the keys of the current share,
/// and needs memory for them. Returns the state records that a snapshot cannot hold.
pub(crate) fn merge(
    files: &[(Part, Download)],
    (origin, tenant): (Origin, TenantId),
    state: &MergedState,
    shares: &mut KeyShares,
    out: &mut TemporaryFile,
) -> Result<Vec<(Bytes, Bytes)>, ArchiveError> {
    let (
        records_part,
        Outline {
            revision,
            compacted,
            ..
        },
    ) = (state.records_part, state.outline);
    // For each key: the row that the compaction keeps, and its newest lease.
    let mut keys = HashMap::<Box<[u8]>, (Option<Revision>, i64)>::new();
    let mut bytes = 0;
    let mut index_row = |row: Row| {
        if row.revision.main > revision || !shares.contains(&row.key) {
            return;
        }
        if row.tombstone && row.revision.main < compacted {
            bytes -= keys
                .remove(&row.key[..])
                .map_or(0, |_| KEY_BYTES + row.key.len());
            return;
        }
        let (kept, lease) = keys.entry(row.key[..].into()).or_insert_with(|| {
            bytes += KEY_BYTES + row.key.len();
            (None, 0)
        });
        *lease = row.lease;
        if row.revision.main <= compacted {
            *kept = Some(row.revision);
        }
        if shares.halve_above(bytes) {
            keys.retain(|key, _| shares.contains(key));
            bytes = keys.keys().map(|key| KEY_BYTES + key.len()).sum();
        }
    };
    let mut stored = state.with_changes(scan(&files[..=records_part], &mut index_row)?);
    scan(&files[records_part + 1..], index_row)?;
    let (mut head, _) = Validator(CopyPath::Archive).stored_records(tenant, &stored)?;
    stored.retain(|(key, _)| !CopyPath::EtcdFile.carries(key));
    (head.revision, head.compacted) = (revision, (compacted > 0).then_some(compacted));
    // The archive has no rows of an unfinished import.
    if state.outline.is_importing {
        // Only a tenant without leases can begin the import again.
        head.leases.clear();
    }
    // The keys may have leases that earlier records lack. Those come from the later part, or else
    // get a default TTL.
    if !state.has_own_records {
        let mut missing: BTreeSet<i64> = keys.values().map(|(_, lease)| *lease).collect();
        for id in head.leases.iter().map(|(id, _)| id).chain([&0]) {
            missing.remove(id);
        }
        let later = TenantRecords::decode(&records(files)?, tenant)?.leases;
        head.leases
            .extend(later.into_iter().filter(|(id, _)| missing.remove(id)));
        let unknown = LeaseRecord::nearest(UNKNOWN_LEASE_SECONDS, 0);
        head.leases
            .extend(missing.into_iter().map(|id| (id, unknown.clone())));
    }
    let is_kept = |row: &Row| {
        let found = keys.get(&row.key[..]);
        found.is_some_and(|(kept, _)| row.revision.main > compacted || *kept == Some(row.revision))
    };
    crate::file::write_rows(head, origin, out, |add| {
        files.iter().try_for_each(|(_, file)| {
            file.items(|item| match item.into_row() {
                Some(row) if row.revision.main <= revision && is_kept(&row) => add(row),
                _ => Ok(()),
            })
        })
    })?;
    Ok(stored)
}
