//! Creating, changing and removing tenants.

use super::{Machine, Outcome};
use crate::command::Command;
use crate::group_state::purged::PurgedData;
use crate::records::{auth_key, record_key};
use crate::request::response::{CommandResponse, Refusal};
use crate::serving::state::ServingState;
use crate::serving::table::RequestKind;
use crate::tenant_registry::{
    AppliedChange, Registry, TenantChange, TenantEffect, TenantError, TenantLimits, TenantRecord,
};
use crate::tenant_state::index::Index;
use crate::tenant_state::{Tenant, TenantState};
use crate::transfer::import::{ImportSource, ImportStep};
use crate::transfer::raised_revision::REVISION_STEP;
use crate::transfer::reset::{ResetTenant, initial_users};
use crate::watch::{AuthNotice, Message, PermissionChange};
use holdfast_auth::{AuthChange, RecordChange, RequiredAccess, RequiredRole, Revocation};
use holdfast_storage::lease::Millis;
use holdfast_storage::mvcc::Mvcc;
use holdfast_storage::planted::{Defect, is_planted};
use holdfast_storage::{Change, RecordKind, TenantId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Machine {
    pub(super) fn change_tenants(&mut self, change: &TenantChange, now: Millis) -> Outcome {
        let tenants = self.tenants.clone();
        let applied = tenants.registry.write().apply(change)?;
        // After `--force-new-cluster`, ignore a timeline that the abandoned group has begun: the
        // rest of that group may still write backups to it.
        let begins_timeline = matches!(change, TenantChange::BeginTimeline(_));
        if self.abandoned_term.is_none() || !begins_timeline {
            tenants
                .has_timeline
                .fetch_or(begins_timeline, Ordering::Relaxed);
            self.executor.changes.extend(applied.changes);
        }
        let (id, record) = (applied.id, applied.record);
        match applied.effect {
            TenantEffect::None => self.update_tenant(id, &record, now),
            TenantEffect::ForcedOpen(unix_ms) => {
                if let Some(tenant) = tenants
                    .get(id)
                    .filter(|_| !is_planted(Defect::ForcedOpenKeepsRevision))
                {
                    let step = ImportStep::RaiseRevision(unix_ms);
                    self.queue_effect(&tenant, &Command::Import(step));
                }
                self.update_tenant(id, &record, now);
            }
            TenantEffect::Created => self.create_tenant(id, &record, now)?,
            TenantEffect::Receiving { replaced } => {
                if let Some(replaced) = replaced {
                    self.purge_tenant(replaced);
                }
                self.create_tenant(id, &record, now)?;
                if let Some(tenant) = tenants.get(id) {
                    self.executor.begin_copying(&tenant, ImportSource::Move, 0);
                }
            }
            TenantEffect::Reset {
                replaced,
                last_revision,
                revocations,
            } => {
                self.purge_tenant(replaced);
                let state = self.reset_state(id, last_revision, &revocations)?;
                self.insert_tenant(id, &record, state, now);
            }
            TenantEffect::Purged => self.purge_tenant(id),
            TenantEffect::AllLimits => self.update_limits(),
        }
        Ok(CommandResponse::Tenant(id, record))
    }

    /// Records that a command may change who administers its tenant.
    pub(super) fn note_access_change(&mut self, tenant: &Tenant, command: &Command) {
        let changes_access = match command {
            Command::Auth(change) => matches!(change.required_role(), RequiredRole::Admin),
            other => other.rolls_back_access(),
        };
        if changes_access && tenant.id != TenantId::DEFAULT {
            let (index, key) = (
                self.current.index,
                record_key(RecordKind::AccessChanged, tenant.id, &[]),
            );
            tenant.access_changed_at.store(index, Ordering::Relaxed);
            self.executor
                .changes
                .push(Change::PutMeta(key, index.to_le_bytes().to_vec().into()));
        }
    }

    /// Applies a tenant's change of its own record. That is in the registry, so it cannot wait for the
    /// tenant's backlog, and the tenant's users may not be up to date. Therefore the caller's
    /// permission is not checked again. Instead, the command is refused if users or roles may have
    /// changed since it was authorized.
    pub(super) fn change_own_record(
        &mut self,
        tenant: &Tenant,
        authorized_at: u64,
        change: impl FnOnce(&mut Registry) -> Result<AppliedChange, TenantError>,
    ) -> Outcome {
        if tenant.access_changed_at.load(Ordering::Relaxed) > authorized_at {
            return Err(TenantError::StaleRegistration.into());
        }
        tenant
            .serving
            .platform_state()
            .check(RequestKind::Administer)?;
        let applied = change(&mut self.tenants.registry.write())?;
        tenant
            .ca_generation
            .store(applied.record.generation, Ordering::Release);
        self.executor.changes.extend(applied.changes);
        Ok(CommandResponse::Tenant(tenant.id, applied.record))
    }

    fn create_tenant(
        &mut self,
        id: TenantId,
        record: &TenantRecord,
        now: Millis,
    ) -> Result<(), Refusal> {
        let mut state = TenantState::empty(self.options.lease_checkpoint_interval);
        let (auth, records) = initial_users().map_err(Refusal::Auth)?;
        state.auth = Arc::new(auth);
        for record in records {
            self.executor.changes.push(match record {
                RecordChange::Put(key, value) => Change::PutMeta(auth_key(id, &key), value),
                RecordChange::Drop(key) => Change::DropMeta(auth_key(id, &key)),
            });
        }
        self.insert_tenant(id, record, state, now);
        Ok(())
    }

    /// Builds the state of a tenant that was reset. That state serves nothing, so no request can
    /// see the tenant empty.
    fn reset_state(
        &mut self,
        id: TenantId,
        last_revision: u64,
        revocations: &[Revocation],
    ) -> Result<TenantState, Refusal> {
        // No tenant enters a cluster above this bound, and members can start far above it.
        let last = i64::try_from(last_revision).unwrap_or(i64::MAX);
        let revision = last.min(holdfast_storage::mvcc::REVISION_MAX / 2) + REVISION_STEP;
        let mut reset = ResetTenant::at(revision).map_err(Refusal::Auth)?;
        for revocation in revocations {
            // A full list refuses the entries of users other than `root`, who no longer exist.
            let _ = reset
                .auth
                .apply(&AuthChange::Revoke([revocation.clone()].into()));
        }
        let records = reset.records(id).into_iter();
        self.executor
            .changes
            .extend(records.map(|(key, value)| Change::PutMeta(key, value)));
        let mut mvcc = Mvcc::new();
        let mut txn = mvcc.begin();
        txn.skip_to(reset.revision);
        let revision = txn.finish();
        mvcc.compact(revision).map_err(|_| Refusal::Compacted)?;
        let mut state = TenantState::empty(self.options.lease_checkpoint_interval);
        (state.mvcc, state.auth) = (Index::Loaded(mvcc), Arc::new(reset.auth));
        state.transfers.import = Some(ResetTenant::IMPORT);
        Ok(state)
    }

    fn insert_tenant(&self, id: TenantId, record: &TenantRecord, state: TenantState, now: Millis) {
        let counts_leases = self.leads();
        let limits = self.limits_of(id, record);
        let tenant = Tenant::new(id, record, &limits, state, &self.tenants.shared);
        if counts_leases {
            tenant.leases.lock().promote(now, Millis(0));
        }
        let default = self.tenants.get(TenantId::DEFAULT);
        if default.is_some_and(|default| default.leases.are_owned()) {
            tenant.leases.enable_ownership();
        }
        self.tenants.by_id.write().insert(id, Arc::new(tenant));
    }

    fn update_tenant(&mut self, id: TenantId, record: &TenantRecord, now: Millis) {
        let Some(tenant) = self.tenants.get(id) else {
            return;
        };
        // Restart the leases before the tenant resumes, so that none expires by its old deadline.
        let expires = |state: ServingState| state.permits(RequestKind::ExpireLeases);
        if expires(record.serving_state()) && !expires(tenant.serving.platform_state()) {
            tenant.leases.restart(now);
        }
        tenant.set_record(record, &self.limits_of(id, record));
    }

    fn limits_of(&self, id: TenantId, record: &TenantRecord) -> TenantLimits {
        let registry = self.tenants.registry.read();
        registry.limits_of(id, record, self.options.quota_bytes)
    }

    fn update_limits(&self) {
        let registry = self.tenants.registry.read();
        let tenants = self.tenants.by_id.read();
        for (id, record) in registry.iter() {
            if let Some(tenant) = tenants.get(&id) {
                tenant.set_limits(&registry.limits_of(id, record, self.options.quota_bytes));
            }
        }
    }

    /// Removes a tenant from memory. [`Machine::drop_purged`] removes its data from the store.
    fn purge_tenant(&mut self, id: TenantId) {
        let Some(tenant) = self.tenants.by_id.write().remove(&id) else {
            return;
        };
        tenant.leases.share().set_leases(0);
        // Its connections were closed when it was deleted, but the hub may still have watches.
        self.executor.flush_transactions();
        self.executor.messages.push(Message::Auth(AuthNotice {
            tenant: id,
            revision: self.executor.revision(&tenant),
            rights: PermissionChange::Unknown,
        }));
        let mut purged = self.tenants.purged.lock();
        purged.add(id);
        // Freeing a large index takes long, and all writes would wait.
        purged.memory.push(tenant);
    }

    /// Removes the data that [`crate::Tenants::find_purged`] found. It belongs to no tenant, so
    /// each member does this on its own.
    pub fn drop_purged(&mut self, found: PurgedData) {
        let mut purged = self.tenants.purged.lock();
        if purged.installs != found.installs {
            // A snapshot has replaced the store since the data was found.
            return;
        }
        // Stage under the lock, so that `pending_erasures` always finds the tenant either in
        // `purged` or in the store.
        self.tenants.store.stage(self.position, found.changes);
        purged.ids.remove(&found.tenant);
        self.tenants.shared.quarantines.lock().remove(&found.tenant);
    }
}
