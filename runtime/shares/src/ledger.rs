//! The root of the account tree: who holds what, and how much each may hold.

use crate::waiting::Waiting;
use crate::{Account, Pool, Resource, Threshold, Weight};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// If a user's other resources take all of its limit, each resource can still have one part in this
/// many. A limit falls when others arrive, and the user's requests must not fail for that.
const RESOURCE_PARTS: u64 = 256;

/// For the same reason, one user may hold more than its tenant's limit. The tenant's other users
/// then still get up to one part in this many of the pool each.
const SMALL_USER_PARTS: u64 = 128;
/// That ends when only one part in this many is free: a tenant can create many users.
const LAST_FREE_PARTS: u64 = 32;

/// What an account holds, with all accounts below it. Changes only under the lock of the pool.
#[derive(Default)]
pub struct Holdings {
    by_resource: [AtomicU64; Resource::ALL.len()],
    by_pool: [AtomicU64; Pool::ALL.len()],
    /// How many accounts directly below it hold something; for a user, how many resources.
    holders: [AtomicU64; Pool::ALL.len()],
}

impl Holdings {
    /// The amount of a resource.
    pub fn of(&self, resource: Resource) -> u64 {
        self.by_resource[resource as usize].load(Relaxed)
    }

    /// What all resources take of a pool.
    pub fn in_pool(&self, pool: Pool) -> u64 {
        self.by_pool[pool as usize].load(Relaxed)
    }

    /// What its lasting resources take of the memory.
    fn lasting(&self) -> u64 {
        let lasting = Resource::ALL
            .iter()
            .filter(|resource| resource.is_lasting());
        lasting
            .map(|resource| self.of(*resource) * resource.size())
            .sum()
    }

    /// The holders directly below it, without one that holds `own` of the pool.
    fn others(&self, pool: Pool, own: u64) -> u64 {
        let holders = self.holders[pool as usize].load(Relaxed);
        holders.saturating_sub(u64::from(own > 0))
    }
}

/// Replaces a part of a sum. Returns 1 or 0 for whether the sum was positive, before and after.
fn replace_part(sum: &AtomicU64, from: u64, to: u64) -> (u64, u64) {
    let before = sum.load(Relaxed);
    let after = before - from + to;
    sum.store(after, Relaxed);
    (u64::from(before > 0), u64::from(after > 0))
}

/// The pools of one server, and the account of the platform.
pub struct Ledger {
    capacities: [AtomicU64; Pool::ALL.len()],
    /// The capacities at the start.
    pub(crate) nominal: [u64; Pool::ALL.len()],
    holdings: Holdings,
    pub(crate) pools: [Mutex<Waiting>; Pool::ALL.len()],
    ids: AtomicU64,
    clock: Box<dyn Fn() -> Duration + Send + Sync>,
}

impl Ledger {
    /// `clock` returns the time since any fixed moment.
    pub fn new(
        capacity: impl Fn(Pool) -> u64,
        clock: impl Fn() -> Duration + Send + Sync + 'static,
    ) -> Arc<Ledger> {
        Arc::new(Ledger {
            capacities: Pool::ALL.map(|pool| AtomicU64::new(capacity(pool))),
            nominal: Pool::ALL.map(capacity),
            holdings: Holdings::default(),
            pools: Default::default(),
            ids: AtomicU64::new(1),
            clock: Box::new(clock),
        })
    }

    /// The size of a pool.
    pub fn capacity(&self, pool: Pool) -> u64 {
        self.capacities[pool as usize].load(Relaxed)
    }

    /// Changes the size of a pool. Nothing is taken from those who hold more than they now may.
    pub fn set_capacity(&self, pool: Pool, capacity: u64) {
        self.capacities[pool as usize].store(capacity, Relaxed);
        Waiting::serve(self.pools[pool as usize].lock());
    }

    /// What all accounts hold.
    pub fn holdings(&self) -> &Holdings {
        &self.holdings
    }

    /// Whether an account waits for a pool of which it has nothing.
    pub fn is_awaited(&self, pool: Pool) -> bool {
        self.pools[pool as usize].lock().has_newcomer()
    }

