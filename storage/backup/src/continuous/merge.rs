//! Turns the files of a chain into an image.
//!
//! The files have every row since the full backup. The image gets only those that the tenant's
//! store had: none after the target revision, and none that a compaction had removed. So the rows
//! are read twice, first to find what the compaction keeps, and then to check those.

use crate::continuous::ArchiveError;
use crate::continuous::file::{Download, NewDownload, PartItem};
use crate::continuous::key_share::{KeyShare, KeyShares};
use crate::continuous::manifest::Part;
use bytes::Bytes;
use holdfast_state::{
    CheckedRows, CopyPath, KeptRows, NewestRows, Origin, Outline, RecordChanges, RowCheck,
    RowSource, RowVisitor, TenantImage, TenantRecords, Validator,
};
use holdfast_storage::lease::LeaseRecord;
use holdfast_storage::{RecordKind, Row, TenantId};
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The TTL of a lease that began and ended between two known states, so that neither has it. It is
/// short, because such a lease is typically that of a lock.
const UNKNOWN_LEASE_SECONDS: i64 = 60;

/// The memory of a key in a [`RowCheck`] besides its name.
const CHECKED_KEY_BYTES: usize = 64;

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
                // Copies do not keep their block of the file in memory.
                let [key, value] = [item.key, value].map(|it| Bytes::copy_from_slice(&it));
                records.insert(key, value);
            } else {
                records.remove(&item.key);
            }
            Ok(())
        })?;
    }
    Ok(records.into_iter().collect())
}

/// The rows of one state in the files of a chain.
struct ChainRows {
    files: Vec<Download>,
    revision: i64,
    kept: KeptRows,
    share: KeyShare,
}

impl RowSource for ChainRows {
    fn read(&self, visit: RowVisitor<'_>) -> io::Result<()> {
        let is_kept = |row: &Row| {
            row.revision.main <= self.revision
                && self.kept.contains(row.revision)
                && self.share.contains(&row.key)
        };
        let mut add = |item: PartItem| item.into_row().filter(is_kept).map_or(Ok(()), &mut *visit);
        self.files.iter().try_for_each(|file| file.items(&mut add))
    }
}

impl ChainRows {
    /// The same rows in a file of their own.
    fn copied_to(self, directory: &Path) -> io::Result<ChainRows> {
        let mut file = NewDownload::create(directory)?;
        self.read(&mut |row| PartItem::of_row(row).write_to(&mut file.out).map(drop))?;
        Ok(ChainRows {
            files: vec![file.finish()?],
            kept: KeptRows::ALL,
            ..self
        })
    }
}

/// The image of a state, with the keys of the current share. It reads its rows from `files`, or
/// from a copy in `copy_directory`, so that the files can be removed.
pub(crate) fn merge(
    files: &[(Part, Download)],
    (origin, tenant): (Origin, TenantId),
    state: &MergedState,
    shares: &mut KeyShares,
    copy_directory: Option<&Path>,
) -> Result<TenantImage, ArchiveError> {
    let Outline {
        revision,
        compacted,
        is_importing,
        ..
    } = state.outline;
    let (mut newest, mut later_key_bytes) = (NewestRows::up_to(compacted), 0);
    let mut index_row = |row: Row| {
        if row.revision.main > revision || !shares.current().contains(&row.key) {
            return;
        }
        newest.add(&row);
        if row.revision.main > compacted && row.version == 1 {
            later_key_bytes += CHECKED_KEY_BYTES + row.key.len();
        }
        if shares.halve_above(newest.memory_bytes() + later_key_bytes) {
            newest.retain(|key| shares.current().contains(key));
            later_key_bytes /= 2;
        }
    };
    let (earlier, later) = files.split_at(state.records_part + 1);
    let stored = state.with_changes(scan(earlier, &mut index_row)?);
    scan(later, index_row)?;
    let mut rows = ChainRows {
        files: files.iter().map(|(_, file)| file.clone()).collect(),
        revision,
        kept: newest.finish(),
        share: shares.current().clone(),
    };
    if let Some(directory) = copy_directory {
        rows = rows.copied_to(directory)?;
    }
    let (rows, mut check) = (Arc::new(rows) as Arc<dyn RowSource>, RowCheck::default());
    rows.try_each(|row| check.add(&row).map_err(ArchiveError::from))?;
    let mut checked = check.finish()?;

    let (mut records, _) = Validator(CopyPath::Archive).stored_records(tenant, &stored)?;
    (records.revision, records.compacted) = (revision, (compacted > 0).then_some(compacted));
    if is_importing {
        // Only a tenant without leases can begin the import again.
        records.leases.clear();
    }
    let mut unknown = 0;
    if !state.has_own_records {
        unknown = add_later_leases(&mut records, &mut checked, files, tenant)?;
    }
    let mut image = TenantImage::new(tenant, (records, &stored), (rows, checked), origin)?;
    if unknown > 0 {
        image.notes.push(format!(
            "Leases that ended soon after this revision, and whose TTL the backup lacks: {unknown}. Unless they are renewed, their keys expire after {UNKNOWN_LEASE_SECONDS} s."
        ));
    }
    Ok(image)
}

/// The keys may have leases that earlier records lack. Those come from the last part or its marks.
/// Returns the number of those that neither has.
fn add_later_leases(
    earlier: &mut TenantRecords,
    rows: &mut CheckedRows,
    files: &[(Part, Download)],
    tenant: TenantId,
) -> Result<usize, ArchiveError> {
    let missing = rows.take_missing_leases(earlier);
    let Some((_, last)) = files.last().filter(|_| !missing.is_empty()) else {
        return Ok(0);
    };
    let mut later = BTreeMap::new();
    let is_lease = |key: &[u8]| RecordKind::of_key(key) == Some((RecordKind::Lease, tenant));
    last.items(|item| {
        let change = item.change.filter(|it| is_lease(&it.key));
        later.extend(change.and_then(|it| Some((it.key, it.value?))));
        Ok(())
    })?;
    later.extend(records(files)?);
    let later = TenantRecords::decode(&Vec::from_iter(later), tenant)?.leases;
    let (mut later, mut unknown) = (HashMap::<_, _>::from_iter(later), 0);
    for id in missing {
        let record = later.remove(&id).unwrap_or_else(|| {
            unknown += 1;
            LeaseRecord::nearest(UNKNOWN_LEASE_SECONDS, 0)
        });
        earlier.leases.push((id, record));
    }
    earlier.leases.sort_by_key(|(id, _)| id.to_be_bytes());
    Ok(unknown)
}
