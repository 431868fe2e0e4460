//! The accounts of this member's clients (docs/internals/admission-control.md).

use super::metrics::AccountGauges;
use holdfast_auth::{Caller, UserId};
use holdfast_config::Config;
use holdfast_shares::{Account, Class, Ledger, Pool, TenantAccount, Usage, Weight};
use holdfast_state::{Tenant, TenantLimit, Tenants};
use holdfast_storage::TenantId;
use holdfast_streams::Source;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often [`Accounts::review`] must be called.
pub const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// What stands for the tenant of clients that are not known to belong to one.
pub const UNAUTHENTICATED: &str = "(unauthenticated)";
/// Reviews for which an unused account of a user is kept, so that a new connection clears no debt.
const USER_KEPT_REVIEWS: u32 = 90;
/// The same for other accounts, of which an attacker can cause many.
const OTHER_KEPT_REVIEWS: u32 = 2;
/// An account that is throttled in this many reviews in a row is logged.
const THROTTLED_REVIEWS: u32 = 10;
/// It is logged again after this many.
const THROTTLED_AGAIN_REVIEWS: u32 = 300;
/// Concurrent snapshots. Each needs as much disk space as its tenant. One user gets two.
const SNAPSHOTS: u64 = 4;
/// Concurrent searches in the audit files. One user gets two. Each has one call to each other
/// member at a time, beside [`LEADER_CALLS`].
const AUDIT_SEARCHES: u64 = 16;
/// The descriptors that all calls can hold. A search has three files while it reads a page.
pub const CALL_DESCRIPTORS: u64 = SNAPSHOTS + 3 * AUDIT_SEARCHES;
/// Concurrent hash computations. One user gets one.
const HASHES: u64 = 3;
/// Concurrent calls to the leader. A connection between members has 256 streams.
const LEADER_CALLS: u64 = 224;
/// Concurrent renewals that check many keys. One user gets one.
const LEASE_CHECKS: u64 = 3;

/// The number of long reads at a time. One user gets about one for each worker.
fn read_threads(workers: usize) -> u64 {
    workers as u64 + 2
}

/// The blocking threads that a worker needs if all accounts use their shares on it.
pub fn blocking_threads(workers: usize) -> usize {
    (read_threads(workers) + SNAPSHOTS + HASHES) as usize + 2
}

/// All accounts.
pub struct Accounts {
    /// The root of the tree.
    pub ledger: Arc<Ledger>,
    memory_bytes: u64,
    /// `None` has the clients without a tenant, who together count as one.
    groups: Mutex<HashMap<Option<TenantId>, Arc<Mutex<Group>>>>,
    /// The sums at the last review, and when that was.
    reviewed: Mutex<(AccountGauges, Instant)>,
}

/// The accounts of one tenant.
struct Group {
    account: Arc<TenantAccount>,
    entries: HashMap<Key, Entry>,
    /// Request units up to the last review.
    units: u64,
}

/// A user that is deleted and created again has another id.
type Key = (Class, Arc<str>, Option<UserId>);

/// An account, and what it did of late.
#[derive(Clone)]
pub struct Entry {
    /// The account.
    pub account: Arc<Account>,
    /// Who was last authenticated for it.
    pub caller: Caller,
    /// What it did per second between the last two reviews.
    pub rates: Usage,
    reviewed: Usage,
    unused_reviews: u32,
    throttled_reviews: u32,
}

impl Entry {
    fn set_limits(&self, tenant: &Tenant) {
        let own = tenant.auth().limits_of(&self.caller);
        self.account
            .set_limits(Weight::of(own.weight), own.units_per_second);
        let weight = Weight::of(tenant.limit(TenantLimit::Weight));
        let rate = tenant.limit(TenantLimit::UnitsPerSecond);
        self.account.tenant().set_limits(weight, rate);
    }

    /// Returns what the account did since the last review.
    fn review(&mut self, tenant: Option<&Tenant>, passed: Duration) -> Usage {
        let usage = self.account.usage();
        let before = std::mem::replace(&mut self.reviewed, usage);
        let new = Usage {
            requests: usage.requests - before.requests,
            units: usage.units - before.units,
            throttled: usage.throttled - before.throttled,
        };
        let rate = |count: u64| (count * 1_000).div_ceil(passed.as_millis().max(1) as u64);
        self.rates = Usage {
            requests: rate(new.requests),
            units: rate(new.units),
            throttled: rate(new.throttled),
        };
        let is_used = Arc::strong_count(&self.account) > 1 || new != Usage::default();
        self.unused_reviews = if is_used { 0 } else { self.unused_reviews + 1 };
        self.throttled_reviews = if new.throttled > 0 {
            self.throttled_reviews + 1
        } else {
            0
        };
        if self.throttled_reviews % THROTTLED_AGAIN_REVIEWS == THROTTLED_REVIEWS {
            tracing::warn!(
                tenant = &*tenant.map_or_else(|| UNAUTHENTICATED.into(), Tenant::name),
                account = %self.account,
                seconds = self.throttled_reviews,
                "an account is throttled because it exceeds its share or limit: see `holdfastctl top`"
            );
        }
        if let Some(tenant) = tenant {
            self.set_limits(tenant);
        }
        new
    }

    fn is_kept(&self) -> bool {
        match self.account.class() {
            Class::User => self.unused_reviews < USER_KEPT_REVIEWS,
            Class::Certificate | Class::Address => self.unused_reviews < OTHER_KEPT_REVIEWS,
        }
    }
}

