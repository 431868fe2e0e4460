//! Tokens that live beyond their claim `exp`, because they are in use.
//!
//! Many clients log in only once, or cannot log in again for a stream that they reopen. So a use
//! gives a valid token its full lifetime again, up to a maximum after the login. Members exchange
//! these extensions, because a client's next connection may lead to another member. Nothing is
//! stored.
//!
//! While a user has a token, members also share a proof of its password. Go's clients log in again
//! for each stream, on any member, and all at once when one stops. Hashing all their passwords could
//! take longer than the TTL of their leases.

use aws_lc_rs::{digest, hmac};
use holdfast_auth::PasswordHash;
use holdfast_auth::token::Claims;
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Maximum known tokens: about 6 MiB. An evicted token expires unless it is used again in time.
const TOKENS_MAX: usize = 65_536;

/// Which uses extend a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExtendedBy {
    /// Watches and keep-alives.
    Streams,
    /// These and all requests, as for etcd's simple tokens.
    Requests,
}

impl ExtendedBy {
    /// The maximum lifetime in seconds since the login. It limits the use of a stolen token.
    pub(crate) fn life_seconds_max(self) -> u64 {
        match self {
            ExtendedBy::Streams => 24 * 3_600,
            ExtendedBy::Requests => 30 * 24 * 3_600,
        }
    }
}

/// A tenant, and the id of one of its users.
type Holder = (TenantId, u64);

/// Identifies a token on all members. A collision would need two signed tokens of one user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TokenId {
    /// Its tenant.
    pub tenant: TenantId,
    /// The id of its user.
    pub user: u64,
    /// The first 64 bits of its SHA-256.
    pub hash: u64,
}

impl TokenId {
    /// The id of `token`, if it is one of this user.
    pub fn new(tenant: TenantId, user: u64, token: &str) -> TokenId {
        let digest = digest::digest(&digest::SHA256, token.as_bytes());
        let hash = first_64_bits(digest.as_ref());
        TokenId { tenant, user, hash }
    }

    fn holder(self) -> Holder {
        (self.tenant, self.user)
    }
}

/// Shows that a password matches a stored hash, without the cost of that hash. Only members' memory
/// may hold it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PasswordProof(pub u64);

impl PasswordProof {
    /// The proof that members have if a login has shown that `password` matches `stored`.
    pub fn new(stored: &PasswordHash, password: &[u8]) -> PasswordProof {
        let key = hmac::Key::new(hmac::HMAC_SHA256, stored.as_str().as_bytes());
        PasswordProof(first_64_bits(hmac::sign(&key, password).as_ref()))
    }
}

fn first_64_bits(digest: &[u8]) -> u64 {
    u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default())
}

/// A token as one member tells another about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenInUse {
    /// The token.
    pub id: TokenId,
    /// How long it stays valid without a further use.
    pub remaining_seconds: u64,
    /// Of its user's password. `None` if the sender has not learned of a login.
    pub proof: Option<PasswordProof>,
}

#[derive(Default)]
struct Known {
    /// When each token expires, in seconds since 1970.
    expiries: HashMap<TokenId, u64>,
    /// Only of users that have a token in `expiries`.
    proofs: HashMap<Holder, PasswordProof>,
}

impl Known {
    fn extend(&mut self, id: TokenId, expires_at: u64) {
        if self.expiries.len() >= TOKENS_MAX && !self.expiries.contains_key(&id) {
            make_room(&mut self.expiries);
            self.remove_unused_proofs();
        }
        let known = self.expiries.entry(id).or_default();
        *known = expires_at.max(*known);
    }

    fn remove_unused_proofs(&mut self) {
        let holders: HashSet<Holder> = self.expiries.keys().map(|id| id.holder()).collect();
        self.proofs.retain(|holder, _| holders.contains(holder));
    }
}

/// The tokens that were recently issued or extended.
pub struct TokenUses {
    rule: ExtendedBy,
    ttl: Duration,
    known: Mutex<Known>,
}

impl TokenUses {
    /// An unused token expires after `ttl`.
    pub(crate) fn new(rule: ExtendedBy, ttl: Duration) -> Arc<TokenUses> {
        Arc::new(TokenUses {
            rule,
            ttl,
            known: Mutex::default(),
        })
    }

    pub(crate) fn rule(&self) -> ExtendedBy {
        self.rule
    }

    /// How often a stream extends its token, and a member must ask the others for extensions. Both
    /// delays together leave a token at least half of its lifetime.
    pub fn refresh_interval(&self) -> Duration {
        (self.ttl / 4).clamp(Duration::from_millis(250), Duration::from_secs(30))
    }

    /// The life of a token with a valid signature.
    pub(crate) fn life_of(
        self: &Arc<Self>,
        tenant: TenantId,
        token: &str,
        claims: &Claims,
    ) -> TokenLife {
        let ends_at = claims
            .issued_at
            .saturating_add(self.rule.life_seconds_max());
        TokenLife {
            uses: self.clone(),
            id: TokenId::new(tenant, claims.user_id, token),
            known_expiry: claims.expires_at.into(),
            ends_at: ends_at.max(claims.expires_at),
        }
    }

