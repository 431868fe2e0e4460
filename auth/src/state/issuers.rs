//! The tenant's OpenID Connect issuers, and the roles of their callers.
//!
//! Such a caller has no user record. Instead, the issuer has *bindings*, each of which grants roles
//! to one subject or group. A caller has the roles of its subject and of all its groups.

use super::{AuthState, record, size};
use crate::{
    AuthError, Caller, Duty, Issuer, OidcCaller, RecordChange, Role, bounds, is_administrative,
};
use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

/// Roles of this size are merged in about a microsecond.
const MERGED_BYTES_PER_MICROSECOND: u64 = 4_096;

/// Why a caller with a valid token has no roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BindingError {
    /// The issuer was changed or removed after the token was verified.
    #[error("its issuer was changed or removed")]
    IssuerChanged,
    /// No binding matches. Any person can get a token from a public issuer, so a valid token alone
    /// must grant nothing.
    #[error("neither its subject nor one of its groups has a role")]
    Unbound,
    /// See [`crate::RevocationTarget::Subject`].
    #[error("its subject is revoked")]
    Revoked,
    /// See [`bounds::BOUND_ROLE_BYTES`].
    #[error("the roles of its subject and groups have more than about 2,000 permissions")]
    TooLarge,
}

type BoundRoles<'a> = Result<Vec<(&'a str, &'a Role)>, BindingError>;

impl AuthState {
    /// All issuers, ordered by name.
    pub fn issuers(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &Arc<Issuer>)> {
        self.issuers
            .iter()
            .map(|(name, (_, issuer))| (name, issuer))
    }

    /// Sets [`Issuer::requires_uid`] of all issuers, and returns the names of those that lacked it.
    /// This is no replicated change, so it is only for a state that is not served yet.
    pub fn require_uid_of_issuers(&mut self) -> Vec<Arc<str>> {
        let lacking = self.issuers().filter(|(_, issuer)| !issuer.requires_uid);
        let names = Vec::from_iter(lacking.map(|(name, _)| name.clone()));
        for name in &names {
            if let Some((_, issuer)) = self.issuers.get_mut(name) {
                Arc::make_mut(issuer).requires_uid = true;
            }
        }
        names
    }

    /// Whether a name has the form `<issuer>:<subject>`, which no user may have.
    pub fn has_issuer_prefix(&self, name: &str) -> bool {
        name.split_once(':')
            .is_some_and(|(issuer, _)| self.issuers.contains_key(issuer))
    }

    /// Whether `issuer` may be stored under `name` without [`Issuer::requires_uid`]. That is only
    /// permitted if the stored issuer lacks the requirement too, and nothing else changes. A replay
    /// of an old rollback needs this to reach the same state as the other members.
    pub(super) fn is_exempt_from_uid(&self, name: &str, issuer: &Issuer) -> bool {
        self.issuers.get(name).is_some_and(|(_, old)| {
            !old.requires_uid
                && old.verifies_like(issuer)
                && old.subjects == issuer.subjects
                && old.groups == issuer.groups
        })
    }

    /// Creates the caller for a verified token of the issuer named `issuer`.
    ///
    /// # Errors
    /// [`BindingError`]
    pub fn oidc_caller(
        &self,
        issuer: &str,
        subject: &str,
        groups: &BTreeSet<String>,
    ) -> Result<Arc<OidcCaller>, BindingError> {
        let name = format!("{issuer}:{subject}").into();
        let (epoch, issuer) = self
            .issuers
            .get(issuer)
            .ok_or(BindingError::IssuerChanged)?;
        let bound = groups
            .iter()
            .filter_map(|group| issuer.groups.get_key_value(&**group));
        let groups = bound
            .filter(|(_, roles)| !roles.is_empty())
            .map(|(group, _)| Arc::clone(group));
        let caller = OidcCaller {
            name,
            epoch: *epoch,
            groups: groups.collect(),
        };
        self.bound_roles(&caller)?;
        Ok(Arc::new(caller))
    }

