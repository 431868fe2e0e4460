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
//! Each table is bounded. Only attempts that are hashed create entries, so filling a table costs as
//! many hashes as it has entries. A full table evicts from the tenants that have the most, and
//! there the entries that would expire first. Eviction therefore does not help an attacker:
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
pub(super) const MOST_ENTRIES: usize = 65_536;
/// Maximum wait between two attempts.
pub(super) const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// Enough for typing errors of one person.
pub(super) const PAIR: Rule = Rule { free: 5 };
/// Enough for a few people, or programs with an old password, behind one address.
pub(super) const SOURCE: Rule = Rule { free: 20 };
/// Time after which one failure expires. At least [`LONGEST_WAIT`]: otherwise waiting for expiry
/// would permit more guesses than the back-off.
pub(super) const FORGIVEN_IN: Duration = Duration::from_secs(60);

/// Budget of failures per user over all unknown sources.
pub(super) const BUDGET: u32 = 100;
/// Time after which one failure returns to the budget: a hundred in ten minutes.
pub(super) const BUDGET_BACK_IN: Duration = Duration::from_secs(6);

/// How long a source stays known after a login: long enough for a client with a nightly job.
pub(super) const KNOWN_FOR: Duration = Duration::from_secs(36 * 3_600);
/// Maximum known sources per user. The one with the oldest login is replaced.
pub(super) const MOST_KNOWN: usize = 64;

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
pub(super) enum Verdict {
    Go,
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
pub(super) struct Rule {
    /// Failures without a wait.
    pub(super) free: u32,
}

impl Rule {
    /// Maximum failures counted. More would only delay their expiry.
    const fn most(self) -> u32 {
        // 2^6 s is the first wait above the maximum.
        self.free + 6
    }

    fn wait(self, failures: u32) -> Duration {
        match failures.checked_sub(self.free) {
            None => Duration::ZERO,
            Some(doublings) => Duration::from_secs(1 << doublings.min(6)).min(LONGEST_WAIT),
        }
    }
}

/// Failures that expire one after another.
#[derive(Debug)]
struct Debt {
    until: Instant,
}

impl Debt {
    /// Number of failures that have not expired.
    fn count(&self, now: Instant, each: Duration) -> u32 {
        let left = self.until.saturating_duration_since(now);
        u32::try_from(left.as_nanos().div_ceil(each.as_nanos())).unwrap_or(u32::MAX)
    }

    fn add(&mut self, now: Instant, each: Duration, most: u32) {
        self.until = (self.until.max(now) + each).min(now + each * most);
    }
}

/// The state of a pair or a source.
#[derive(Debug)]
struct Level {
    debt: Debt,
    blocked_until: Instant,
    /// Attempts being hashed. They count as failures until they end, so that concurrent guesses
    /// gain nothing.
    pending: u32,
}

impl Level {
    fn verdict(&self, now: Instant, rule: Rule, by: BlockedBy) -> Verdict {
        if now < self.blocked_until {
            return Verdict::Blocked(by);
        }
        let failures = self.debt.count(now, FORGIVEN_IN);
        if self.pending == 0 || failures.saturating_add(self.pending) < rule.free {
            Verdict::Go
        } else {
            Verdict::Later
        }
    }

    fn failed(&mut self, now: Instant, rule: Rule) {
        self.pending = self.pending.saturating_sub(1);
        self.debt.add(now, FORGIVEN_IN, rule.most());
        let wait = rule.wait(self.debt.count(now, FORGIVEN_IN));
        self.blocked_until = self.blocked_until.max(now + wait);
    }
}

/// The state of a user name, over all sources.
#[derive(Debug)]
struct User {
    debt: Debt,
    pending: u32,
    /// Known sources, each with the time of its last login.
    known: Vec<(u64, Instant)>,
}

impl User {
    fn verdict(&self, now: Instant) -> Verdict {
        let failures = self.debt.count(now, BUDGET_BACK_IN);
        if failures >= BUDGET {
            Verdict::Blocked(BlockedBy::User)
        } else if failures.saturating_add(self.pending) < BUDGET {
            Verdict::Go
        } else {
            Verdict::Later
        }
    }

