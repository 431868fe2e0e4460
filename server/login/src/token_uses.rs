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
    last_used_at: AtomicU64,
    /// Seconds after the last use until it expires.
    ttl: u64,
    /// When it expires regardless of use.
    ends_at: u64,
}

impl TokenUse {
    /// Whether the token is still valid.
    pub(crate) fn is_alive(&self, now: u64) -> bool {
        let last_used_at = self.last_used_at.load(Ordering::Relaxed);
        now < last_used_at.saturating_add(self.ttl) && now < self.ends_at
    }

    /// Records a use if the token is still valid. Returns whether it is.
    pub(crate) fn extend_if_alive(&self, now: u64) -> bool {
        let is_alive = self.is_alive(now);
        if is_alive {
            self.last_used_at.fetch_max(now, Ordering::Relaxed);
        }
        is_alive
    }
}

/// Identifies a user by the token's `tenant` claim and the user id, which is unique only per
/// tenant.
pub(crate) type TenantUser = (String, u64);

/// The last use of each token, if uses extend the lifetime.
pub(crate) struct TokenUses {
    ttl: u64,
    /// Randomly keyed, so that collisions cannot be constructed.
    hasher: RandomState,
    /// Each user's tokens, by the hash of the token's text.
    by_user: Mutex<HashMap<TenantUser, HashMap<u64, Arc<TokenUse>>>>,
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
    pub(crate) fn record_use(
        &self,
        token: &str,
        user: &TenantUser,
        issued_at: u64,
        now: u64,
    ) -> Option<Arc<TokenUse>> {
        let id = self.hasher.hash_one(token);
        let mut by_user = self.by_user.lock();
        if let Some(known) = by_user.get(user).and_then(|tokens| tokens.get(&id)) {
            return known.extend_if_alive(now).then(|| known.clone());
        }
        // This member does not track the token yet, so the login counts as its last use.
        let new = Arc::new(TokenUse {
            last_used_at: issued_at.into(),
            ttl: self.ttl,
            ends_at: issued_at.saturating_add(LIFE_SECONDS_MAX.max(self.ttl)),
        });
        if !new.extend_if_alive(now) {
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
    pub(crate) fn remove_expired(&self, now: u64) {
        self.by_user.lock().retain(|_, tokens| {
            tokens.retain(|_, token| token.is_alive(now));
            !tokens.is_empty()
        });
    }
}

/// Drops a user's expired tokens and, if that frees no room, the least recently used ones.
fn make_room(tokens: &mut HashMap<u64, Arc<TokenUse>>, now: u64) {
    tokens.retain(|_, token| token.is_alive(now));
    if tokens.len() < TOKENS_PER_USER {
        return;
    }
    let mut uses: Vec<u64> = tokens
        .values()
        .map(|token| token.last_used_at.load(Ordering::Relaxed))
        .collect();
    // Drop a tenth at once, so that not every login must scan all tokens.
    let (_, oldest, _) = uses.select_nth_unstable(TOKENS_PER_USER / 10);
    let oldest = *oldest;
    tokens.retain(|_, token| token.last_used_at.load(Ordering::Relaxed) > oldest);
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000_000_000;

    fn tenant_user(user: u64) -> TenantUser {
        ("default".to_owned(), user)
    }

    #[test]
    fn each_use_extends_a_token_up_to_its_maximum_lifetime() {
        let uses = TokenUses::new(300);
        for now in (NOW..NOW + LIFE_SECONDS_MAX).step_by(299) {
            assert!(
                uses.record_use("token", &tenant_user(1), NOW, now)
                    .is_some(),
                "{now}"
            );
        }
        assert!(
            uses.record_use("token", &tenant_user(1), NOW, NOW + LIFE_SECONDS_MAX)
                .is_none()
        );
    }

    #[test]
    fn an_unused_token_expires_after_its_ttl() {
        let uses = TokenUses::new(300);
        assert!(
            uses.record_use("never used", &tenant_user(1), NOW, NOW + 300)
                .is_none()
        );
        let token = uses
            .record_use("token", &tenant_user(1), NOW, NOW + 200)
            .expect("it lives");
        assert!(token.is_alive(NOW + 499) && !token.is_alive(NOW + 500));
        assert!(!token.extend_if_alive(NOW + 500));
        // An expired token cannot become valid again.
        assert!(
            uses.record_use("token", &tenant_user(1), NOW, NOW + 500)
                .is_none()
        );
        uses.remove_expired(NOW + 500);
        assert!(uses.by_user.lock().is_empty());
        assert!(
            uses.record_use("token", &tenant_user(1), NOW, NOW + 500)
                .is_none()
        );
    }

    #[test]
    fn uses_extend_the_tokens_of_1200_clients_of_one_user() {
        let uses = TokenUses::new(300);
        for now in [NOW + 200, NOW + 400] {
            for number in 0..1_200 {
                let used = uses.record_use(&number.to_string(), &tenant_user(1), NOW, now);
                assert!(used.is_some(), "{number}");
            }
        }
    }

    #[test]
    fn many_tokens_of_one_user_evict_none_of_another() {
        let uses = TokenUses::new(300);
        let other = uses
            .record_use("other", &tenant_user(2), NOW, NOW)
            .expect("it lives");
        for number in 0..30_000 {
            let now = NOW + number / 200;
            assert!(
                uses.record_use(&number.to_string(), &tenant_user(1), now, now)
                    .is_some()
            );
        }
        assert!(uses.by_user.lock()[&tenant_user(1)].len() <= TOKENS_PER_USER);
        let again = uses
            .record_use("other", &tenant_user(2), NOW, NOW + 299)
            .expect("it lives");
        assert!(Arc::ptr_eq(&other, &again));
    }
}
