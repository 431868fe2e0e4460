//! Verifies all contents of a backup.

use crate::file::bolt::{Database, ReadAt};
use crate::file::metadata::DatabaseMetadata;
use crate::file::rows::{KeptRows, RowReader, kept_rows};
use crate::file::{BackupError, Origin, Progress, TenantLabel, buckets};

use holdfast_state::{CopyPath, TenantRecords, Validator};
use holdfast_storage::lease::LeaseRecord;
use holdfast_storage::mvcc::{KeySpan, Mvcc, Restore, RestoreError};
use holdfast_storage::{Row, crc32c};
use std::collections::BTreeSet;

/// The highest revision and version in a backup. It is half of the store's limit, which leaves room
/// for later writes.
pub const REVISION_MAX: i64 = VALIDATOR.counter_max();
const VALIDATOR: Validator = Validator(CopyPath::EtcdFile);

/// Who wrote a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Holdfast, as an etcd database.
    Holdfast,
    /// etcd.
    Etcd,
}

/// What a backup contains. The first five fields are those of `etcdutl snapshot status`.
#[derive(Clone)]
pub struct Contents {
    /// CRC-32C of all buckets.
    pub hash: u32,
    /// The revision of the last row. A compaction can leave it below the store's revision.
    pub last_revision: i64,
    /// The keys that exist.
    pub keys: u64,
    /// The size of the database.
    pub bytes: u64,
    /// etcd's storage version; empty before 3.6.
    pub version: String,
    /// Who wrote it.
    pub format: Format,
    /// All stored changes of keys.
    pub rows: u64,
    /// Everything but the rows.
    pub records: TenantRecords,
    /// The cluster that wrote it.
    pub origin: Origin,
    /// The tenant, if the file names it.
    pub tenant: Option<TenantLabel>,
    /// What an operator should know before a restore, in whole sentences.
    pub notes: Vec<String>,
    /// The last entry of etcd's log that it contains, and the number of etcd's members.
    pub(crate) index: u64,
    pub(crate) members: usize,
    pub(crate) kept_rows: KeptRows,
    /// [`Contents::hash`] before and after the rows, by which a second read finds changes.
    pub(crate) hash_around_rows: (u32, u32),
}

/// Why the revision of a backup cannot be raised.
#[derive(Debug, thiserror::Error)]
pub enum BumpError {
    /// The amount is out of range, or there is no compaction.
    #[error("--bump-revision needs a number from 1 to {0}, and it needs --mark-compacted")]
    Amount(i64),
    /// There is no amount.
    #[error("--mark-compacted needs --bump-revision")]
    NoAmount,
}

impl BumpError {
    /// Checks the flags, for a backup at `revision`.
    ///
    /// # Errors
    /// Without the compaction, a watch from a lost revision would silently miss its changes.
    pub fn check(amount: i64, marks_compacted: bool, revision: i64) -> Result<(), BumpError> {
        // The limit is above any revision that a tenant can import, and leaves room for the writes
        // before later backups.
        let max_amount = (REVISION_MAX / 4 * 3 - revision).max(0);
        match (amount, marks_compacted) {
            (0, false) => Ok(()),
            (0, true) => Err(BumpError::NoAmount),
            (1.., true) if amount <= max_amount => Ok(()),
            _ => Err(BumpError::Amount(max_amount)),
        }
    }
}

impl Contents {
    /// Sets the revision, which must not fall, and compacts there.
    pub fn continue_at(&mut self, revision: i64) {
        self.records.revision = revision;
        self.records.compacted = Some(revision);
    }

