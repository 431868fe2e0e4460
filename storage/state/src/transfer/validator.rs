//! Validates tenant data that comes from outside the cluster: from backups, imports and moves.
//!
//! Such data is untrusted. A revision near `i64::MAX`, for example, would overflow at a later
//! write. The rule is that an accepted tenant can still be changed, restarted, saved and restored.
//! Decoding has already checked the format, and the index checks that the rows form a history. This
//! module checks bounds and consistency.

use crate::records::contents::CopyPath;
use crate::records::error::RestoreError;
use crate::records::tenant_records::TenantRecords;
use crate::request::response::ALARMS_MAX;
use crate::serving::state::ServingState;
use crate::tenant_registry::{Registry, TenantRecord, check_name};
use crate::transfer::import::{HELD_BYTES_MAX, IMPORT_SOURCE_BYTES_MAX, ImportStep};
use crate::transfer::transfers::Transfers;
use bytes::Bytes;
use holdfast_auth::AuthState;
use holdfast_auth::bounds::STATE_BYTES;
use holdfast_storage::mvcc::{IMPORTED_REVISION_MAX, REVISION_MAX};
use holdfast_storage::{RecordKind, Row, TenantId};

/// Why contents from outside are refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidContents {
    /// A counter or a size leaves no room for later changes.
    #[error("its {what} is {found}, and may be at most {max}")]
    TooHigh {
        /// The name of the number.
        what: &'static str,
        /// Its value.
        found: u64,
        /// Its bound.
        max: u64,
    },
    /// No cluster writes such contents.
    #[error("{0}")]
    Malformed(String),
}

impl From<RestoreError> for InvalidContents {
    fn from(error: RestoreError) -> InvalidContents {
        InvalidContents::Malformed(error.to_string())
    }
}

fn check_max(what: &'static str, found: u64, max: u64) -> Result<(), InvalidContents> {
    (found <= max)
        .then_some(())
        .ok_or(InvalidContents::TooHigh { what, found, max })
}

fn require(holds: bool, fault: &str) -> Result<(), InvalidContents> {
    holds
        .then_some(())
        .ok_or_else(|| InvalidContents::Malformed(fault.to_owned()))
}

/// Validates what enters by one path. Each method fails with [`InvalidContents`].
#[derive(Clone, Copy, Debug)]
pub struct Validator(pub CopyPath);

impl Validator {
    /// The highest revision, version or other counter. Each bound is half of the next one, so that
    /// an imported tenant can still move after any number of writes, a moved one can be restored,
    /// and a restored one can start.
    pub const fn counter_max(self) -> i64 {
        match self.0 {
            CopyPath::Migrate | CopyPath::Rollback => IMPORTED_REVISION_MAX / 2,
            CopyPath::Move => IMPORTED_REVISION_MAX,
            CopyPath::EtcdFile | CopyPath::PlatformFile | CopyPath::Archive => REVISION_MAX / 2,
            CopyPath::RaftSnapshot => REVISION_MAX,
        }
    }

    fn counter(self, what: &'static str, found: u64) -> Result<(), InvalidContents> {
        check_max(what, found, self.counter_max().unsigned_abs())
    }

    /// Checks a row.
    pub fn row(self, row: &Row) -> Result<(), InvalidContents> {
        self.counter("revision", row.revision.main.unsigned_abs())?;
        self.counter("version of a key", row.version.unsigned_abs())
    }

    /// Checks a step of an import, before it is proposed.
    pub fn step(self, step: &ImportStep) -> Result<(), InvalidContents> {
        match step {
            ImportStep::Rows { rows, through, .. } => {
                self.counter("revision", through.unsigned_abs())?;
                rows.iter().try_for_each(|row| self.row(row))
            }
            // These bring no counters: a rollback's keys get new ones, and what a move adopts is
            // checked by `stored_records`.
            ImportStep::Begin { .. }
            | ImportStep::Follow { .. }
            | ImportStep::Leases(_)
            | ImportStep::Finish { .. }
            | ImportStep::Adopt
            | ImportStep::AdoptAll
            | ImportStep::RaiseRevision(_)
            | ImportStep::Fence { .. }
            | ImportStep::Rollback(_) => Ok(()),
        }
    }

