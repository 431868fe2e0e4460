//! The present serving state of a tenant.

use crate::request::answer::Refusal;
use crate::serving::state::ServingState;
use crate::serving::table::RequestKind;
use crate::transfer::transfers::Transfers;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU8, Ordering};

/// Both halves of a tenant's [`ServingState`], which requests read without a lock, and its
/// [`Transfers`]. It is replicated state: what only this member knows is not in it.
pub struct Serving {
    of_platform: AtomicU8,
    /// Derived from `transfers`.
    of_tenant: AtomicU8,
    /// No other lock is taken while this one is held.
    transfers: Mutex<Transfers>,
}

fn load(state: &AtomicU8) -> ServingState {
    ServingState::ALL[usize::from(state.load(Ordering::Acquire))]
}

impl Serving {
    pub(crate) fn new(of_platform: ServingState, transfers: Transfers) -> Serving {
        Serving {
            of_platform: AtomicU8::new(of_platform as u8),
            of_tenant: AtomicU8::new(transfers.serving_state() as u8),
            transfers: Mutex::new(transfers),
        }
    }

    /// Checks that the tenant serves a request now.
    ///
    /// # Errors
    /// See [`ServingState::check`].
    pub fn check(&self, kind: RequestKind) -> Result<(), Refusal> {
        self.check_at(self.of_platform(), kind)
    }

    /// The same for a command. `of_platform` is the state at its position in the log.
    pub(crate) fn check_at(
        &self,
        of_platform: ServingState,
        kind: RequestKind,
    ) -> Result<(), Refusal> {
        of_platform.check(kind)?;
        load(&self.of_tenant).check(kind)
    }

    /// Whether [`Serving::check`] succeeds.
    pub fn permits(&self, kind: RequestKind) -> bool {
        self.check(kind).is_ok()
    }

    /// Whether one half has this state, for reports. Requests use [`Serving::check`].
    pub fn is(&self, state: ServingState) -> bool {
        self.of_platform() == state || load(&self.of_tenant) == state
    }

    pub(crate) fn of_platform(&self) -> ServingState {
        load(&self.of_platform)
    }

    pub(crate) fn set_of_platform(&self, state: ServingState) {
        self.of_platform.store(state as u8, Ordering::Release);
    }

    /// A copy of the tenant's import, fence and rollback.
    pub fn transfers(&self) -> Transfers {
        self.transfers.lock().clone()
    }

    pub(crate) fn change_transfers(&self, change: impl FnOnce(&mut Transfers)) {
        let mut transfers = self.transfers.lock();
        change(&mut transfers);
        self.of_tenant
            .store(transfers.serving_state() as u8, Ordering::Release);
    }
}
