//! The accounts of this member's clients (docs/internals/admission-control.md).
//!
//! An *account* records what one user, certificate or address holds and uses of this member. The
//! accounts of a tenant are below one account for the tenant. Resources are shared first between
//! tenants, and then within each, so that more connections or users gain a client nothing.
//!
//! An account is created at its first use. A periodic *review* applies changed limits, computes
//! rates, and drops unused accounts.

use super::metrics::AccountGauges;
use holdfast_auth::{Caller, UserId};
use holdfast_config::Config;
use holdfast_runtime::shares::{Account, AccountClass, Ledger, Pool, TenantAccount, Usage, Weight};
use holdfast_runtime::streams::SourceNetwork;
use holdfast_state::{Tenant, TenantLimit, Tenants};
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often [`Accounts::review`] must be called.
pub const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// Shown instead of a tenant's name for clients that are not known to belong to one.
pub const UNAUTHENTICATED: &str = "(unauthenticated)";
/// An unused account of a user is kept for this many reviews. Otherwise a user could reset its rate
/// limit by connecting again.
const USER_KEPT_REVIEWS: u32 = 90;
/// Unused accounts of certificates and addresses are dropped sooner, because an attacker can create
/// many.
const OTHER_KEPT_REVIEWS: u32 = 2;
/// An account that is throttled in this many reviews in a row is logged.
const THROTTLED_REVIEWS: u32 = 10;
/// While the throttling lasts, the log line is repeated after this many reviews.
const THROTTLED_AGAIN_REVIEWS: u32 = 300;
/// Concurrent snapshots. Each needs as much disk space as its tenant. One user gets two.
const SNAPSHOTS_MAX: u64 = 4;
/// Concurrent searches in the audit files. One user gets two. A search has one call to each other
/// member at a time, in addition to [`LEADER_CALLS_MAX`].
const AUDIT_SEARCHES_MAX: u64 = 16;
/// The file descriptors that all calls can hold. A search has three files open while it reads a
/// page.
pub const CALL_DESCRIPTORS: u64 = SNAPSHOTS_MAX + 3 * AUDIT_SEARCHES_MAX;
/// Concurrent hash computations. One user gets one.
const HASHES_MAX: u64 = 3;
/// Concurrent calls to the leader. A connection between members has 256 streams.
const LEADER_CALLS_MAX: u64 = 224;
/// Concurrent renewals that check many keys. One user gets one.
const LEASE_CHECKS_MAX: u64 = 3;

/// The number of long reads at a time. One user gets about one for each worker.
fn read_threads(workers: usize) -> u64 {
    workers as u64 + 2
}

/// The blocking threads that a worker needs if all accounts use their shares on it.
pub fn blocking_threads(workers: usize) -> usize {
    (read_threads(workers) + SNAPSHOTS_MAX + HASHES_MAX) as usize + 2
}

/// The accounts of all tenants and clients on this member.
pub struct Accounts {
    /// The member's pools of resources, from which all accounts take.
    pub ledger: Arc<Ledger>,
    memory_bytes: u64,
    /// The accounts by tenant. Clients without a tenant are under `None`, and together count as one
    /// tenant.
    groups: Mutex<HashMap<Option<TenantId>, Arc<Mutex<TenantGroup>>>>,
    /// The sums at the last review, and when that was.
    at_last_review: Mutex<(AccountGauges, Instant)>,
}

/// The accounts of one tenant.
struct TenantGroup {
    account: Arc<TenantAccount>,
    entries: HashMap<AccountKey, AccountEntry>,
    /// Request units up to the last review.
    units: u64,
}

/// The class, the name and the user ID. A user that is deleted and created again has another ID,
/// and so a new account.
type AccountKey = (AccountClass, Arc<str>, Option<UserId>);

/// An account with its recent usage.
#[derive(Clone)]
pub struct AccountEntry {
    /// The account.
    pub account: Arc<Account>,
    /// The caller that was last authenticated for the account, whose limits apply to it.
    pub caller: Caller,
    /// The usage per second between the last two reviews.
    pub rates: Usage,
    at_last_review: Usage,
    unused_reviews: u32,
    throttled_reviews: u32,
}

impl AccountEntry {
    fn set_limits(&self, tenant: &Tenant) {
        let user_limits = tenant.auth().limits_of(&self.caller);
        self.account
            .set_limits(Weight::of(user_limits.weight), user_limits.units_per_second);
        let weight = Weight::of(tenant.limit(TenantLimit::Weight));
        let rate = tenant.limit(TenantLimit::UnitsPerSecond);
        self.account.tenant().set_limits(weight, rate);
    }

    /// Updates the rates and limits, and logs lasting throttling. Returns the usage since the last
    /// review.
    fn review(&mut self, tenant: Option<&Tenant>, elapsed: Duration) -> Usage {
        let usage = self.account.usage();
        let before = std::mem::replace(&mut self.at_last_review, usage);
        let new = Usage {
            requests: usage.requests - before.requests,
            units: usage.units - before.units,
            throttled: usage.throttled - before.throttled,
        };
        let rate = |count: u64| (count * 1_000).div_ceil(elapsed.as_millis().max(1) as u64);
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
            AccountClass::User => self.unused_reviews < USER_KEPT_REVIEWS,
            AccountClass::Certificate | AccountClass::Address => {
                self.unused_reviews < OTHER_KEPT_REVIEWS
            }
        }
    }
}

