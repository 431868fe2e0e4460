//! External issuers: identity providers whose tokens are verified here but never issued.

use super::{TokenError, Verified, jwks::KeySet, object::JsonObject};
use crate::{ROOT, bounds};
use serde_json::Value;
use std::collections::BTreeSet;

/// Maximum audiences in a token.
const MAX_AUDIENCES: usize = 64;

/// One day.
const DEFAULT_MAX_LIFE_SECONDS: u64 = 24 * 3600;

/// An external issuer whose tokens are accepted, and the claims that identify the caller.
///
/// Such a token never makes a caller root. The role `root` in it is dropped, and a token for the
/// user `root` is refused. A user with another name may still have the role `root` in its user
/// record: the calling code must handle that.
#[derive(Clone, Debug)]
pub struct ExternalIssuer {
    /// The exact `iss` of its tokens.
    pub issuer: String,
    /// The value that `aud` must be or contain.
    pub audience: String,
    /// The claim with the user name, a string.
    pub user_claim: String,
    /// The claim with the roles: a list of strings, or one string with spaces as separators.
    /// Without it, tokens have no roles.
    pub roles_claim: Option<String>,
    /// Maximum time until a token expires, in seconds; others are refused. It limits how long a
    /// stolen token or key can be used.
    pub max_life_seconds: u64,
    /// The issuer's public keys.
    pub keys: KeySet,
}

impl ExternalIssuer {
    /// An issuer with default settings: the user name is in `sub`, and tokens have no roles and
    /// expire within a day.
    pub fn new(
        issuer: impl Into<String>,
        audience: impl Into<String>,
        keys: KeySet,
    ) -> ExternalIssuer {
        ExternalIssuer {
            issuer: issuer.into(),
            audience: audience.into(),
            user_claim: "sub".into(),
            roles_claim: None,
            max_life_seconds: DEFAULT_MAX_LIFE_SECONDS,
            keys,
        }
    }

    /// Determines the caller from claims whose signature, audience and times have been checked.
    pub(super) fn identify(
        &self,
        claims: &JsonObject,
        expires_at: u64,
    ) -> Result<Verified, TokenError> {
        let audiences = claims.get("aud").and_then(Value::as_array);
        if audiences.is_some_and(|all| all.len() > MAX_AUDIENCES) {
            return Err(TokenError::Audience);
        }
        let user = claims.claim(&self.user_claim).and_then(Value::as_str);
        let user = user
            .filter(|name| is_valid_name(name))
            .ok_or(TokenError::Claim("of the user"))?;
        if user == ROOT {
            return Err(TokenError::ExternalRoot);
        }
        let roles = self
            .roles_claim
            .as_ref()
            .and_then(|claim| claims.claim(claim))
            // Some issuers send `null` for a missing claim.
            .filter(|roles| !roles.is_null());
        Ok(Verified::External {
            user: user.to_owned(),
            roles: roles.map_or(Ok(Vec::new()), read_roles)?,
            expires_at,
        })
    }
}

fn read_roles(claim: &Value) -> Result<Vec<String>, TokenError> {
    const REFUSED: TokenError = TokenError::Claim("of the roles");
    let names: Vec<&str> = match claim {
        Value::String(text) => text.split(' ').filter(|name| !name.is_empty()).collect(),
        Value::Array(names) => {
            let names = names.iter().map(|name| name.as_str().ok_or(REFUSED));
            names.collect::<Result<_, _>>()?
        }
        _ => return Err(REFUSED),
    };
    if names.len() > bounds::ROLES_PER_USER || !names.iter().all(|name| is_valid_name(name)) {
        return Err(REFUSED);
    }
    // Drop duplicates, and `root` by treating it as seen already.
    let mut seen = BTreeSet::from([ROOT]);
    let roles = names.into_iter().filter(|name| seen.insert(*name));
    Ok(roles.map(str::to_owned).collect())
}

/// Whether this is a valid user or role name.
pub(super) fn is_valid_name(name: &str) -> bool {
    (1..=bounds::NAME_BYTES).contains(&name.len()) && !name.chars().any(char::is_control)
}
