//! Turns the files of a chain into one snapshot.

use crate::ArchiveError;
use crate::file::Download;
use crate::manifest::Part;
use bytes::Bytes;
use holdfast_backup_file::{Origin, TemporaryFile};
use holdfast_state::{CopyPath, TenantRecords, Validator};
use holdfast_storage::lease::LeaseRecord;
use holdfast_storage::{Revision, Row, TenantId};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;

/// The TTL of a lease that began and ended between two files, so that neither has it.
const UNKNOWN_LEASE_SECONDS: i64 = 60;

/// The state records after the first files of a chain, ordered by key.
pub(crate) fn records(files: &[(&Part, Download)]) -> io::Result<Vec<(Bytes, Bytes)>> {
    let first = files.iter().rposition(|(part, _)| part.has_all_records);
    let mut records = BTreeMap::new();
    for (_, file) in &files[first.unwrap_or(0)..] {
        file.read(|item| {
            match (item.is_record(), item.value) {
                (true, Some(value)) => drop(records.insert(item.key, value)),
                (true, None) => drop(records.remove(&item.key)),
                (false, _) => {}
            }
            Ok(())
        })?;
    }
    Ok(records.into_iter().collect())
}

/// Writes the snapshot of `revision`, without a SHA-256. Users, roles and the compacted revision are
/// those of `files[state]`. Takes memory for all keys. Returns the state records that a snapshot
/// has no place for.
pub(crate) fn merge(
    files: &[(&Part, Download)],
    (origin, tenant): (Origin, TenantId),
    (state, revision): (usize, i64),
    out: &mut TemporaryFile,
) -> Result<Vec<(Bytes, Bytes)>, ArchiveError> {
    let read_rows = |each: &mut dyn FnMut(Row) -> io::Result<()>| {
        files.iter().try_for_each(|(_, file)| {
            file.read(|item| {
                let row = item.into_row().filter(|row| row.revision.main <= revision);
                row.map_or(Ok(()), &mut *each)
            })
        })
    };
    let compacted = files[state].0.compacted;
    // For each key: the row that the compaction keeps, and its newest lease.
    let mut keys = HashMap::<Box<[u8]>, (Option<Revision>, i64)>::new();
    read_rows(&mut |row| {
        if row.tombstone && row.revision.main < compacted {
            keys.remove(&row.key[..]);
            return Ok(());
        }
        let (kept, lease) = keys.entry(row.key[..].into()).or_default();
        *lease = row.lease;
        if row.revision.main <= compacted {
            *kept = Some(row.revision);
        }
        Ok(())
    })?;
    let mut stored = records(&files[..=state])?;
    let (mut head, _) = Validator(CopyPath::Archive).stored_records(tenant, &stored)?;
    stored.retain(|(key, _)| !CopyPath::EtcdFile.carries(key));
    (head.revision, head.compacted) = (revision, (compacted > 0).then_some(compacted));
    if files[state].0.is_importing {
        // Only a tenant without leases can begin the import again.
        head.leases.clear();
    }
    if files[state].0.revision != revision {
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
        row.revision.main > compacted
            || keys
                .get(&row.key[..])
                .is_some_and(|(kept, _)| *kept == Some(row.revision))
    };
    holdfast_backup_file::write_rows(head, origin, out, |add| {
        read_rows(&mut |row| if is_kept(&row) { add(row) } else { Ok(()) })
    })?;
    Ok(stored)
}
