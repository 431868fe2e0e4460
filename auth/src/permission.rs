//! Permissions on ranges of keys.

use crate::{AuthError, KeyRange, RequiredAccess, Verb};
use bytes::Bytes;

/// The type of access that a permission grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PermissionKind {
    /// Read keys.
    Read,
    /// Write keys.
    Write,
    /// Read and write keys.
    ReadWrite,
}

/// A permission on a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// The key range.
    pub keys: KeyRange,
    /// The type of access.
    pub kind: PermissionKind,
}

impl Permission {
    /// Converts the key pair of an administrator's request, by etcd's rules
    /// (docs/internals/etcd-behaviour.md §3.13).
    ///
    /// # Errors
    /// [`AuthError::InvalidManagement`] if the key is empty, or if the range contains no key.
    pub fn from_pair(
        key: Bytes,
        range_end: Bytes,
        kind: PermissionKind,
    ) -> Result<Permission, AuthError> {
        if key.is_empty() {
            return Err(AuthError::InvalidManagement);
        }
        let permission = Permission {
            keys: KeyRange::from_pair(key, range_end),
            kind,
        };
        permission.check()?;
        Ok(permission)
    }

    /// Checks that the range is not empty, and that it is in canonical form, so that a role has
    /// each range only once.
    pub(crate) fn check(&self) -> Result<(), AuthError> {
        let (key, end) = self.keys.to_pair();
        if key.is_empty() || self.keys.is_empty() || KeyRange::from_pair(key, end) != self.keys {
            return Err(AuthError::InvalidManagement);
        }
        Ok(())
    }
}

impl PermissionKind {
    pub(crate) fn verbs(self) -> &'static [Verb] {
        match self {
            PermissionKind::Read => &[Verb::Read],
            PermissionKind::Write => &[Verb::Write],
            PermissionKind::ReadWrite => &[Verb::Read, Verb::Write],
        }
    }
}

/// A request that needs all of this permission.
impl RequiredAccess for Permission {
    fn required_access(&self, demand: &mut dyn FnMut(Verb, &KeyRange)) {
        self.kind
            .verbs()
            .iter()
            .for_each(|verb| demand(*verb, &self.keys));
    }
}
