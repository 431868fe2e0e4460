//! Shares the cluster's limit of leases between tenants, and between the owners in each.

use crate::registry::TenantLimit;
use crate::request::answer::Refusal;
use crate::tenant::Tenant;
use bytes::Bytes;
use holdfast_auth::{Caller, UserId};
use holdfast_shares::{Threshold, Weight};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A tenant's share shrinks when other tenants grow, so one owner may hold more than all of it. Its
/// other owners then still get one part in this many of the limit each.
const SMALL_OWNER_PARTS: u64 = 1_024;
/// That exception ends when only one part in this many is free: a tenant can create many owners.
const LAST_FREE_PARTS: u64 = 32;

/// The leases of all tenants, with the grants in flight.
#[derive(Default)]
pub(crate) struct LeaseTotals {
    leases: u64,
    /// Tenants with at least one.
    tenants: u64,
}

/// A tenant's part of the [`LeaseTotals`]. Locked after its lease table and before the totals.
pub(crate) struct LeaseShare {
    totals: Arc<Mutex<LeaseTotals>>,
    /// The tenant's leases and grants in flight, as the totals have them.
    held: u64,
    /// This member's grants in flight by owner: the lease's id, and a serial number.
    grants: BTreeMap<Bytes, BTreeSet<(i64, u64)>>,
    grant_count: u64,
    last_serial: u64,
}

impl LeaseShare {
    pub(crate) fn new(totals: Arc<Mutex<LeaseTotals>>, leases: usize) -> LeaseShare {
        let mut share = LeaseShare {
            totals,
            held: 0,
            grants: BTreeMap::new(),
            grant_count: 0,
            last_serial: 0,
        };
        share.set_leases(leases);
        share
    }

    /// Must be called when the number of leases in the table has changed.
    pub(crate) fn set_leases(&mut self, leases: usize) {
        let held = leases as u64 + self.grant_count;
        self.totals.lock().update(&mut self.held, held);
    }

    /// Like [`LeaseShare::set_leases`] after a grant, which then no longer counts as in flight.
    pub(crate) fn granted(&mut self, owner: &[u8], id: i64, leases: usize) {
        let grants = self.grants.get(owner);
        if let Some(&grant) = grants.and_then(|all| all.range((id, 0)..=(id, u64::MAX)).next()) {
            self.remove_grant(owner, grant);
        }
        self.set_leases(leases);
    }

    fn remove_grant(&mut self, owner: &[u8], grant: (i64, u64)) {
        if let Some(grants) = self.grants.get_mut(owner) {
            self.grant_count -= u64::from(grants.remove(&grant));
            if grants.is_empty() {
                self.grants.remove(owner);
            }
        }
    }
}

impl LeaseTotals {
    /// The share of a tenant that holds `held` leases.
    fn limit(&self, held: u64, capacity: u64, weight: Weight) -> u64 {
        Threshold {
            capacity,
            held_by_others: self.leases - held,
            others: self.tenants - u64::from(held > 0),
        }
        .limit(weight)
    }

    /// Changes what one tenant holds.
    fn update(&mut self, held: &mut u64, to: u64) {
        self.leases = self.leases + to - *held;
        self.tenants = self.tenants + u64::from(to > 0) - u64::from(*held > 0);
        *held = to;
    }
}

/// Counts a grant as a lease while it is in flight. Must be kept until the command is applied, or
/// its result is unknown. Each member counts the grants of its own clients only.
pub struct GrantReservation {
    tenant: Arc<Tenant>,
    owner: Bytes,
    grant: (i64, u64),
}

impl Drop for GrantReservation {
    fn drop(&mut self) {
        let mut share = self.tenant.lease_share.lock();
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
        let own = user.and_then(|user| self.auth().limits_of(&user).weight);
        (Weight::of(self.limit(TenantLimit::Weight)), Weight::of(own))
    }

    /// How many leases a caller has. Anonymous callers have those without an owner.
    pub fn lease_count_of(&self, caller: &Caller) -> usize {
        let owner = caller.owner().unwrap_or_default();
        self.leases.lock().len_of(&owner)
    }

    /// How many leases may replace the present ones. All tenants together may have `max_leases`.
    pub fn leases_max(&self, max_leases: u64) -> u64 {
        let (weight, _) = self.lease_weights(&[]);
        let share = self.lease_share.lock();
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
        let fixed = self.limit(TenantLimit::Leases).unwrap_or(u64::MAX);
        let leases = self.leases.lock();
        let mut share = self.lease_share.lock();
        let applied = leases.len_of(&owner);
        let other_owners = leases.owner_count() - usize::from(applied > 0);
        drop(leases);
        let own = (applied + share.grants.get(&owner).map_or(0, BTreeSet::len)) as u64;
        let held = share.held;
        if held >= fixed {
            return Err(Refusal::TooManyLeases);
        }
        let totals = share.totals.clone();
        let mut totals = totals.lock();
        let tenant_limit = totals.limit(held, max_leases, tenant_weight);
        let own_limit = Threshold {
            capacity: tenant_limit.min(fixed),
            held_by_others: held.saturating_sub(own),
            others: other_owners as u64,
        }
        .limit(owner_weight);
        // Without authentication, a tenant's clients cannot be told apart.
        let has_room = held < tenant_limit && (owner.is_empty() || own < own_limit);
        let is_small = own <= max_leases.min(fixed) / SMALL_OWNER_PARTS
            && totals.leases < max_leases - max_leases / LAST_FREE_PARTS;
        if !has_room && !is_small {
            drop((totals, share));
            let (holder, held, limit) = match self.name_of(caller) {
                Some(name) if held < tenant_limit => (format!("user {name}"), own, own_limit),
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
            Caller::Server | Caller::Anonymous => None,
        }
    }
}
