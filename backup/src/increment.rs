//! The files of a continuous backup, and how they become one snapshot again.
//!
//! A *chain* is a full backup of a tenant, followed by increments. Each is an etcd database with its
//! SHA-256. An increment has only the rows after a revision, but all leases, users and roles.

use crate::bolt::{Database, FileWriter, ReadAt};
use crate::export::{ExportError, write_database};
use crate::file::{HASH_BYTES, check_hash, sha256};
use crate::import::Head;
use crate::rows::RowReader;
use crate::{BackupError, buckets};
use bytes::Bytes;
use holdfast_storage::backend::StoreView;
use holdfast_storage::lease::LeaseRecord;
use holdfast_storage::{Revision, Row, TenantId};
use holdfast_tenant::TenantRecords;
use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io::{self, Seek, Write};
use std::os::unix::fs::FileExt;

/// The TTL of a lease that began and ended between two files, so that neither has it.
const UNKNOWN_LEASE_SECONDS: i64 = 60;

/// The revision that a tenant had at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// Seconds since the epoch.
    pub second: u64,
    /// The revision.
    pub revision: i64,
}

/// What a file of a chain has beside the contents of a snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub struct ChainPart<'a> {
    /// Only the rows after this revision; `None` for a full backup.
    pub after: Option<i64>,
    /// In ascending order of their seconds.
    pub marks: &'a [Mark],
}

/// Writes a file of a chain like [`crate::write`], and returns the tenant's revision and its
/// compacted one or 0.
///
/// # Errors
/// [`ExportError`].
pub fn write_part(
    view: &StoreView,
    tenant: TenantId,
    cluster_id: u64,
    part: ChainPart<'_>,
    out: impl Write + Seek,
) -> Result<(i64, i64), ExportError> {
    let records = TenantRecords::read(view, tenant)?;
    let revisions = (records.revision, records.compacted.unwrap_or(0));
    let first = Revision::first(part.after.map_or(0, |after| after + 1));
    write_database(records, cluster_id, part, FileWriter::new(out), |add| {
        (view.scan(tenant, first, i64::MAX)).try_for_each(|row| Ok(add(row?)?))
    })
    .map(|_| revisions)
}

/// Writes state records as they are, such as those of all tenants' names and limits.
///
/// # Errors
/// Those of `out`.
pub fn write_records(records: &[(Bytes, Bytes)], out: impl Write + Seek) -> io::Result<()> {
    let mut file = FileWriter::new(out);
    file.add_all(
        buckets::RECORDS,
        records.iter().map(|(key, value)| (key, value)),
    )?;
    file.finish().map(drop)
}

/// The inverse of [`write_records`] and [`append_hash`].
///
/// # Errors
/// [`BackupError`].
pub fn read_records(source: &dyn ReadAt) -> Result<Vec<(Bytes, Bytes)>, BackupError> {
    verify_hash(source)?;
    let database = Database::open(source)?;
    let all = database.cursor(buckets::RECORDS);
    Ok(all
        .map(|e| e.map(|e| (e.key, e.value)))
        .collect::<Result<_, _>>()?)
}

/// Appends the SHA-256 that a snapshot ends with.
///
/// # Errors
/// Those of the file.
pub fn append_hash(file: &File) -> io::Result<()> {
    let length = file.length()?;
    file.write_all_at(&sha256(file, length)?, length)
}

/// Checks the SHA-256 at the end of a file.
///
/// # Errors
/// [`BackupError`].
pub fn verify_hash(source: &dyn ReadAt) -> Result<(), BackupError> {
    match source.length()? {
        length @ HASH_BYTES.. => check_hash(source, length).map(drop),
        _ => Err(BackupError::OtherHash),
    }
}

/// The newest revision among a file's marks up to `second`.
///
/// # Errors
/// [`BackupError`].
pub fn revision_at(source: &dyn ReadAt, second: u64) -> Result<Option<i64>, BackupError> {
    let (database, mut found) = (Database::open(source)?, None);
    for element in database.cursor(buckets::MARKS) {
        let element = element?;
        let (Ok(at), Ok(revision)) = (element.key[..].try_into(), element.value[..].try_into())
        else {
            return Err(BackupError::record(
                buckets::MARKS,
                &element,
                "not a time and a revision",
            ));
        };
        if u64::from_be_bytes(at) <= second {
            found = found.max(Some(i64::from_be_bytes(revision)));
        }
    }
    Ok(found)
}

