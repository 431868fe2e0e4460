//! A tenant in transit (`docs/internals/copies.md`).
//!
//! Each *source* yields a [`TenantImage`], and each *sink* takes one. A source knows no sink. An
//! image from outside the cluster exists only after its records and all its rows were validated.

mod check;
mod history;
mod store;

pub use check::{CheckedRows, RowCheck, RowCounts};
pub use history::{KeptRows, NewestRows};

use crate::records::contents::CopyPath;
use crate::records::error::RestoreError;
use crate::records::renumbered_key;
use crate::records::tenant_records::TenantRecords;
use crate::serving::state::ServingState;
use crate::tenant_registry::{Registry, TenantRecord, TenantUid};
use crate::transfer::reset::ResetTenant;
use crate::transfer::transfers::Transfers;
use crate::transfer::validator::{InvalidContents, Validator};
use bytes::Bytes;
use holdfast_storage::lease::LeaseRecord;
use holdfast_storage::level::OLDEST_LEVEL;
use holdfast_storage::{Row, TenantId};
use std::io;
use std::sync::Arc;

/// Takes the next row. Its error ends the reading.
pub type RowVisitor<'a> = &'a mut dyn FnMut(Row) -> io::Result<()>;

/// The rows of an image. They can be read any number of times, and are not held in memory.
pub trait RowSource: Send + Sync {
    /// Passes on the rows in the order of their revisions.
    ///
    /// # Errors
    /// Those of `visit` and of the source, also if that has changed since the validation.
    fn read(&self, visit: RowVisitor<'_>) -> io::Result<()>;

    /// Passes on the parts that a running rollback has yet to write.
    ///
    /// # Errors
    /// As for [`RowSource::read`].
    fn read_rollback_parts(&self, _visit: RowVisitor<'_>) -> io::Result<()> {
        Ok(())
    }
}

impl dyn RowSource + '_ {
    /// Like [`RowSource::read`], for a visitor with its own type of error.
    ///
    /// # Errors
    /// As for [`RowSource::read`].
    pub fn try_each<E: From<io::Error>>(
        &self,
        mut each: impl FnMut(Row) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut failure = None;
        let read = self.read(&mut |row| {
            each(row).map_err(|error| {
                failure = Some(error);
                io::ErrorKind::Interrupted.into()
            })
        });
        failure.map_or_else(|| Ok(read?), Err)
    }
}

struct NoRows;

impl RowSource for NoRows {
    fn read(&self, _: RowVisitor<'_>) -> io::Result<()> {
        Ok(())
    }
}

/// The rows of another source, changed or left out.
struct MappedRows<F>(Arc<dyn RowSource>, F);

impl<F: Fn(Row) -> Option<Row> + Send + Sync> RowSource for MappedRows<F> {
    fn read(&self, visit: RowVisitor<'_>) -> io::Result<()> {
        self.0
            .read(&mut |row| self.1(row).map_or(Ok(()), &mut *visit))
    }

    fn read_rollback_parts(&self, visit: RowVisitor<'_>) -> io::Result<()> {
        self.0.read_rollback_parts(visit)
    }
}

/// Where and when a tenant had the state of an image.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// The id of its cluster; 0 if the source does not say.
    pub cluster_id: u64,
    /// That cluster's format level, which a restored cluster keeps.
    pub level: u32,
    /// In milliseconds since the epoch; 0 if the source does not say.
    pub time_ms: u64,
    /// The tenant that a store or a snapshot file names.
    pub label: Option<TenantLabel>,
    /// What an archive knows in addition.
    pub archived: Option<Archived>,
}

/// The tenant whose state a file has.
#[derive(Clone, Debug)]
pub struct TenantLabel {
    /// Its UID.
    pub uid: TenantUid,
    /// Its name when the file was written.
    pub name: String,
    /// Whether its cluster had a continuous backup.
    pub is_archived: bool,
}

