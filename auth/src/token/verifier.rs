//! Verifies the tokens that this cluster has issued.

use super::{
    CLOCK_LEEWAY_SECONDS, Claims, KeyError, PublicKey, Signer, TokenError, key::Key,
    object::JsonObject, parsed::ParsedToken,
};
use crate::bounds;
use std::{collections::BTreeMap, sync::Arc};

/// Maximum keys of this cluster: several for each member, and retired ones.
const MAX_KEYS: usize = 1024;

/// Maximum lifetime of this cluster's tokens: the maximum of `--auth-token-ttl`, a year.
const OWN_LIFETIME_SECONDS_MAX: u64 = 366 * 24 * 3600;

/// Verifies tokens of this cluster. The caller must check the tenant in the claims, and whether the
/// user and its epochs are current.
///
/// A verifier is immutable. To add or retire a key, build a new verifier and replace the old one.
/// Clones share the keys.
#[derive(Clone)]
pub struct Verifier {
    issuer: Arc<str>,
    audience: Arc<str>,
    keys: BTreeMap<Arc<str>, AcceptedKey>,
    /// See [`Verifier::with_expiry_grace`].
    expiry_grace_seconds: u64,
}

#[derive(Clone)]
struct AcceptedKey {
    key: Key,
    /// The first second at which tokens of this key are refused.
    retires_at: Option<u64>,
    /// The only member that signs with this key. Its clock determines all times.
    member: Option<u64>,
}

/// Returns the current time in seconds since 1970, by the clock of the given member, or by the
/// local clock for `None`.
pub type Clock<'a> = &'a dyn Fn(Option<u64>) -> u64;

impl AcceptedKey {
    fn has_retired(&self, clock: Clock<'_>) -> bool {
        self.retires_at.is_some_and(|at| at <= clock(self.member))
    }
}

impl Verifier {
    /// Creates a verifier without keys, which refuses every token.
    ///
    /// `issuer` and `audience` are the values passed to [`Signer::mint`].
    pub fn new(issuer: &str, audience: &str) -> Verifier {
        Verifier {
            issuer: issuer.into(),
            audience: audience.into(),
            keys: BTreeMap::new(),
            expiry_grace_seconds: 0,
        }
    }

    /// Also accepts this cluster's tokens for this many seconds after they expire. The caller must
    /// then check [`Claims::expires_at`].
    #[must_use]
    pub fn with_expiry_grace(mut self, seconds: u64) -> Verifier {
        self.expiry_grace_seconds = seconds;
        self
    }

    /// Accepts tokens of a key, until the second `retires_at` (exclusive) if it is given. For a
    /// known key, replaces its retirement time.
    ///
    /// # Errors
    /// [`KeyError::DuplicateKeyId`] and [`KeyError::TooMany`].
    pub fn with_key(self, key: &PublicKey, retires_at: Option<u64>) -> Result<Verifier, KeyError> {
        self.add_key(key.key.clone(), retires_at, None)
    }

    /// Like [`Verifier::with_key`], for the key of one member. All times are by that member's
    /// clock.
    ///
    /// # Errors
    /// The same as [`Verifier::with_key`].
    pub fn with_key_of(
        self,
        member: u64,
        key: &PublicKey,
        retires_at: Option<u64>,
    ) -> Result<Verifier, KeyError> {
        self.add_key(key.key.clone(), retires_at, Some(member))
    }

    /// Accepts tokens issued by `signer`. Needed for HMAC, which has no public key.
    ///
    /// # Errors
    /// The same as [`Verifier::with_key`].
    pub fn with_signer(self, signer: &Signer) -> Result<Verifier, KeyError> {
        self.add_key(signer.verifying().clone(), None, None)
    }

    fn add_key(
        mut self,
        key: Key,
        retires_at: Option<u64>,
        member: Option<u64>,
    ) -> Result<Verifier, KeyError> {
        match self.keys.get(key.id()) {
            Some(accepted) if !accepted.key.is_same(&key) => return Err(KeyError::DuplicateKeyId),
            None if self.keys.len() >= MAX_KEYS => return Err(KeyError::TooMany),
            _ => {}
        }
        let id = key.id().clone();
        let accepted = AcceptedKey {
            key,
            retires_at,
            member,
        };
        self.keys.insert(id, accepted);
        Ok(self)
    }

    /// Verifies a token at the time `now`, in seconds since 1970. Costs one signature check.
    ///
    /// Before the signature is checked, only `iss` and `kid` are used, to select the key. The key
    /// determines the algorithm.
    ///
    /// # Errors
    /// [`TokenError`] for any invalid text. Never panics.
    pub fn verify(&self, token: &str, now: u64) -> Result<Claims, TokenError> {
        self.verify_by(token, &|_| now)
    }