    pub(crate) fn next_id(&self) -> u64 {
        self.ids.fetch_add(1, Relaxed)
    }

    pub(crate) fn now(&self) -> Duration {
        (self.clock)()
    }
}

/// What may be held at each level now.
pub(crate) struct Limits {
    /// By the tenant, of the pool.
    pub(crate) tenant: u64,
    /// By the user, of the pool.
    pub(crate) user: u64,
    /// By the user, of the resource.
    pub(crate) resource: u64,
}

impl Account {
    /// The most that it may hold of a resource, as long as nothing else changes.
    pub fn limit(&self, resource: Resource) -> u64 {
        self.limits(resource).resource
    }

    /// Lasting resources are also limited to half of the memory, so that whoever waits for the rest
    /// gets it. So are the reservations of writes, which pile up whenever the log pauses: they can
    /// wait, but a request that finds no memory is refused.
    pub(crate) fn limits(&self, resource: Resource) -> Limits {
        let pool = resource.pool();
        let capacity = self.capacity(pool);
        let mut limits = self.limits_within(resource, capacity, |held| held.in_pool(pool));
        limits.resource = limits.resource.min(self.ceiling(resource));
        if resource.is_lasting() {
            let lasting = self.limits_within(resource, capacity / 2, Holdings::lasting);
            limits.resource = limits.resource.min(lasting.resource);
        } else if resource == Resource::FewRows {
            let reserved = self.limits_within(resource, capacity / 2, |held| held.of(resource));
            limits.resource = limits.resource.min(reserved.resource);
        }
        limits
    }

    /// The limit of each level is the capacity of the one below it. A user's resources are a level
    /// too, so that its requests cannot take the memory that their own responses need.
    fn limits_within(
        &self,
        resource: Resource,
        capacity: u64,
        held: impl Fn(&Holdings) -> u64,
    ) -> Limits {
        let pool = resource.pool();
        let path = [
            self.ledger().holdings(),
            self.tenant.holdings(),
            self.holdings(),
        ];
        let [of_all, of_tenant, of_user] = path.map(held);
        let free = capacity.saturating_sub(of_all);
        let tenants = Threshold {
            capacity,
            held_by_others: of_all.saturating_sub(of_tenant),
            others: path[0].others(pool, path[1].in_pool(pool)),
        };
        let tenant = tenants.limit(self.tenant.weight());
        let users = Threshold {
            capacity: tenant,
            held_by_others: of_tenant.saturating_sub(of_user),
            others: path[1].others(pool, path[2].in_pool(pool)),
        };
        // With this divisor, any number of users take at most half of what is spare.
        let spare = (of_user + free).saturating_sub(capacity / LAST_FREE_PARTS);
        let small = (capacity / SMALL_USER_PARTS).min(spare / (users.others + 2).pow(2));
        let user = users.limit(self.node.weight()).max(small);
        let mut most = user;
        if pool == Pool::Memory {
            let own = path[2].of(resource) * resource.size();
            let least = (user / RESOURCE_PARTS).min(own + free / 2);
            let resources = Threshold {
                capacity: user,
                held_by_others: of_user.saturating_sub(own),
                others: path[2].others(pool, own),
            };
            most = resources.limit(Weight::DEFAULT).max(least);
        }
        Limits {
            tenant,
            user,
            resource: most / resource.size(),
        }
    }

    /// Replaces an amount that it holds, on all levels. The caller has the lock of the pool.
    pub(crate) fn book(&self, resource: Resource, from: u64, to: u64) {
        let (pool, size) = (resource.pool() as usize, resource.size());
        let all = self.tenant.ledger.holdings();
        let mut below = None;
        for holdings in [self.holdings(), self.tenant.holdings(), all] {
            let own = replace_part(&holdings.by_resource[resource as usize], from, to);
            let (held, holds) = below.unwrap_or(own);
            replace_part(&holdings.holders[pool], held, holds);
            below = Some(replace_part(
                &holdings.by_pool[pool],
                from * size,
                to * size,
            ));
        }
    }
}
