//! The accounts of tenants and users.

use crate::ledger::{Holdings, Ledger};
use crate::rate::Rate;
use crate::{Flow, Pool, Resource, Weight};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The reserve of a tenant is one part in this many of its units per second.
const RESERVE_PARTS: u64 = 8;

/// Whom an [`Account`] is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// An authenticated user.
    User,
    /// The clients with a certificate that names no user, or while authentication is off.
    Certificate,
    /// The other clients at a source address.
    Address,
}

impl Class {
    /// All classes, in the order of their numbers.
    pub const ALL: [Class; 3] = [Class::User, Class::Certificate, Class::Address];

    /// Its name in errors and metrics.
    pub fn label(self) -> &'static str {
        match self {
            Class::User => "user",
            Class::Certificate => "certificate",
            Class::Address => "address",
        }
    }
}

/// What accounts of both levels have.
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) holdings: Holdings,
    weight: AtomicU64,
    rate: Rate,
    /// Of a tenant: what remains for its other users while some have used up `rate`. Of a user: the
    /// rate up to which it may use that reserve.
    reserve: Rate,
}

impl Node {
    fn new(ledger: &Ledger) -> Node {
        Node {
            id: ledger.next_id(),
            holdings: Holdings::default(),
            weight: AtomicU64::new(Weight::DEFAULT.get()),
            rate: Rate::default(),
            reserve: Rate::default(),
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
    pub(crate) node: Node,
}

impl TenantAccount {
    /// An account that holds nothing.
    pub fn new(ledger: Arc<Ledger>) -> Arc<TenantAccount> {
        let node = Node::new(&ledger);
        Arc::new(TenantAccount { ledger, node })
    }

    /// Sets its weight among the tenants, and the limit of all its users together.
    pub fn set_limits(&self, weight: Weight, units_per_second: Option<u64>) {
        self.node.set_limits(weight, units_per_second);
        let reserve = units_per_second.map(|limit| limit / RESERVE_PARTS);
        self.node.reserve.set_limit(reserve);
    }

    /// Its weight among the tenants.
    pub fn weight(&self) -> Weight {
        self.node.weight()
    }

    /// What its users hold.
    pub fn holdings(&self) -> &Holdings {
        &self.node.holdings
    }
}

/// What an account has done since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Calls.
    pub requests: u64,
    /// Request units.
    pub units: u64,
    /// How often it was refused something, or had to wait, because of its share or limit.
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

/// The account of a user, or of clients that are no user.
pub struct Account {
    pub(crate) tenant: Arc<TenantAccount>,
    pub(crate) node: Node,
    class: Class,
    name: Arc<str>,
    counters: Counters,
    /// What it alone uses of its tenant's rate.
    of_tenant_rate: Rate,
}

/// An account has used more units than its limit, or that of its tenant, permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverRate {
    /// Whether it is the tenant's limit.
    pub is_of_tenant: bool,
    /// The limit, in units per second.
    pub limit: u64,
    /// How long until the next request is accepted.
    pub wait: Duration,
}

impl Account {
    /// An account that holds nothing.
    pub fn new(tenant: Arc<TenantAccount>, class: Class, name: Arc<str>) -> Arc<Account> {
        Arc::new(Account {
            node: Node::new(&tenant.ledger),
            tenant,
            class,
            name,
            counters: Counters::default(),
            of_tenant_rate: Rate::default(),
        })
    }

    /// Whom it is for.
    pub fn class(&self) -> Class {
        self.class
    }

    /// The name of the user, certificate or address.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The root of its tree.
    pub fn ledger(&self) -> &Ledger {
        &self.tenant.ledger
    }

    /// The account above it.
    pub fn tenant(&self) -> &TenantAccount {
        &self.tenant
    }

    /// Its position in queues. No other account of the ledger has the same `user`.
    pub fn flow(&self) -> Flow {
        Flow {
            tenant: self.tenant.node.id,
            user: self.node.id,
            tenant_weight: self.tenant.node.weight(),
            user_weight: self.node.weight(),
        }
    }

    /// Sets its weight within the tenant, and its own limit.
    pub fn set_limits(&self, weight: Weight, units_per_second: Option<u64>) {
        self.node.set_limits(weight, units_per_second);
    }

    /// What it holds.
    pub fn holdings(&self) -> &Holdings {
        &self.node.holdings
    }

    /// The most that any user can hold of a resource. It never depends on what others do.
    pub fn ceiling(&self, resource: Resource) -> u64 {
        resource.ceiling(self.ledger().nominal[resource.pool() as usize])
    }

    pub(crate) fn capacity(&self, pool: Pool) -> u64 {
        self.tenant.ledger.capacity(pool)
    }

    /// What it has done so far.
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

    /// Counts that it was refused something, or has to wait.
    pub fn count_throttled(&self) {
        self.counters.throttled.fetch_add(1, Relaxed);
    }

    /// Counts request units. Some cannot be refused, such as those of keep-alives. So what an
    /// account uses beyond its own limit, or alone beyond its tenant's, is only its own debt.
    pub fn spend(&self, units: u64) {
        self.counters.units.fetch_add(units, Relaxed);
        let now = || self.tenant.ledger.now();
        let tenant = &self.tenant.node;
        let Some(limit) = tenant.rate.limit() else {
            return self.node.rate.spend(units, now);
        };
        self.of_tenant_rate.set_limit(Some(limit));
        self.node.reserve.set_limit(Some(limit / RESERVE_PARTS / 2));
        let debt = self.node.rate.wait(now).or(self.of_tenant_rate.wait(now));
        for rate in [&self.node.rate, &self.of_tenant_rate, &self.node.reserve] {
            rate.spend(units, now);
        }
        if debt.is_some() {
            return;
        }
        tenant.rate.spend(units.min(limit.saturating_mul(2)), now);
        if self.node.reserve.wait(now).is_none() && tenant.rate.wait(now).is_some() {
            tenant.reserve.spend(units, now);
        }
    }

    /// Checks its own limit of units per second, and its tenant's.
    ///
    /// # Errors
    /// One of them has used more.
    pub fn check_rate(&self) -> Result<(), OverRate> {
        let now = || self.tenant.ledger.now();
        let (own, tenant) = (&self.node, &self.tenant.node);
        let has_reserve = || own.reserve.wait(now).or(tenant.reserve.wait(now)).is_none();
        let alone = self
            .of_tenant_rate
            .wait(now)
            .filter(|(limit, _)| Some(*limit) == tenant.rate.limit());
        let together = tenant.rate.wait(now).filter(|_| !has_reserve());
        let (is_of_tenant, (limit, wait)) = match (own.rate.wait(now), alone.max(together)) {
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