impl Accounts {
    /// Creates the pools of resources, sized by the settings and the number of workers.
    pub fn new(config: &Config, workers: usize) -> Accounts {
        // With less, the largest request would not fit into any share.
        let min_memory_bytes = (config.max_request_bytes as u64).saturating_mul(8);
        let memory_bytes = config.memory_budget_bytes.max(min_memory_bytes);
        let capacity = |pool| match pool {
            Pool::Memory => memory_bytes,
            // The rest is for clients that have not finished their handshake.
            Pool::Connections => (config.max_connections - config.max_connections / 8) as u64,
            Pool::ReadThreads => read_threads(workers),
            Pool::Hashes => HASHES_MAX,
            Pool::Snapshots => SNAPSHOTS_MAX,
            Pool::AuditSearches => AUDIT_SEARCHES_MAX,
            Pool::LeaderCalls => LEADER_CALLS_MAX,
            Pool::LeaseChecks => LEASE_CHECKS_MAX,
        };
        let started_at = Instant::now();
        let ledger = Ledger::new(capacity, move || started_at.elapsed());
        Accounts {
            ledger,
            memory_bytes,
            groups: Mutex::default(),
            at_last_review: Mutex::new((Default::default(), started_at)),
        }
    }

    /// The account of an authenticated caller.
    pub fn of_user(&self, tenant: &Tenant, name: Arc<str>, caller: &Caller) -> Arc<Account> {
        self.get_or_create(Some(tenant), AccountClass::User, name, caller)
    }

    /// The account of a client that is no user, by the name in its certificate and its address.
    /// Many clients may have the same certificate, and log in with passwords.
    pub fn of_client(
        &self,
        tenant: Option<&Tenant>,
        certificate: Option<&str>,
        address: Option<SocketAddr>,
    ) -> Arc<Account> {
        let source = address.map(|address| SourceNetwork::of(address.ip()).to_string());
        let source = source.as_deref().unwrap_or("unix");
        let (class, name) = match certificate {
            Some(name) => (AccountClass::Certificate, format!("{name}@{source}").into()),
            None => (AccountClass::Address, source.into()),
        };
        self.get_or_create(tenant, class, name, &Caller::Anonymous)
    }

    fn get_or_create(
        &self,
        tenant: Option<&Tenant>,
        class: AccountClass,
        name: Arc<str>,
        caller: &Caller,
    ) -> Arc<Account> {
        let new = || {
            Arc::new(Mutex::new(TenantGroup {
                account: TenantAccount::new(self.ledger.clone()),
                entries: HashMap::new(),
                units: 0,
            }))
        };
        let id = tenant.map(|tenant| tenant.id);
        let group = self.groups.lock().entry(id).or_insert_with(new).clone();
        let group = &mut *group.lock();
        let caller = caller.principal();
        let user = match caller {
            Caller::User { id, .. } => Some(*id),
            _ => None,
        };
        let entry = group.entries.entry((class, name.clone(), user));
        let entry = entry.or_insert_with(|| AccountEntry {
            account: Account::new(group.account.clone(), class, name),
            caller: Caller::Anonymous,
            rates: Usage::default(),
            at_last_review: Usage::default(),
            unused_reviews: 0,
            throttled_reviews: 0,
        });
        // Store the user without its token, so that its limits still apply when the token is no
        // longer valid.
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

    fn group(&self, tenant: Option<TenantId>) -> Option<Arc<Mutex<TenantGroup>>> {
        self.groups.lock().get(&tenant).cloned()
    }

    /// The accounts in a tenant.
    pub fn entries(&self, tenant: Option<TenantId>) -> Vec<AccountEntry> {
        let entries =
            |group: Arc<Mutex<TenantGroup>>| group.lock().entries.values().cloned().collect();
        self.group(tenant).map(entries).unwrap_or_default()
    }

    /// The request units of a tenant since the start of the process.
    pub fn units_of(&self, tenant: TenantId) -> u64 {
        self.group(Some(tenant)).map_or(0, |group| {
            let group = group.lock();
            let since =
                |entry: &AccountEntry| entry.account.usage().units - entry.at_last_review.units;
            group.units + group.entries.values().map(since).sum::<u64>()
        })
    }

    /// What all accounts of a tenant did per second between the last two reviews.
    pub fn rates_of(&self, tenant: TenantId) -> Usage {
        let mut sum = Usage::default();
        if let Some(group) = self.group(Some(tenant)) {
            for entry in group.lock().entries.values() {
                sum.requests += entry.rates.requests;
                sum.units += entry.rates.units;
                sum.throttled += entry.rates.throttled;
            }
        }
        sum
    }

    /// The sums at the last review.
    pub fn gauges(&self) -> AccountGauges {
        AccountGauges {
            memory_bytes: self.ledger.capacity(Pool::Memory),
            ..self.at_last_review.lock().0
        }
    }

    /// Adopts changed limits, computes rates, reports throttled accounts and drops unused ones.
    pub fn review(&self, tenants: &Tenants) {
        let (mut sums, last) = self.at_last_review.lock().clone();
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
        *self.at_last_review.lock() = (sums, now);
        // The tenants' indexes use the same memory budget, so clients get up to a quarter less.
        let index_bytes = tenants.index_bytes().min(self.memory_bytes / 4);
        self.ledger
            .set_capacity(Pool::Memory, self.memory_bytes - index_bytes);
    }
}
