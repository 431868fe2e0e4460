//! Remembers the results of recent password checks.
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
use holdfast_shares::{Threshold, Weight};
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use rand::TryRng;
use rand::rngs::SysRng;
use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

/// Maximum MACs per generation. There are two generations.
const MOST: usize = 8_192;
/// Time during which a generation receives new MACs. Each is kept for one to two of these periods.
const GENERATION: Duration = Duration::from_secs(600);

type Code = [u8; 32];

/// Result of an earlier check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Was {
    Right,
    Wrong {
        /// Duration of the check. The same answer is delayed by as much: otherwise its speed would
        /// reveal that this password was tried before.
        took: Duration,
    },
}

/// Results of recent password checks, so that repeated logins need no hashing.
pub(super) struct Remembered {
    key: hmac::Key,
    codes: Mutex<Codes>,
}

struct Codes {
    new: HashMap<Code, Was>,
    old: HashMap<Code, Was>,
    since: Instant,
    /// Who holds the MACs in `new`, by tenant and by whether the passwords were right.
    shares: HashMap<(TenantId, bool), Share>,
}

#[derive(Default)]
struct Share {
    codes: u64,
    /// By user for right passwords, by source for wrong ones.
    by_party: HashMap<u64, u64>,
}

impl Remembered {
    /// # Errors
    /// The system has no random bytes.
    pub(super) fn new(now: Instant) -> io::Result<Remembered> {
        let mut key = zeroize::Zeroizing::new([0; 32]);
        SysRng.try_fill_bytes(&mut *key).map_err(io::Error::other)?;
        Ok(Remembered {
            key: hmac::Key::new(hmac::HMAC_SHA256, &*key),
            codes: Mutex::new(Codes {
                new: HashMap::new(),
                old: HashMap::new(),
                since: now,
                shares: HashMap::new(),
            }),
        })
    }

    /// Returns the result of a recent check: a right password from any source, or a wrong one from
    /// the same source.
    pub(super) fn recall(
        &self,
        attempt: &Attempt,
        stored: Option<&PasswordHash>,
        password: &[u8],
        now: Instant,
    ) -> Option<Was> {
        let right = self.code(attempt.user, stored, password);
        let wrong = self.code(attempt.pair, stored, password);
        let mut codes = self.codes.lock();
        codes.age(now);
        codes.get(&right).or_else(|| codes.get(&wrong))
    }

    /// Stores a result, unless its tenant, user or source has used up its share of the table.
    pub(super) fn remember(
        &self,
        attempt: &Attempt,
        stored: Option<&PasswordHash>,
        password: &[u8],
        was: Was,
        now: Instant,
    ) {
        let (whose, party) = match was {
            Was::Right => (attempt.user, attempt.user),
            Was::Wrong { .. } => (attempt.pair, attempt.source),
        };
        let code = self.code(whose, stored, password);
        let mut codes = self.codes.lock();
        codes.age(now);
        if !codes.new.contains_key(&code) && codes.admit((attempt.tenant, was == Was::Right), party)
        {
            codes.new.insert(code, was);
        }
    }

    /// Computes the MAC. `whose` has a fixed length, and the hash never contains the byte that
    /// terminates it, so different inputs never give the same bytes.
    fn code(&self, whose: u64, stored: Option<&PasswordHash>, password: &[u8]) -> Code {
        let mut context = hmac::Context::with_key(&self.key);
        context.update(&whose.to_le_bytes());
        context.update(stored.map_or("", PasswordHash::as_str).as_bytes());
        context.update(&[0]);
        context.update(password);
        let mut code = Code::default();
        code.copy_from_slice(context.sign().as_ref());
        code
    }
}

impl Codes {
    fn get(&self, code: &Code) -> Option<Was> {
        self.new.get(code).or_else(|| self.old.get(code)).copied()
    }

    /// Counts one more MAC, if there is room for it.
    fn admit(&mut self, group: (TenantId, bool), party: u64) -> bool {
        let limit = |capacity, total: u64, holders: usize, own: u64| {
            let level = Threshold {
                capacity,
                held_by_others: total - own,
                others: holders as u64 - u64::from(own > 0),
            };
            level.limit(Weight::DEFAULT)
        };
        let empty = Share::default();
        let share = self.shares.get(&group).unwrap_or(&empty);
        let room = limit(
            MOST as u64,
            self.new.len() as u64,
            self.shares.len(),
            share.codes,
        );
        let own = share.by_party.get(&party).copied().unwrap_or(0);
        if own >= limit(room, share.codes, share.by_party.len(), own) {
            return false;
        }
        let share = self.shares.entry(group).or_default();
        share.codes += 1;
        share.by_party.insert(party, own + 1);
        true
    }

    /// Starts a new generation if this one is too old. A flood must not be able to cause that.
    fn age(&mut self, now: Instant) {
        let age = now.saturating_duration_since(self.since);
        if age < GENERATION {
            return;
        }
        self.old = std::mem::take(&mut self.new);
        if age >= 2 * GENERATION {
            self.old.clear();
        }
        self.shares.clear();
        self.since = now;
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
        let remembered = Remembered::new(now).expect("random bytes");
        let wrong = Was::Wrong { took: TOOK };
        remembered.remember(&attempt(1, 1), None, b"old", wrong, now);
        remembered.remember(&attempt(1, 1), None, b"good", Was::Right, now);
        let recall = |user, source, password: &[u8]| {
            remembered.recall(&attempt(user, source), None, password, now)
        };
        assert_eq!(recall(1, 1, b"old"), Some(wrong));
        assert_eq!(recall(1, 2, b"old"), None);
        assert_eq!(recall(1, 2, b"good"), Some(Was::Right));
        assert_eq!(recall(2, 1, b"good"), None);
        assert_eq!(recall(1, 1, b"goo"), None);
        let stored =
            PasswordHash::parse("$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW");
        let changed = stored.expect("a hash");
        let after = remembered.recall(&attempt(1, 1), Some(&changed), b"good", now);
        assert_eq!(after, None, "the user has another password");
    }

    #[test]
    fn codes_are_bounded_in_number_and_time() {
        let now = Instant::now();
        let remembered = Remembered::new(now).expect("random bytes");
        let add = |number: usize| {
            let password = number.to_le_bytes();
            remembered.remember(&attempt(1, 1), None, &password, Was::Right, now);
        };
        (0..3 * MOST).for_each(add);
        {
            let codes = remembered.codes.lock();
            assert!(codes.new.len() + codes.old.len() <= 2 * MOST);
        }
        // The flood has left room for another user.
        remembered.remember(&attempt(2, 1), None, b"good", Was::Right, now);
        assert!(
            remembered
                .recall(&attempt(2, 1), None, b"good", now)
                .is_some()
        );
        let first = 0_usize.to_le_bytes();
        let recall = |at| remembered.recall(&attempt(1, 1), None, &first, at);
        assert_eq!(recall(now + GENERATION), Some(Was::Right));
        assert_eq!(recall(now + 2 * GENERATION), None);
    }
}
