//! Verifies ID tokens of a tenant's issuers (OpenID Connect Core 1.0, 3.1.3.7).

use super::{
    KeyIdentity, TokenError,
    jwks::KeySet,
    parsed::ParsedToken,
    verifier::{check_times, is_valid_name},
};
use crate::{AuthState, Issuer};
use serde_json::Value;
use std::collections::BTreeSet;

/// A token that names one of a tenant's issuers. It is not verified yet.
pub struct OidcToken<'a> {
    parsed: ParsedToken<'a>,
    /// The tenant's name for the issuer.
    pub issuer_name: &'a str,
    /// The issuer.
    pub issuer: &'a Issuer,
}

/// What a valid token says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OidcClaims {
    /// The value of [`Issuer::subject_claim`].
    pub subject: String,
    /// The values of [`Issuer::groups_claim`].
    pub groups: BTreeSet<String>,
    /// The first second at which the token is expired.
    pub expires_at: u64,
    /// The key that has signed the token.
    pub key: KeyIdentity,
}

impl<'a> OidcToken<'a> {
    /// `None` unless the text is a token whose `iss` is an issuer of `auth`.
    pub fn read(token: &'a str, auth: &'a AuthState) -> Option<OidcToken<'a>> {
        // Most tenants have no issuer. Return early, so that their tokens are not parsed twice.
        auth.issuers().next()?;
        let parsed = ParsedToken::read(token).ok()?;
        let url = parsed.claims.text("iss").ok()?;
        let (issuer_name, issuer) = auth.issuers().find(|(_, issuer)| *issuer.url == *url)?;
        Some(OidcToken {
            parsed,
            issuer_name,
            issuer,
        })
    }

    /// Whether the text is a token whose `iss` is an HTTPS URL, as with OpenID Connect. Nothing is
    /// verified.
    pub fn has_https_issuer(token: &str) -> bool {
        ParsedToken::read(token).is_ok_and(|parsed| {
            parsed
                .claims
                .text("iss")
                .is_ok_and(|url| url.starts_with("https://"))
        })
    }

    /// Whether none of these keys has signed the token, so that a newer set might verify it. An
    /// issuer may also replace a key without changing its `kid`.
    pub fn needs_other_key(&self, keys: &KeySet) -> bool {
        matches!(
            keys.check(&self.parsed, &self.issuer.audience),
            Err(TokenError::UnknownKey | TokenError::Signature)
        )
    }

    /// Checks signature, audience and times. `now` is in seconds since 1970.
    ///
    /// # Errors
    /// [`TokenError`]
    pub fn verify(
        &self,
        keys: &KeySet,
        now: u64,
        max_life_seconds: u64,
    ) -> Result<OidcClaims, TokenError> {
        let (claims, issuer) = (&self.parsed.claims, self.issuer);
        let key = keys.check(&self.parsed, &issuer.audience)?;
        let expires_at = check_times(claims, now, max_life_seconds, 0)?;
        let subject = claims
            .claim(&issuer.subject_claim)
            .and_then(Value::as_str)
            .filter(|name| is_valid_name(name));
        // Many providers let a user enter any email address, so refuse one that is marked as
        // unverified. Kubernetes has the same rule.
        if *issuer.subject_claim == *"email"
            && claims
                .get("email_verified")
                .is_some_and(|verified| *verified != Value::Bool(true))
        {
            return Err(TokenError::Claim("email_verified"));
        }
        let groups = match claims.claim(&issuer.groups_claim) {
            None | Some(Value::Null) => &[],
            Some(Value::Array(all)) => &all[..],
            Some(one) => std::slice::from_ref(one),
        };
        let groups: Option<_> = groups
            .iter()
            .map(|group| group.as_str().map(str::to_owned))
            .collect();
        Ok(OidcClaims {
            subject: subject
                .ok_or(TokenError::Claim("of the subject"))?
                .to_owned(),
            groups: groups.ok_or(TokenError::Claim("of the groups"))?,
            expires_at,
            key,
        })
    }
}
