//! Which OpenID Connect issuers a tenant may have, and on which connections their tokens are
//! accepted.
//!
//! The attack: any tenant can trust any issuer, and a platform administrator can rename tenants. If
//! a victim's name is given to a hostile tenant that trusts the same issuer, the victim's clients
//! log in there without an error, and write their secrets to it.
//!
//! The rule: a token is accepted only if the client is tied to the tenant's UID, which never
//! changes. It is tied by a certificate of the tenant, by the host name with the UID, or by an
//! audience that contains the UID. This protects the victim only because the *hostile* tenant must
//! obey it, so no request can turn the rule off.

use super::discovery::{FetchError, discovery_url};
use holdfast_auth::token::jwks::{self, JwksError};
use holdfast_auth::{AuthState, Issuer, RevocationTarget};
use holdfast_config::Config;
use holdfast_state::{Tenant, TenantUid, Tenants};
use holdfast_storage::TenantId;
use std::sync::Arc;

/// Why an issuer is refused, or its token on one connection.
#[derive(Debug, thiserror::Error)]
pub enum IssuerError {
    /// Members must not fetch from its URL.
    #[error(transparent)]
    Url(#[from] FetchError),
    /// The keys that the tenant declares for the issuer are invalid.
    #[error(transparent)]
    Keys(#[from] JwksError),
    /// Its tokens are meant for another tenant.
    #[error("the audience contains the UID of another tenant")]
    ForeignAudience,
    /// The client selected its tenant only by name. The message omits the UID, because a
    /// misdirected client would be shown the attacker's.
    #[error(
        "the issuer requires the tenant's UID: connect to the host name that `holdfastctl tenant get` shows to its root, or use a certificate of the tenant, or an audience that contains the UID"
    )]
    SelectedByName,
    /// A request declares `require_uid` as false.
    #[error(
        "each issuer requires the tenant's UID: move its clients to the host name that `holdfastctl tenant get` shows, then remove require-uid"
    )]
    UidRequired,
}

impl IssuerError {
    /// The field of `IssuerSpec` that is at fault.
    pub fn field(&self) -> &'static str {
        match self {
            IssuerError::Url(_) => "url",
            IssuerError::Keys(_) => "keys",
            IssuerError::ForeignAudience => "audience",
            IssuerError::SelectedByName | IssuerError::UidRequired => "require_uid",
        }
    }
}

/// All parts of an audience that could be a UID. `default` has none.
fn uids_in(audience: &str) -> impl Iterator<Item = TenantUid> {
    (0..audience.len())
        .filter_map(|start| {
            TenantUid::parse_any_case(audience.get(start..start + TenantUid::DIGITS)?)
        })
        .filter(|uid| *uid != TenantUid::default())
}

/// Whether `audience` contains the UID of another existing tenant. Other hexadecimal strings are
/// ignored, because some providers' client ids look like UIDs.
fn is_foreign(audience: &str, own_uid: TenantUid, tenants: &Tenants) -> bool {
    uids_in(audience).any(|uid| uid != own_uid && tenants.registry().with_uid(uid).is_some())
}

fn has_uid(audience: &str, own_uid: TenantUid) -> bool {
    uids_in(audience).any(|uid| uid == own_uid)
}

/// How a connection has selected its tenant.
#[derive(Default)]
pub struct TenantSelection {
    uid: TenantUid,
    /// Whether only a name that can change has selected the tenant.
    is_by_name: bool,
    /// The audiences of this tenant's issuers that contain another tenant's UID. `AccessApply`
    /// refuses those, but an issuer can be older than that check or than the other tenant. They are
    /// computed once per connection, so that requests need not lock the registry.
    foreign_audiences: Vec<Arc<str>>,
}

impl TenantSelection {
    /// Describes a new connection to `tenant`.
    pub fn new(tenants: &Tenants, tenant: &Tenant, is_by_name: bool) -> TenantSelection {
        let uid = tenant.uid;
        let auth = tenant.auth_copy();
        let audiences = auth.issuers().map(|(_, issuer)| &issuer.audience);
        TenantSelection {
            uid,
            is_by_name: is_by_name && tenant.id != TenantId::DEFAULT,
            foreign_audiences: audiences
                .filter(|audience| is_foreign(audience, uid, tenants))
                .cloned()
                .collect(),
        }
    }

    /// Checks that tokens of this issuer count on the connection.
    ///
    /// # Errors
    /// [`IssuerError::ForeignAudience`], [`IssuerError::SelectedByName`].
    pub fn check(&self, issuer: &Issuer) -> Result<(), IssuerError> {
        if self.foreign_audiences.contains(&issuer.audience) {
            Err(IssuerError::ForeignAudience)
        } else if self.is_by_name && !has_uid(&issuer.audience, self.uid) {
            Err(IssuerError::SelectedByName)
        } else {
            Ok(())
        }
    }
}

/// The rules for one tenant's issuers, which the member checks before it proposes them.
pub struct IssuerRules<'a> {
    config: &'a Config,
    tenants: &'a Tenants,
    uid: TenantUid,
}

impl<'a> IssuerRules<'a> {
    /// The rules for `tenant`.
    pub fn new(config: &'a Config, tenants: &'a Tenants, tenant: &Tenant) -> IssuerRules<'a> {
        IssuerRules {
            config,
            tenants,
            uid: tenant.uid,
        }
    }

    /// Checks the URL, keys and audience of an issuer.
    ///
    /// # Errors
    /// [`IssuerError`]
    pub fn check(&self, issuer: &Issuer) -> Result<(), IssuerError> {
        match &issuer.keys {
            // No member contacts this issuer, so its `iss` may be any text.
            Some(keys) => drop(jwks::parse(keys.text().as_bytes())?),
            None => drop(discovery_url(&self.config.oidc, &issuer.url)?),
        }
        match is_foreign(&issuer.audience, self.uid, self.tenants) {
            true => Err(IssuerError::ForeignAudience),
            false => Ok(()),
        }
    }

    /// Checks an issuer that is to be applied to `auth`. `requires_uid` is what the request
    /// declares.
    ///
    /// # Errors
    /// [`IssuerError`]
    pub fn admit(
        &self,
        auth: &AuthState,
        issuer: &Issuer,
        requires_uid: Option<bool>,
    ) -> Result<(), IssuerError> {
        if requires_uid == Some(false) {
            return Err(IssuerError::UidRequired);
        }
        // Skip the checks for unchanged settings, so that bindings can still be changed after the
        // platform has disallowed the issuer's origin.
        let is_known = auth.issuers().any(|(_, known)| known.verifies_like(issuer));
        if is_known { Ok(()) } else { self.check(issuer) }
    }
}

/// A warning for each issuer that readmits revoked subjects by a change from `before` to `after`. A
/// revocation names a subject, and no longer matches if another claim supplies the names.
pub fn readmission_warnings(before: &AuthState, after: &AuthState) -> Vec<String> {
    let has_other_claim = |new: &Issuer| {
        before
            .issuers()
            .any(|(_, old)| old.url == new.url && old.subject_claim != new.subject_claim)
    };
    let has_revocations = |issuer: &Issuer| {
        after.revocations().any(|entry| {
            matches!(&entry.target, RevocationTarget::Subject { issuer_url, .. } if **issuer_url == *issuer.url)
        })
    };
    after
        .issuers()
        .filter(|(_, issuer)| has_other_claim(issuer) && has_revocations(issuer))
        .map(|(name, _)| format!("With another subject claim, the revoked subjects of issuer {name} have other names: revoke those, too"))
        .collect()
}
