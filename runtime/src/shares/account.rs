//! The accounts of tenants and users, and their rate limits in request units per second.
//!
//! All users of a tenant share the tenant's limit, so one heavy user could get the requests of all
//! others refused. Two rules prevent that:
//!
//! * What a user spends while it is above its own limit, or alone above the tenant's, delays only
//!   that user.
//!
//! * While the tenant is above its limit, light users are still served from a reserve. With a limit
//!   of 1,000, the reserve is 125 units per second, for users that spend at most 62.

use crate::shares::ledger::{Holdings, Ledger};
use crate::shares::rate::RateLimiter;
use crate::shares::{Flow, Pool, Resource, Weight};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// A tenant's reserve for light users is its rate limit divided by this number.
const RESERVE_DIVISOR: u64 = 8;

/// The kind of client that an [`Account`] belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AccountClass {
    /// An authenticated user.
    User,
    /// The clients with a certificate that names no user, or while authentication is off.
    Certificate,
    /// The other clients at a source address.
    Address,
}

impl AccountClass {
    /// All classes, in the order of their numbers.
    pub const ALL: [AccountClass; 3] = [
        AccountClass::User,
        AccountClass::Certificate,
        AccountClass::Address,
    ];

    /// The name of the class in errors and metrics.
    pub fn label(self) -> &'static str {
        match self {
            AccountClass::User => "user",
            AccountClass::Certificate => "certificate",
            AccountClass::Address => "address",
        }
    }
}

/// The state that the accounts of tenants and of users have in common.
pub(crate) struct AccountNode {
    pub(crate) id: u64,
    pub(crate) holdings: Holdings,
    weight: AtomicU64,
    rate: RateLimiter,
    /// For a tenant: the reserve that serves light users while `rate` is exhausted. For a user: the
    /// rate up to which the user counts as light.
    reserve: RateLimiter,
}

impl AccountNode {
    fn new(ledger: &Ledger) -> AccountNode {
        AccountNode {
            id: ledger.next_id(),
            holdings: Holdings::default(),
            weight: AtomicU64::new(Weight::DEFAULT.get()),
            rate: RateLimiter::default(),
            reserve: RateLimiter::default(),
        }
    }

    pub(crate) fn weight(&self) -> Weight {
        Weight::of(Some(self.weight.load(Relaxed)))
    }

    fn set_limits(&self, weight: Weight, units_per_second: Option<u64>) {
        if self.weight() != weight {
            self.weight.store(weight.get(), Relaxed);
        }
        self.rate.set_limit(units_per_second);
    }
}

/// The account of a tenant: the sum of its users' accounts.
pub struct TenantAccount {
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) node: AccountNode,
}

impl TenantAccount {
    /// An account that holds nothing.
    pub fn new(ledger: Arc<Ledger>) -> Arc<TenantAccount> {
        let node = AccountNode::new(&ledger);
        Arc::new(TenantAccount { ledger, node })
    }

    /// Sets the tenant's weight among all tenants, and the rate limit of its users together.
    pub fn set_limits(&self, weight: Weight, units_per_second: Option<u64>) {
        self.node.set_limits(weight, units_per_second);
        let reserve = units_per_second.map(|limit| limit / RESERVE_DIVISOR);
        self.node.reserve.set_limit(reserve);
    }

    /// The tenant's weight among all tenants.
    pub fn weight(&self) -> Weight {
        self.node.weight()
    }

    /// The resources that the tenant's users hold together.
    pub fn holdings(&self) -> &Holdings {
        &self.node.holdings
    }
}

/// The totals of an account since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Calls.
    pub requests: u64,
    /// Request units.
    pub units: u64,
    /// How often the account was refused, or had to wait, because of its share or rate limit.
    pub throttled: u64,
}

impl std::ops::AddAssign for Usage {
    fn add_assign(&mut self, other: Usage) {
        self.requests += other.requests;
        self.units += other.units;
        self.throttled += other.throttled;
    }
}

/// Every request writes these, so they have a cache line of their own.
#[derive(Default)]
#[repr(align(64))]
struct Counters {
    requests: AtomicU64,
    units: AtomicU64,
    throttled: AtomicU64,
}

/// The account of a user, or of clients without a user: see [`AccountClass`].
pub struct Account {
    pub(crate) tenant: Arc<TenantAccount>,
    pub(crate) node: AccountNode,
    class: AccountClass,
    name: Arc<str>,
    counters: Counters,
    /// Measures this account's own spending against the whole limit of its tenant.
    use_of_tenant_limit: RateLimiter,
}

/// An account has used more units than its limit, or that of its tenant, permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverRate {
    /// Whether the exceeded limit is the tenant's, and not the account's own.
    pub is_of_tenant: bool,
    /// The limit, in units per second.
    pub limit: u64,
    /// How long until the next request is accepted.
    pub wait: Duration,
}