/// Why a chain did not become a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    /// A file is invalid.
    #[error("file {0} of the chain: {1}")]
    File(usize, BackupError),
    /// The files lack revisions.
    #[error("the files lack revision {0}")]
    Missing(i64),
    /// The snapshot cannot be written.
    #[error("cannot write the snapshot: {0}")]
    Write(#[from] io::Error),
}

/// Writes the snapshot of `revision` from the first files of a chain, without a SHA-256. Users, roles
/// and the compacted revision are those of `files[state]`. Rows that this compaction removed are left
/// out. Takes memory for all keys.
///
/// # Errors
/// [`MergeError`]. Only [`crate::Backup::verify`] shows that the rows fit together.
pub fn merge(
    files: &[impl ReadAt],
    state: usize,
    revision: i64,
    out: impl Write + Seek,
) -> Result<(), MergeError> {
    let head = head_of(files, state)?.ok_or(MergeError::Missing(revision))?;
    let (mut records, mark) = (head.records, head.revision);
    if records
        .compacted
        .is_some_and(|compacted| compacted > revision)
    {
        return Err(MergeError::Missing(revision));
    }
    let compacted = records.compacted.unwrap_or(0);
    // For each key: the row that the compaction keeps, and its newest lease.
    let mut keys = HashMap::<Box<[u8]>, (Option<Revision>, i64)>::new();
    read_rows(files, revision, &mut |row| {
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
    if mark != Some(revision) {
        let later = head_of(files, state + 1)?.map(|head| head.records.leases);
        let used = keys.values().map(|(_, lease)| *lease).collect();
        add_leases(&mut records.leases, used, later.unwrap_or_default());
    }
    records.revision = revision;
    let is_kept = |row: &Row| {
        row.revision.main > compacted
            || keys
                .get(&row.key[..])
                .is_some_and(|(kept, _)| *kept == Some(row.revision))
    };
    let out = FileWriter::new(out);
    write_database(records, head.cluster_id, ChainPart::default(), out, |add| {
        read_rows(files, revision, &mut |row| {
            if is_kept(&row) { add(row) } else { Ok(()) }
        })
    })
    .map(drop)
}

/// Adds the leases with the ids `used` that are missing, from `later` if it has them.
fn add_leases(
    leases: &mut Vec<(i64, LeaseRecord)>,
    mut used: BTreeSet<i64>,
    later: Vec<(i64, LeaseRecord)>,
) {
    used.remove(&0);
    for (id, _) in &*leases {
        used.remove(id);
    }
    leases.extend(later.into_iter().filter(|(id, _)| used.remove(id)));
    let unknown = LeaseRecord::nearest(UNKNOWN_LEASE_SECONDS, 0);
    leases.extend(used.into_iter().map(|id| (id, unknown.clone())));
}

fn head_of(files: &[impl ReadAt], at: usize) -> Result<Option<Head>, MergeError> {
    let read = |file| Head::read(&Database::open(file)?);
    let head = files.get(at).map(|file| read(file as &dyn ReadAt));
    head.transpose()
        .map_err(|error| MergeError::File(at, error))
}

/// Reads each row up to `revision` once. Two leaders may have written overlapping increments.
fn read_rows(
    files: &[impl ReadAt],
    revision: i64,
    each: &mut dyn FnMut(Row) -> io::Result<()>,
) -> Result<(), MergeError> {
    let mut complete = 0;
    for (at, file) in files.iter().enumerate() {
        let invalid = |error: BackupError| MergeError::File(at, error);
        let database = Database::open(file).map_err(|error| invalid(error.into()))?;
        let (after, through) = Head::revisions(&database).map_err(invalid)?;
        if after > complete {
            return Err(MergeError::Missing(complete + 1));
        }
        let mut rows = RowReader::new(&database, true, &None);
        for element in database.cursor(buckets::KEY) {
            let element = element.map_err(|error| invalid(error.into()))?;
            let row = rows.read(&element).map_err(invalid)?;
            let is_new = |row: &Row| row.revision.main > complete && row.revision.main <= revision;
            row.filter(is_new).map_or(Ok(()), &mut *each)?;
        }
        complete = complete.max(through.min(revision));
    }
    match complete == revision {
        true => Ok(()),
        false => Err(MergeError::Missing(complete + 1)),
    }
}
