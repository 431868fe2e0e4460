//! Admits lease grants, and finds expired leases, fairly between their *owners*: the users who
//! created them.
//!
//! The cluster has one limit for the leases of all tenants. To keep one client from using it up,
//! each tenant may hold only a weighted *share* of that limit, and each owner a share of its
//! tenant's. A share shrinks as the others hold more; [`Threshold`] has the formula.

use crate::request::response::{AlarmKind, Refusal};
use crate::serving::table::RequestKind;
use crate::tenant_registry::TenantLimit;
use crate::tenant_state::Tenant;
use bytes::Bytes;
use holdfast_auth::{Caller, UserId};
use holdfast_runtime::shares::{Flow, Threshold, Weight};
use holdfast_storage::lease::{DueLeases, Millis, OwnerId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum owners of a tenant that one search finds for each kind of work, since the table is
/// locked meanwhile. Those that have waited longest come first.
const DUE_OWNERS_MAX: usize = 1_024;

/// A tenant's share shrinks when other tenants grow, so a single owner may hold more than the whole
/// share. The tenant's other owners must not starve then. So an owner with at most `limit /
/// SMALL_OWNER_PARTS` leases may still create one: 976 with a limit of a million.
const SMALL_OWNER_PARTS: u64 = 1_024;

/// The exception for small owners ends when only `limit / LAST_FREE_PARTS` leases are free, because
/// a tenant can create many owners.
const LAST_FREE_PARTS: u64 = 32;

/// Counts a grant as a lease while it is in flight. Must be kept until the command is applied, or
/// its result is unknown. Each member counts the grants of its own clients only.
pub struct GrantReservation {
    tenant: Arc<Tenant>,
    owner: Bytes,
    /// The lease's id, and a serial number that tells concurrent grants of that id apart.
    grant: (i64, u64),
}

impl Drop for GrantReservation {
    fn drop(&mut self) {
        let mut share = self.tenant.leases.share();
        let leases = share.held - share.grant_count;
        share.remove_grant(&self.owner, self.grant);
        share.set_leases(leases as usize);
    }
}

impl Tenant {
    /// The weights of this tenant and of an owner ([`Caller::owner`], or empty), for the shares of
    /// leases and for their expiry. It is called without any lock of the tenant.
    pub(crate) fn lease_weights(&self, owner: &[u8]) -> (Weight, Weight) {
        let user = UserId::of_owner(owner).map(|id| Caller::User { id, token: None });
        let weight = user.and_then(|user| self.auth().limits_of(&user).weight);
        (
            Weight::of(self.limit(TenantLimit::Weight)),
            Weight::of(weight),
        )
    }

    /// The maximum number of leases that this tenant may have if its present ones are replaced, as
    /// in a rollback. All tenants together may have `max_leases`.
    pub fn leases_max(&self, max_leases: u64) -> u64 {
        let (weight, _) = self.lease_weights(&[]);
        let share = self.leases.share();
        let limit = share.totals.lock().limit(share.held, max_leases, weight);
        limit
            .max(share.held)
            .min(self.limit(TenantLimit::Leases).unwrap_or(u64::MAX))
    }

    /// Reserves the lease `id` for a caller. All tenants together may have `max_leases`.
    ///
    /// # Errors
    /// [`Refusal::TooManyLeases`] at the tenant's fixed limit, [`Refusal::LeaseShareUsed`] if the
    /// caller or the tenant holds its share.
    pub fn reserve_lease(
        self: &Arc<Self>,
        caller: &Caller,
        id: i64,
        max_leases: u64,
    ) -> Result<GrantReservation, Refusal> {
        let owner = caller.owner().unwrap_or_default();
        let (tenant_weight, owner_weight) = self.lease_weights(&owner);
        let fixed_limit = self.limit(TenantLimit::Leases).unwrap_or(u64::MAX);
        let leases = self.leases.lock();
        let mut share = self.leases.share();
        let applied = leases.len_of(&owner);
        let other_owners = leases.owner_count() - usize::from(applied > 0);
        drop(leases);
        let owner_leases = (applied + share.grants.get(&owner).map_or(0, BTreeSet::len)) as u64;
        let held = share.held;
        // The limit that the platform has set for the tenant has no exception.
        if held >= fixed_limit {
            return Err(Refusal::TooManyLeases);
        }
        let totals = share.totals.clone();
        let mut totals = totals.lock();
        // The tenant gets a share of the cluster's limit, and the owner a share of the tenant's.
        let tenant_limit = totals.limit(held, max_leases, tenant_weight);
        let owner_limit = Threshold {
            capacity: tenant_limit.min(fixed_limit),
            held_by_others: held.saturating_sub(owner_leases),
            others: other_owners as u64,
        }
        .limit(owner_weight);
        // Without authentication, a tenant's clients cannot be told apart.
        let has_room = held < tenant_limit && (owner.is_empty() || owner_leases < owner_limit);
        // An owner with few leases may exceed the shares: see `SMALL_OWNER_PARTS`.
        let is_small = owner_leases <= max_leases.min(fixed_limit) / SMALL_OWNER_PARTS
            && totals.leases < max_leases - max_leases / LAST_FREE_PARTS;
        if !has_room && !is_small {
            drop((totals, share));
            // The error names the user, unless the whole tenant is at its limit.
            let (holder, held, limit) = match self.name_of(caller) {
                Some(name) if held < tenant_limit => {
                    (format!("user {name}"), owner_leases, owner_limit)
                }
                _ => (format!("tenant {}", self.name()), held, tenant_limit),
            };
            return Err(Refusal::LeaseShareUsed {
                holder: holder.into(),
                held,
                limit,
            });
        }
        totals.update(&mut share.held, held + 1);
        share.grant_count += 1;
        share.last_serial += 1;
        let grant = (id, share.last_serial);
        share.grants.entry(owner.clone()).or_default().insert(grant);
        Ok(GrantReservation {
            tenant: self.clone(),
            owner,
            grant,
        })
    }

    fn name_of(&self, caller: &Caller) -> Option<Arc<str>> {
        match caller {
            Caller::User { id, .. } => Some(self.auth().user_by_id(*id)?.name.clone()),
            Caller::External { subject, .. } => Some(subject.clone()),
            Caller::Oidc(caller) => Some(caller.name.clone()),
            Caller::Certified(_) => self.name_of(caller.principal()),
            Caller::Server | Caller::Anonymous => None,
        }
    }

    /// The owners for which [`Tenant::take_due_leases`] has work; some are named repeatedly. Empty
    /// unless this member is the leader, and while nobody can renew leases, because the tenant is
    /// suspended, importing, fenced or in quarantine.
    pub fn due_lease_owners(&self, now: Millis) -> Vec<OwnerId> {
        if self.quarantine.is_active() || !self.serving.permits(RequestKind::ExpireLeases) {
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
        if self.quarantine.is_active()
            || !self.serving.permits(RequestKind::ExpireLeases)
            || self.lag.is_full()
        {
            return DueLeases::default();
        }
        // While data is known to be corrupt, revocations would be refused: it is unclear which
        // member has the right data.
        let may_revoke = !self.alarms.has(AlarmKind::Corrupt);
        self.leases
            .lock()
            .take_due(owner, now, cost_max, may_revoke)
    }

    /// Like [`TenantLeases::expire_all_of`], for all owners that no longer exist.
    pub(crate) fn expire_leases_of_deleted_owners(&self) {
        if self.leases.are_owned() {
            let auth = self.auth.read();
            self.leases
                .lock()
                .expire_owners(|owner| !auth.has_owner(owner));
        }
    }
}
