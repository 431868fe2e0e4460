//! Decides whose password is hashed next, and whose leaves a full queue.
//!
//! This is start-time fair queueing, like [`holdfast_shares::FairQueue`]. It has more levels and
//! does not hold the jobs, because the pool must skip, expire and return them.

use holdfast_storage::TenantId;
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::time::Duration;

const LEVELS: usize = 4;
/// The level below the tenant's classes.
pub(super) const WITHIN_CLASS: usize = 2;
/// With more accounts than this, those without a queued job are forgotten.
const ACCOUNTS_MAX: usize = 4_096;
/// The virtual time advances by one part in this many of all work. Otherwise an endless series of
/// new sources would always come before a source that was served once.
const AGING_PARTS: u64 = 64;
/// The parent of all tenants.
const PLATFORM: u64 = 0;

/// Clients must not be able to construct the key of another account.
static KEYS: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The kinds of a tenant's clients. Each has its own turns and places in the queue.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Class {
    /// The caller is authenticated, or the user logged in from this source before.
    pub(super) is_trusted: bool,
    /// The name is `root`. Roles are not considered: the wait would reveal who has them.
    pub(super) is_root: bool,
}

/// The accounts that a job is charged to: tenant, class, then source and user.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn([u64; LEVELS]);

impl Turn {
    pub(super) fn new(tenant: TenantId, class: Class, source: u64, user: u64) -> Turn {
        // An unknown client can invent names, and a user can have many sources.
        let party = if class.is_trusted { user } else { source };
        Turn([
            KEYS.hash_one(tenant),
            KEYS.hash_one((tenant, class)),
            KEYS.hash_one((tenant, class, party)),
            KEYS.hash_one((tenant, class, source, user)),
        ])
    }

    /// Whether both have the same accounts above `level`.
    pub(super) fn is_beside(self, other: Turn, level: usize) -> bool {
        self.0[..level] == other.0[..level]
    }
}

/// Virtual times are microseconds of CPU time.
#[derive(Clone, Copy, Default)]
struct Account {
    /// The start tag among its siblings.
    start: u64,
    /// When it was created or last charged. This orders siblings with equal tags.
    arrival: u64,
    /// The virtual time of its children.
    now: u64,
}

/// What each account has used recently.
#[derive(Default)]
pub(super) struct Schedule {
    accounts: HashMap<u64, Account>,
    arrivals: u64,
}

impl Schedule {
    /// Adds the accounts of a new job. `queued` are the other jobs.
    pub(super) fn arrive(&mut self, turn: Turn, queued: impl Iterator<Item = Turn>) {
        if self.accounts.len() > ACCOUNTS_MAX {
            let active: HashSet<u64> = queued.flat_map(|turn| turn.0).chain([PLATFORM]).collect();
            self.accounts.retain(|key, _| active.contains(key));
        }
        self.arrivals += 1;
        let new = Account {
            arrival: self.arrivals,
            ..Account::default()
        };
        for key in turn.0 {
            self.accounts.entry(key).or_insert(new);
        }
    }

    /// The job with the lowest rank is next. An account saves nothing while it is idle.
    pub(super) fn rank(&self, turn: Turn) -> [(u64, u64); LEVELS] {
        let get = |key| self.accounts.get(&key).copied().unwrap_or_default();
        let mut now = get(PLATFORM).now;
        turn.0.map(get).map(|account| {
            let start = account.start.max(now);
            now = account.now;
            (start, account.arrival)
        })
    }

    /// Counts CPU time of a job.
    pub(super) fn charge(&mut self, turn: Turn, used: Duration) {
        // Fractions of a millisecond are noise.
        let cost = used.as_millis() as u64 * 1_000;
        if cost == 0 {
            return;
        }
        self.arrivals += 1;
        let mut parent = PLATFORM;
        for (key, (start, _)) in turn.0.into_iter().zip(self.rank(turn)) {
            self.accounts.entry(parent).or_default().now = start + cost / AGING_PARTS;
            let account = self.accounts.entry(key).or_default();
            (account.start, account.arrival) = (start + cost, self.arrivals);
            parent = key;
        }
    }
}

/// The index of the job that makes room for `new`, among the accounts from `level` down. It is the
/// newest job of the account with the most jobs, if that of `new` would then not have more. So a
/// flood displaces nobody who holds less than it does.
pub(super) fn displaced(queued: &[Turn], new: Turn, level: usize) -> Option<usize> {
    let mut within = new;
    let mut found = None;
    for level in level..LEVELS {
        // The number of each account's jobs, and the index of its newest.
        let mut held: HashMap<u64, (usize, usize)> = HashMap::new();
        for (index, turn) in queued.iter().enumerate() {
            if turn.is_beside(within, level) {
                let account = held.entry(turn.0[level]).or_default();
                *account = (account.0 + 1, index);
            }
        }
        let own = held.get(&new.0[level]).map_or(0, |(jobs, _)| *jobs);
        let (most, newest) = held.into_values().max()?;
        if found.is_some() || most > own + 1 {
            within = queued[newest];
            found = Some(newest);
        }
    }
    found
}
