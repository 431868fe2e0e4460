//! The error for stored state that is unreadable or invalid.

use crate::membership::MembershipFault;
use bytes::Bytes;
use holdfast_storage::TenantId;
use holdfast_storage::level::LevelError;

/// Why the state cannot be rebuilt from the store.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The store cannot be read.
    #[error("cannot read the store: {0}")]
    Read(#[from] holdfast_storage::backend::ReadError),
    /// The rows do not form a valid index.
    #[error("tenant {tenant}: the stored rows are inconsistent: {source}")]
    Rows {
        /// The tenant.
        tenant: TenantId,
        /// What is wrong.
        source: holdfast_storage::mvcc::RestoreError,
    },
    /// A state record is invalid.
    #[error("the state record {key:?} is damaged: {reason}")]
    Record {
        /// Its key.
        key: Bytes,
        /// What is wrong.
        reason: String,
    },
    /// There is data of a tenant that never existed.
    #[error("the store has data of tenant {0}, which does not exist")]
    UnknownTenant(TenantId),
    /// The records of the members contradict each other.
    #[error("the stored members are invalid: {0}")]
    Members(MembershipFault),
    /// The initial members of a new group are invalid.
    #[error("the members of the new cluster are invalid: {0}")]
    Founding(MembershipFault),
    /// A newer release has written the store.
    #[error(transparent)]
    Level(#[from] LevelError),
}

impl RestoreError {
    /// Whether an error in reading one tenant concerns only that tenant.
    pub(crate) fn is_of_tenant(&self) -> bool {
        use holdfast_storage::backend::ReadError::Damaged;
        matches!(
            self,
            Self::Read(Damaged(_)) | Self::Rows { .. } | Self::Record { .. }
        )
    }

    /// The text for the platform. Other errors than the store's may quote a key or a user's name.
    pub(crate) fn redacted(&self) -> String {
        match self {
            RestoreError::Read(error) => error.to_string(),
            _ => "its rows or state records are invalid".to_owned(),
        }
    }
}

pub(crate) fn damaged(key: &Bytes, reason: impl ToString) -> RestoreError {
    RestoreError::Record {
        key: key.clone(),
        reason: reason.to_string(),
    }
}