impl Account {
    /// An account that holds nothing.
    pub fn new(tenant: Arc<TenantAccount>, class: AccountClass, name: Arc<str>) -> Arc<Account> {
        Arc::new(Account {
            node: AccountNode::new(&tenant.ledger),
            tenant,
            class,
            name,
            counters: Counters::default(),
            use_of_tenant_limit: RateLimiter::default(),
        })
    }

    /// The kind of client that the account belongs to.
    pub fn class(&self) -> AccountClass {
        self.class
    }

    /// The name of the user, certificate or address.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The root of the account tree.
    pub fn ledger(&self) -> &Ledger {
        &self.tenant.ledger
    }

    /// The account of the user's tenant.
    pub fn tenant(&self) -> &TenantAccount {
        &self.tenant
    }

    /// Identifies the account in fair queues. No other account of the ledger has the same `user`.
    pub fn flow(&self) -> Flow {
        Flow {
            tenant: self.tenant.node.id,
            user: self.node.id,
            tenant_weight: self.tenant.node.weight(),
            user_weight: self.node.weight(),
        }
    }

    /// Sets the account's weight within its tenant, and its own rate limit.
    pub fn set_limits(&self, weight: Weight, units_per_second: Option<u64>) {
        self.node.set_limits(weight, units_per_second);
    }

    /// The resources that the account holds.
    pub fn holdings(&self) -> &Holdings {
        &self.node.holdings
    }

    /// The fixed maximum of a resource for any user, regardless of what other accounts hold.
    pub fn ceiling(&self, resource: Resource) -> u64 {
        resource.ceiling(self.ledger().initial_capacities[resource.pool() as usize])
    }

    pub(crate) fn capacity(&self, pool: Pool) -> u64 {
        self.tenant.ledger.capacity(pool)
    }

    /// The account's totals so far.
    pub fn usage(&self) -> Usage {
        Usage {
            requests: self.counters.requests.load(Relaxed),
            units: self.counters.units.load(Relaxed),
            throttled: self.counters.throttled.load(Relaxed),
        }
    }

    /// Counts a call.
    pub fn count_request(&self) {
        self.counters.requests.fetch_add(1, Relaxed);
    }

    /// Counts that a request was refused or has to wait.
    pub fn count_throttled(&self) {
        self.counters.throttled.fetch_add(1, Relaxed);
    }

    /// Counts request units that were used. Some requests, such as keep-alives, are served even
    /// above the limit. Their units do not count against the tenant while this account is in debt,
    /// so that they cannot delay the tenant's other users.
    pub fn spend(&self, units: u64) {
        self.counters.units.fetch_add(units, Relaxed);
        let now = || self.tenant.ledger.now();
        let tenant = &self.tenant.node;
        let Some(limit) = tenant.rate.limit() else {
            return self.node.rate.spend(units, now);
        };
        // The user's own limiters follow the tenant's limit. A light user spends at most half the
        // reserve.
        self.use_of_tenant_limit.set_limit(Some(limit));
        self.node
            .reserve
            .set_limit(Some(limit / RESERVE_DIVISOR / 2));
        // The debt is read before these units are added.
        let debt = self
            .node
            .rate
            .wait(now)
            .or(self.use_of_tenant_limit.wait(now));
        for rate in [
            &self.node.rate,
            &self.use_of_tenant_limit,
            &self.node.reserve,
        ] {
            rate.spend(units, now);
        }
        if debt.is_some() {
            return;
        }
        // The tenant is charged at most two seconds of its limit, so that one huge request delays
        // its other users only briefly.
        tenant.rate.spend(units.min(limit.saturating_mul(2)), now);
        // A light user that is served while the tenant is above its limit uses up the reserve.
        if self.node.reserve.wait(now).is_none() && tenant.rate.wait(now).is_some() {
            tenant.reserve.spend(units, now);
        }
    }

    /// Checks the account's own rate limit, and that of its tenant.
    ///
    /// # Errors
    ///
    /// [`OverRate`] if the account or the tenant has used more than its limit.
    pub fn check_rate(&self) -> Result<(), OverRate> {
        let now = || self.tenant.ledger.now();
        let (user, tenant) = (&self.node, &self.tenant.node);
        let has_reserve = || {
            user.reserve
                .wait(now)
                .or(tenant.reserve.wait(now))
                .is_none()
        };
        // Debt from before a change of the tenant's limit does not count.
        let wait_for_own_use = self
            .use_of_tenant_limit
            .wait(now)
            .filter(|(limit, _)| Some(*limit) == tenant.rate.limit());
        let wait_for_tenant = tenant.rate.wait(now).filter(|_| !has_reserve());
        let (is_of_tenant, (limit, wait)) =
            match (user.rate.wait(now), wait_for_own_use.max(wait_for_tenant)) {
                (Some(over), _) => (false, over),
                (None, Some(over)) => (true, over),
                (None, None) => return Ok(()),
            };
        self.count_throttled();
        Err(OverRate {
            is_of_tenant,
            limit,
            wait,
        })
    }
}

impl fmt::Display for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.class.label(), self.name.escape_debug())
    }
}
