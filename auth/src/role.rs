//! Roles, which are sets of permissions.

use crate::permission::{Permission, PermissionKind};
use crate::{AuthError, Grants, KeyRange, UserLimits, bounds};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// A set of permissions, at most one for each pair of key and range end.
#[derive(Clone, Debug, Default)]
pub struct Role {
    /// Ordered by the pair, as in etcd.
    permissions: BTreeMap<(Bytes, Bytes), Permission>,
    /// Bytes of keys and range ends.
    pub(crate) key_bytes: usize,
    limits: UserLimits,
    /// The merged ranges of `permissions`, computed when they are first needed.
    grants: OnceLock<Arc<Grants>>,
}

impl PartialEq for Role {
    fn eq(&self, other: &Role) -> bool {
        self.permissions == other.permissions && self.limits == other.limits
    }
}

impl Eq for Role {}

impl Role {
    /// The permissions, ordered by key and range end.
    pub fn permissions(&self) -> impl ExactSizeIterator<Item = &Permission> {
        self.permissions.values()
    }

    /// The limits of each user with this role.
    pub fn limits(&self) -> UserLimits {
        self.limits
    }

    /// The role with other limits.
    #[must_use]
    pub fn with_limits(self, limits: UserLimits) -> Role {
        Role { limits, ..self }
    }

    /// The union of all permissions.
    pub fn grants(&self) -> &Grants {
        self.shared_grants()
    }

    pub(crate) fn shared_grants(&self) -> &Arc<Grants> {
        self.grants
            .get_or_init(|| Arc::new(Grants::of_permissions(self.permissions.values())))
    }

    /// Creates a role with several permissions.
    ///
    /// # Errors
    /// One is invalid, or they exceed a limit of [`bounds`].
    pub fn of(permissions: Vec<Permission>) -> Result<Role, AuthError> {
        let mut role = Role::default();
        for permission in permissions {
            role.insert(permission)?;
        }
        Ok(role)
    }

    pub(crate) fn kind_of(&self, keys: &KeyRange) -> Option<PermissionKind> {
        self.permissions
            .get(&keys.to_pair())
            .map(|entry| entry.kind)
    }

    /// Returns the role with one more permission, or with another type of access for an existing
    /// range.
    pub(crate) fn with(&self, permission: &Permission) -> Result<Role, AuthError> {
        let mut role = Role {
            permissions: self.permissions.clone(),
            key_bytes: self.key_bytes,
            limits: self.limits,
            grants: OnceLock::new(),
        };
        role.insert(permission.clone())?;
        Ok(role)
    }

    /// Adds a permission. `grants` must not have been computed yet.
    fn insert(&mut self, permission: Permission) -> Result<(), AuthError> {
        permission.check()?;
        let pair = permission.keys.to_pair();
        let added = pair.0.len().saturating_add(pair.1.len());
        if self.permissions.insert(pair, permission).is_none() {
            self.key_bytes = self.key_bytes.saturating_add(added);
        }
        if self.permissions.len() > bounds::PERMISSIONS_PER_ROLE {
            return Err(AuthError::TooMany("permissions in a role"));
        }
        if self.key_bytes > bounds::KEY_BYTES_PER_ROLE {
            return Err(AuthError::TooMany("bytes of keys in a role"));
        }
        Ok(())
    }

    /// Returns the role without the permission for exactly these keys; `None` if it has none.
    pub(crate) fn without(&self, keys: &KeyRange) -> Option<Role> {
        let pair = keys.to_pair();
        let mut permissions = self.permissions.clone();
        permissions.remove(&pair)?;
        Some(Role {
            permissions,
            key_bytes: self.key_bytes - pair.0.len() - pair.1.len(),
            limits: self.limits,
            grants: OnceLock::new(),
        })
    }
}
