//! Leases: granting, revoking, and recording their remaining time.

use super::executor::{Executor, Outcome};
use crate::records::{lease_key, record_key};
use crate::request::response::{CommandResponse, Refusal};
use crate::tenant_state::Tenant;
use bytes::Bytes;
use holdfast_auth::Caller;
use holdfast_storage::lease::{Millis, Owner};
use holdfast_storage::{Change, RecordKind};

impl Executor {
    pub(super) fn grant(
        &mut self,
        tenant: &Tenant,
        caller: &Caller,
        id: i64,
        ttl: i64,
        now: Millis,
    ) -> Outcome {
        if id == 0 {
            // 0 means no lease everywhere else, and its record could not be read back.
            return Err(Refusal::Malformed("lease id 0"));
        }
        let owner = caller.owner().unwrap_or_default();
        let mut leases = tenant.leases.lock();
        leases
            .grant(id, ttl, Owner::new(&owner), now)
            .map_err(|_| Refusal::LeaseExists)?;
        tenant.leases.share().record_grant(&owner, id, leases.len());
        let granted = leases.time_to_live(id, now);
        if let Some(record) = leases.encode(id) {
            self.changes
                .push(Change::PutMeta(lease_key(tenant.id, id), record));
        }
        drop(leases);
        Ok(CommandResponse::LeaseGranted {
            id,
            ttl: granted.map_or(ttl, |time| time.granted_secs),
            revision: self.revision(tenant),
        })
    }

    pub(super) fn revoke(&mut self, tenant: &Tenant, id: i64) -> Outcome {
        let mut leases = tenant.leases.lock();
        let keys = leases.revoke(id).ok_or(Refusal::LeaseNotFound)?;
        tenant.leases.share().set_leases(leases.len());
        drop(leases);
        self.changes
            .push(Change::DropMeta(lease_key(tenant.id, id)));
        let keys: Vec<Bytes> = keys.collect();
        if keys.is_empty() {
            // The index may not be loaded.
            let revision = self.revision(tenant);
            return Ok(CommandResponse::LeaseRevoked { revision });
        }
        self.write(tenant, |execution| {
            execution.delete_revoked(&keys);
            Ok(CommandResponse::LeaseRevoked {
                revision: execution.txn.revision(),
            })
        })
    }

    /// Existing leases belong to their creators, too. A lease that was created while authentication
    /// was off has no owner: root may use it, and callers who may write all of its keys.
    pub(super) fn enable_lease_ownership(&mut self, tenant: &Tenant) -> Outcome {
        tenant.leases.enable_ownership();
        self.tenants.share_lease_ownership();
        for tenant in self.tenants.all() {
            tenant.expire_leases_of_deleted_owners();
        }
        let key = record_key(RecordKind::OwnedLeases, tenant.id, &[]);
        self.changes.push(Change::PutMeta(key, Bytes::new()));
        Ok(self.done(tenant, Vec::new()))
    }

    pub(super) fn checkpoint(&mut self, tenant: &Tenant, items: &[(i64, i64)]) -> Outcome {
        let mut leases = tenant.leases.lock();
        for (id, remaining) in items {
            if leases.checkpoint(*id, *remaining)
                && let Some(record) = leases.encode(*id)
            {
                self.changes
                    .push(Change::PutMeta(lease_key(tenant.id, *id), record));
            }
        }
        drop(leases);
        Ok(self.done(tenant, Vec::new()))
    }
}
