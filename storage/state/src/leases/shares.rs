//! Counts the leases of each tenant and of the whole cluster, from which `owners.rs` computes fair
//! shares of the cluster's limit.
//!
//! A grant counts from its admission, while it is still *in flight*. Otherwise concurrent grants
//! would all see the same free share.

use bytes::Bytes;
use holdfast_runtime::shares::{Threshold, Weight};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The leases of all tenants, with the grants in flight.
#[derive(Default)]
pub(crate) struct LeaseTotals {
    pub(super) leases: u64,
    /// The number of tenants with at least one lease.
    pub(super) tenants: u64,
}

/// A tenant's part of the [`LeaseTotals`]. Locked after its lease table and before the totals.
pub(crate) struct LeaseShare {
    pub(super) totals: Arc<Mutex<LeaseTotals>>,
    /// The tenant's leases and grants in flight, as currently counted in `totals`.
    pub(super) held: u64,
    /// This member's grants in flight by owner: the lease's id, and a serial number.
    pub(super) grants: BTreeMap<Bytes, BTreeSet<(i64, u64)>>,
    pub(super) grant_count: u64,
    pub(super) last_serial: u64,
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
    pub(crate) fn record_grant(&mut self, owner: &[u8], id: i64, leases: usize) {
        let grants = self.grants.get(owner);
        if let Some(&grant) = grants.and_then(|all| all.range((id, 0)..=(id, u64::MAX)).next()) {
            self.remove_grant(owner, grant);
        }
        self.set_leases(leases);
    }

    pub(super) fn remove_grant(&mut self, owner: &[u8], grant: (i64, u64)) {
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
    pub(super) fn limit(&self, held: u64, capacity: u64, weight: Weight) -> u64 {
        Threshold {
            capacity,
            held_by_others: self.leases - held,
            others: self.tenants - u64::from(held > 0),
        }
        .limit(weight)
    }

    /// Sets one tenant's count `held` to `to`, and adjusts the totals.
    pub(super) fn update(&mut self, held: &mut u64, to: u64) {
        self.leases = self.leases + to - *held;
        self.tenants = self.tenants + u64::from(to > 0) - u64::from(*held > 0);
        *held = to;
    }
}
