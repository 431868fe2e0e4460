//! Verifies ID tokens of a tenant's issuers (OpenID Connect Core 1.0, 3.1.3.7).

use super::{TokenError, frame::Frame, issuer::is_name, jwks::KeySet, verifier::check_times};
use crate::{AuthState, Issuer};
use serde_json::Value;
use std::collections::BTreeSet;

/// A token that names one of a tenant's issuers. It is not verified yet.
pub struct OidcToken<'a> {
    frame: Frame<'a>,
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
}

impl<'a> OidcToken<'a> {
    /// `None` unless the text is a token whose `iss` is an issuer of `auth`.
    pub fn read(token: &'a str, auth: &'a AuthState) -> Option<OidcToken<'a>> {
        // Most tenants have none, and need not parse their tokens twice.
        auth.issuers().next()?;
        let frame = Frame::read(token).ok()?;
        let url = frame.claims.text("iss").ok()?;
        let (issuer_name, issuer) = auth.issuers().find(|(_, issuer)| *issuer.url == *url)?;
        Some(OidcToken {
            frame,
            issuer_name,
            issuer,
        })
    }

    /// Whether the text is a token of any OpenID Connect provider, by its own account.
    pub fn has_https_issuer(token: &str) -> bool {
        Frame::read(token).is_ok_and(|frame| {
            frame
                .claims
                .text("iss")
                .is_ok_and(|url| url.starts_with("https://"))
        })
    }

    /// The `kid` of the header.
    ///
    /// # Errors
    /// [`TokenError::UnknownKey`] if it has none.
    pub fn key_id(&self) -> Result<&str, TokenError> {
        self.frame.key_id()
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
        let (claims, issuer) = (&self.frame.claims, self.issuer);
        let key = keys.find(self.key_id()?).ok_or(TokenError::UnknownKey)?;
        key.check(&self.frame, &issuer.audience)?;
        let expires_at = check_times(claims, now, max_life_seconds, 0)?;
        let subject = claims
            .get(&issuer.subject_claim)
            .and_then(Value::as_str)
            .filter(|name| is_name(name));
        // Many providers let a user enter any address. Kubernetes has the same rule.
        if *issuer.subject_claim == *"email"
            && claims
                .get("email_verified")
                .is_some_and(|verified| *verified != Value::Bool(true))
        {
            return Err(TokenError::Claim("email_verified"));
        }
        let groups = match claims.get(&issuer.groups_claim) {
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
        })
    }
}
