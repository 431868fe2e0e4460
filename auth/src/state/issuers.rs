//! The tenant's issuers, and the roles of their callers.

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
    /// Since the token was verified.
    #[error("its issuer was changed or removed")]
    IssuerChanged,
    /// A public issuer gives a token to everybody, so that alone must grant nothing.
    #[error("neither its subject nor one of its groups has a role")]
    Unbound,
    /// See [`bounds::BOUND_ROLE_BYTES`].
    #[error("the roles of its subject and groups have more than about 2,000 permissions")]
    TooLarge,
}

type Roles<'a> = Result<Vec<(&'a str, &'a Role)>, BindingError>;

impl AuthState {
    /// All issuers, ordered by name.
    pub fn issuers(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &Arc<Issuer>)> {
        self.issuers
            .iter()
            .map(|(name, (_, issuer))| (name, issuer))
    }

    /// Whether a name has the form `<issuer>:<subject>`, which no user may have.
    pub fn is_of_issuer(&self, name: &str) -> bool {
        name.split_once(':')
            .is_some_and(|(issuer, _)| self.issuers.contains_key(issuer))
    }

    /// The caller for whom the issuer of this name has signed a subject and groups.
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

    /// How much longer than for a user a decision for this caller can take, in microseconds.
    pub fn decision_micros(&self, caller: &Caller) -> u64 {
        let Caller::Oidc(caller) = caller else {
            return 0;
        };
        let bytes = self
            .bound_roles(caller)
            .map_or(bounds::BOUND_ROLE_BYTES, |roles| {
                roles.iter().map(|(_, role)| size::of_role(role)).sum()
            });
        bytes / MERGED_BYTES_PER_MICROSECOND + caller.groups.len() as u64
    }

    pub(crate) fn bound_roles(&self, caller: &OidcCaller) -> Roles<'_> {
        let (issuer, subject) = self.issuer_of(caller).ok_or(BindingError::IssuerChanged)?;
        let of_groups = caller
            .groups
            .iter()
            .filter_map(|group| issuer.groups.get(group));
        self.roles_named(of_groups.chain(issuer.subjects.get(subject)).flatten())
    }

    /// The roles of some bindings, ordered by name.
    pub(crate) fn roles_named<'a>(
        &'a self,
        names: impl Iterator<Item = &'a Arc<str>>,
    ) -> Roles<'a> {
        static OF_DUTY: LazyLock<Role> = LazyLock::new(Role::default);
        let (mut roles, mut bytes) = (Vec::new(), 0);
        for name in names {
            let role = self
                .role(name)
                .filter(|_| Duty::of_role(name).is_none())
                .unwrap_or(&OF_DUTY);
            // A repeated role counts again, which limits this loop.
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
        let same = self
            .issuers
            .get(name)
            .filter(|(_, old)| old.settings() == issuer.settings());
        let epoch = same.map_or(self.revision, |(epoch, _)| *epoch);
        self.issuers
            .insert_mut(Arc::clone(name), (epoch, Arc::clone(issuer)));
        let (key, value) = record::issuer(name, epoch, issuer);
        RecordChange::Put(key, value)
    }

    /// Removes a role from all bindings, so that a later role of its name starts without holders.
    pub(super) fn unbind(&mut self, role: &str, records: &mut Vec<RecordChange>) {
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
        self.measure_issuers();
    }
}