impl TenantLabel {
    /// Whether this is its name or its UID.
    pub fn is_named(&self, name: &str) -> bool {
        name == self.name || name == self.uid.to_string()
    }
}

/// A state in an archive. Times are in milliseconds since the epoch.
#[derive(Clone, Copy, Debug)]
pub struct Archived {
    /// The tenant's number in the archive.
    pub number: TenantId,
    /// When it had these keys. `None` for a revision between two marks.
    pub keys_time_ms: Option<u64>,
    /// When it had these users, roles and leases.
    pub records_time_ms: u64,
    /// Whether it was the target of an unfinished import, whose keys an archive lacks.
    pub is_importing: bool,
    /// Whether this is the newest state, and damage has kept later changes from the archive.
    pub is_interrupted: bool,
}

/// One state of a tenant: its settings, its records, and a stream of its rows.
#[derive(Clone)]
pub struct TenantImage {
    /// Its number in the source's list of tenants.
    pub id: TenantId,
    /// Its record in that list. Without a list, the image has that of `default`.
    pub settings: TenantRecord,
    /// Its revisions, leases, alarms and users.
    pub records: TenantRecords,
    /// Where it comes from.
    pub origin: Origin,
    /// What the validation has counted. The store's rows are neither validated nor counted.
    pub counts: RowCounts,
    /// What a person should know before a restore, in whole sentences.
    pub notes: Vec<String>,
    /// Why it may accept withdrawn credentials, or may serve elsewhere.
    pub doubts: Vec<String>,
    /// The state records of its import, fence and rollback, and the state that follows from them.
    transfer_records: Vec<(Bytes, Bytes)>,
    serving: ServingState,
    rows: Arc<dyn RowSource>,
}

impl TenantImage {
    /// Validates that records and rows fit together. `stored` are the state records of the tenant
    /// `id` from which `records` were decoded, if there are any.
    ///
    /// # Errors
    /// [`InvalidContents`].
    pub fn new(
        id: TenantId,
        (records, stored): (TenantRecords, &[(Bytes, Bytes)]),
        (rows, mut checked): (Arc<dyn RowSource>, CheckedRows),
        origin: Origin,
    ) -> Result<TenantImage, InvalidContents> {
        if records.revision < checked.last_revision {
            let text = format!("its revision {} is impossible", records.revision);
            return Err(InvalidContents::Malformed(text));
        }
        Validator(CopyPath::EtcdFile).records(&records)?;
        let mut image = TenantImage::unchecked(id, (records, stored), rows, origin)?;
        image.counts = checked.counts;
        image.origin.level = image.origin.level.max(OLDEST_LEVEL);
        for name in image.records.auth.require_uid_of_issuers() {
            image.notes.push(format!(
                "From now on, clients of the issuer {name:?} must select the tenant by its UID."
            ));
        }
        // The keys of an import come before their leases.
        if !image.is_importing() {
            let missing = checked.take_missing_leases(&image.records);
            image.add_missing_leases(missing);
        }
        Ok(image)
    }

    /// A tenant as after a reset at this revision, without rows.
    ///
    /// # Errors
    /// [`InvalidContents`].
    pub fn of_reset(
        id: TenantId,
        revision: i64,
        origin: Origin,
    ) -> Result<TenantImage, InvalidContents> {
        let reset = ResetTenant::at(revision);
        let reset = reset.map_err(|error| InvalidContents::Malformed(error.to_string()))?;
        let stored = reset.records(id);
        let records = TenantRecords::decode(&stored, id)?;
        Ok(TenantImage::unchecked(
            id,
            (records, &stored),
            Arc::new(NoRows),
            origin,
        )?)
    }

