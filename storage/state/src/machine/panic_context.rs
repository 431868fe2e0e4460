//! Lets the report of a panic name the tenant whose command caused it.

use crate::tenant_state::Tenant;
use std::cell::Cell;
use std::sync::Arc;

thread_local! {
    static APPLYING: Cell<Option<Arc<str>>> = const { Cell::new(None) };
}

/// Takes the name of the tenant whose command or index this thread is working on. For a panic hook.
pub fn applying_tenant() -> Option<Arc<str>> {
    APPLYING.try_with(Cell::take).ok()?
}

/// Sets [`applying_tenant`] until it is dropped.
pub(super) struct PanicContext(());

impl PanicContext {
    pub(super) fn enter(tenant: &Tenant) -> PanicContext {
        APPLYING.set(Some(tenant.name()));
        PanicContext(())
    }
}

impl Drop for PanicContext {
    fn drop(&mut self) {
        APPLYING.set(None);
    }
}
