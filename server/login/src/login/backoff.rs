//! Limits the rate of password guesses. Pure: the time is passed in.
//!
//! Failures are counted in three ways:
//!
//! * For each *pair* of user and source, and for each *source* with any user, the first failures
//!   are free. Each further one doubles the wait, up to a minute.
//! * For each *user*, a budget over all sources limits guessing from many addresses.
//!
//! A source from which the user logged in recently is known. For it only the limit of the pair
//! applies, not the budget or the limit of the source. An attacker elsewhere therefore cannot lock
//! the user out. A client with an old password does not lock out others behind the same address.
//!
//! Unknown user names are counted like existing ones, so that refusals do not reveal which users
//! exist. One exception: clients behind the address of a known source can tell from the waits that
//! a user logged in there.
//!
//! Each table is bounded. Only attempts that these limits permit create entries, and only failures
//! and successes keep them. A full table evicts from the tenants that have the most, and there the
//! entries that would expire first. Eviction therefore does not help an attacker:
//!
//! * A pair with one failure is kept for a minute, and a pair that must wait for at least five. To
//!   evict the latter, an attacker needs hundreds of hashes per second, each from a source that is
//!   not blocked, and gains five guesses.
//! * A user with one failure is kept for six seconds. Evicting a used-up budget would need ten
//!   thousand hashes per second, and users with known sources are evicted last.
//!
//! Each member counts separately, and a restart resets its counts.

use holdfast_auth::ROOT;
use holdfast_storage::TenantId;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

/// Maximum entries of each table: about 4 MiB.
pub(super) const ENTRIES_MAX: usize = 65_536;
/// Maximum wait between two attempts.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(60);

/// Enough for typing errors of one person.
pub(super) const PAIR_RULE: BackoffRule = BackoffRule { free_failures: 5 };
/// Enough for a few people, or programs with an old password, behind one address.
pub(super) const SOURCE_RULE: BackoffRule = BackoffRule { free_failures: 20 };
/// Time after which one failure expires. At least [`WAIT_MAX`]: otherwise waiting for expiry
/// would permit more guesses than the back-off.
pub(super) const FAILURE_EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// Budget of failures per user over all unknown sources.
pub(super) const USER_FAILURE_BUDGET: u32 = 100;
/// Time after which one failure returns to the budget: a hundred in ten minutes.
pub(super) const BUDGET_REFILL_INTERVAL: Duration = Duration::from_secs(6);

/// How long a source stays known after a login: long enough for a client with a nightly job.
pub(super) const KNOWN_SOURCE_TTL: Duration = Duration::from_secs(36 * 3_600);
/// Maximum known sources per user. The one with the oldest login is replaced.
pub(super) const KNOWN_SOURCES_MAX: usize = 64;

/// The source of an attempt: the address range of one party. An IPv6 host has a whole /64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Source {
    V4([u8; 4]),
    V6([u16; 4]),
    /// A unix socket. Its file mode determines who may connect.
    Local,
}

impl Source {
    pub(super) fn of(peer: Option<SocketAddr>) -> Source {
        let Some(peer) = peer else {
            return Self::Local;
        };
        match peer.ip().to_canonical() {
            IpAddr::V4(ip) => Self::V4(ip.octets()),
            IpAddr::V6(ip) => {
                let [a, b, c, d, ..] = ip.segments();
                Self::V6([a, b, c, d])
            }
        }
    }
}

/// Which limit was exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockedBy {
    /// The limit of the user, from this source or overall.
    User,
    /// The limit of the source, over all users.
    Source,
}

/// Whether an attempt may be hashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BackoffDecision {
    Allowed,
    /// Wait for concurrent attempts: if they fail, this one is blocked.
    Later,
    Blocked(BlockedBy),
}

/// The hash keys under which an attempt is counted. A keyed hash replaces the names: it has a fixed
/// length, and attackers cannot construct collisions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) tenant: TenantId,
    pub(super) pair: u64,
    pub(super) user: u64,
    pub(super) source: u64,
}

/// How the number of failures determines the wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct BackoffRule {
    /// Failures without a wait.
    pub(super) free_failures: u32,
}

impl BackoffRule {
    /// Maximum failures counted. More would only delay their expiry.
    const fn max_failures(self) -> u32 {
        // 2^6 s is the first wait above the maximum.
        self.free_failures + 6
    }

