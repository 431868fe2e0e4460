//! Caches the results of recent password checks.
//!
//! After a restart, hundreds of clients log in with the same password, and forgotten programs retry
//! an old one forever. Neither is hashed again or counted as a further failure, since a repeated
//! password gives a guesser no information.
//!
//! Passwords are stored as MACs with a key that only this process has. A MAC also covers the stored
//! hash, so it becomes useless when the password changes.
//!
//! Only attempts that the back-off permits may use this. Otherwise guesses could be compared here
//! without being counted.

use super::backoff::Attempt;
use aws_lc_rs::hmac;
use holdfast_auth::PasswordHash;
use holdfast_runtime::shares::{Threshold, Weight};
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use rand::TryRng;
use rand::rngs::SysRng;
use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

/// Maximum MACs per generation. There are two generations.
const GENERATION_ENTRIES_MAX: usize = 8_192;
/// Time during which a generation receives new MACs. Each is kept for one to two of these periods.
const GENERATION_PERIOD: Duration = Duration::from_secs(600);

type PasswordMac = [u8; 32];

/// Result of an earlier check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CachedResult {
    Right,
    Wrong {
        /// Duration of the check. A cached response is delayed by as much: otherwise its speed
        /// would reveal that this password was tried before.
        took: Duration,
    },
}

/// Results of recent password checks, so that repeated logins need no hashing.
pub(super) struct ResultCache {
    key: hmac::Key,
    macs: Mutex<Generations>,
}

/// The cached results, in two tables (*generations*) so that entries need no timestamps. Results
/// are added to `new`. After each [`GENERATION_PERIOD`], `new` replaces `old`.
struct Generations {
    new: HashMap<PasswordMac, CachedResult>,
    old: HashMap<PasswordMac, CachedResult>,
    started_at: Instant,
    /// The number of entries in `new` for each group: a tenant's right passwords, or its wrong
    /// ones.
    shares: HashMap<(TenantId, bool), GroupUsage>,
}

/// How many entries of the new generation one group has.
#[derive(Default)]
struct GroupUsage {
    macs: u64,
    /// The entries of each *party*: a user for right passwords, a source for wrong ones.
    by_party: HashMap<u64, u64>,
}

impl ResultCache {
    /// # Errors
    /// The system has no random bytes.
    pub(super) fn new(now: Instant) -> io::Result<ResultCache> {
        let mut key = zeroize::Zeroizing::new([0; 32]);
        SysRng.try_fill_bytes(&mut *key).map_err(io::Error::other)?;
        Ok(ResultCache {
            key: hmac::Key::new(hmac::HMAC_SHA256, &*key),
            macs: Mutex::new(Generations {
                new: HashMap::new(),
                old: HashMap::new(),
                started_at: now,
                shares: HashMap::new(),
            }),
        })
    }

    /// Returns the result of a recent check: a right password from any source, or a wrong one from
    /// the same source.
    pub(super) fn lookup_cached(
        &self,
        attempt: &Attempt,
        stored: Option<&PasswordHash>,
        password: &[u8],
        now: Instant,
    ) -> Option<CachedResult> {
        let right = self.mac(attempt.user, stored, password);
        let wrong = self.mac(attempt.pair, stored, password);
        let mut macs = self.macs.lock();
        macs.rotate_if_due(now);
        macs.get(&right).or_else(|| macs.get(&wrong))
    }

    /// Stores a result, unless its tenant, user or source has used up its share of the table.
    pub(super) fn insert(
        &self,
        attempt: &Attempt,
        stored: Option<&PasswordHash>,
        password: &[u8],
        result: CachedResult,
        now: Instant,
    ) {
        // `scope` says which later attempts find the entry, and `party` who is charged for it.
        let (scope, party) = match result {
            CachedResult::Right => (attempt.user, attempt.user),
            CachedResult::Wrong { .. } => (attempt.pair, attempt.source),
        };
        let mac = self.mac(scope, stored, password);
        let mut macs = self.macs.lock();
        macs.rotate_if_due(now);
        if !macs.new.contains_key(&mac)
            && macs.admit((attempt.tenant, result == CachedResult::Right), party)
        {
            macs.new.insert(mac, result);
        }
    }

    /// Computes the MAC. `scope` has a fixed length, and the hash never contains the byte that
    /// terminates it, so different inputs never give the same bytes.
    fn mac(&self, scope: u64, stored: Option<&PasswordHash>, password: &[u8]) -> PasswordMac {
        let mut context = hmac::Context::with_key(&self.key);
        context.update(&scope.to_le_bytes());
        context.update(stored.map_or("", PasswordHash::as_str).as_bytes());
        context.update(&[0]);
        context.update(password);
        let mut mac = PasswordMac::default();
        mac.copy_from_slice(context.sign().as_ref());
        mac
    }
}

