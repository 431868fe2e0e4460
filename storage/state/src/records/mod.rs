//! Keys and lookup of the state records (`docs/internals/formats.md`, "State records").
//!
//! A *state record* is any stored item other than a version of a key: a lease, a user, an alarm, a
//! member. Its key begins with one byte for its kind, followed by the tenant's id if it belongs to
//! a tenant.

pub(crate) mod contents;
pub(crate) mod error;
pub(crate) mod stored_tenant;
pub(crate) mod tenant_records;
pub(crate) mod timeline;

use crate::records::contents::CopyPath;
use crate::records::error::{RestoreError, damaged};
use crate::request::response::{Alarm, AlarmKind};
use bytes::{BufMut, Bytes, BytesMut};
use holdfast_storage::backend::{ReadError, StoreView};
use holdfast_storage::{RecordKind, TenantId};

/// A token key, with its id. It belongs to the whole group, so there is no tenant in it.
pub(crate) const TOKEN_KEY: u8 = b'k';
/// A member, with its id. Like the removed ones, it belongs to the whole group.
pub(crate) const MEMBER: u8 = b'm';
/// The id of a member that was removed.
pub(crate) const REMOVED: u8 = b'd';
/// The last term of a group that was abandoned (`--force-new-cluster`), until an entry of a later
/// term is applied. It belongs to the whole group.
pub(crate) const ABANDONED_GROUP: u8 = b'f';
/// The format level of the cluster, once it is above the first. Its encoding must never change.
pub(crate) const LEVEL: u8 = b'v';
/// The timeline of the continuous backup. It belongs to the whole group.
pub(crate) const TIMELINE: u8 = b'h';

pub(crate) fn record_key(kind: RecordKind, tenant: TenantId, rest: &[u8]) -> Bytes {
    let mut key = BytesMut::with_capacity(5 + rest.len());
    key.put_u8(kind as u8);
    key.put_u32(tenant.0);
    key.put_slice(rest);
    key.freeze()
}

/// What follows the kind and the tenant in a key.
pub(crate) fn key_suffix(key: &Bytes) -> &[u8] {
    key.get(5..).unwrap_or_default()
}

impl CopyPath {
    /// The state records of a tenant that this path takes as they are.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn read_records(
        self,
        view: &StoreView,
        tenant: TenantId,
    ) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        let mut records = Vec::new();
        for kind in RecordKind::ALL.iter().filter(|kind| self.copies(**kind)) {
            records.extend(view.meta(&record_key(*kind, tenant, &[]))?);
        }
        Ok(records)
    }
}

pub(crate) fn lease_key(tenant: TenantId, id: i64) -> Bytes {
    record_key(RecordKind::Lease, tenant, &id.to_be_bytes())
}

pub(crate) fn alarm_key(tenant: TenantId, alarm: Alarm) -> Bytes {
    let mut rest = alarm.member.to_be_bytes().to_vec();
    rest.push(alarm_bit(alarm.kind));
    record_key(RecordKind::Alarm, tenant, &rest)
}

pub(crate) fn auth_key(tenant: TenantId, key: &[u8]) -> Bytes {
    record_key(RecordKind::Auth, tenant, key)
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
    kind: RecordKind,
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

/// The key of a tenant's state record with another number of the tenant.
pub fn renumbered_key(key: &Bytes, tenant: TenantId) -> Option<Bytes> {
    Some(record_key(
        RecordKind::of_key(key)?.0,
        tenant,
        key_suffix(key),
    ))
}
