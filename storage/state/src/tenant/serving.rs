//! Whether a tenant is importing, fenced or rolling back, which decides what its clients may do.

use crate::tenant::Tenant;
use crate::transfer::import::{HeldRows, Import, ImportError, ImportProgress, MOVE_SOURCE};
use crate::transfer::rollback::{Rollback, RollbackPhase};
use std::sync::atomic::Ordering;

/// The values of [`Tenant::import_phase`].
const NOT_IMPORTING: u8 = 0;

const COPYING: u8 = 1;

const FOLLOWING: u8 = 2;

pub(crate) fn phase_of(import: Option<&Import>) -> u8 {
    match import {
        None => NOT_IMPORTING,
        Some(import) if import.progress.is_following => FOLLOWING,
        Some(_) => COPYING,
    }
}

impl Tenant {
    /// Whether an import is in progress.
    pub fn is_importing(&self) -> bool {
        self.import_phase.load(Ordering::Acquire) != NOT_IMPORTING
    }

    /// Whether an import is in progress whose keys must not be read yet.
    pub fn is_copying(&self) -> bool {
        self.import_phase.load(Ordering::Acquire) == COPYING
    }

    /// The refusal `of_import`, unless the import in progress is a rollback.
    pub fn import_refusal(&self, of_import: ImportError) -> ImportError {
        match self.rollback().is_running() {
            true => ImportError::RollingBack,
            false => of_import,
        }
    }

    /// Whether this member must not serve the tenant, because of a move. On the target, that lasts
    /// until this member has applied all that was received.
    pub fn is_away(&self) -> bool {
        let is_of_move = |import: &Import| import.progress.source == MOVE_SOURCE;
        self.is_closed_by_move()
            || (self.is_importing() && self.import.lock().as_ref().is_some_and(is_of_move))
    }

    /// Whether a migration has fenced the tenant.
    pub fn is_fenced(&self) -> bool {
        self.is_fenced.load(Ordering::Acquire)
    }

    /// The target for which the tenant is fenced.
    pub fn fence(&self) -> Option<String> {
        self.fence.lock().clone()
    }

    pub(crate) fn set_fence(&self, target: Option<String>) {
        self.is_fenced.store(target.is_some(), Ordering::Release);
        *self.fence.lock() = target;
    }

    /// Checks that no other store accepts writes for these keys. Linearizable reads and renewals of
    /// leases need that, after their ReadIndex.
    ///
    /// # Errors
    /// [`ImportError::Fenced`], [`ImportError::Following`], [`ImportError::RollingBack`].
    pub fn check_authoritative(&self) -> Result<(), ImportError> {
        if self.is_fenced() || self.is_closed_by_move() {
            Err(ImportError::Fenced)
        } else if self.is_importing() {
            Err(self.import_refusal(ImportError::Following))
        } else {
            Ok(())
        }
    }

    /// How far the import is, if one is in progress.
    pub fn import_progress(&self) -> Option<ImportProgress> {
        let import = self.import.lock();
        import.as_ref().map(|import| import.progress.clone())
    }

    /// The rows that wait for the rest of their transaction.
    pub fn held_rows(&self) -> HeldRows {
        let import = self.import.lock();
        import
            .as_ref()
            .map(|import| import.held)
            .unwrap_or_default()
    }

    /// The logical size of the parts of a rollback that is not committed.
    pub fn staged_rollback_bytes(&self) -> u64 {
        match self.rollback() {
            Rollback {
                phase: RollbackPhase::Staging,
                bytes,
                ..
            } => bytes,
            _ => 0,
        }
    }

    /// The state of the latest rollback.
    pub fn rollback(&self) -> Rollback {
        *self.rollback.lock()
    }
}