    fn knows(&self, source: u64, now: Instant) -> bool {
        self.known
            .iter()
            .any(|(known, at)| *known == source && is_recent(*at, now))
    }

    fn learn(&mut self, source: u64, now: Instant) {
        self.known
            .retain(|(known, at)| *known != source && is_recent(*at, now));
        if self.known.len() >= MOST_KNOWN {
            // The sources are ordered by their last login.
            self.known.remove(0);
        }
        self.known.push((source, now));
    }
}

fn is_recent(at: Instant, now: Instant) -> bool {
    now.saturating_duration_since(at) < KNOWN_FOR
}

/// An entry of a table.
trait Entry {
    fn new(now: Instant) -> Self;
    /// When the entry expires.
    fn kept_until(&self) -> Instant;
    fn pending(&mut self) -> &mut u32;
}

impl Entry for Level {
    fn new(now: Instant) -> Level {
        Level {
            debt: Debt { until: now },
            blocked_until: now,
            pending: 0,
        }
    }

    fn kept_until(&self) -> Instant {
        // A wait is never longer than the expiry of the failures that caused it.
        self.debt.until
    }

    fn pending(&mut self) -> &mut u32 {
        &mut self.pending
    }
}

impl Entry for User {
    fn new(now: Instant) -> User {
        User {
            debt: Debt { until: now },
            pending: 0,
            known: Vec::new(),
        }
    }

    fn kept_until(&self) -> Instant {
        match self.known.last() {
            Some((_, at)) => self.debt.until.max(*at + KNOWN_FOR),
            None => self.debt.until,
        }
    }

    fn pending(&mut self) -> &mut u32 {
        &mut self.pending
    }
}

/// A table with a limited number of entries.
#[derive(Debug)]
struct Table<E> {
    entries: HashMap<u64, (TenantId, E)>,
    most: usize,
}

impl<E: Entry> Table<E> {
    fn new(most: usize) -> Table<E> {
        Table {
            entries: HashMap::new(),
            most,
        }
    }

    fn get(&self, key: u64) -> Option<&E> {
        self.entries.get(&key).map(|(_, entry)| entry)
    }

    fn entry(&mut self, tenant: TenantId, key: u64, now: Instant) -> &mut E {
        if self.entries.len() >= self.most && !self.entries.contains_key(&key) {
            self.make_room(now);
        }
        let entry = self.entries.entry(key);
        &mut entry.or_insert_with(|| (tenant, E::new(now))).1
    }

    /// Removes expired entries, and evicts others until a sixteenth of the table is free. Each
    /// eviction scans all entries, so it removes many at once.
    fn make_room(&mut self, now: Instant) {
        self.entries
            .retain(|_, (_, entry)| *entry.pending() > 0 || entry.kept_until() > now);
        let wanted = self.entries.len() + self.most.div_ceil(16);
        let Some(excess) = wanted.checked_sub(self.most) else {
            return;
        };
        let mut idle = Vec::new();
        for (key, (tenant, entry)) in &mut self.entries {
            if *entry.pending() == 0 {
                idle.push((*tenant, Reverse(entry.kept_until()), *key));
            }
        }
        idle.sort_unstable();
        // The more entries of its own tenant outlive an entry, the sooner it is evicted.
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
    keys: RandomState,
    pairs: Table<Level>,
    sources: Table<Level>,
    users: Table<User>,
}

impl Backoff {
    /// Creates empty tables with at most this many entries each.
    pub(super) fn new(most_entries: usize) -> Backoff {
        Backoff {
            keys: RandomState::new(),
            pairs: Table::new(most_entries),
            sources: Table::new(most_entries),
            users: Table::new(most_entries),
        }
    }

    /// Describes an attempt to log in. Does not count it.
    pub(super) fn attempt(&self, tenant: TenantId, user: &str, source: Source) -> Attempt {
        Attempt {
            tenant,
            pair: self.keys.hash_one((tenant, user, source)),
            user: self.keys.hash_one((tenant, user)),
            // Otherwise one tenant could lock the others out of a shared address, and guesses for
            // other names could lock out root. The limits of pair and user still protect root.
            source: self.keys.hash_one((tenant, source, user == ROOT)),
        }
    }