    /// Like [`Verifier::verify`], if the members' clocks may differ. Times in the result are those
    /// in the token.
    ///
    /// # Errors
    /// The same as [`Verifier::verify`].
    pub fn verify_by(&self, token: &str, clock: Clock<'_>) -> Result<Claims, TokenError> {
        let parsed = ParsedToken::read(token)?;
        if !self.is_issuer_of(&parsed) {
            return Err(TokenError::Issuer);
        }
        self.verify_ours(&parsed, clock)
    }

    /// The ID of the key that signed a token of this cluster, according to the token. Nothing is
    /// verified.
    pub fn key_id_of(&self, token: &str) -> Option<String> {
        let parsed = ParsedToken::read(token).ok()?;
        let id = parsed.key_id().filter(|_| self.is_issuer_of(&parsed))?;
        Some(id.to_owned())
    }

    /// The member that issued a token of this cluster, according to the token. Nothing is verified.
    pub fn member_of(&self, token: &str) -> Option<u64> {
        let parsed = ParsedToken::read(token).ok()?;
        let member = parsed.claims.optional_number("member").ok()?;
        member.filter(|_| self.is_issuer_of(&parsed))
    }

    /// Whether tokens of a key are accepted now. For `clock`, see [`Verifier::verify_by`].
    pub fn accepts(&self, key_id: &str, clock: Clock<'_>) -> bool {
        let accepted = self.keys.get(key_id);
        accepted.is_some_and(|accepted| !accepted.has_retired(clock))
    }

    fn is_issuer_of(&self, parsed: &ParsedToken<'_>) -> bool {
        parsed.claims.text("iss") == Ok(&*self.issuer)
    }

    fn verify_ours(
        &self,
        parsed: &ParsedToken<'_>,
        clock: Clock<'_>,
    ) -> Result<Claims, TokenError> {
        let accepted = parsed.key_id().and_then(|id| self.keys.get(id));
        let accepted = accepted.ok_or(TokenError::UnknownKey)?;
        if accepted.has_retired(clock) {
            return Err(TokenError::RetiredKey);
        }
        accepted.key.check(parsed, &self.audience)?;
        let claims = &parsed.claims;
        // This cluster never issues times with a fraction.
        for name in ["iat", "exp", "nbf"] {
            claims.optional_number(name)?;
        }
        let issued_at = claims.time("iat")?;
        // Check the times by the clock of the issuing member: the owner of the key or, if all
        // members share the key, the member that the token names.
        let member = accepted.member;
        let member =
            member.map_or_else(|| claims.optional_number("member"), |own| Ok(Some(own)))?;
        let expires_at = check_times(
            claims,
            clock(member),
            OWN_LIFETIME_SECONDS_MAX,
            self.expiry_grace_seconds,
        )?;
        // This cluster never issues a list of audiences.
        claims.text("aud").map_err(|_| TokenError::Audience)?;
        let tenant = claims
            .text("tenant")
            .ok()
            .filter(|name| is_valid_name(name));
        let tenant = tenant.ok_or(TokenError::Tenant)?;
        let user = claims.text("sub")?;
        if !is_valid_name(user) {
            return Err(TokenError::Claim("sub"));
        }
        if claims.text("username")? != user {
            return Err(TokenError::Claim("username"));
        }
        Ok(Claims {
            user: user.to_owned(),
            user_id: claims.number("uid")?,
            tenant: tenant.to_owned(),
            epoch: claims.number("epoch")?,
            credential: claims.number("credential")?,
            password: claims.optional_number("password")?,
            member,
            issued_at,
            expires_at,
        })
    }
}

/// Whether this is a valid name of a user, a tenant or a subject.
pub(super) fn is_valid_name(name: &str) -> bool {
    (1..=bounds::NAME_BYTES).contains(&name.len()) && !name.chars().any(char::is_control)
}

/// Checks the required claim `exp`, and `iat` and `nbf` if present; returns `exp`. `exp` may be at
/// most `max_life` seconds ahead, and may have passed by less than `expiry_grace` seconds.
pub(super) fn check_times(
    claims: &JsonObject,
    now: u64,
    max_life: u64,
    expiry_grace: u64,
) -> Result<u64, TokenError> {
    let expires_at = claims.time("exp")?;
    if expires_at.saturating_add(expiry_grace) <= now {
        return Err(TokenError::Expired);
    }
    if expires_at.saturating_sub(now) > max_life.saturating_add(CLOCK_LEEWAY_SECONDS) {
        return Err(TokenError::LivesTooLong);
    }
    for name in ["iat", "nbf"] {
        let from = claims.optional_time(name)?.unwrap_or(0);
        if from > now.saturating_add(CLOCK_LEEWAY_SECONDS) {
            return Err(TokenError::NotYetValid);
        }
    }
    Ok(expires_at)
}
