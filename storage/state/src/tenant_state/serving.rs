//! The present serving state of a tenant.

use crate::request::response::Refusal;
use crate::serving::state::ServingState;
use crate::serving::table::RequestKind;
use crate::transfer::transfers::Transfers;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU8, Ordering};

/// A tenant's two [`ServingState`]s, one set by the platform and one by its own root, and its
/// [`Transfers`]. Requests read the states without a lock. All of this is replicated; a quarantine,
/// which only this member knows, is not part of it.
pub struct Serving {
    platform_state: AtomicU8,
    /// Derived from `transfers`.
    tenant_state: AtomicU8,
    /// No other lock is taken while this one is held.
    transfers: Mutex<Transfers>,
}

fn load(state: &AtomicU8) -> ServingState {
    ServingState::ALL[usize::from(state.load(Ordering::Acquire))]
}

impl Serving {
    pub(crate) fn new(platform_state: ServingState, transfers: Transfers) -> Serving {
        Serving {
            platform_state: AtomicU8::new(platform_state as u8),
            tenant_state: AtomicU8::new(transfers.serving_state() as u8),
            transfers: Mutex::new(transfers),
        }
    }

    /// Checks that the tenant serves a request now.
    ///
    /// # Errors
    /// See [`ServingState::check`].
    pub fn check(&self, kind: RequestKind) -> Result<(), Refusal> {
        self.check_at(self.platform_state(), kind)
    }

    /// Like [`Serving::check`], for a command that is applied. `platform_state` is the platform's
    /// state at the command's position in the log.
    pub(crate) fn check_at(
        &self,
        platform_state: ServingState,
        kind: RequestKind,
    ) -> Result<(), Refusal> {
        platform_state.check(kind)?;
        load(&self.tenant_state).check(kind)
    }

    /// Whether [`Serving::check`] succeeds.
    pub fn permits(&self, kind: RequestKind) -> bool {
        self.check(kind).is_ok()
    }

    /// Whether one half has this state, for reports. Requests use [`Serving::check`].
    pub fn is(&self, state: ServingState) -> bool {
        self.platform_state() == state || load(&self.tenant_state) == state
    }

    /// Whether a client's import into the tenant has begun, and is not finished.
    pub fn has_unfinished_import(&self) -> bool {
        self.is(ServingState::Copying) || self.is(ServingState::Following)
    }

    pub(crate) fn platform_state(&self) -> ServingState {
        load(&self.platform_state)
    }

    pub(crate) fn set_platform_state(&self, state: ServingState) {
        self.platform_state.store(state as u8, Ordering::Release);
    }

    /// A copy of the tenant's import, fence and rollback.
    pub fn transfers(&self) -> Transfers {
        self.transfers.lock().clone()
    }

    pub(crate) fn change_transfers(&self, change: impl FnOnce(&mut Transfers)) {
        let mut transfers = self.transfers.lock();
        change(&mut transfers);
        self.tenant_state
            .store(transfers.serving_state() as u8, Ordering::Release);
    }
}
