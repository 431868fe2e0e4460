//! Types that all parts of the store share: tenants, revisions, rows, log positions.

use bytes::Bytes;
use std::fmt;

/// A tenant's fixed-width number, assigned by the server and never reused. It prefixes every row on
/// disk and is part of every command, index and waiter. [`TenantId::DEFAULT`] is the tenant that
/// behaves as stock etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TenantId(pub u32);

impl TenantId {
    /// The tenant `default`.
    pub const DEFAULT: TenantId = TenantId(1);
    /// No tenant's own number has this bit. With the bit set, the number is the tenant's *staging
    /// id*, under which a rollback keeps rows. Those rows belong to the same tenant.
    pub const STAGING_BIT: u32 = 1 << 31;

    /// The numbers under which this tenant can have rows, ascending.
    pub fn with_staging(self) -> [TenantId; 2] {
        [self, TenantId(self.0 | TenantId::STAGING_BIT)]
    }

    /// The tenant that the rows under this number belong to.
    pub(crate) fn owner(self) -> TenantId {
        TenantId(self.0 & !TenantId::STAGING_BIT)
    }
}

impl fmt::Display for TenantId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A point in a tenant's history: `main` rises by one with each transaction that changes something,
/// `sub` counts the changes inside it from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    /// The transaction. A fresh store is at 1, its first write gets 2.
    pub main: i64,
    /// The change inside the transaction.
    pub sub: u32,
}

impl Revision {
    /// The first change of transaction `main`.
    pub const fn first(main: i64) -> Revision {
        Revision { main, sub: 0 }
    }

    /// A position after all changes of transaction `main`.
    pub const fn last(main: i64) -> Revision {
        Revision {
            main,
            sub: u32::MAX,
        }
    }
}

/// One change of one key, as stored: the row `(tenant, revision)`.
#[derive(Clone, Debug, Eq)]
pub struct Row {
    /// When it was written (the row's key in the store).
    pub revision: Revision,
    /// The changed key.
    pub key: Bytes,
    /// The new value; empty for a tombstone.
    pub value: Bytes,
    /// `main` of the first put since the key was last deleted; 0 for a tombstone.
    pub create_revision: i64,
    /// Puts since the key was last deleted, from 1; 0 for a tombstone.
    pub version: i64,
    /// The lease the key is attached to, 0 for none.
    pub lease: i64,
    /// Whether the change deleted the key.
    pub tombstone: bool,
    /// Identifies the writer whose quota the row is charged to; 0 for none. The state machine
    /// chooses the numbers.
    pub writer: u64,
}

impl Row {
    /// The deletion of a key. It is charged to no writer. Otherwise one user's keys could fill the
    /// quota of another user who deletes them.
    pub fn tombstone(revision: Revision, key: Bytes) -> Row {
        Row {
            revision,
            key,
            value: Bytes::new(),
            create_revision: 0,
            version: 0,
            lease: 0,
            tombstone: true,
            writer: 0,
        }
    }
}

/// Compares what clients see. The writer is left out: rows that are built from the index lack it.
impl PartialEq for Row {
    fn eq(&self, other: &Row) -> bool {
        let Row {
            revision,
            key,
            value,
            create_revision,
            version,
            lease,
            tombstone,
            writer: _,
        } = other;
        self.revision == *revision
            && self.key == *key
            && self.value == *value
            && self.create_revision == *create_revision
            && self.version == *version
            && self.lease == *lease
            && self.tombstone == *tombstone
    }
}

/// A position in the raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    /// Entry index, from 1; 0 stands before the first entry.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
}
