//! Finds the leases of a tenant that the leader must revoke or checkpoint.

use crate::request::answer::AlarmKind;
use crate::serving::table::RequestKind;
use crate::tenant::Tenant;
use holdfast_auth::{Caller, UserId};
use holdfast_shares::Flow;
use holdfast_storage::lease::{DueLeases, Millis, OwnerId};

/// Maximum owners of a tenant that one search finds for each kind of work, since the table is
/// locked meanwhile. Those that have waited longest come first.
const DUE_OWNERS_MAX: usize = 1_024;

impl Tenant {
    /// The owners for which [`Tenant::take_due_leases`] has work; some are named repeatedly. Empty
    /// unless this member is the leader, and while nobody can renew leases, because the tenant is
    /// suspended, importing or fenced.
    pub fn due_lease_owners(&self, now: Millis) -> Vec<OwnerId> {
        if !self.serving.permits(RequestKind::ExpireLeases) {
            return Vec::new();
        }
        self.leases.lock().due_owners(now, DUE_OWNERS_MAX).collect()
    }

    /// The name of an owner. Empty for leases without one.
    fn lease_owner_name(&self, owner: OwnerId) -> Vec<u8> {
        self.leases
            .lock()
            .owner_by_id(owner)
            .unwrap_or_default()
            .to_vec()
    }

    /// The flow that is charged for the expiry and the checkpoints of an owner's leases.
    pub fn lease_flow(&self, owner: OwnerId) -> Flow {
        let (tenant_weight, user_weight) = self.lease_weights(&self.lease_owner_name(owner));
        Flow {
            tenant: self.id.0.into(),
            user: owner.0,
            tenant_weight,
            user_weight,
        }
    }

    /// An owner's next leases to revoke and to checkpoint. More may be due if their cost has
    /// reached `cost_max`.
    pub fn take_due_leases(&self, owner: OwnerId, now: Millis, cost_max: usize) -> DueLeases {
        if !self.serving.permits(RequestKind::ExpireLeases) || self.lag.is_full() {
            return DueLeases::default();
        }
        // While data is known to be corrupt, revocations would be refused: it is unclear which
        // member has the right data.
        let may_revoke = !self.is_alarmed(AlarmKind::Corrupt);
        self.leases
            .lock()
            .take_due(owner, now, cost_max, may_revoke)
    }

    /// On the leader, lets the leases of a deleted user expire, if leases belong to their creators.
    pub(crate) fn expire_leases_of(&self, id: UserId) {
        let user = Caller::User { id, token: None };
        if let Some(owner) = user.owner().filter(|_| self.has_owned_leases()) {
            self.leases.lock().expire_owner(&owner);
        }
    }

    /// Like [`Tenant::expire_leases_of`], for all users that were ever deleted.
    pub(crate) fn expire_leases_of_deleted_users(&self) {
        if self.has_owned_leases() {
            let auth = self.auth.read();
            self.leases.lock().expire_owners(|owner| {
                UserId::of_owner(owner).is_some_and(|id| auth.user_by_id(id).is_none())
            });
        }
    }
}