    /// The issuer of a caller and its subject there, unless the issuer has changed.
    pub fn issuer_of<'c>(&self, caller: &'c OidcCaller) -> Option<(&Issuer, &'c str)> {
        let (name, subject) = caller.name.split_once(':')?;
        let (epoch, issuer) = self.issuers.get(name)?;
        (*epoch == caller.epoch).then_some((issuer, subject))
    }

    /// Estimates the extra time of one authorization of an OpenID Connect caller, whose roles must
    /// be merged, in microseconds. 0 for other callers.
    pub fn decision_micros(&self, caller: &Caller) -> u64 {
        let Caller::Oidc(caller) = caller.principal() else {
            return 0;
        };
        let bytes = self
            .bound_roles(caller)
            .map_or(bounds::BOUND_ROLE_BYTES, |roles| {
                roles.iter().map(|(_, role)| size::of_role(role)).sum()
            });
        bytes / MERGED_BYTES_PER_MICROSECOND + caller.groups.len() as u64
    }

    /// The roles that the issuer's bindings give to the caller's subject and groups now.
    pub(crate) fn bound_roles(&self, caller: &OidcCaller) -> BoundRoles<'_> {
        let (issuer, subject) = self.issuer_of(caller).ok_or(BindingError::IssuerChanged)?;
        if self.is_subject_revoked(&issuer.url, subject) {
            return Err(BindingError::Revoked);
        }
        let group_roles = caller
            .groups
            .iter()
            .filter_map(|group| issuer.groups.get(group));
        self.roles_named(group_roles.chain(issuer.subjects.get(subject)).flatten())
    }

    /// The roles of some bindings, ordered by name.
    pub(crate) fn roles_named<'a>(
        &'a self,
        names: impl Iterator<Item = &'a Arc<str>>,
    ) -> BoundRoles<'a> {
        static EMPTY_ROLE: LazyLock<Role> = LazyLock::new(Role::default);
        let (mut roles, mut bytes) = (Vec::new(), 0);
        for name in names {
            // The built-in role of a duty counts only by its name, and grants no keys.
            let role = self
                .role(name)
                .filter(|_| Duty::of_role(name).is_none())
                .unwrap_or(&EMPTY_ROLE);
            // Duplicate roles count too, so that the size limit also bounds this loop.
            bytes += size::of_role(role);
            if bytes > bounds::BOUND_ROLE_BYTES {
                return Err(BindingError::TooLarge);
            }
            roles.push((&**name, role));
        }
        roles.sort_unstable_by_key(|(name, _)| *name);
        roles.dedup_by_key(|(name, _)| *name);
        if roles.is_empty() {
            Err(BindingError::Unbound)
        } else {
            Ok(roles)
        }
    }

    /// Validates all issuers: their number, their fields, distinct URLs, and the roles they grant.
    pub(super) fn check_issuers(&self) -> Result<(), AuthError> {
        if self.issuers.size() > bounds::ISSUERS {
            return Err(AuthError::TooMany("issuers"));
        }
        let mut urls = BTreeSet::new();
        for (name, issuer) in self.issuers() {
            issuer.check(name)?;
            if !urls.insert(&issuer.url) {
                return Err(AuthError::InvalidIssuer("another one has the same URL"));
            }
            for (_, roles) in issuer.bindings() {
                self.check_roles(roles)?;
                if roles.iter().any(|role| is_administrative(role)) {
                    return Err(AuthError::InvalidIssuer(
                        "it cannot authenticate administrators",
                    ));
                }
            }
        }
        Ok(())
    }

    /// Replaces or removes an issuer at the present revision.
    pub(super) fn set_issuer(
        &mut self,
        name: &Arc<str>,
        issuer: Option<&Arc<Issuer>>,
    ) -> RecordChange {
        let Some(issuer) = issuer else {
            self.issuers.remove_mut(name);
            return record::drop_issuer(name);
        };
        // A new epoch ends the access of the issuer's connected callers until their tokens are
        // verified again. Keep the old epoch if only bindings change.
        let unchanged = self.issuers.get(name).filter(|(_, old)| {
            old.verifies_like(issuer) && old.requires_uid == issuer.requires_uid
        });
        let epoch = unchanged.map_or(self.revision, |(epoch, _)| *epoch);
        self.issuers
            .insert_mut(Arc::clone(name), (epoch, Arc::clone(issuer)));
        let (key, value) = record::issuer(name, epoch, issuer);
        RecordChange::Put(key, value)
    }

    /// Removes a role from all bindings, so that a later role of its name starts without holders.
    pub(super) fn remove_role_from_bindings(
        &mut self,
        role: &str,
        records: &mut Vec<RecordChange>,
    ) {
        for (name, (_, issuer)) in &self.issuers.clone() {
            if issuer.bindings().any(|(_, roles)| roles.contains(role)) {
                let mut issuer = Issuer::clone(issuer);
                for roles in issuer
                    .subjects
                    .values_mut()
                    .chain(issuer.groups.values_mut())
                {
                    roles.remove(role);
                }
                records.push(self.set_issuer(name, Some(&Arc::new(issuer))));
            }
        }
        self.update_issuer_bytes();
    }
}
