//! Tokens whose lifetime is extended by each use, like etcd's simple tokens: many clients log in
//! only once.
//!
//! As in etcd, each member tracks only uses on itself since its start. Nothing is stored.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum lifetime of a token in seconds since the login. It limits the use of a stolen one.
pub(crate) const LIFE_SECONDS_MAX: u64 = 30 * 24 * 3600;
/// Maximum tokens tracked per user. Those with the oldest use are dropped, and then expire as if
/// they had never been used. Each of the default `--max-connections` may have its own token.
const TOKENS_PER_USER: usize = 10_000;

/// The uses of one token.
#[derive(Debug)]
pub(crate) struct TokenUse {
    /// Last use, in seconds since 1970.
    last: AtomicU64,
    /// Seconds after the last use until it expires.
    ttl: u64,
    /// When it expires regardless of use.
    ends_at: u64,
}

impl TokenUse {
    /// Whether the token is still valid.
    pub(crate) fn is_alive(&self, now: u64) -> bool {
        let last = self.last.load(Ordering::Relaxed);
        now < last.saturating_add(self.ttl) && now < self.ends_at
    }

    /// Records a use if the token is still valid. Returns whether it is.
    pub(crate) fn again(&self, now: u64) -> bool {
        let is_alive = self.is_alive(now);
        if is_alive {
            self.last.fetch_max(now, Ordering::Relaxed);
        }
        is_alive
    }
}

/// A user: the tenant as in the token, and the id, which is unique only there.
pub(crate) type Holder = (String, u64);

/// The last use of each token, if uses extend the lifetime.
pub(crate) struct TokenUses {
    ttl: u64,
    /// Randomly keyed, so that collisions cannot be constructed.
    hasher: RandomState,
    by_user: Mutex<HashMap<Holder, HashMap<u64, Arc<TokenUse>>>>,
}

impl TokenUses {
    /// `ttl` is the number of seconds until an unused token expires.
    pub(crate) fn new(ttl: u64) -> TokenUses {
        TokenUses {
            ttl,
            hasher: RandomState::new(),
            by_user: Mutex::default(),
        }
    }

    /// Records a use of a token with a valid signature. Returns `None` if it has expired.
    pub(crate) fn take(
        &self,
        token: &str,
        user: &Holder,
        issued_at: u64,
        now: u64,
    ) -> Option<Arc<TokenUse>> {
        let id = self.hasher.hash_one(token);
        let mut by_user = self.by_user.lock();
        if let Some(known) = by_user.get(user).and_then(|tokens| tokens.get(&id)) {
            return known.again(now).then(|| known.clone());
        }
        let new = Arc::new(TokenUse {
            last: issued_at.into(),
            ttl: self.ttl,
            ends_at: issued_at.saturating_add(LIFE_SECONDS_MAX.max(self.ttl)),
        });
        if !new.again(now) {
            return None;
        }
        let tokens = by_user.entry(user.clone()).or_default();
        if tokens.len() >= TOKENS_PER_USER {
            make_room(tokens, now);
        }
        tokens.insert(id, new.clone());
        Some(new)
    }

    /// Removes expired tokens.
    pub(crate) fn forget_ended(&self, now: u64) {
        self.by_user.lock().retain(|_, tokens| {
            tokens.retain(|_, token| token.is_alive(now));
            !tokens.is_empty()
        });
    }
}

fn make_room(tokens: &mut HashMap<u64, Arc<TokenUse>>, now: u64) {
    tokens.retain(|_, token| token.is_alive(now));
    if tokens.len() < TOKENS_PER_USER {
        return;
    }
    let mut uses: Vec<u64> = tokens
        .values()
        .map(|token| token.last.load(Ordering::Relaxed))
        .collect();
    // Drop a tenth at once, so that not every login must scan all tokens.
    let (_, oldest, _) = uses.select_nth_unstable(TOKENS_PER_USER / 10);
    let oldest = *oldest;
    tokens.retain(|_, token| token.last.load(Ordering::Relaxed) > oldest);
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000_000_000;

    fn holder(user: u64) -> Holder {
        ("default".to_owned(), user)
    }

    #[test]
    fn use_extends_a_life_up_to_its_end() {
        let uses = TokenUses::new(300);
        for now in (NOW..NOW + LIFE_SECONDS_MAX).step_by(299) {
            assert!(uses.take("token", &holder(1), NOW, now).is_some(), "{now}");
        }
        assert!(
            uses.take("token", &holder(1), NOW, NOW + LIFE_SECONDS_MAX)
                .is_none()
        );
    }

    #[test]
    fn unused_tokens_end() {
        let uses = TokenUses::new(300);
        assert!(
            uses.take("never used", &holder(1), NOW, NOW + 300)
                .is_none()
        );
        let token = uses
            .take("token", &holder(1), NOW, NOW + 200)
            .expect("it lives");
        assert!(token.is_alive(NOW + 499) && !token.is_alive(NOW + 500));
        assert!(!token.again(NOW + 500));
        // An expired token cannot become valid again.
        assert!(uses.take("token", &holder(1), NOW, NOW + 500).is_none());
        uses.forget_ended(NOW + 500);
        assert!(uses.by_user.lock().is_empty());
        assert!(uses.take("token", &holder(1), NOW, NOW + 500).is_none());
    }

    #[test]
    fn uses_extend_the_tokens_of_1200_clients_of_one_user() {
        let uses = TokenUses::new(300);
        for now in [NOW + 200, NOW + 400] {
            for number in 0..1_200 {
                let used = uses.take(&number.to_string(), &holder(1), NOW, now);
                assert!(used.is_some(), "{number}");
            }
        }
    }

    #[test]
    fn a_user_fills_only_its_own_room() {
        let uses = TokenUses::new(300);
        let other = uses.take("other", &holder(2), NOW, NOW).expect("it lives");
        for number in 0..30_000 {
            let now = NOW + number / 200;
            assert!(
                uses.take(&number.to_string(), &holder(1), now, now)
                    .is_some()
            );
        }
        assert!(uses.by_user.lock()[&holder(1)].len() <= TOKENS_PER_USER);
        let again = uses
            .take("other", &holder(2), NOW, NOW + 299)
            .expect("it lives");
        assert!(Arc::ptr_eq(&other, &again));
    }
}