    /// The wait after this many failures. With 5 free failures, it is 1 s after the fifth, 2 s
    /// after the sixth, and so on up to [`WAIT_MAX`].
    fn wait(self, failures: u32) -> Duration {
        match failures.checked_sub(self.free_failures) {
            None => Duration::ZERO,
            Some(doublings) => Duration::from_secs(1 << doublings.min(6)).min(WAIT_MAX),
        }
    }
}

/// Counts failures that expire one after another (a leaky bucket). It stores only the time at which
/// the last one expires: with an interval of 60 s and 150 s left, the count is 3.
#[derive(Debug)]
struct FailureCounter {
    until: Instant,
}

impl FailureCounter {
    /// Number of failures that have not expired.
    fn count(&self, now: Instant, expiry_interval: Duration) -> u32 {
        let remaining = self.until.saturating_duration_since(now);
        u32::try_from(remaining.as_nanos().div_ceil(expiry_interval.as_nanos())).unwrap_or(u32::MAX)
    }

    fn add(&mut self, now: Instant, expiry_interval: Duration, max_count: u32) {
        self.until = (self.until.max(now) + expiry_interval).min(now + expiry_interval * max_count);
    }
}

/// The state of a pair or a source.
#[derive(Debug)]
struct BackoffState {
    failure_counter: FailureCounter,
    /// `None` unless a failure has imposed a wait. Callers read the clock before they get the lock,
    /// so a time that means "no wait" would block an attempt that was slow to get the lock.
    blocked_until: Option<Instant>,
    /// Attempts being hashed. They count as failures until they end, so that concurrent guesses
    /// gain nothing.
    pending: u32,
}

impl BackoffState {
    fn decision(&self, now: Instant, rule: BackoffRule, by: BlockedBy) -> BackoffDecision {
        if self.blocked_until.is_some_and(|until| now < until) {
            return BackoffDecision::Blocked(by);
        }
        let failures = self.failure_counter.count(now, FAILURE_EXPIRY_INTERVAL);
        // Attempts may run concurrently only while all of them would be free failures.
        if self.pending == 0 || failures.saturating_add(self.pending) < rule.free_failures {
            BackoffDecision::Allowed
        } else {
            BackoffDecision::Later
        }
    }

    fn record_failure(&mut self, now: Instant, rule: BackoffRule) {
        self.pending = self.pending.saturating_sub(1);
        self.failure_counter
            .add(now, FAILURE_EXPIRY_INTERVAL, rule.max_failures());
        let wait = rule.wait(self.failure_counter.count(now, FAILURE_EXPIRY_INTERVAL));
        if !wait.is_zero() {
            self.blocked_until = self.blocked_until.max(Some(now + wait));
        }
    }
}

/// The state of a user name, over all sources.
#[derive(Debug)]
struct UserState {
    failure_counter: FailureCounter,
    /// Attempts being hashed.
    pending: u32,
    /// Known sources, each with the time of its last login.
    known: Vec<(u64, Instant)>,
}

impl UserState {
    fn decision(&self, now: Instant) -> BackoffDecision {
        let failures = self.failure_counter.count(now, BUDGET_REFILL_INTERVAL);
        if failures >= USER_FAILURE_BUDGET {
            BackoffDecision::Blocked(BlockedBy::User)
        } else if failures.saturating_add(self.pending) < USER_FAILURE_BUDGET {
            BackoffDecision::Allowed
        } else {
            BackoffDecision::Later
        }
    }

    fn is_known_source(&self, source: u64, now: Instant) -> bool {
        self.known
            .iter()
            .any(|(known, at)| *known == source && is_recent(*at, now))
    }

    fn add_known_source(&mut self, source: u64, now: Instant) {
        self.known
            .retain(|(known, at)| *known != source && is_recent(*at, now));
        if self.known.len() >= KNOWN_SOURCES_MAX {
            // The sources are ordered by their last login.
            self.known.remove(0);
        }
        self.known.push((source, now));
    }
}

fn is_recent(at: Instant, now: Instant) -> bool {
    now.saturating_duration_since(at) < KNOWN_SOURCE_TTL
}

/// An entry of a table.
trait TableEntry {
    fn new(now: Instant) -> Self;
    /// When the entry expires.
    fn expires_at(&self) -> Instant;
    /// The number of attempts being hashed. The entry is not evicted while there are any.
    fn pending(&mut self) -> &mut u32;
}

impl TableEntry for BackoffState {
    fn new(now: Instant) -> BackoffState {
        BackoffState {
            failure_counter: FailureCounter { until: now },
            blocked_until: None,
            pending: 0,
        }
    }

    fn expires_at(&self) -> Instant {
        // A wait is never longer than the expiry of the failures that caused it.
        self.failure_counter.until
    }

