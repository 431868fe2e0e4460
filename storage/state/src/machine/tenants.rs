//! Creating, changing and removing tenants.

use super::records::{OF_TENANT, ROLLBACK, auth_key, record_key};
use super::{Machine, Outcome};
use crate::answer::{Answer, Refusal};
use crate::registry::{Registration, TenantChange, TenantEffect, TenantLimits, TenantRecord};
use crate::state::{Tenant, TenantState};
use crate::tenants::Tenants;
use crate::watch::{AuthNotice, Message, Rights};
use holdfast_auth::{AuthChange, AuthError, AuthState, ROOT, RecordChange};
use holdfast_storage::backend::ReadError;
use holdfast_storage::lease::Millis;
use holdfast_storage::{Change, Revision, TenantId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Machine {
    pub(super) fn change_tenants(&mut self, change: &TenantChange, now: Millis) -> Outcome {
        let tenants = self.tenants.clone();
        let keys = |id: TenantId| match self.copies.get(&id) {
            Some(copy) => copy.mvcc.keys(),
            None => tenants.get(id).map_or(0, |tenant| tenant.keys()),
        };
        let applied = tenants.registry.write().apply(change, keys)?;
        // An abandoned group may still write to its timeline.
        if self.given_up.is_none() || !matches!(change, TenantChange::BeginTimeline(_)) {
            self.changes.extend(applied.changes);
        }
        let (id, record) = (applied.id, applied.record);
        match applied.effect {
            TenantEffect::None => self.update_tenant(id, &record, now),
            TenantEffect::Created => self.create_tenant(id, &record, now)?,
            TenantEffect::Purged => self.purge_tenant(id),
            TenantEffect::AllLimits => self.update_limits(),
        }
        Ok(Answer::Tenant(id, record))
    }

    pub(super) fn set_client_cas(
        &mut self,
        tenant: &Tenant,
        registration: &Registration,
    ) -> Outcome {
        let applied = {
            let mut registry = self.tenants.registry.write();
            registry.set_client_cas(tenant.id, registration)?
        };
        self.changes.extend(applied.changes);
        Ok(Answer::Tenant(tenant.id, applied.record))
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
            self.changes.push(match record {
                RecordChange::Put(key, value) => Change::PutMeta(auth_key(id, &key), value),
                RecordChange::Drop(key) => Change::DropMeta(auth_key(id, &key)),
            });
        }
        let counts_leases = self.counts_leases();
        let limits = self.limits_of(id, record);
        let tenant = Tenant::new(id, record, &limits, state, &self.options, &self.tenants);
        if counts_leases {
            tenant.leases.lock().promote(now, Millis(0));
        }
        let default = self.tenants.get(TenantId::DEFAULT);
        if default.is_some_and(|default| default.has_owned_leases()) {
            tenant.lease_ownership.store(true, Ordering::Release);
        }
        self.tenants.by_id.write().insert(id, Arc::new(tenant));
        Ok(())
    }

    fn update_tenant(&mut self, id: TenantId, record: &TenantRecord, now: Millis) {
        let Some(tenant) = self.tenants.get(id) else {
            return;
        };
        let was_frozen = tenant.is_frozen();
        tenant.set_record(record, &self.limits_of(id, record));
        if was_frozen && !tenant.is_frozen() && self.counts_leases() {
            // Nobody could renew them meanwhile.
            tenant.leases.lock().promote(now, Millis(0));
        }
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
        tenant.lease_share.lock().set_leases(0);
        self.discard_parts(&tenant);
        self.tenants.change_indexes.lock().records.remove(&id);
        // Its connections were closed when it was deleted, but the hub may still have watches.
        self.flush_transactions();
        self.messages.push(Message::Auth(AuthNotice {
            tenant: id,
            revision: self.revision(&tenant),
            rights: Rights::Unknown,
        }));
        let mut purged = self.tenants.purged.lock();
        purged.add(id);
        // Freeing a large index takes long, and all writes would wait.
        purged.memory.push(tenant);
    }

    /// Whether this member is the leader, which counts the time of leases.
    fn counts_leases(&self) -> bool {
        let default = self.tenants.get(TenantId::DEFAULT);
        default.is_some_and(|tenant| tenant.counts_leases())
    }

    /// Removes the data that [`Tenants::find_purged`] found. It belongs to no tenant, so each member
    /// does this on its own.
    pub fn drop_purged(&mut self, found: PurgedData) {
        let mut purged = self.tenants.purged.lock();
        if purged.installs != found.installs {
            // It was found in another store.
            return;
        }
        if found.changes.is_empty() {
            purged.next.remove(&found.tenant);
        } else {
            purged.next.insert(found.tenant, found.next);
            drop(purged);
            self.tenants.store.stage(self.position, found.changes);
        }
    }
}

