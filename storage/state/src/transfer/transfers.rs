//! The import, fence and rollback of a tenant, and their state records.

use crate::command::{decode_import, decode_rows, encode_import};
use crate::records::error::{RestoreError, damaged};
use crate::records::{Records, record_key, with_prefix};
use crate::serving::state::ServingState;
use crate::transfer::import::{HeldRows, ImportProgress, ImportSource, ImportStep};
use crate::transfer::rollback::{PARTS_MAX, Rollback, RollbackPhase};
use bytes::{Buf, Bytes};
use holdfast_storage::{RecordKind, TenantId};

/// The phase byte that marks the record of an [`ImportSource::Reset`]. A reserved source name would
/// not do, because clients may have used any name.
const RESET_PHASE: u8 = 2;

/// The replicated state of what enters or leaves a tenant.
#[derive(Clone, Debug, Default)]
pub struct Transfers {
    /// The import in progress. A committed rollback and the target of a move have one, too.
    pub import: Option<ImportProgress>,
    /// The imported rows that wait for the rest of their transaction.
    pub held: HeldRows,
    /// The target of the migration for which the tenant is fenced.
    pub fence: Option<String>,
    /// The latest rollback.
    pub rollback: Rollback,
}

impl Transfers {
    /// The serving state that follows from the transfers. The platform sets a second one, and a
    /// request must be permitted in both.
    pub fn serving_state(&self) -> ServingState {
        match (&self.import, &self.fence) {
            // The copy may be open in the registry while this member still applies its rows.
            (Some(import), _) if import.source == ImportSource::Move => ServingState::Elsewhere,
            (Some(import), _) if import.source == ImportSource::Reset => {
                ServingState::AwaitingRollback
            }
            (Some(_), _) if self.rollback.is_running() => ServingState::RollingBack,
            (Some(import), _) if import.is_following => ServingState::Following,
            (Some(_), _) => ServingState::Copying,
            (None, Some(_)) => ServingState::FencedForMigration,
            (None, None) => ServingState::Active,
        }
    }

    /// Whether an import has not copied the whole history yet.
    pub fn lacks_history(&self) -> bool {
        self.import
            .as_ref()
            .is_some_and(|import| !import.is_following)
    }

    /// The logical size of the parts of a rollback that is not committed.
    pub fn staged_rollback_bytes(&self) -> u64 {
        match self.rollback.phase {
            RollbackPhase::Staging => self.rollback.bytes,
            _ => 0,
        }
    }

    /// Decodes the transfers of `tenant` from state records, which are ordered by key.
    ///
    /// # Errors
    /// [`RestoreError::Record`].
    pub fn decode(records: &Records, tenant: TenantId) -> Result<Transfers, RestoreError> {
        let (import, held) = restore_import(records, tenant)?;
        let fence = with_prefix(records, &record_key(RecordKind::Fence, tenant, &[])).first();
        let fence = fence.map(|(key, value)| {
            String::from_utf8(value.to_vec()).map_err(|error| damaged(key, error))
        });
        Ok(Transfers {
            import,
            held,
            fence: fence.transpose()?,
            rollback: restore_rollback(records, tenant)?,
        })
    }
}

/// The key of the state record with one part of an incomplete imported transaction.
pub(crate) fn held_key(tenant: TenantId, part: u32) -> Bytes {
    record_key(RecordKind::Import, tenant, &part.to_be_bytes())
}

/// Encodes an import's record: a byte for the phase, and then the step `Begin` as in the log.
pub(crate) fn encode_progress(progress: &ImportProgress) -> Bytes {
    let mut record = vec![match progress.source {
        ImportSource::Reset => RESET_PHASE,
        ImportSource::Named(_) | ImportSource::Move => u8::from(progress.is_following),
    }];
    let begin = ImportStep::Begin {
        source: progress.source.encode(),
        source_compacted: progress.source_compacted,
    };
    encode_import(&begin, &mut record);
    record.into()
}

/// The import of a tenant among all state records, which are ordered by key.
fn restore_import(
    records: &[(Bytes, Bytes)],
    tenant: TenantId,
) -> Result<(Option<ImportProgress>, HeldRows), RestoreError> {
    let prefix = record_key(RecordKind::Import, tenant, &[]);
    let Some(((key, value), parts)) = with_prefix(records, &prefix).split_first() else {
        return Ok(Default::default());
    };
    let mut rest = value.slice(value.len().min(1)..);
    let progress = match (value.first(), decode_import(&mut rest)) {
        (
            Some(&phase @ (0 | 1 | RESET_PHASE)),
            Ok(ImportStep::Begin {
                source,
                source_compacted,
            }),
        ) if *key == prefix && rest.is_empty() => ImportProgress {
            source: match phase {
                RESET_PHASE => ImportSource::Reset,
                _ => ImportSource::decode(&source),
            },
            source_compacted,
            is_following: phase == 1,
        },
        _ => return Err(damaged(key, "not the state of an import")),
    };
    let mut held = HeldRows::default();
    for (key, value) in parts {
        if *key != held_key(tenant, held.records) {
            return Err(damaged(
                key,
                "an earlier part of the transaction is missing",
            ));
        }
        held = held.with(&decode_rows(&mut value.clone()).map_err(|error| damaged(key, error))?);
    }
    Ok((Some(progress), held))
}

/// The rollback of a tenant among all state records, which are ordered by key.
pub(crate) fn restore_rollback(
    records: &[(Bytes, Bytes)],
    tenant: TenantId,
) -> Result<Rollback, RestoreError> {
    let Some((key, value)) =
        with_prefix(records, &record_key(RecordKind::Rollback, tenant, &[])).first()
    else {
        return Ok(Rollback::default());
    };
    let invalid = || damaged(key, "not the state of a rollback");
    let mut rest = value.clone();
    let mut next = || rest.try_get_u64_le().map_err(|_| invalid());
    let phases = [
        RollbackPhase::None,
        RollbackPhase::Staging,
        RollbackPhase::Deleting,
        RollbackPhase::Writing,
        RollbackPhase::Done,
    ];
    let state = Rollback {
        phase: *phases.get(next()? as usize).ok_or_else(invalid)?,
        id: next()?,
        first: next()?,
        end: next()?,
        bytes: next()?,
        keys: next()?,
        leases: next()?,
    };
    let parts = state.end.checked_sub(state.first);
    let is_valid = rest.is_empty() && parts.is_some_and(|parts| parts <= PARTS_MAX);
    is_valid.then_some(state).ok_or_else(invalid)
}