impl Generations {
    fn get(&self, mac: &PasswordMac) -> Option<CachedResult> {
        self.new.get(mac).or_else(|| self.old.get(mac)).copied()
    }

    /// Counts one more entry, unless `party` would exceed its fair share of its group's fair share.
    fn admit(&mut self, group: (TenantId, bool), party: u64) -> bool {
        // The fair share of one holder that has `used` of the `total` entries. It is computed
        // twice: for the group within the table, then for the party within the group.
        let limit = |capacity, total: u64, holders: usize, used: u64| {
            let level = Threshold {
                capacity,
                held_by_others: total - used,
                others: holders as u64 - u64::from(used > 0),
            };
            level.limit(Weight::DEFAULT)
        };
        let empty = GroupUsage::default();
        let share = self.shares.get(&group).unwrap_or(&empty);
        let group_limit = limit(
            GENERATION_ENTRIES_MAX as u64,
            self.new.len() as u64,
            self.shares.len(),
            share.macs,
        );
        let used = share.by_party.get(&party).copied().unwrap_or(0);
        if used >= limit(group_limit, share.macs, share.by_party.len(), used) {
            return false;
        }
        let share = self.shares.entry(group).or_default();
        share.macs += 1;
        share.by_party.insert(party, used + 1);
        true
    }

    /// Starts a new generation if this one is too old. A full generation is not replaced early,
    /// because a flood could then flush the cache.
    fn rotate_if_due(&mut self, now: Instant) {
        let age = now.saturating_duration_since(self.started_at);
        if age < GENERATION_PERIOD {
            return;
        }
        self.old = std::mem::take(&mut self.new);
        if age >= 2 * GENERATION_PERIOD {
            self.old.clear();
        }
        self.shares.clear();
        self.started_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOOK: Duration = Duration::from_millis(20);

    fn attempt(user: u64, source: u64) -> Attempt {
        Attempt {
            tenant: TenantId::DEFAULT,
            pair: user << 32 | source,
            user,
            source,
        }
    }

    #[test]
    fn wrong_passwords_are_known_from_their_source_and_right_ones_from_everywhere() {
        let now = Instant::now();
        let cache = ResultCache::new(now).expect("random bytes");
        let wrong = CachedResult::Wrong { took: TOOK };
        cache.insert(&attempt(1, 1), None, b"old", wrong, now);
        cache.insert(&attempt(1, 1), None, b"good", CachedResult::Right, now);
        let lookup_cached = |user, source, password: &[u8]| {
            cache.lookup_cached(&attempt(user, source), None, password, now)
        };
        assert_eq!(lookup_cached(1, 1, b"old"), Some(wrong));
        assert_eq!(lookup_cached(1, 2, b"old"), None);
        assert_eq!(lookup_cached(1, 2, b"good"), Some(CachedResult::Right));
        assert_eq!(lookup_cached(2, 1, b"good"), None);
        assert_eq!(lookup_cached(1, 1, b"goo"), None);
        let stored =
            PasswordHash::parse("$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW");
        let changed = stored.expect("a hash");
        let after = cache.lookup_cached(&attempt(1, 1), Some(&changed), b"good", now);
        assert_eq!(after, None, "the user has another password");
    }

    #[test]
    fn cached_results_are_bounded_in_number_and_age() {
        let now = Instant::now();
        let cache = ResultCache::new(now).expect("random bytes");
        let add = |number: usize| {
            let password = number.to_le_bytes();
            cache.insert(&attempt(1, 1), None, &password, CachedResult::Right, now);
        };
        (0..3 * GENERATION_ENTRIES_MAX).for_each(add);
        {
            let macs = cache.macs.lock();
            assert!(macs.new.len() + macs.old.len() <= 2 * GENERATION_ENTRIES_MAX);
        }
        // The flood has left room for another user.
        cache.insert(&attempt(2, 1), None, b"good", CachedResult::Right, now);
        assert!(
            cache
                .lookup_cached(&attempt(2, 1), None, b"good", now)
                .is_some()
        );
        let first = 0_usize.to_le_bytes();
        let lookup_cached = |at| cache.lookup_cached(&attempt(1, 1), None, &first, at);
        assert_eq!(
            lookup_cached(now + GENERATION_PERIOD),
            Some(CachedResult::Right)
        );
        assert_eq!(lookup_cached(now + 2 * GENERATION_PERIOD), None);
    }
}
