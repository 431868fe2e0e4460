//! Decides which queued password is hashed next, and which is evicted from a full queue.
//!
//! With a FIFO queue, one flood of logins would delay the logins of all tenants. So each job is
//! charged to a path of four nested *accounts*: tenant, client class, user or source, and the pair
//! of both. At each level, the account that has recently used the least CPU time goes first.
//!
//! This is start-time fair queueing, like [`holdfast_runtime::shares::FairQueue`]. It has more
//! levels and does not hold the jobs, because the pool must skip, expire and return them.

use holdfast_storage::TenantId;
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::time::Duration;

const LEVELS: usize = 4;
/// The index of the first level below tenant and client class.
pub(super) const WITHIN_CLASS: usize = 2;
/// With more accounts than this, those without a queued job are forgotten.
const ACCOUNTS_MAX: usize = 4_096;
/// Each job also advances its parent's virtual time by `cost / AGING_DIVISOR`. Otherwise an endless
/// series of new sources would always come before a source that was served once; this way, about 64
/// do.
const AGING_DIVISOR: u64 = 64;
/// The parent of all tenants.
const ROOT_ACCOUNT: u64 = 0;

/// Clients must not be able to construct the key of another account.
static ACCOUNT_HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// A class of a tenant's clients. Each has its own share of CPU time and its own limit in the
/// queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct ClientClass {
    /// The caller is authenticated, or the user logged in from this source before.
    pub(super) is_trusted: bool,
    /// The name is `root`. Roles are not considered: the wait would reveal who has them.
    pub(super) is_root: bool,
}

/// The accounts that a job is charged to: tenant, class, then source and user.
#[derive(Clone, Copy, Debug)]
pub(super) struct AccountPath([u64; LEVELS]);

impl AccountPath {
    pub(super) fn new(tenant: TenantId, class: ClientClass, source: u64, user: u64) -> AccountPath {
        // Group by what the client cannot multiply: an untrusted client can invent user names, and
        // a trusted user can have many sources.
        let party = if class.is_trusted { user } else { source };
        AccountPath([
            ACCOUNT_HASHER.hash_one(tenant),
            ACCOUNT_HASHER.hash_one((tenant, class)),
            ACCOUNT_HASHER.hash_one((tenant, class, party)),
            ACCOUNT_HASHER.hash_one((tenant, class, source, user)),
        ])
    }

    /// Whether both have the same accounts above `level`.
    pub(super) fn shares_ancestors(self, other: AccountPath, level: usize) -> bool {
        self.0[..level] == other.0[..level]
    }
}

/// The scheduling state of one account. Virtual times are in microseconds of CPU time.
#[derive(Clone, Copy, Default)]
struct Account {
    /// The start tag: the virtual time from which the account's next job is due.
    start: u64,
    /// When it was created or last charged. This orders siblings with equal tags.
    arrival: u64,
    /// The virtual time of its children.
    virtual_time: u64,
}

/// What each account has used recently.
#[derive(Default)]
pub(super) struct Schedule {
    accounts: HashMap<u64, Account>,
    /// A counter that supplies the values of [`Account::arrival`].
    arrivals: u64,
}

impl Schedule {
    /// Adds the accounts of a new job. `queued` are the other jobs.
    pub(super) fn add_accounts(
        &mut self,
        account_path: AccountPath,
        queued: impl Iterator<Item = AccountPath>,
    ) {
        if self.accounts.len() > ACCOUNTS_MAX {
            let active: HashSet<u64> = queued
                .flat_map(|account_path| account_path.0)
                .chain([ROOT_ACCOUNT])
                .collect();
            self.accounts.retain(|key, _| active.contains(key));
        }
        self.arrivals += 1;
        let new = Account {
            arrival: self.arrivals,
            ..Account::default()
        };
        for key in account_path.0 {
            self.accounts.entry(key).or_insert(new);
        }
    }

    /// A sort key: the job with the lowest rank is next. A start tag counts as at least its
    /// parent's virtual time, so an idle account builds up no credit.
    pub(super) fn rank(&self, account_path: AccountPath) -> [(u64, u64); LEVELS] {
        let get = |key| self.accounts.get(&key).copied().unwrap_or_default();
        let mut virtual_time = get(ROOT_ACCOUNT).virtual_time;
        account_path.0.map(get).map(|account| {
            let start = account.start.max(virtual_time);
            virtual_time = account.virtual_time;
            (start, account.arrival)
        })
    }

    /// Counts CPU time of a job.
    pub(super) fn charge(&mut self, account_path: AccountPath, used: Duration) {
        // Fractions of a millisecond are noise.
        let cost = used.as_millis() as u64 * 1_000;
        if cost == 0 {
            return;
        }
        self.arrivals += 1;
        let mut parent = ROOT_ACCOUNT;
        for (key, (start, _)) in account_path.0.into_iter().zip(self.rank(account_path)) {
            self.accounts.entry(parent).or_default().virtual_time = start + cost / AGING_DIVISOR;
            let account = self.accounts.entry(key).or_default();
            (account.start, account.arrival) = (start + cost, self.arrivals);
            parent = key;
        }
    }
}

/// The index of the job to evict for `new`, or `None` if `new` must be refused.
///
/// From `level` down, looks for a sibling account with at least two more jobs than the account of
/// `new`. Below that sibling, it follows the accounts with the most jobs, and picks the newest job.
/// So a flood never evicts a job of an account with fewer jobs than its own.
pub(super) fn job_to_evict(
    queued: &[AccountPath],
    new: AccountPath,
    level: usize,
) -> Option<usize> {
    let mut branch = new;
    let mut victim = None;
    for level in level..LEVELS {
        // The number of each account's jobs, and the index of its newest.
        let mut jobs_by_account: HashMap<u64, (usize, usize)> = HashMap::new();
        for (index, account_path) in queued.iter().enumerate() {
            if account_path.shares_ancestors(branch, level) {
                let account = jobs_by_account.entry(account_path.0[level]).or_default();
                *account = (account.0 + 1, index);
            }
        }
        let own_jobs = jobs_by_account
            .get(&new.0[level])
            .map_or(0, |(jobs, _)| *jobs);
        let (max_jobs, newest) = jobs_by_account.into_values().max()?;
        if victim.is_some() || max_jobs > own_jobs + 1 {
            branch = queued[newest];
            victim = Some(newest);
        }
    }
    victim
}