    fn unchecked(
        id: TenantId,
        (records, stored): (TenantRecords, &[(Bytes, Bytes)]),
        rows: Arc<dyn RowSource>,
        origin: Origin,
    ) -> Result<TenantImage, RestoreError> {
        let settings = Registry::default().get(TenantId::DEFAULT).cloned();
        let of_transfers = stored
            .iter()
            .filter(|it| !CopyPath::EtcdFile.carries(&it.0));
        Ok(TenantImage {
            id,
            settings: settings.map(Arc::unwrap_or_clone).unwrap_or_default(),
            records,
            origin,
            counts: RowCounts::default(),
            notes: Vec::new(),
            doubts: Vec::new(),
            transfer_records: of_transfers.cloned().collect(),
            serving: Transfers::decode(stored, id)?.serving_state(),
            rows,
        })
    }

    /// In etcd, a key whose lease is missing never expires. Here, a later lease with that id would
    /// get the key, but only on members that restart.
    fn add_missing_leases(&mut self, missing: Vec<i64>) {
        if !missing.is_empty() {
            self.notes.push(format!(
                "Keys name {} leases that the backup lacks. These get the longest TTL.",
                missing.len()
            ));
        }
        let endless = |id| (id, LeaseRecord::nearest(i64::MAX, 0));
        self.records.leases.extend(missing.into_iter().map(endless));
    }

    /// Its rows.
    pub fn rows(&self) -> &dyn RowSource {
        &*self.rows
    }

    /// Its state records for a tenant with this number, ordered by key.
    pub fn stored_records(&self, id: TenantId) -> Vec<(Bytes, Bytes)> {
        let renumbered =
            |(key, value): &(Bytes, Bytes)| Some((renumbered_key(key, id)?, value.clone()));
        let of_transfers = self.transfer_records.iter().filter_map(renumbered);
        let mut all = Vec::from_iter(self.records.encode(id).chain(of_transfers));
        all.sort_unstable();
        all
    }

    /// The UID of the tenant whose state this is, as far as the source says.
    pub fn uid(&self) -> TenantUid {
        let label = self.origin.label.as_ref();
        label.map_or(self.settings.uid, |label| label.uid)
    }

    /// The serving state according to its own records, without what its settings add.
    pub fn serving(&self) -> ServingState {
        self.serving
    }

    /// Whether it is in an import, whose keys an archive lacks.
    pub fn lacks_keys(&self) -> bool {
        self.origin.archived.is_some_and(|it| it.is_importing)
    }

    /// Whether it is the target of an import, which can only continue with its present revision.
    pub fn is_importing(&self) -> bool {
        use ServingState::{Copying, Following};
        self.lacks_keys() || matches!(self.serving, Copying | Following)
    }

    /// Fences it for a migration to `target`.
    pub fn fence(&mut self, target: String) {
        self.serving = ServingState::FencedForMigration;
        self.transfer_records = vec![(TenantRecords::fence_key(self.id), target.into())];
    }

    /// Drops its import, fence and rollback, so that it serves.
    pub fn open(&mut self) {
        (self.serving, self.transfer_records) = (ServingState::Active, Vec::new());
    }

    /// Raises the revision, and compacts there.
    pub fn continue_at(&mut self, revision: i64) {
        self.records.revision = revision;
        self.records.compacted = Some(revision);
    }

    /// Leaves out the rows that its compaction has made unreadable. It reads all rows once.
    ///
    /// # Errors
    /// Those of the source.
    pub fn drop_compacted_rows(&mut self) -> io::Result<()> {
        let Some(mark) = self.records.compacted else {
            return Ok(());
        };
        let mut newest = NewestRows::up_to(mark);
        self.rows.read(&mut |row| {
            newest.add(&row);
            Ok(())
        })?;
        self.counts.bytes = newest.kept_bytes();
        let kept = newest.finish();
        self.map_rows(move |row| kept.contains(row.revision).then_some(row));
        Ok(())
    }

    /// Changes each row, or leaves it out. All rows of a key must fare alike.
    pub fn map_rows(&mut self, map: impl Fn(Row) -> Option<Row> + Send + Sync + 'static) {
        self.rows = Arc::new(MappedRows(self.rows.clone(), map));
    }
}