    fn pending(&mut self) -> &mut u32 {
        &mut self.pending
    }
}

impl TableEntry for UserState {
    fn new(now: Instant) -> UserState {
        UserState {
            failure_counter: FailureCounter { until: now },
            pending: 0,
            known: Vec::new(),
        }
    }

    fn expires_at(&self) -> Instant {
        match self.known.last() {
            Some((_, at)) => self.failure_counter.until.max(*at + KNOWN_SOURCE_TTL),
            None => self.failure_counter.until,
        }
    }

    fn pending(&mut self) -> &mut u32 {
        &mut self.pending
    }
}

/// A table with a limited number of entries.
#[derive(Debug)]
struct BoundedTable<E> {
    entries: HashMap<u64, (TenantId, E)>,
    max_entries: usize,
}

impl<E: TableEntry> BoundedTable<E> {
    fn new(max_entries: usize) -> BoundedTable<E> {
        BoundedTable {
            entries: HashMap::new(),
            max_entries,
        }
    }

    fn get(&self, key: u64) -> Option<&E> {
        self.entries.get(&key).map(|(_, entry)| entry)
    }

    fn entry(&mut self, tenant: TenantId, key: u64, now: Instant) -> &mut E {
        if self.entries.len() >= self.max_entries && !self.entries.contains_key(&key) {
            self.make_room(now);
        }
        let entry = self.entries.entry(key);
        &mut entry.or_insert_with(|| (tenant, E::new(now))).1
    }

    /// Removes expired entries, and evicts others until a sixteenth of the table is free. Each
    /// eviction scans all entries, so it removes many at once.
    fn make_room(&mut self, now: Instant) {
        self.entries
            .retain(|_, (_, entry)| *entry.pending() > 0 || entry.expires_at() > now);
        let wanted = self.entries.len() + self.max_entries.div_ceil(16);
        let Some(excess) = wanted.checked_sub(self.max_entries) else {
            return;
        };
        let mut idle = Vec::new();
        for (key, (tenant, entry)) in &mut self.entries {
            if *entry.pending() == 0 {
                idle.push((*tenant, Reverse(entry.expires_at()), *key));
            }
        }
        idle.sort_unstable();
        // Rank each entry by how many entries of its own tenant expire later, and evict the highest
        // ranks. These are the soonest-expiring entries of the tenants with the most entries.
        let mut order: Vec<(Reverse<usize>, u64)> = idle
            .chunk_by(|one, next| one.0 == next.0)
            .flat_map(|of_tenant| of_tenant.iter().enumerate())
            .map(|(outlived_by, (_, _, key))| (Reverse(outlived_by), *key))
            .collect();
        let dropped = excess.min(order.len());
        if dropped < order.len() {
            order.select_nth_unstable(dropped);
        }
        for (_, key) in &order[..dropped] {
            self.entries.remove(key);
        }
    }
}

/// Counts failures and decides which attempts must wait.
#[derive(Debug)]
pub(super) struct Backoff {
    hasher: RandomState,
    pairs: BoundedTable<BackoffState>,
    sources: BoundedTable<BackoffState>,
    users: BoundedTable<UserState>,
}

impl Backoff {
    /// Creates empty tables with at most this many entries each.
    pub(super) fn new(max_entries: usize) -> Backoff {
        Backoff {
            hasher: RandomState::new(),
            pairs: BoundedTable::new(max_entries),
            sources: BoundedTable::new(max_entries),
            users: BoundedTable::new(max_entries),
        }
    }

    /// Describes an attempt to log in. Does not count it.
    pub(super) fn attempt(&self, tenant: TenantId, user: &str, source: Source) -> Attempt {
        Attempt {
            tenant,
            pair: self.hasher.hash_one((tenant, user, source)),
            user: self.hasher.hash_one((tenant, user)),
            // A source is counted separately for each tenant, and for root. Otherwise one tenant
            // could lock other tenants out of a shared address, and guesses for other names could
            // lock out root. The limits of pair and user still protect root.
            source: self.hasher.hash_one((tenant, source, user == ROOT)),
        }
    }

    /// Whether the attempt may be made now.
    pub(super) fn decision(&self, attempt: &Attempt, now: Instant) -> BackoffDecision {
        self.decision_for(attempt, self.is_known(attempt, now), now)
    }

