//! The kinds of a tenant's state records. The tenant's key encrypts exactly these, so the list is a
//! part of the store's format.

use crate::TenantId;

macro_rules! record_kinds {
    ($($(#[$doc:meta])* $kind:ident = $tag:literal,)*) => {
        /// The kind of a tenant's state record. Its key is this byte, the tenant's number, and what
        /// the kind adds (`docs/internals/formats.md`, "State records").
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum RecordKind {
            $($(#[$doc])* $kind = $tag,)*
        }

        impl RecordKind {
            /// All kinds. The archive and a move hash their records in this order.
            pub const ALL: &[RecordKind] = &[$(RecordKind::$kind,)*];
        }
    };
}

record_kinds! {
    /// The current revision.
    Revision = b'r',
    /// The compacted revision.
    Compacted = b'c',
    /// A lease, with its id.
    Lease = b'l',
    /// An alarm, with its member and kind.
    Alarm = b'a',
    /// Users and roles, with their keys in `AuthState`.
    Auth = b'u',
    /// Leases belong to their creators, although the cluster was created without that setting.
    OwnedLeases = b'o',
    /// An import in progress. With a number, a part of an incomplete transaction.
    Import = b'x',
    /// The fence of a migration, with its target.
    Fence = b'y',
    /// The latest rollback.
    Rollback = b'z',
    /// A command in the backlog, with its position in the log.
    Queued = b'b',
    /// The log index of the last command by which an administrator changed users or roles.
    AccessChanged = b'w',
    /// This member's copy of the tenant is in quarantine, with the cause. It is not replicated. An
    /// empty value means that the copy lacks rows or commands.
    Quarantine = b'e',
}

/// The value of a [`RecordKind::Quarantine`] that only a setting has caused. The copy is intact.
pub const REQUESTED_QUARANTINE: &[u8] = &[1];

impl RecordKind {
    pub(crate) fn of_tag(tag: u8) -> Option<RecordKind> {
        RecordKind::ALL
            .iter()
            .copied()
            .find(|kind| *kind as u8 == tag)
    }

    /// What the keys of a tenant's records of this kind begin with.
    pub(crate) fn prefix(self, tenant: TenantId) -> Vec<u8> {
        [&[self as u8][..], &tenant.0.to_be_bytes()].concat()
    }

    /// The kind and the tenant of a key; `None` if it belongs to no tenant.
    pub fn of_key(key: &[u8]) -> Option<(RecordKind, TenantId)> {
        let [tag, number @ ..] = *key.first_chunk::<5>()?;
        Some((
            RecordKind::of_tag(tag)?,
            TenantId(u32::from_be_bytes(number)),
        ))
    }
}