impl Accounts {
    /// Sizes the pools.
    pub fn new(config: &Config, workers: usize) -> Accounts {
        // With less, the largest request would not fit into any share.
        let least = (config.max_request_bytes as u64).saturating_mul(8);
        let memory_bytes = config.memory_budget_bytes.max(least);
        let capacity = |pool| match pool {
            Pool::Memory => memory_bytes,
            // The rest is for clients that have not finished their handshake.
            Pool::Connections => (config.max_connections - config.max_connections / 8) as u64,
            Pool::ReadThreads => read_threads(workers),
            Pool::Hashes => HASHES,
            Pool::Snapshots => SNAPSHOTS,
            Pool::AuditSearches => AUDIT_SEARCHES,
            Pool::LeaderCalls => LEADER_CALLS,
            Pool::LeaseChecks => LEASE_CHECKS,
        };
        let started = Instant::now();
        let ledger = Ledger::new(capacity, move || started.elapsed());
        Accounts {
            ledger,
            memory_bytes,
            groups: Mutex::default(),
            reviewed: Mutex::new((Default::default(), started)),
        }
    }

    /// The account of an authenticated caller.
    pub fn of_user(&self, tenant: &Tenant, name: Arc<str>, caller: &Caller) -> Arc<Account> {
        self.find(Some(tenant), Class::User, name, caller)
    }

    /// The account of a client that is no user, by the name in its certificate and its address.
    /// Many clients may have the same certificate, and log in with passwords.
    pub fn of_client(
        &self,
        tenant: Option<&Tenant>,
        certificate: Option<&str>,
        address: Option<SocketAddr>,
    ) -> Arc<Account> {
        let source = address.map(|address| Source::of(address.ip()).to_string());
        let source = source.as_deref().unwrap_or("unix");
        let (class, name) = match certificate {
            Some(name) => (Class::Certificate, format!("{name}@{source}").into()),
            None => (Class::Address, source.into()),
        };
        self.find(tenant, class, name, &Caller::Anonymous)
    }

    fn find(
        &self,
        tenant: Option<&Tenant>,
        class: Class,
        name: Arc<str>,
        caller: &Caller,
    ) -> Arc<Account> {
        let new = || {
            Arc::new(Mutex::new(Group {
                account: TenantAccount::new(self.ledger.clone()),
                entries: HashMap::new(),
                units: 0,
            }))
        };
        let id = tenant.map(|tenant| tenant.id);
        let group = self.groups.lock().entry(id).or_insert_with(new).clone();
        let group = &mut *group.lock();
        let user = match caller {
            Caller::User { id, .. } => Some(*id),
            _ => None,
        };
        let entry = group.entries.entry((class, name.clone(), user));
        let entry = entry.or_insert_with(|| Entry {
            account: Account::new(group.account.clone(), class, name),
            caller: Caller::Anonymous,
            rates: Usage::default(),
            reviewed: Usage::default(),
            unused_reviews: 0,
            throttled_reviews: 0,
        });
        // The user's limits outlive this token.
        entry.caller = user.map_or_else(|| caller.clone(), |id| Caller::User { id, token: None });
        if let Some(tenant) = tenant {
            entry.set_limits(tenant);
        }
        entry.account.clone()
    }

    /// The tenants that had a client; `None` stands for the clients without a tenant.
    pub fn tenants(&self) -> Vec<Option<TenantId>> {
        self.groups.lock().keys().copied().collect()
    }

    fn group(&self, tenant: Option<TenantId>) -> Option<Arc<Mutex<Group>>> {
        self.groups.lock().get(&tenant).cloned()
    }

    /// The accounts in a tenant.
    pub fn entries(&self, tenant: Option<TenantId>) -> Vec<Entry> {
        let entries = |group: Arc<Mutex<Group>>| group.lock().entries.values().cloned().collect();
        self.group(tenant).map(entries).unwrap_or_default()
    }

    /// The request units of a tenant since the start of the process.
    pub fn units_of(&self, tenant: TenantId) -> u64 {
        self.group(Some(tenant)).map_or(0, |group| {
            let group = group.lock();
            let since = |entry: &Entry| entry.account.usage().units - entry.reviewed.units;
            group.units + group.entries.values().map(since).sum::<u64>()
        })
    }

    /// The sums at the last review.
    pub fn gauges(&self) -> AccountGauges {
        AccountGauges {
            memory_bytes: self.ledger.capacity(Pool::Memory),
            ..self.reviewed.lock().0
        }
    }

    /// Adopts changed limits, computes rates, reports throttled accounts and drops unused ones.
    pub fn review(&self, tenants: &Tenants) {
        let (mut sums, last) = self.reviewed.lock().clone();
        sums.held = Default::default();
        let now = Instant::now();
        for id in self.tenants() {
            let Some(group) = self.group(id) else {
                continue;
            };
            let tenant = id.and_then(|id| tenants.get(id));
            if id.is_some() && tenant.is_none() {
                self.groups.lock().remove(&id);
            }
            let group = &mut *group.lock();
            group.entries.retain(|_, entry| {
                let new = entry.review(tenant.as_deref(), now - last);
                group.units += new.units;
                sums.add(&entry.account, new);
                entry.is_kept()
            });
        }
        *self.reviewed.lock() = (sums, now);
        let indexes = tenants.index_bytes().min(self.memory_bytes / 4);
        self.ledger
            .set_capacity(Pool::Memory, self.memory_bytes - indexes);
    }
}