    /// Like [`Backoff::decision`], but the caller says whether the source is known.
    pub(super) fn decision_for(
        &self,
        attempt: &Attempt,
        is_known: bool,
        now: Instant,
    ) -> BackoffDecision {
        let pair = self
            .pairs
            .get(attempt.pair)
            .map_or(BackoffDecision::Allowed, |pair| {
                pair.decision(now, PAIR_RULE, BlockedBy::User)
            });
        // The limit of the pair always applies. A known source is exempt from the other two limits.
        let others = if is_known {
            [BackoffDecision::Allowed; 2]
        } else {
            let user = self.users.get(attempt.user);
            [
                user.map_or(BackoffDecision::Allowed, |user| user.decision(now)),
                self.sources
                    .get(attempt.source)
                    .map_or(BackoffDecision::Allowed, |source| {
                        source.decision(now, SOURCE_RULE, BlockedBy::Source)
                    }),
            ]
        };
        // The strictest of the three decisions wins.
        let decisions = [pair, others[0], others[1]];
        let blocked = decisions
            .iter()
            .find(|decision| matches!(decision, BackoffDecision::Blocked(_)));
        match blocked {
            Some(blocked) => *blocked,
            None if decisions.contains(&BackoffDecision::Later) => BackoffDecision::Later,
            None => BackoffDecision::Allowed,
        }
    }

    /// Whether this user logged in from this source recently.
    pub(super) fn is_known(&self, attempt: &Attempt, now: Instant) -> bool {
        let user = self.users.get(attempt.user);
        user.is_some_and(|user| user.is_known_source(attempt.source, now))
    }

    /// Like [`Backoff::decision`]. After `Allowed`, the attempt counts as a failure until
    /// [`Backoff::record_failure`], [`Backoff::record_success`] or [`Backoff::release`] ends it.
    pub(super) fn begin(&mut self, attempt: &Attempt, now: Instant) -> BackoffDecision {
        let decision = self.decision(attempt, now);
        if decision == BackoffDecision::Allowed {
            self.add_pending(attempt, now);
        }
        decision
    }

    /// Counts an attempt as a failure until it ends.
    pub(super) fn add_pending(&mut self, attempt: &Attempt, now: Instant) {
        for pending in self.pending_counts(attempt, now) {
            *pending += 1;
        }
    }

    fn pending_counts(&mut self, attempt: &Attempt, now: Instant) -> [&mut u32; 3] {
        let tenant = attempt.tenant;
        [
            self.pairs.entry(tenant, attempt.pair, now).pending(),
            self.sources.entry(tenant, attempt.source, now).pending(),
            self.users.entry(tenant, attempt.user, now).pending(),
        ]
    }

    /// Ends an attempt: the password was wrong, or the user does not exist.
    pub(super) fn record_failure(&mut self, attempt: &Attempt, now: Instant) {
        self.pairs
            .entry(attempt.tenant, attempt.pair, now)
            .record_failure(now, PAIR_RULE);
        self.sources
            .entry(attempt.tenant, attempt.source, now)
            .record_failure(now, SOURCE_RULE);
        let user = self.users.entry(attempt.tenant, attempt.user, now);
        user.pending = user.pending.saturating_sub(1);
        if !user.is_known_source(attempt.source, now) {
            user.failure_counter
                .add(now, BUDGET_REFILL_INTERVAL, USER_FAILURE_BUDGET);
        }
    }

    /// Ends an attempt without counting it: its wrong password has already been counted, or it has
    /// no result.
    pub(super) fn release(&mut self, attempt: &Attempt, now: Instant) {
        for pending in self.pending_counts(attempt, now) {
            *pending = pending.saturating_sub(1);
        }
    }

    /// Ends an attempt: the password was right. Resets the pair and makes the source known.
    /// Failures of the source remain: otherwise an attacker with one account could reset them to
    /// attack other users.
    pub(super) fn record_success(&mut self, attempt: &Attempt, now: Instant) {
        let pair = self.pairs.entry(attempt.tenant, attempt.pair, now);
        pair.pending = pair.pending.saturating_sub(1);
        pair.failure_counter.until = now;
        pair.blocked_until = None;
        let source = self.sources.entry(attempt.tenant, attempt.source, now);
        source.pending = source.pending.saturating_sub(1);
        let user = self.users.entry(attempt.tenant, attempt.user, now);
        user.pending = user.pending.saturating_sub(1);
        user.add_known_source(attempt.source, now);
    }

    /// Number of entries of the largest table.
    pub(super) fn entries(&self) -> usize {
        self.pairs
            .entries
            .len()
            .max(self.users.entries.len())
            .max(self.sources.entries.len())
    }
}