    /// Whether the attempt may be made now.
    pub(super) fn verdict(&self, attempt: &Attempt, now: Instant) -> Verdict {
        let pair = self
            .pairs
            .get(attempt.pair)
            .map_or(Verdict::Go, |pair| pair.verdict(now, PAIR, BlockedBy::User));
        let others = if self.is_known(attempt, now) {
            [Verdict::Go; 2]
        } else {
            let user = self.users.get(attempt.user);
            [
                user.map_or(Verdict::Go, |user| user.verdict(now)),
                self.sources
                    .get(attempt.source)
                    .map_or(Verdict::Go, |source| {
                        source.verdict(now, SOURCE, BlockedBy::Source)
                    }),
            ]
        };
        let verdicts = [pair, others[0], others[1]];
        let blocked = verdicts
            .iter()
            .find(|verdict| matches!(verdict, Verdict::Blocked(_)));
        match blocked {
            Some(blocked) => *blocked,
            None if verdicts.contains(&Verdict::Later) => Verdict::Later,
            None => Verdict::Go,
        }
    }

    /// Whether this user logged in from this source recently.
    pub(super) fn is_known(&self, attempt: &Attempt, now: Instant) -> bool {
        let user = self.users.get(attempt.user);
        user.is_some_and(|user| user.knows(attempt.source, now))
    }

    /// Like [`Backoff::verdict`]. After `Go`, the attempt counts as a failure until
    /// [`Backoff::failed`] or [`Backoff::succeeded`] ends it.
    pub(super) fn begin(&mut self, attempt: &Attempt, now: Instant) -> Verdict {
        let verdict = self.verdict(attempt, now);
        if verdict == Verdict::Go {
            *self
                .pairs
                .entry(attempt.tenant, attempt.pair, now)
                .pending() += 1;
            *self
                .users
                .entry(attempt.tenant, attempt.user, now)
                .pending() += 1;
            *self
                .sources
                .entry(attempt.tenant, attempt.source, now)
                .pending() += 1;
        }
        verdict
    }

    /// Ends an attempt: the password was wrong, or the user does not exist.
    pub(super) fn failed(&mut self, attempt: &Attempt, now: Instant) {
        self.pairs
            .entry(attempt.tenant, attempt.pair, now)
            .failed(now, PAIR);
        self.sources
            .entry(attempt.tenant, attempt.source, now)
            .failed(now, SOURCE);
        let user = self.users.entry(attempt.tenant, attempt.user, now);
        user.pending = user.pending.saturating_sub(1);
        if !user.knows(attempt.source, now) {
            user.debt.add(now, BUDGET_BACK_IN, BUDGET);
        }
    }

    /// Ends an attempt with a wrong password that has already been counted.
    pub(super) fn repeated(&mut self, attempt: &Attempt, now: Instant) {
        for pending in [
            self.pairs
                .entry(attempt.tenant, attempt.pair, now)
                .pending(),
            self.sources
                .entry(attempt.tenant, attempt.source, now)
                .pending(),
            self.users
                .entry(attempt.tenant, attempt.user, now)
                .pending(),
        ] {
            *pending = pending.saturating_sub(1);
        }
    }

    /// Ends an attempt: the password was right. Resets the pair and makes the source known.
    /// Failures of the source remain: otherwise an attacker with one account could reset them to
    /// attack other users.
    pub(super) fn succeeded(&mut self, attempt: &Attempt, now: Instant) {
        let pair = self.pairs.entry(attempt.tenant, attempt.pair, now);
        pair.pending = pair.pending.saturating_sub(1);
        pair.debt.until = now;
        pair.blocked_until = now;
        let source = self.sources.entry(attempt.tenant, attempt.source, now);
        source.pending = source.pending.saturating_sub(1);
        let user = self.users.entry(attempt.tenant, attempt.user, now);
        user.pending = user.pending.saturating_sub(1);
        user.learn(attempt.source, now);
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
