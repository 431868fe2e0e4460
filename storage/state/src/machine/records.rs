//! The keys of the state records (`docs/internals/formats.md`, "State records").

use crate::answer::Alarm;
use crate::state::alarm_bit;
use bytes::{BufMut, Bytes, BytesMut};
use holdfast_storage::TenantId;

pub(super) const REVISION: u8 = b'r';
pub(super) const COMPACTED: u8 = b'c';
pub(super) const LEASE: u8 = b'l';
pub(super) const ALARM: u8 = b'a';
/// Users and roles. Behind the tenant is the record's key in [`holdfast_auth::AuthState`].
pub(super) const AUTH: u8 = b'u';
/// A tenant whose leases belong to their creators although it was created without that setting.
pub(super) const OWNED_LEASES: u8 = b'o';
/// An import in progress. With a number behind the tenant, a part of an incomplete transaction.
pub(super) const IMPORT: u8 = b'x';
/// The fence of a tenant, with its target.
pub(super) const FENCE: u8 = b'y';
/// The latest rollback of a tenant. It is not in [`OF_TENANT`], which backups copy: it is valid
/// only with its staged parts.
pub(super) const ROLLBACK: u8 = b'z';
/// A token key, with its id. It belongs to the whole group, so there is no tenant in it.
pub(super) const TOKEN_KEY: u8 = b'k';
/// A member, with its id. Like the removed ones, it belongs to the whole group.
pub(super) const MEMBER: u8 = b'm';
/// The id of a member that was removed.
pub(super) const REMOVED: u8 = b'd';
/// The last term of a group that was abandoned (`--force-new-cluster`), until an entry of a later
/// term is applied. It belongs to the whole group.
pub(super) const GIVEN_UP: u8 = b'f';
/// The format level of the cluster, once it is above the first. Its encoding must never change.
pub(super) const LEVEL: u8 = b'v';
/// The timeline of the continuous backup. It belongs to the whole group.
pub(super) const TIMELINE: u8 = b'h';

/// The kinds of records that belong to one tenant.
pub(super) const OF_TENANT: [u8; 8] = [
    REVISION,
    COMPACTED,
    LEASE,
    ALARM,
    AUTH,
    OWNED_LEASES,
    IMPORT,
    FENCE,
];

pub(super) fn record_key(kind: u8, tenant: TenantId, rest: &[u8]) -> Bytes {
    let mut key = BytesMut::with_capacity(5 + rest.len());
    key.put_u8(kind);
    key.put_u32(tenant.0);
    key.put_slice(rest);
    key.freeze()
}

pub(super) fn lease_key(tenant: TenantId, id: i64) -> Bytes {
    record_key(LEASE, tenant, &id.to_be_bytes())
}

pub(super) fn alarm_key(tenant: TenantId, alarm: Alarm) -> Bytes {
    let mut rest = alarm.member.to_be_bytes().to_vec();
    rest.push(alarm_bit(alarm.kind));
    record_key(ALARM, tenant, &rest)
}

pub(super) fn auth_key(tenant: TenantId, key: &[u8]) -> Bytes {
    record_key(AUTH, tenant, key)
}

pub(super) fn member_key(id: u64) -> Bytes {
    [&[MEMBER][..], &id.to_be_bytes()].concat().into()
}

pub(super) fn removed_key(id: u64) -> Bytes {
    [&[REMOVED][..], &id.to_be_bytes()].concat().into()
}

pub(super) fn token_key(kid: &str) -> Bytes {
    [&[TOKEN_KEY], kid.as_bytes()].concat().into()
}
