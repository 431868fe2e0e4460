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
//! obey it, so no request can turn [`Issuer::requires_uid`] off.

use super::discovery::{FetchError, discovery_url};
use crate::tenant_identity::uid_host_name;
use holdfast_auth::token::jwks::{self, JwksError};
use holdfast_auth::{AuthState, Issuer, RevocationTarget};
use holdfast_config::Config;
use holdfast_state::{Tenant, TenantUid, Tenants};
use holdfast_storage::{TenantId, level::SECOND_LEVEL};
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
        "a new or changed issuer requires the tenant's UID: move its clients to the host name that `holdfastctl tenant get` shows, then remove require-uid"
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
        } else if self.is_by_name && issuer.requires_uid && !has_uid(&issuer.audience, self.uid) {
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
        match (&issuer.keys, discovery_url(&self.config.oidc, &issuer.url)) {
            // No member contacts this issuer, so it may have any origin.
            (Some(keys), Ok(_) | Err(FetchError::Forbidden(_))) => {
                jwks::parse(keys.text().as_bytes())?;
            }
            (_, Err(error)) => return Err(error.into()),
            (None, Ok(_)) => {}
        }
        match is_foreign(&issuer.audience, self.uid, self.tenants) {
            true => Err(IssuerError::ForeignAudience),
            false => Ok(()),
        }
    }

    /// Checks an issuer that is to be applied to `auth`, and decides whether it requires the UID.
    /// `declared` is what the request says about that.
    ///
    /// # Errors
    /// [`IssuerError`]
    pub fn admit(
        &self,
        auth: &AuthState,
        name: &str,
        mut issuer: Issuer,
        declared: Option<bool>,
    ) -> Result<Issuer, IssuerError> {
        // Skip the checks for unchanged settings, so that bindings can still be changed after the
        // platform has disallowed the issuer's origin.
        let is_known = auth
            .issuers()
            .any(|(_, known)| known.verifies_like(&issuer));
        if !is_known {
            self.check(&issuer)?;
        }
        // Format level 1 cannot store `requires_uid`, so issuers are exempt there. But a new issuer
        // whose clients could select the tenant by name is not: it gets the requirement, and so is
        // refused until the upgrade is finalized.
        let stays_at_first_level = self.tenants.members().level() < SECOND_LEVEL
            && issuer.keys.is_none()
            && (is_known || self.required_host_name(&issuer).is_none());
        let is_exempt = stays_at_first_level || auth.is_exempt_from_uid(name, &issuer);
        if declared == Some(false) && !is_exempt {
            return Err(IssuerError::UidRequired);
        }
        issuer.requires_uid = declared.unwrap_or(!is_exempt);
        Ok(issuer)
    }

    /// The host name that ties the issuer's clients to the UID, unless they need none.
    fn required_host_name(&self, issuer: &Issuer) -> Option<String> {
        uid_host_name(self.config, self.uid).filter(|_| !has_uid(&issuer.audience, self.uid))
    }

    /// A warning for each issuer whose clients can be led into another tenant.
    pub fn warnings(&self, auth: &AuthState) -> Vec<String> {
        let exempt = auth.issuers().filter(|(_, issuer)| !issuer.requires_uid);
        let warnings = exempt.filter_map(|(name, issuer)| {
            let host = self.required_host_name(issuer)?;
            Some(format!("Issuer {name} still accepts clients by the tenant's name, which can be given to another tenant: move them to {host} before you change the issuer"))
        });
        warnings.collect()
    }

    /// A warning for each issuer that loses or readmits clients by a change from `before` to
    /// `after`.
    pub fn warnings_of_change(&self, before: &AuthState, after: &AuthState) -> Vec<String> {
        let was_exempt = |issuer: &Issuer| {
            before
                .issuers()
                .any(|(_, old)| old.url == issuer.url && !old.requires_uid)
        };
        // An issuer that begins to require the UID loses the clients that connect by name.
        let changed = after
            .issuers()
            .filter(|(_, issuer)| issuer.requires_uid && was_exempt(issuer));
        let warnings = changed.filter_map(|(name, issuer)| {
            let host = self.required_host_name(issuer)?;
            Some(format!("With this change, clients of issuer {name} need the host name {host}, or a certificate of the tenant"))
        });
        // A revocation names a subject. If another claim now supplies the subjects' names, the
        // revocation no longer matches.
        let renamed = after.issuers().filter(|(_, new)| {
 let targets_issuer = |target: &RevocationTarget| matches!(target, RevocationTarget::Subject { issuer_url, .. } if **issuer_url == *new.url);
 before.issuers().any(|(_, old)| old.url == new.url && old.subject_claim != new.subject_claim)
  && after.revocations().any(|entry| targets_issuer(&entry.target))
});
        let readmitted = renamed.map(|(name, _)| format!("With another subject claim, the revoked subjects of issuer {name} have other names: revoke those, too"));
        warnings.chain(readmitted).collect()
    }
}