    /// Reads and verifies a whole database.
    pub(crate) fn of_database(
        source: &dyn ReadAt,
        progress: &Progress,
    ) -> Result<Contents, BackupError> {
        let database = Database::open(source)?;
        let mut metadata = DatabaseMetadata::read(&database)?;
        let kept_rows = kept_rows(
            &database,
            metadata
                .records
                .compacted
                .filter(|_| metadata.is_compacting),
        )?;

        // A further pass reads each bucket exactly once, which finds pages that two of them share.
        let all = Database::open(source)?;
        let mut rows = RowReader::new(&database, metadata.is_from_holdfast, &kept_rows);
        let (mut check, mut hash) = (RowCheck::new(), 0);
        let mut hash_around_rows = (0, 0);
        for name in all.buckets().keys() {
            hash = crc32c(hash, name);
            let before = hash;
            for element in all.cursor(name) {
                let element = element?;
                hash = crc32c(crc32c(hash, &element.key), &element.value);
                progress.add(element.key.len() + element.value.len());
                if name == buckets::KEY
                    && let Some(row) = rows.read(&element)?
                {
                    let invalid = |error| BackupError::record(buckets::KEY, &element, error);
                    check.add(&row).map_err(invalid)?;
                }
            }
            if name == buckets::KEY {
                hash_around_rows = (before, hash);
            }
        }
        let last_revision = rows.last_revision();
        metadata.records.revision = metadata.records.revision.max(last_revision);
        Ok(Contents {
            hash,
            last_revision,
            bytes: database.bytes(),
            version: metadata.version,
            format: if metadata.is_from_holdfast {
                Format::Holdfast
            } else {
                Format::Etcd
            },
            rows: check.rows,
            keys: check.finish(&mut metadata.records, &mut metadata.notes)?,
            records: metadata.records,
            origin: metadata.origin,
            tenant: metadata.tenant,
            notes: metadata.notes,
            index: metadata.index,
            members: metadata.members,
            kept_rows,
            hash_around_rows,
        })
    }
}

/// Builds the index as a member does at its start, which checks that the rows fit together.
pub(crate) struct RowCheck {
    /// Whether the tenant is in an import. Its keys may then name leases that do not exist yet.
    pub(crate) is_importing: bool,
    /// The index reports a missing row only later, so its error belongs to no page.
    index: Result<Restore, RestoreError>,
    rows: u64,
    last_revision: i64,
}

impl RowCheck {
    pub(crate) fn new() -> RowCheck {
        RowCheck {
            is_importing: false,
            // The real revisions are known only at the end.
            index: Ok(Mvcc::restore(REVISION_MAX, -1)),
            rows: 0,
            last_revision: 0,
        }
    }

    pub(crate) fn add(&mut self, row: &Row) -> Result<(), Box<dyn std::error::Error>> {
        (self.rows, self.last_revision) = (self.rows + 1, row.revision.main);
        VALIDATOR.row(row)?;
        match self.index.as_mut().map(|index| index.row(row.into())) {
            Ok(Err(error @ RestoreError::Discontinuous(_))) => self.index = Err(error),
            Ok(added) => added?,
            Err(_) => {}
        }
        Ok(())
    }

    /// For rows that were not read from the buckets of an etcd database.
    pub(crate) fn into_contents(
        self,
        mut records: TenantRecords,
        origin: Origin,
    ) -> Result<Contents, BackupError> {
        let mut notes = Vec::new();
        Ok(Contents {
            hash: 0,
            last_revision: self.last_revision,
            bytes: 0,
            version: String::new(),
            format: Format::Holdfast,
            rows: self.rows,
            keys: self.finish(&mut records, &mut notes)?,
            records,
            origin,
            tenant: None,
            notes,
            index: 0,
            members: 0,
            kept_rows: None,
            hash_around_rows: (0, 0),
        })
    }

    /// Returns the number of keys that exist.
    fn finish(
        self,
        records: &mut TenantRecords,
        notes: &mut Vec<String>,
    ) -> Result<u64, BackupError> {
        let revision = records.revision;
        if revision < self.last_revision {
            return Err(invalid(format!("its revision {revision} is impossible")));
        }
        VALIDATOR.records(records).map_err(invalid)?;
        let index = self.index.and_then(Restore::finish).map_err(invalid)?;
        if !self.is_importing {
            add_missing_leases(&index, records, notes);
        }
        Ok(index.view().count_at(KeySpan::ALL, REVISION_MAX))
    }
}

/// Creates the leases that keys name but the backup lacks, with the longest TTL. In etcd, such a
/// key never expires. Here, a later lease with that id would get the key, but only on members that
/// restart.
fn add_missing_leases(index: &Mvcc, records: &mut TenantRecords, notes: &mut Vec<String>) {
    let keys = index.view().range_at(KeySpan::ALL, REVISION_MAX);
    let mut missing: BTreeSet<i64> = keys
        .map(|(_, version)| version.lease)
        .filter(|id| *id != 0)
        .collect();
    for (id, _) in &records.leases {
        missing.remove(id);
    }
    if !missing.is_empty() {
        notes.push(format!(
            "Keys name {} leases that the backup lacks. These get the longest TTL.",
            missing.len()
        ));
    }
    let endless = missing
        .into_iter()
        .map(|id| (id, LeaseRecord::nearest(i64::MAX, 0)));
    records.leases.extend(endless);
}

pub(crate) fn invalid(error: impl ToString) -> BackupError {
    BackupError::Contents(error.to_string())
}
