//! The root of the account tree: what each account holds, and how much it may hold.
//!
//! Limits are computed from the top down, with a [`Threshold`] on each level. The pool's capacity
//! gives the tenant's limit, that gives the user's limit, and for memory that gives the limit of
//! each resource. In an otherwise idle pool of 1,000, a tenant may hold 882, and its user 778.
//!
//! A limit falls when other accounts allocate, but nothing is taken back. So an account can be
//! above its limit, and the minimums below keep small requests working in that state.

use crate::shares::waiting::WaitQueues;
use crate::shares::{Account, Pool, Resource, Threshold, Weight};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Each resource may use the user's limit divided by this number, even if the user's other
/// resources already exceed that limit.
const RESOURCE_MIN_DIVISOR: u64 = 256;

/// Each user may hold up to the pool's capacity divided by this number, even if other users of its
/// tenant already exceed the tenant's limit.
const USER_MIN_DIVISOR: u64 = 128;
/// The minimum per user never takes the last 1/32 of a pool, because a tenant can create many
/// users.
const KEPT_FREE_DIVISOR: u64 = 32;

/// What an account holds, with all accounts below it. Changes only under the lock of the pool.
#[derive(Default)]
pub struct Holdings {
    by_resource: [AtomicU64; Resource::ALL.len()],
    by_pool: [AtomicU64; Pool::ALL.len()],
    /// For each pool, the number of child accounts that hold some of it. For a user, the number of
    /// resources.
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

    /// The bytes of memory that clients can hold indefinitely: see [`Resource::is_lasting`].
    fn lasting(&self) -> u64 {
        let lasting = Resource::ALL
            .iter()
            .filter(|resource| resource.is_lasting());
        lasting
            .map(|resource| self.of(*resource) * resource.size())
            .sum()
    }

    /// The number of children that hold some of the pool, apart from the child that holds `own`.
    fn other_holders(&self, pool: Pool, own: u64) -> u64 {
        let holders = self.holders[pool as usize].load(Relaxed);
        holders.saturating_sub(u64::from(own > 0))
    }
}

/// Replaces the summand `from` with `to`. Returns whether the sum was positive before and after, as
/// 1 or 0, so that the caller can update a count of holders in the same way.
fn replace_summand(sum: &AtomicU64, from: u64, to: u64) -> (u64, u64) {
    let before = sum.load(Relaxed);
    let after = before - from + to;
    sum.store(after, Relaxed);
    (u64::from(before > 0), u64::from(after > 0))
}

/// The root of the account tree: the pools of one server, and what all tenants hold of them.
pub struct Ledger {
    capacities: [AtomicU64; Pool::ALL.len()],
    /// The capacities at startup. The fixed upper limits ([`Account::ceiling`]) are derived
    /// from these, so that they never change.
    pub(crate) initial_capacities: [u64; Pool::ALL.len()],
    holdings: Holdings,
    pub(crate) pools: [Mutex<WaitQueues>; Pool::ALL.len()],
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
            initial_capacities: Pool::ALL.map(capacity),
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

    /// Changes the size of a pool. Accounts that are now above their limit keep what they hold.
    pub fn set_capacity(&self, pool: Pool, capacity: u64) {
        self.capacities[pool as usize].store(capacity, Relaxed);
        WaitQueues::serve(self.pools[pool as usize].lock());
    }

    /// What all accounts hold.
    pub fn holdings(&self) -> &Holdings {
        &self.holdings
    }

    /// Whether an account waits for a pool of which it has nothing.
    pub fn is_awaited(&self, pool: Pool) -> bool {
        self.pools[pool as usize]
            .lock()
            .has_waiter_without_holdings()
    }

    pub(crate) fn next_id(&self) -> u64 {
        self.ids.fetch_add(1, Relaxed)
    }

    pub(crate) fn now(&self) -> Duration {
        (self.clock)()
    }
}

/// The current limits on the path from a pool to one resource of one user.
pub(crate) struct LevelLimits {
    /// The tenant's limit, in the unit of the pool.
    pub(crate) tenant: u64,
    /// The user's limit, in the unit of the pool.
    pub(crate) user: u64,
    /// The user's limit of the resource, in the unit of the resource.
    pub(crate) resource: u64,
}

impl Account {
    /// The maximum of a resource that the account may hold, given what all accounts hold now.
    pub fn limit(&self, resource: Resource) -> u64 {
        self.limits(resource).resource
    }

    /// Computes the limits. Two kinds of resources may each take only half of the memory:
    ///
    /// * Resources that clients can hold indefinitely. The other half is always released soon, so a
    ///   request that waits for memory gets it.
    ///
    /// * Reservations of writes ([`Resource::FewRows`]), which accumulate while the log stalls.
    ///   Writes can wait, but an arriving request that finds no memory is refused.
    pub(crate) fn limits(&self, resource: Resource) -> LevelLimits {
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
    ) -> LevelLimits {
        let pool = resource.pool();
        // The three levels: all tenants, this tenant, and this user.
        let path = [
            self.ledger().holdings(),
            self.tenant.holdings(),
            self.holdings(),
        ];
        let [held_by_all, held_by_tenant, held_by_user] = path.map(held);
        let free = capacity.saturating_sub(held_by_all);
        let tenants = Threshold {
            capacity,
            held_by_others: held_by_all.saturating_sub(held_by_tenant),
            others: path[0].other_holders(pool, path[1].in_pool(pool)),
        };
        let tenant = tenants.limit(self.tenant.weight());
        let users = Threshold {
            capacity: tenant,
            held_by_others: held_by_tenant.saturating_sub(held_by_user),
            others: path[1].other_holders(pool, path[2].in_pool(pool)),
        };
        // Each further user gets a smaller minimum: 1/2², 1/3², … of `spare`. That series stays
        // below 1, so no number of users exhausts the pool.
        let spare = (held_by_user + free).saturating_sub(capacity / KEPT_FREE_DIVISOR);
        let user_min = (capacity / USER_MIN_DIVISOR).min(spare / (users.others + 2).pow(2));
        let user = users.limit(self.node.weight()).max(user_min);
        let mut resource_max = user;
        if pool == Pool::Memory {
            let own = path[2].of(resource) * resource.size();
            let resource_min = (user / RESOURCE_MIN_DIVISOR).min(own + free / 2);
            let resources = Threshold {
                capacity: user,
                held_by_others: held_by_user.saturating_sub(own),
                others: path[2].other_holders(pool, own),
            };
            resource_max = resources.limit(Weight::DEFAULT).max(resource_min);
        }
        LevelLimits {
            tenant,
            user,
            resource: resource_max / resource.size(),
        }
    }

    /// Replaces an amount that the account holds, on all levels. The caller has locked the pool.
    pub(crate) fn update_holdings(&self, resource: Resource, from: u64, to: u64) {
        let (pool, size) = (resource.pool() as usize, resource.size());
        let all = self.tenant.ledger.holdings();
        // From the user upwards, each level counts whether its child has begun or ceased to hold
        // some of the pool. A user's child is the resource.
        let mut child_change = None;
        for holdings in [self.holdings(), self.tenant.holdings(), all] {
            let own = replace_summand(&holdings.by_resource[resource as usize], from, to);
            let (was_holder, is_holder) = child_change.unwrap_or(own);
            replace_summand(&holdings.holders[pool], was_holder, is_holder);
            child_change = Some(replace_summand(
                &holdings.by_pool[pool],
                from * size,
                to * size,
            ));
        }
    }
}
