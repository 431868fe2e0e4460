//! Keys and lookup of the state records (`docs/internals/formats.md`, "State records").

pub(crate) mod error;
pub(crate) mod stored_tenant;
pub(crate) mod tenant_records;
pub(crate) mod timeline;

use crate::records::error::{RestoreError, damaged};
use crate::request::answer::{Alarm, AlarmKind};
use bytes::{BufMut, Bytes, BytesMut};
use holdfast_storage::TenantId;
use holdfast_storage::backend::StoreView;

pub(crate) const REVISION: u8 = b'r';
pub(crate) const COMPACTED: u8 = b'c';
pub(crate) const LEASE: u8 = b'l';
pub(crate) const ALARM: u8 = b'a';
/// Users and roles. Behind the tenant is the record's key in [`holdfast_auth::AuthState`].
pub(crate) const AUTH: u8 = b'u';
/// A tenant whose leases belong to their creators although it was created without that setting.
pub(crate) const OWNED_LEASES: u8 = b'o';
/// An import in progress. With a number behind the tenant, a part of an incomplete transaction.
pub(crate) const IMPORT: u8 = b'x';
/// The fence of a tenant, with its target.
pub(crate) const FENCE: u8 = b'y';
/// The latest rollback of a tenant.
pub(crate) const ROLLBACK: u8 = b'z';
/// A command in a tenant's backlog, with its place in the log.
pub(crate) const QUEUED: u8 = b'b';
/// The log index of the last command by which an administrator changed users or roles.
pub(crate) const ACCESS_CHANGED: u8 = b'w';
/// A token key, with its id. It belongs to the whole group, so there is no tenant in it.
pub(crate) const TOKEN_KEY: u8 = b'k';
/// A member, with its id. Like the removed ones, it belongs to the whole group.
pub(crate) const MEMBER: u8 = b'm';
/// The id of a member that was removed.
pub(crate) const REMOVED: u8 = b'd';
/// The last term of a group that was abandoned (`--force-new-cluster`), until an entry of a later
/// term is applied. It belongs to the whole group.
pub(crate) const GIVEN_UP: u8 = b'f';
/// The format level of the cluster, once it is above the first. Its encoding must never change.
pub(crate) const LEVEL: u8 = b'v';
/// The timeline of the continuous backup. It belongs to the whole group.
pub(crate) const TIMELINE: u8 = b'h';

/// The kinds of records that belong to one tenant.
pub(crate) const OF_TENANT: [u8; 8] = [
    REVISION,
    COMPACTED,
    LEASE,
    ALARM,
    AUTH,
    OWNED_LEASES,
    IMPORT,
    FENCE,
];

/// Further kinds of one tenant. Backups omit them: they need this cluster's log or staged parts.
pub(crate) const OF_TENANT_IN_CLUSTER: [u8; 3] = [ROLLBACK, QUEUED, ACCESS_CHANGED];

pub(crate) fn record_key(kind: u8, tenant: TenantId, rest: &[u8]) -> Bytes {
    let mut key = BytesMut::with_capacity(5 + rest.len());
    key.put_u8(kind);
    key.put_u32(tenant.0);
    key.put_slice(rest);
    key.freeze()
}

pub(crate) fn lease_key(tenant: TenantId, id: i64) -> Bytes {
    record_key(LEASE, tenant, &id.to_be_bytes())
}

pub(crate) fn alarm_key(tenant: TenantId, alarm: Alarm) -> Bytes {
    let mut rest = alarm.member.to_be_bytes().to_vec();
    rest.push(alarm_bit(alarm.kind));
    record_key(ALARM, tenant, &rest)
}

pub(crate) fn auth_key(tenant: TenantId, key: &[u8]) -> Bytes {
    record_key(AUTH, tenant, key)
}

pub(crate) fn member_key(id: u64) -> Bytes {
    [&[MEMBER][..], &id.to_be_bytes()].concat().into()
}

pub(crate) fn removed_key(id: u64) -> Bytes {
    [&[REMOVED][..], &id.to_be_bytes()].concat().into()
}

pub(crate) fn token_key(kid: &str) -> Bytes {
    [&[TOKEN_KEY], kid.as_bytes()].concat().into()
}

pub(crate) fn alarm_bit(kind: AlarmKind) -> u8 {
    match kind {
        AlarmKind::NoSpace => 1,
        AlarmKind::Corrupt => 2,
    }
}

/// The record of a NOSPACE that a server raised. The records of other alarms are empty.
pub(crate) const BY_QUOTA: &[u8] = &[1];

/// All state records in key order. They are read only once, because a million may be leases.
pub(crate) type Records = [(Bytes, Bytes)];

pub(crate) fn with_prefix<'a>(records: &'a Records, prefix: &[u8]) -> &'a Records {
    let rest = &records[records.partition_point(|(key, _)| **key < *prefix)..];
    &rest[..rest.partition_point(|(key, _)| key.starts_with(prefix))]
}

pub(crate) fn revision_record(
    store: &StoreView,
    kind: u8,
    tenant: TenantId,
) -> Result<Option<i64>, RestoreError> {
    let key = record_key(kind, tenant, &[]);
    match store.meta(&key)?.into_iter().next() {
        Some((key, value)) => {
            let bytes = <[u8; 8]>::try_from(value.as_ref())
                .map_err(|_| damaged(&key, "its length is not 8 bytes"))?;
            Ok(Some(i64::from_le_bytes(bytes)))
        }
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenants_key_encrypts_exactly_the_records_that_its_erasure_removes() {
        assert_eq!(
            [&OF_TENANT[..], &OF_TENANT_IN_CLUSTER].concat(),
            TenantId::RECORD_KINDS
        );
    }
}