    /// Checks users and roles.
    pub fn auth(self, auth: &AuthState) -> Result<(), InvalidContents> {
        self.counter("auth revision", auth.revision())?;
        // One change may exceed the limit by a tenth.
        check_max(
            "size of users and roles",
            auth.size_bytes(),
            2 * STATE_BYTES,
        )
    }

    /// Checks decoded state records.
    pub fn records(self, records: &TenantRecords) -> Result<(), InvalidContents> {
        // The revision is at least the compacted one, and decoding bounds the times of leases.
        let TenantRecords {
            revision,
            compacted: _,
            leases: _,
            has_owned_leases: _,
            alarms,
            auth,
        } = records;
        self.counter("revision", revision.unsigned_abs())?;
        check_max("number of alarms", alarms.len() as u64, ALARMS_MAX as u64)?;
        self.auth(auth)
    }

    /// Checks and decodes the state records that arrive for a tenant.
    pub fn stored_records(
        self,
        tenant: TenantId,
        stored: &[(Bytes, Bytes)],
    ) -> Result<(TenantRecords, Transfers), InvalidContents> {
        let is_own = |key: &[u8]| {
            self.0.carries(key) && RecordKind::of_key(key).is_some_and(|(_, id)| id == tenant)
        };
        require(
            stored.iter().all(|(key, _)| is_own(key)),
            "it has a state record of another tenant, or of a kind that this path does not carry",
        )?;
        require(
            stored.is_sorted_by(|a, b| a.0 < b.0),
            "its state records are not in order",
        )?;
        let (records, transfers) = (
            TenantRecords::decode(stored, tenant)?,
            Transfers::decode(stored, tenant)?,
        );
        self.records(&records)?;
        let Transfers {
            import,
            held,
            fence,
            rollback,
        } = &transfers;
        require(
            fence.as_ref().is_none_or(|target| {
                import.is_none() && (1..=IMPORT_SOURCE_BYTES_MAX).contains(&target.len())
            }),
            "it has a fence that could not be lifted",
        )?;
        require(
            transfers.serving_state() != ServingState::Elsewhere,
            "it is the incomplete copy of a move",
        )?;
        require(
            import.is_some() || !rollback.is_running(),
            "its rollback lacks its import",
        )?;
        require(
            transfers.serving_state() != ServingState::AwaitingRollback
                || (self.0 != CopyPath::Move && !rollback.is_running() && held.rows == 0),
            "it was reset, and cannot await its rollback here",
        )?;
        // Members prune at their own pace, and would then differ about further rows.
        require(
            transfers.serving_state() != ServingState::Copying || records.compacted <= Some(1),
            "it is compacted before its import has the whole history",
        )?;
        check_max("incomplete transaction", held.bytes, HELD_BYTES_MAX)?;
        self.counter("number of parts of rollbacks", rollback.end)?;
        Ok((records, transfers))
    }

    /// Checks and decodes the records of all tenants.
    pub fn registry(self, stored: &[(Bytes, Bytes)]) -> Result<Registry, InvalidContents> {
        let registry = Registry::from_records(stored)?;
        for (id, record) in registry.iter() {
            check_max(
                "number of a tenant",
                id.0.into(),
                u64::from(TenantId::STAGING_BIT) - 1,
            )?;
            self.settings(record)?;
        }
        Ok(registry)
    }

    /// Checks a tenant's record in the registry.
    pub fn settings(self, record: &TenantRecord) -> Result<(), InvalidContents> {
        require(check_name(&record.name).is_ok(), "its name is invalid")?;
        // The upper half of a move's id is its start time.
        let seconds = record
            .last_move
            .as_ref()
            .map_or(0, |last| (last.id >> 64) as u64);
        self.counter("time of its last move", seconds)?;
        self.counter("generation of client CAs", record.generation)
    }
}