/// Tenants that were removed, but whose data is still in the store.
#[derive(Default)]
pub(crate) struct PurgedTenants {
    /// The first revision that may still be there.
    next: BTreeMap<TenantId, Revision>,
    /// Their contents in memory, to be freed by [`Tenants::find_purged`].
    memory: Vec<Arc<Tenant>>,
    /// How often the store was replaced by a received one.
    installs: u64,
}

impl PurgedTenants {
    pub(super) fn add(&mut self, tenant: TenantId) {
        self.next.insert(tenant, Revision::first(0));
    }

    /// The store was replaced, and these tenants have data in the new one.
    pub(super) fn replace(&mut self, tenants: Vec<TenantId>) {
        self.next.clear();
        self.installs += 1;
        tenants.into_iter().for_each(|tenant| self.add(tenant));
    }
}

/// [`Tenants::find_purged`] stops when it has read this much, because compactions wait for it.
const PURGE_BATCH_BYTES: usize = 4 << 20;

/// Data in the store that belongs to no tenant any more.
pub struct PurgedData {
    tenant: TenantId,
    next: Revision,
    installs: u64,
    changes: Vec<Change>,
}

impl Tenants {
    /// Finds at most `max` rows, or all state records, of a removed tenant, for
    /// [`Machine::drop_purged`]. `None` if there are no more.
    ///
    /// # Errors
    /// [`ReadError`] if the store cannot be read.
    pub fn find_purged(&self, max: usize) -> Result<Option<PurgedData>, ReadError> {
        let memory = std::mem::take(&mut self.purged.lock().memory);
        drop(memory);
        let (tenant, from, installs) = {
            let purged = self.purged.lock();
            let Some((tenant, from)) = purged.next.first_key_value() else {
                return Ok(None);
            };
            (*tenant, *from, purged.installs)
        };
        let view = self.store.view();
        let mut changes = Vec::new();
        // Continues behind what was removed before, which may still slow down a scan.
        let mut next = from;
        let mut bytes = 0;
        for row in view.scan(tenant, from, i64::MAX).take(max) {
            let row = row?;
            let revision = row.revision;
            changes.push(Change::DropRow(tenant, revision));
            next = Revision {
                main: revision.main,
                sub: revision.sub.saturating_add(1),
            };
            bytes += row.key.len() + row.value.len();
            if bytes >= PURGE_BATCH_BYTES {
                break;
            }
        }
        if changes.is_empty() {
            for kind in OF_TENANT.into_iter().chain([ROLLBACK]) {
                let records = view.meta(&record_key(kind, tenant, &[]))?.into_iter();
                changes.extend(records.map(|(key, _)| Change::DropMeta(key)));
            }
        }
        Ok(Some(PurgedData {
            tenant,
            next,
            installs,
            changes,
        }))
    }
}

/// The users of a new tenant: only `root`, without a password. Authentication is enabled.
fn initial_users() -> Result<(AuthState, Vec<RecordChange>), AuthError> {
    let mut auth = AuthState::new();
    let mut records = Vec::new();
    let root = || ROOT.to_owned();
    for change in [
        AuthChange::UserAdd {
            name: root(),
            password: None,
        },
        AuthChange::RoleAdd { name: root() },
        AuthChange::UserGrantRole {
            user: root(),
            role: root(),
        },
        AuthChange::Enable,
    ] {
        records.extend(auth.apply(&change)?.records);
    }
    Ok((auth, records))
}
