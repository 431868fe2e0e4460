//! The names of buckets and of their keys, and the messages that only etcd's files have.

use bytes::{Buf, BufMut};
use holdfast_storage::Revision;

/// A `mvccpb.KeyValue` for each change, by [`revision_key`].
pub(crate) const KEY: &str = "key";
/// A [`Lease`] by its id.
pub(crate) const LEASE: &str = "lease";
/// Each key is an `etcdserverpb.AlarmMember`.
pub(crate) const ALARM: &str = "alarm";
/// An `authpb.User`, and an `authpb.Role`, by name.
pub(crate) const USERS: &str = "authUsers";
pub(crate) const ROLES: &str = "authRoles";
/// These describe the cluster that wrote the file. A restore replaces them.
pub(crate) const MEMBERS: &str = "members";
pub(crate) const MEMBERS_REMOVED: &str = "members_removed";
pub(crate) const CLUSTER: &str = "cluster";

pub(crate) const AUTH: &str = "auth";
pub(crate) const AUTH_ENABLED: &str = "authEnabled";
pub(crate) const AUTH_REVISION: &str = "authRevision";

pub(crate) const META: &str = "meta";
pub(crate) const CONSISTENT_INDEX: &str = "consistent_index";
pub(crate) const STORAGE_VERSION: &str = "storageVersion";
pub(crate) const SCHEDULED_COMPACTION: &str = "scheduledCompactRev";
pub(crate) const FINISHED_COMPACTION: &str = "finishedCompactRev";

/// The bucket for data that etcd's buckets cannot hold. etcd ignores this bucket and the following
/// ones, but keeps them.
pub(crate) const HOLDFAST: &str = "holdfast";
/// The cluster's format level.
pub(crate) const FORMAT: &str = "format";
/// The first release that reads this level, as text. Absent at the first level.
pub(crate) const RELEASE: &str = "release";
pub(crate) const CLUSTER_ID: &str = "cluster";
/// The UID and the name of the tenant, as text. Older files have neither.
pub(crate) const TENANT_UID: &str = "tenantUid";
pub(crate) const TENANT_NAME: &str = "tenantName";
/// Present if the cluster had a continuous backup, which has the later revocations.
pub(crate) const ARCHIVED: &str = "archived";
pub(crate) const OWNED_LEASES: &str = "ownedLeases";
/// The current revision. There may be no row of it.
pub(crate) const REVISION: &str = "revision";
/// The records of `AuthState`, which also have ids, epochs and limits.
pub(crate) const HOLDFAST_AUTH: &str = "holdfastAuth";
/// The owner of a lease, by its id.
pub(crate) const LEASE_OWNERS: &str = "holdfastLeaseOwners";
/// By [`revision_key`]: the writer of that row and of the following ones.
pub(crate) const WRITERS: &str = "holdfastWriters";

/// The length of a revision key, without the `t` that marks a deletion.
const REVISION_KEY_BYTES: usize = 17;

/// etcd's `leasepb.Lease`. Times are in seconds.
#[derive(Clone, prost::Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl: i64,
    /// 0 for the whole TTL.
    #[prost(int64, tag = "3")]
    pub(crate) remaining_ttl: i64,
}

/// Writes `main | '_' | sub`, big endian, and `t` for a deletion.
pub(crate) fn revision_key(revision: Revision, is_tombstone: bool, out: &mut Vec<u8>) {
    out.put_i64(revision.main);
    out.put_u8(b'_');
    out.put_u64(revision.sub.into());
    if is_tombstone {
        out.put_u8(b't');
    }
}

/// The inverse of [`revision_key`].
pub(crate) fn parse_revision_key(key: &[u8]) -> Option<(Revision, bool)> {
    let (mut fields, mark) = key.split_at_checked(REVISION_KEY_BYTES)?;
    let (main, separator) = (fields.get_i64(), fields.get_u8());
    let sub = u32::try_from(fields.get_u64()).ok()?;
    let is_valid = main >= 0 && separator == b'_' && matches!(mark, [] | [b't']);
    is_valid.then_some((Revision { main, sub }, !mark.is_empty()))
}