    /// Notes a login on any member, which has yielded the token `id`. Returns whether the proof is
    /// new to this member.
    pub fn add_login(&self, id: TokenId, expires_at: u64, proof: PasswordProof) -> bool {
        let mut known = self.known.lock();
        known.extend(id, expires_at);
        known.proofs.insert(id.holder(), proof) != Some(proof)
    }

    /// Whether the latest known login of a user had this proof.
    pub fn has_proof(&self, holder: Holder, proof: PasswordProof) -> bool {
        self.known.lock().proofs.get(&holder) == Some(&proof)
    }

    /// All known tokens at `now`.
    pub fn export(&self, now: u64) -> Vec<TokenInUse> {
        let known = self.known.lock();
        let tokens = known.expiries.iter().map(|(id, expires_at)| TokenInUse {
            id: *id,
            remaining_seconds: expires_at.saturating_sub(now),
            proof: known.proofs.get(&id.holder()).copied(),
        });
        tokens.collect()
    }

    /// Adds another member's [`Self::export`], which was requested at `requested_at`.
    pub fn import(&self, tokens: impl Iterator<Item = TokenInUse>, requested_at: u64) {
        for token in tokens {
            // Rounded down. Otherwise two members could extend an unused token by their exchanges.
            let seconds = token.remaining_seconds.min(self.ttl.as_secs());
            if seconds <= 1 {
                continue;
            }
            let mut known = self.known.lock();
            known.extend(token.id, requested_at + seconds - 1);
            // The sender may not know of a newer password, so only a login replaces a proof.
            if let Some(proof) = token.proof {
                known.proofs.entry(token.id.holder()).or_insert(proof);
            }
        }
    }

    /// Removes expired tokens.
    pub(crate) fn remove_expired(&self, now: u64) {
        let mut known = self.known.lock();
        let count_before = known.expiries.len();
        known.expiries.retain(|_, expires_at| *expires_at > now);
        if known.expiries.len() < count_before {
            known.remove_unused_proofs();
        }
    }
}

/// Evicts a sixteenth of the tokens: from the tenants that have most, there from the users that
/// have most, and there those that expire first.
fn make_room(entries: &mut HashMap<TokenId, u64>) {
    /// Numbers each token within its group, in the present order.
    fn rank<G: PartialEq>(tokens: &mut [(usize, TokenId)], group: fn(&TokenId) -> G) {
        for of_group in tokens.chunk_by_mut(|one, next| group(&one.1) == group(&next.1)) {
            for (position, (rank, _)) in of_group.iter_mut().enumerate() {
                *rank = position;
            }
        }
    }
    let mut tokens = Vec::from_iter(entries.keys().map(|id| (0, *id)));
    tokens.sort_by_cached_key(|(_, id)| (id.tenant, id.user, Reverse(entries[id])));
    rank(&mut tokens, |id| id.holder());
    tokens.sort_unstable_by_key(|(rank, id)| (id.tenant, *rank));
    rank(&mut tokens, |id| id.tenant);
    tokens.sort_unstable_by_key(|(rank, _)| Reverse(*rank));
    for (_, id) in tokens.iter().take(TOKENS_MAX / 16) {
        entries.remove(id);
    }
}

/// The lifetime of one token. All times are in seconds since 1970.
pub(crate) struct TokenLife {
    uses: Arc<TokenUses>,
    id: TokenId,
    /// It is valid at least until then, so most requests need no lock.
    known_expiry: AtomicU64,
    /// When it expires regardless of use.
    ends_at: u64,
}

impl fmt::Debug for TokenLife {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenLife").finish_non_exhaustive()
    }
}

impl TokenLife {
    /// When the token expires without a further use.
    pub(crate) fn expires_at(&self) -> u64 {
        let known = self.uses.known.lock().expiries.get(&self.id).copied();
        let extended = known.unwrap_or_default().min(self.ends_at);
        self.known_expiry
            .fetch_max(extended, Ordering::Relaxed)
            .max(extended)
    }

    pub(crate) fn is_alive(&self, now: u64) -> bool {
        now < self.known_expiry.load(Ordering::Relaxed) || now < self.expires_at()
    }

    /// Counts a request, and returns whether the token is valid for it.
    pub(crate) fn admit_request(&self, now: u64) -> bool {
        match self.uses.rule {
            ExtendedBy::Streams => self.is_alive(now),
            ExtendedBy::Requests => self.extend_if_alive(now),
        }
    }

    /// Gives the token its full lifetime again, if it is still valid. Returns whether it is.
    pub(crate) fn extend_if_alive(&self, now: u64) -> bool {
        let is_alive = self.is_alive(now);
        let expires_at = (now + self.uses.ttl.as_secs()).min(self.ends_at);
        if is_alive && self.known_expiry.fetch_max(expires_at, Ordering::Relaxed) < expires_at {
            self.uses.known.lock().extend(self.id, expires_at);
        }
        is_alive
    }

