//! The limits that apply to a caller.

use crate::limits::UserLimits;
use crate::{AuthState, Caller, Role};

impl AuthState {
    /// The limits that apply to a caller: a user's own value, otherwise the largest of its roles.
    /// There are none while authentication is off.
    pub fn limits_of(&self, caller: &Caller) -> UserLimits {
        let none = UserLimits::default();
        match caller {
            _ if !self.is_enabled() => none,
            Caller::Server | Caller::Anonymous => none,
            Caller::Certified(certified) => self.limits_of(&certified.principal),
            Caller::User { id, .. } => self
                .user_by_id(*id)
                .map_or(none, |user| user.effective_limits),
            Caller::Oidc(caller) => {
                let roles = self.bound_roles(caller).unwrap_or_default();
                none.with_role_defaults(roles.into_iter().map(|(_, role)| role))
            }
            Caller::External { roles, .. } => {
                none.with_role_defaults(roles.iter().filter_map(|name| self.role(name)))
            }
        }
    }
}

impl UserLimits {
    /// Fills each limit that is not set with the largest value of these roles.
    pub(crate) fn with_role_defaults<'a>(
        self,
        roles: impl Iterator<Item = &'a Role>,
    ) -> UserLimits {
        roles.map(Role::limits).fold(self, |all, role| UserLimits {
            weight: self.weight.or(all.weight.max(role.weight)),
            units_per_second: self
                .units_per_second
                .or(all.units_per_second.max(role.units_per_second)),
            quota_bytes: self.quota_bytes.or(all.quota_bytes.max(role.quota_bytes)),
        })
    }
}
