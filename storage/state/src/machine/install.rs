//! Replaces the whole state by a received snapshot, while readers continue.
//!
//! The slow work, reading the rows and building the index, comes first. It touches nothing in use,
//! unless [`Machine::drop_indexes`] must make room for it. Then, under
//! [`Tenants::applying`](crate::Tenants), the store is switched, and after it the state of each
//! tenant. In between, readers use the old index with the new store. Rows that both stores have are
//! equal, since a revision is written only once. A reader that misses a row waits for the lock, and
//! then finds the row or the compaction that removed it.

use super::Machine;
use super::queued::QueuedCommand;
use super::startup::{StoredCopy, StoredState};
use crate::group_state::Tenants;
use crate::machine::options::MachineOptions;
use crate::membership::Membership;
use crate::records::error::RestoreError;
use crate::tenant_state::quarantine::{CopyState, QuarantineCause};
use crate::tenant_state::{Tenant, TenantState};
use crate::watch::{AuthNotice, Message, PermissionChange};
use holdfast_storage::backend::{IncomingStore, ReplaceError};
use holdfast_storage::lease::Millis;
use holdfast_storage::mvcc::Mvcc;
use holdfast_storage::{LogPosition, TenantId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Why a snapshot was not installed.
#[derive(Debug, thiserror::Error)]
pub enum InstallFault {
    /// The snapshot is not a complete state. Nothing has changed.
    #[error("the snapshot is incomplete or damaged: {0}")]
    State(#[from] RestoreError),
    /// The snapshot has no members, so the voters would be unknown. Nothing has changed.
    #[error("the snapshot has no members")]
    NoMembers,
    /// The snapshot is not newer than the applied state. Nothing has changed.
    #[error("the snapshot at index {found} is not newer than the applied index {applied}")]
    Old {
        /// The snapshot's index.
        found: u64,
        /// The applied index.
        applied: u64,
    },
    /// The store cannot be replaced. The state is unchanged; see [`ReplaceError`] for when the
    /// process must stop nevertheless.
    #[error("the store cannot be replaced: {0}")]
    Store(#[from] ReplaceError),
}

/// While this exists, no client should load an index: see [`Machine::drop_indexes`].
pub struct DroppedIndexes {
    _counted: Arc<()>,
}

impl Tenants {
    /// Whether a received state needs the memory of the indexes.
    pub fn has_dropped_indexes(&self) -> bool {
        Arc::strong_count(&self.shared.indexes.dropped) > 1
    }
}

/// A received store with its state, not yet in use.
pub struct IncomingState {
    /// Kept until this state is installed or discarded.
    pub in_place_of: Option<DroppedIndexes>,
    store: IncomingStore,
    position: LogPosition,
    state: StoredState,
}

impl IncomingState {
    /// Reads the state in a received store. Takes about a second for a million rows. It needs
    /// nothing of the machine, so it can run on another thread. `options` are the machine's.
    ///
    /// # Errors
    /// [`RestoreError`] if the state is not complete.
    pub fn read(
        incoming: IncomingStore,
        options: &MachineOptions,
        now: Millis,
    ) -> Result<IncomingState, RestoreError> {
        let state = StoredState::read(&incoming.view(), options, now)?;
        Ok(IncomingState {
            in_place_of: None,
            position: incoming.info.position,
            store: incoming,
            state,
        })
    }

    /// The log position of the state.
    pub fn position(&self) -> LogPosition {
        self.position
    }

    /// The index of its first queued command, or else of its position. A machine that has reached
    /// this entry must not install it: a tenant could go back to an earlier revision. The commands
    /// of a held tenant do not count, because it stays closed until they are replayed.
    pub fn oldest_index(&self) -> u64 {
        let queued = self
            .state
            .tenants
            .iter()
            .flat_map(|(_, stored)| &stored.queued);
        queued.fold(self.position.index, |oldest, command| {
            oldest.min(command.position.index)
        })
    }

    /// Finds a tenant that the sender has omitted because its copy is unusable, and whose copy in
    /// `own` could repair it. That may be the last good copy, so this state must not replace it.
    pub fn omitted_copy(&self, own: &Tenants) -> Option<Arc<Tenant>> {
        let closed = own.closed_copies();
        self.state.tenants.iter().find_map(|(id, stored)| {
            let is_omitted = matches!(stored.quarantine, Some((QuarantineCause::Incomplete, _)));
            let tenant = own.get(*id).filter(|_| is_omitted)?;
            let could_repair = match closed.get(id).copied().unwrap_or_default() {
                // At revision 1, a tenant has no rows.
                CopyState::Serving => tenant.revision() >= stored.state.mvcc.revision().max(2),
                // Its revision is unknown until its waiting commands are replayed.
                CopyState::Held => true,
                CopyState::Unusable => false,
            };
            could_repair.then_some(tenant)
        })
    }

    /// The members at that position.
    pub fn members(&self) -> &Membership {
        &self.state.members
    }
}

impl Machine {
    /// Unloads the indexes to make room for a received state. Also returns them, so that the caller
    /// can free them without blocking the state machine. If that state is not installed, each is
    /// loaded again on its next use.
    pub fn drop_indexes(&mut self) -> (DroppedIndexes, Vec<Mvcc>) {
        let _counted = self.tenants.shared.indexes.dropped.clone();
        let idle = self
            .tenants
            .all()
            .into_iter()
            .filter(|it| !it.lag.has_backlog());
        let indexes = idle.filter_map(|tenant| tenant.index.take()).collect();
        (DroppedIndexes { _counted }, indexes)
    }

    /// Replaces the whole state by that of a received snapshot: [`IncomingState::read`] and
    /// [`Machine::install_state`].
    ///
    /// # Errors
    /// [`InstallFault`].
    pub fn install(&mut self, incoming: IncomingStore, now: Millis) -> Result<(), InstallFault> {
        let incoming = IncomingState::read(incoming, &self.options, now)?;
        self.install_state(incoming, now)
    }

    /// Durably replaces the whole state by a received one. Every [`Tenant`] stays valid and shows
    /// the new state, in which the time of leases is not counted. The hub is notified between the
    /// changes applied before and those applied after this.
    ///
    /// # Errors
    /// [`InstallFault`], which says what has changed.
    pub fn install_state(
        &mut self,
        incoming: IncomingState,
        now: Millis,
    ) -> Result<(), InstallFault> {
        let found = incoming.oldest_index();
        let IncomingState {
            in_place_of: _dropped,
            store,
            position,
            mut state,
        } = incoming;
        if found <= self.position.index {
            return Err(InstallFault::Old {
                found,
                applied: self.position.index,
            });
        }
        let tenants = self.tenants.clone();
        if state.members.is_empty() && !tenants.members().is_empty() {
            return Err(InstallFault::NoMembers);
        }
        // The snapshot's queued commands become the new backlogs, except in quarantined tenants.
        let usable = state
            .tenants
            .iter_mut()
            .filter(|(_, stored)| stored.quarantine.is_none());
        let queued: Vec<(TenantId, Vec<QueuedCommand>)> = usable
            .map(|(id, stored)| (*id, std::mem::take(&mut stored.queued)))
            .collect();
        let backlogs = self.backlogs.clone();
        let _suspended = backlogs.suspend();
        let applying = tenants.applying.write();
        let installing = tenants.shared.indexes.installing.write();
        tenants.install((None, position.index), || tenants.store.install(store))?;
        // From here on nothing can fail.
        let replaced = self.replace(&tenants, state);
        drop(installing);
        self.count_leadership(false);
        backlogs.clear();
        for (id, commands) in queued {
            if let Some(tenant) = tenants.get(id) {
                backlogs.resume(&tenant, commands, now);
            }
        }
        for tenant in tenants.all() {
            self.quarantine_if_named(&tenant);
        }
        self.position = position;
        self.tenants
            .inbox
            .push_all(self.executor.messages.drain(..));
        // Set after the inbox has the messages, as for applied entries.
        for (tenant, _) in &replaced {
            tenant.publish_revision();
        }
        drop(applying);
        // Dropped last, because freeing a large index takes time.
        drop(replaced);
        Ok(())
    }

    /// Replaces the state, and adds the notifications for the hub to the executor. Returns
    /// the tenants with their previous states.
    fn replace(
        &mut self,
        tenants: &Tenants,
        state: StoredState,
    ) -> Vec<(Arc<Tenant>, Option<TenantState>)> {
        *tenants.token_keys.write() = Arc::new(state.token_keys);
        *tenants.members.write() = Arc::new(state.members);
        tenants.auth_changes.fetch_add(1, Ordering::Relaxed);
        self.abandoned_term = state.abandoned_term;
        self.tenants
            .has_timeline
            .store(state.has_timeline, Ordering::Relaxed);
        let mut registry = state.registry;
        registry.continue_change_count(&tenants.registry());
        // After the loop, `gone` has the tenants that this member knows and the snapshot does not.
        let mut gone: BTreeSet<TenantId> = tenants.by_id.read().keys().copied().collect();
        let mut replaced = Vec::new();
        for (
            id,
            StoredCopy {
                state, quarantine, ..
            },
        ) in state.tenants
        {
            let close_if_quarantined = |tenant: &Tenant| {
                if let Some((cause, reason)) = &quarantine {
                    tenant.quarantine.begin_anew(*cause, reason);
                    if let Err(error) = QueuedCommand::find_waiting(&tenants.store, tenant) {
                        tenant
                            .quarantine
                            .begin(QuarantineCause::Incomplete, &error.redacted());
                    }
                }
            };
            gone.remove(&id);
            let Some(record) = registry.get(id) else {
                continue;
            };
            let limits = registry.limits_of(id, record, self.options.quota_bytes);
            match tenants.get(id) {
                Some(tenant) => {
                    close_if_quarantined(&tenant);
                    tenant.set_record(record, &limits);
                    let before = tenant.replace(state);
                    self.executor
                        .messages
                        .extend(hub_messages(&tenant, &before));
                    replaced.push((tenant, Some(before)));
                }
                None => {
                    let tenant = Tenant::new(id, record, &limits, state, &tenants.shared);
                    close_if_quarantined(&tenant);
                    let tenant = Arc::new(tenant);
                    tenants.by_id.write().insert(id, tenant.clone());
                    replaced.push((tenant, None));
                }
            }
        }
        // Schedule the erasure of removed tenants that still have data or encryption keys here.
        let gone = Vec::from_iter(gone);
        let with_keys = tenants.store.tenants_with_keys();
        tenants
            .purged
            .lock()
            .replace([&state.purged[..], &gone, &with_keys].concat(), &registry);
        // Empty the removed tenants, which requests may still refer to, and end their watches.
        for id in gone {
            let Some(tenant) = tenants.by_id.write().remove(&id) else {
                continue;
            };
            let before = tenant.replace(TenantState::empty(self.options.lease_checkpoint_interval));
            self.executor.messages.push(Message::Auth(AuthNotice {
                tenant: id,
                revision: before.mvcc.revision(),
                rights: PermissionChange::Unknown,
            }));
            replaced.push((tenant, Some(before)));
        }
        tenants.share_lease_ownership();
        *tenants.registry.write() = registry;
        replaced
    }
}

/// The notifications for the hub about a tenant whose state was replaced. Permissions come first,
/// so that no watch gets events from after the end of its permission.
pub(super) fn hub_messages(tenant: &Tenant, before: &TenantState) -> [Message; 2] {
    [
        Message::Auth(AuthNotice {
            tenant: tenant.id,
            revision: before.mvcc.revision(),
            rights: PermissionChange::Replaced {
                before: before.auth.clone(),
                after: tenant.auth().clone(),
            },
        }),
        Message::Installed {
            tenant: tenant.id,
            revision: tenant.revision(),
        },
    ]
}