    pub(crate) fn refresh_interval(&self) -> Duration {
        self.uses.refresh_interval()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000_000_000;
    const TTL: u64 = 300;

    fn uses(rule: ExtendedBy) -> Arc<TokenUses> {
        TokenUses::new(rule, Duration::from_secs(TTL))
    }

    /// A token from a login at [`NOW`], as a new connection verifies it.
    fn token(uses: &Arc<TokenUses>, (tenant, user): (u32, u64), text: &str) -> TokenLife {
        let claims = Claims {
            user: String::new(),
            user_id: user,
            tenant: String::new(),
            epoch: 0,
            credential: 0,
            password: None,
            member: None,
            issued_at: NOW,
            expires_at: NOW + TTL,
        };
        uses.life_of(TenantId(tenant), text, &claims)
    }

    #[test]
    fn uses_extend_a_token_up_to_its_maximum_lifetime() {
        for rule in [ExtendedBy::Streams, ExtendedBy::Requests] {
            let uses = uses(rule);
            let end = NOW + rule.life_seconds_max();
            for now in (NOW..end).step_by(299) {
                assert!(token(&uses, (1, 1), "a").extend_if_alive(now), "{now}");
            }
            assert!(!token(&uses, (1, 1), "a").is_alive(end));
        }
    }

    #[test]
    fn a_request_extends_a_token_only_by_etcds_rule() {
        for (rule, is_extended) in [(ExtendedBy::Streams, false), (ExtendedBy::Requests, true)] {
            let life = token(&uses(rule), (1, 1), "a");
            assert!(life.admit_request(NOW + 200));
            assert_eq!(life.is_alive(NOW + TTL), is_extended);
        }
    }

    #[test]
    fn an_unused_token_expires_after_its_ttl_and_stays_expired() {
        let uses = uses(ExtendedBy::Streams);
        assert!(token(&uses, (1, 1), "a").extend_if_alive(NOW + 200));
        assert!(!token(&uses, (1, 1), "never used").is_alive(NOW + TTL));
        let life = token(&uses, (1, 1), "a");
        assert!(life.is_alive(NOW + 499));
        assert!(!life.extend_if_alive(NOW + 500) && !life.is_alive(NOW + 500));
        uses.remove_expired(NOW + 500);
        assert_eq!(uses.export(NOW + 500), []);
    }

    #[test]
    fn exchanges_between_members_carry_an_extension_and_add_nothing_to_it() {
        let [a, b] = [(); 2].map(|()| uses(ExtendedBy::Streams));
        assert!(token(&a, (1, 1), "a").extend_if_alive(NOW + 200));
        for now in NOW + 200..NOW + 600 {
            // The sender's second has just begun, or is about to end.
            b.import(a.export(now).into_iter(), now + 1);
            a.import(b.export(now).into_iter(), now + 1);
        }
        for member in [a, b] {
            assert_eq!(token(&member, (1, 1), "a").expires_at(), NOW + 500);
        }
    }

    #[test]
    fn a_proof_fits_only_its_user_hash_and_password_and_ends_with_the_last_token() {
        let proof = |salt, password: &[u8]| {
            let text = format!("$2a$05${salt}CCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW");
            PasswordProof::new(&PasswordHash::parse(&text).unwrap(), password)
        };
        let (right, id) = (proof('C', b"right"), TokenId::new(TenantId(1), 1, "a"));
        let [a, b] = [(); 2].map(|()| uses(ExtendedBy::Streams));
        assert!(a.add_login(id, NOW + TTL, right));
        assert!(!a.add_login(id, NOW + TTL, right));
        b.import(a.export(NOW).into_iter(), NOW);
        assert!(b.has_proof(id.holder(), right));
        assert!(!b.has_proof(id.holder(), proof('C', b"wrong")));
        assert!(!b.has_proof(id.holder(), proof('D', b"right")));
        assert!(!b.has_proof((TenantId(1), 2), right));
        assert!(!b.has_proof((TenantId(2), 1), right));

        let changed = proof('D', b"changed");
        assert!(b.add_login(id, NOW + TTL, changed));
        b.import(a.export(NOW).into_iter(), NOW);
        assert!(token(&b, (1, 1), "later").extend_if_alive(NOW + 100));
        b.remove_expired(NOW + TTL);
        assert!(b.has_proof(id.holder(), changed));
        b.remove_expired(NOW + 100 + TTL);
        assert!(!b.has_proof(id.holder(), changed));
    }

    #[test]
    fn many_tokens_of_one_user_or_tenant_evict_none_of_another() {
        let uses = uses(ExtendedBy::Streams);
        let few = [(1, 0), (3, 0)];
        for holder in few {
            assert!(token(&uses, holder, "a").extend_if_alive(NOW + 1));
        }
        for number in 1..40_000 {
            for holder in [(1, 1), (2, number)] {
                assert!(token(&uses, holder, &number.to_string()).extend_if_alive(NOW + 100));
            }
        }
        assert!(uses.export(NOW).len() <= TOKENS_MAX);
        for holder in few {
            assert!(token(&uses, holder, "a").is_alive(NOW + TTL));
        }
    }
}
