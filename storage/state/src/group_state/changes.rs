//! Stages the changes of commands, and tells the [journal](super::journal) of them.

use crate::group_state::Tenants;
use crate::group_state::journal::{Cut, Journal, Trail};
use holdfast_storage::backend::StoreView;
use holdfast_storage::{Change, LogPosition, TenantId};
use parking_lot::{MappedMutexGuard, MutexGuard};
use std::sync::atomic::Ordering;
use std::time::Duration;

impl Tenants {
    /// The journal, which begins with the first call. All commands wait for the guard.
    pub fn journal(&self) -> MappedMutexGuard<'_, Journal> {
        MutexGuard::map(self.journal.lock(), |journal| {
            journal.get_or_insert_with(|| Journal::new(self.store.clone()))
        })
    }

    /// How many snapshots and repairs this process has begun to install.
    pub fn installations(&self) -> u64 {
        self.installations.load(Ordering::SeqCst)
    }

    /// Runs `install`, which gives one tenant or all their state at `index`.
    pub(crate) fn install<T>(
        &self,
        (tenant, index): (Option<TenantId>, u64),
        install: impl FnOnce() -> T,
    ) -> T {
        self.installations.fetch_add(1, Ordering::SeqCst);
        let mut journal = self.journal.lock();
        journal.iter_mut().for_each(|it| it.forget(tenant, index));
        install()
    }

    /// Stages the changes of the entry at `position`.
    pub(crate) fn stage(&self, position: LogPosition, changes: Vec<Change>) {
        let mut journal = self.journal.lock();
        if let Some(journal) = &mut *journal {
            journal.note(Some(position), &changes);
        }
        self.store.stage(position, changes);
    }

    /// Stages the changes of a queued command. That can take long, so other tenants do not wait.
    pub(crate) fn stage_between_entries(&self, id: TenantId, changes: Vec<Change>) {
        if let Some(journal) = &mut *self.journal.lock() {
            journal.note(None, &changes);
            journal.staging.push(id);
        }
        self.store.stage_between_entries(changes);
        if let Some(journal) = &mut *self.journal.lock() {
            journal.staging.retain(|other| *other != id);
        }
    }

    /// A new cut of the journal, with the store and a tenant's trail at that moment.
    pub fn cut_with_view(&self, id: TenantId) -> (Cut, StoreView, Trail) {
        loop {
            let mut journal = self.journal();
            if !journal.staging.contains(&id) {
                return (journal.cut(), self.store.view(), journal.trail(id).clone());
            }
            drop(journal);
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}
