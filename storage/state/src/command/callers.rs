//! Encodes the caller of a command, and changes of users and roles.

use super::DecodeError;
use super::codec::{decode_keys, encode_keys};
use crate::command::codec::RESERVE;
use crate::membership::token_key::TokenKeyRecord;
use bytes::{Buf, BufMut, Bytes};
use holdfast_auth::{
    AccessChanges, AuthChange, Caller, CertificateIds, IssuingCa, KeyRange, LimitChanges,
    OidcCaller, PasswordHash, Permission, PermissionKind, Revocation, RevocationId, TokenEpochs,
    UserId, UserLimit, bounds,
};
use holdfast_runtime::codec::{ByteReader, ByteWriter, FormatError};
use std::sync::Arc;

/// Maximum bytes of an external caller's subject: the name that another issuer has authenticated. A
/// lease's owner has at most 512 bytes, one of which is for the kind of the caller.
pub const SUBJECT_BYTES_MAX: usize = 511;

const ANONYMOUS: u8 = 1;
const USER: u8 = 2;
const USER_WITH_TOKEN: u8 = 3;
const EXTERNAL: u8 = 4;
const OIDC: u8 = 5;
/// A caller with a client certificate. One of the other kinds of caller
/// follows.
const CERTIFIED: u8 = 6;

const NO_CA: u8 = 0;
const PLATFORM_CA: u8 = 1;
const TENANT_CA: u8 = 2;

/// Writes a caller other than the server.
pub(super) fn encode_caller(caller: &Caller, out: &mut Vec<u8>) {
    if let Some(certificate) = caller.certificate() {
        out.put_u8(CERTIFIED);
        out.put_varint(certificate.issued_at);
        encode_ids(&certificate.ids, out);
        match certificate.ca {
            None => out.put_u8(NO_CA),
            Some(IssuingCa::Platform) => out.put_u8(PLATFORM_CA),
            Some(IssuingCa::Tenant(key)) => {
                out.put_u8(TENANT_CA);
                out.put_slice(&key);
            }
        }
    }
    match caller.principal() {
        Caller::User { id, token: None } => {
            out.put_u8(USER);
            out.put_varint(id.0);
        }
        Caller::User {
            id,
            token: Some(token),
        } => {
            out.put_u8(USER_WITH_TOKEN);
            out.put_varint(id.0);
            out.put_varint(token.epoch);
            out.put_varint(token.credential);
        }
        Caller::External { subject, roles } if is_bounded(subject, roles) => {
            out.put_u8(EXTERNAL);
            encode_names(subject, roles, out);
        }
        Caller::Oidc(caller) if is_bounded(&caller.name, &caller.groups) => {
            out.put_u8(OIDC);
            out.put_varint(caller.epoch);
            encode_names(&caller.name, &caller.groups, out);
        }
        // A caller beyond the limits becomes anonymous: a log that cannot be read would stop all
        // members.
        Caller::External { .. }
        | Caller::Oidc(_)
        | Caller::Certified(_)
        | Caller::Anonymous
        | Caller::Server => out.put_u8(ANONYMOUS),
    }
}

/// Writes the name of a caller, and those of its roles or groups.
fn encode_names(subject: &str, names: &[Arc<str>], out: &mut Vec<u8>) {
    out.put_blob(subject.as_bytes());
    out.put_varint(names.len() as u64);
    names.iter().for_each(|name| out.put_blob(name.as_bytes()));
}

fn decode_names(body: &mut Bytes) -> Result<(Arc<str>, Vec<Arc<str>>), DecodeError> {
    let subject = Arc::from(take_text(body)?);
    let count = body.take_count()?;
    let mut names: Vec<Arc<str>> = Vec::with_capacity(count.min(RESERVE));
    for _ in 0..count.min(bounds::ROLES_PER_USER + 1) {
        names.push(Arc::from(take_text(body)?));
    }
    if !is_bounded(&subject, &names) {
        return Err(DecodeError::Unknown(
            "caller (name or list of roles too long)",
        ));
    }
    Ok((subject, names))
}

/// Whether a caller's name, and its roles or groups, are within the limits that decoding accepts.
fn is_bounded(subject: &str, roles: &[Arc<str>]) -> bool {
    subject.len() <= SUBJECT_BYTES_MAX
        && roles.len() <= bounds::ROLES_PER_USER
        && roles.iter().all(|role| role.len() <= bounds::NAME_BYTES)
}

fn encode_ids(ids: &[RevocationId], out: &mut Vec<u8>) {
    out.put_varint(ids.len() as u64);
    ids.iter().for_each(|id| out.put_u64_le(id.0));
}

fn take_revocation_count(body: &mut Bytes, max: usize) -> Result<usize, DecodeError> {
    let count = Some(body.take_count()?).filter(|count| *count <= max);
    count.ok_or(DecodeError::Unknown("number of revocations"))
}

fn decode_ids(body: &mut Bytes, max: usize) -> Result<Arc<[RevocationId]>, DecodeError> {
    let count = take_revocation_count(body, max)?;
    let next = |_| Ok(RevocationId(body.take_u64_le()?));
    (0..count).map(next).collect()
}

pub(super) fn encode_revocations(all: &[Revocation], out: &mut Vec<u8>) {
    out.put_varint(all.len() as u64);
    all.iter().for_each(|one| out.put_blob(&one.encode()));
}

pub(super) fn decode_revocations(
    body: &mut Bytes,
    max: usize,
) -> Result<Arc<[Revocation]>, DecodeError> {
    let count = take_revocation_count(body, max)?;
    let next =
        |_| Revocation::decode(&body.take_blob()?).map_err(|_| DecodeError::Unknown("revocation"));
    (0..count).map(next).collect()
}

pub(super) fn decode_caller(body: &mut Bytes) -> Result<Caller, DecodeError> {
    if body.first() != Some(&CERTIFIED) {
        return decode_principal(body);
    }
    body.advance(1);
    let certificate = CertificateIds {
        issued_at: body.take_varint()?,
        ids: decode_ids(body, CertificateIds::IDS_MAX)?,
        ca: match body.take_u8()? {
            NO_CA => None,
            PLATFORM_CA => Some(IssuingCa::Platform),
            TENANT_CA => Some(IssuingCa::Tenant(body.take_array()?)),
            _ => return Err(DecodeError::Unknown("kind of CA")),
        },
    };
    Ok(decode_principal(body)?.with_certificate(Some(&certificate)))
}

/// Decodes a caller without the ids of its certificate.
fn decode_principal(body: &mut Bytes) -> Result<Caller, DecodeError> {
    Ok(match body.take_u8()? {
        ANONYMOUS => Caller::Anonymous,
        USER => Caller::User {
            id: UserId(body.take_varint()?),
            token: None,
        },
        USER_WITH_TOKEN => Caller::User {
            id: UserId(body.take_varint()?),
            token: Some(TokenEpochs {
                epoch: body.take_varint()?,
                credential: body.take_varint()?,
            }),
        },
        EXTERNAL => {
            let (subject, roles) = decode_names(body)?;
            Caller::External {
                subject,
                roles: roles.into(),
            }
        }
        OIDC => {
            let epoch = body.take_varint()?;
            let (name, groups) = decode_names(body)?;
            Caller::Oidc(Arc::new(OidcCaller {
                name,
                epoch,
                groups,
            }))
        }
        _ => return Err(DecodeError::Unknown("caller")),
    })
}

const ENABLE: u8 = 1;
const DISABLE: u8 = 2;
const USER_ADD: u8 = 3;
const USER_DELETE: u8 = 4;
const USER_CHANGE_PASSWORD: u8 = 5;
const USER_GRANT_ROLE: u8 = 6;
const USER_REVOKE_ROLE: u8 = 7;
const ROLE_ADD: u8 = 8;
const ROLE_DELETE: u8 = 9;
const ROLE_GRANT_PERMISSION: u8 = 10;
const ROLE_REVOKE_PERMISSION: u8 = 11;
const UPGRADE_PASSWORD: u8 = 12;
const USER_SET_LIMITS: u8 = 13;
const ROLE_SET_LIMITS: u8 = 14;
const RECORD_WRITERS: u8 = 15;
const BATCH: u8 = 16;
const REVOKE: u8 = 17;
const UNREVOKE: u8 = 18;

pub(super) fn encode_auth(change: &AuthChange, out: &mut Vec<u8>) {
    let mut named = |kind: u8, names: &[&str]| {
        out.put_u8(kind);
        names.iter().for_each(|name| out.put_blob(name.as_bytes()));
    };
    match change {
        AuthChange::Enable => named(ENABLE, &[]),
        AuthChange::Disable => named(DISABLE, &[]),
        AuthChange::UserAdd { name, password } => {
            named(USER_ADD, &[name, text_of(password.as_ref())]);
        }
        AuthChange::UserDelete { name } => named(USER_DELETE, &[name]),
        AuthChange::UserChangePassword { name, password } => {
            named(USER_CHANGE_PASSWORD, &[name, text_of(password.as_ref())]);
        }
        AuthChange::UserGrantRole { user, role } => named(USER_GRANT_ROLE, &[user, role]),
        AuthChange::UserRevokeRole { user, role } => named(USER_REVOKE_ROLE, &[user, role]),
        AuthChange::RoleAdd { name } => named(ROLE_ADD, &[name]),
        AuthChange::RoleDelete { name } => named(ROLE_DELETE, &[name]),
        AuthChange::RoleGrantPermission { role, permission } => {
            named(ROLE_GRANT_PERMISSION, &[role]);
            match permission {
                None => out.put_u8(0),
                Some(permission) => {
                    out.put_u8(match permission.kind {
                        PermissionKind::Read => 1,
                        PermissionKind::Write => 2,
                        PermissionKind::ReadWrite => 3,
                    });
                    encode_keys(&permission.keys, out);
                }
            }
        }
        AuthChange::RoleRevokePermission { role, keys } => {
            named(ROLE_REVOKE_PERMISSION, &[role]);
            encode_keys(keys, out);
        }
        AuthChange::UserSetLimits { name, changes } => {
            named(USER_SET_LIMITS, &[name]);
            encode_limits(changes, out);
        }
        AuthChange::RoleSetLimits { name, changes } => {
            named(ROLE_SET_LIMITS, &[name]);
            encode_limits(changes, out);
        }
        AuthChange::Batch(changes) => {
            named(BATCH, &[]);
            out.put_blob(&changes.encode());
        }
        AuthChange::Revoke(all) => {
            named(REVOKE, &[]);
            encode_revocations(all, out);
        }
        AuthChange::Unrevoke(ids) => {
            named(UNREVOKE, &[]);
            encode_ids(ids, out);
        }
        AuthChange::RecordWriters => named(RECORD_WRITERS, &[]),
        AuthChange::UpgradePassword {
            user,
            credential,
            password,
        } => {
            named(UPGRADE_PASSWORD, &[text_of(Some(password))]);
            out.put_varint(user.0);
            out.put_varint(*credential);
        }
    }
}

/// Names and ranges are not validated here. Applying the command refuses invalid ones, whereas a
/// decoding error would stop the member.
pub(super) fn decode_auth(body: &mut Bytes) -> Result<AuthChange, DecodeError> {
    Ok(match body.take_u8()? {
        ENABLE => AuthChange::Enable,
        DISABLE => AuthChange::Disable,
        USER_ADD => AuthChange::UserAdd {
            name: take_text(body)?,
            password: take_password(body)?,
        },
        USER_DELETE => AuthChange::UserDelete {
            name: take_text(body)?,
        },
        USER_CHANGE_PASSWORD => AuthChange::UserChangePassword {
            name: take_text(body)?,
            password: take_password(body)?,
        },
        USER_GRANT_ROLE => AuthChange::UserGrantRole {
            user: take_text(body)?,
            role: take_text(body)?,
        },
        USER_REVOKE_ROLE => AuthChange::UserRevokeRole {
            user: take_text(body)?,
            role: take_text(body)?,
        },
        ROLE_ADD => AuthChange::RoleAdd {
            name: take_text(body)?,
        },
        ROLE_DELETE => AuthChange::RoleDelete {
            name: take_text(body)?,
        },
        ROLE_GRANT_PERMISSION => AuthChange::RoleGrantPermission {
            role: take_text(body)?,
            permission: match body.take_u8()? {
                0 => None,
                kind => Some(Permission {
                    kind: match kind {
                        1 => PermissionKind::Read,
                        2 => PermissionKind::Write,
                        3 => PermissionKind::ReadWrite,
                        _ => return Err(DecodeError::Unknown("kind of permission")),
                    },
                    keys: take_kept_keys(body)?,
                }),
            },
        },
        ROLE_REVOKE_PERMISSION => AuthChange::RoleRevokePermission {
            role: take_text(body)?,
            keys: decode_keys(body)?,
        },
        USER_SET_LIMITS => AuthChange::UserSetLimits {
            name: take_text(body)?,
            changes: decode_limits(body)?,
        },
        ROLE_SET_LIMITS => AuthChange::RoleSetLimits {
            name: take_text(body)?,
            changes: decode_limits(body)?,
        },
        BATCH => {
            let changes = AccessChanges::decode(&body.take_blob()?);
            AuthChange::Batch(changes.map_err(|_| DecodeError::Unknown("batch"))?.into())
        }
        REVOKE => AuthChange::Revoke(decode_revocations(body, bounds::REVOCATIONS_PER_CHANGE)?),
        UNREVOKE => AuthChange::Unrevoke(decode_ids(body, bounds::REVOCATIONS_PER_CHANGE)?),
        RECORD_WRITERS => AuthChange::RecordWriters,
        UPGRADE_PASSWORD => AuthChange::UpgradePassword {
            password: take_password(body)?.ok_or(DecodeError::Unknown("password hash"))?,
            user: UserId(body.take_varint()?),
            credential: body.take_varint()?,
        },
        _ => return Err(DecodeError::Unknown("change of users or roles")),
    })
}

fn encode_limits(changes: &LimitChanges, out: &mut Vec<u8>) {
    out.put_varint(changes.len() as u64);
    for (limit, value) in changes {
        out.put_u8(limit.code());
        put_optional(*value, out);
    }
}

fn decode_limits(body: &mut Bytes) -> Result<LimitChanges, DecodeError> {
    let mut changes = LimitChanges::new();
    for _ in 0..body.take_count()? {
        let limit = UserLimit::from_code(body.take_u8()?).ok_or(DecodeError::Unknown("limit"))?;
        changes.insert(limit, take_optional(body)?);
    }
    Ok(changes)
}

pub(super) fn encode_token_key(
    key: &TokenKeyRecord,
    retire_older_at: Option<u64>,
    out: &mut Vec<u8>,
) {
    out.put_blob(key.kid.as_bytes());
    out.put_slice(&key.public_key);
    out.put_varint(key.made_at);
    out.put_varint(key.member);
    put_optional(key.retires_at, out);
    put_optional(retire_older_at, out);
}

pub(super) fn decode_token_key(
    body: &mut Bytes,
) -> Result<(TokenKeyRecord, Option<u64>), DecodeError> {
    let key = TokenKeyRecord {
        kid: take_text(body)?,
        public_key: body.take_array()?,
        made_at: body.take_varint()?,
        member: body.take_varint()?,
        retires_at: take_optional(body)?,
    };
    Ok((key, take_optional(body)?))
}

/// Writes 0, or 1 and a varint.
fn put_optional(number: Option<u64>, out: &mut Vec<u8>) {
    out.put_u8(u8::from(number.is_some()));
    if let Some(number) = number {
        out.put_varint(number);
    }
}

fn take_optional(body: &mut Bytes) -> Result<Option<u64>, FormatError> {
    let is_present = body.take_bool("flag")?;
    is_present.then(|| body.take_varint()).transpose()
}

/// The encoded form of a password hash. The empty text stands for no password.
fn text_of(password: Option<&PasswordHash>) -> &str {
    password.map_or("", PasswordHash::as_str)
}

fn take_password(body: &mut Bytes) -> Result<Option<PasswordHash>, DecodeError> {
    let text = take_text(body)?;
    if text.is_empty() {
        return Ok(None);
    }
    // Only valid hashes are encoded.
    let hash = PasswordHash::parse(&text).map_err(|_| DecodeError::Unknown("password hash"))?;
    Ok(Some(hash))
}

pub(super) fn take_text(body: &mut Bytes) -> Result<String, DecodeError> {
    let bytes = body.take_blob()?;
    match std::str::from_utf8(&bytes) {
        Ok(text) => Ok(text.to_owned()),
        Err(_) => Err(DecodeError::Unknown("text")),
    }
}

/// A range that is kept for as long as a role has it. It is copied, because a slice would keep the
/// whole raft entry in memory.
fn take_kept_keys(body: &mut Bytes) -> Result<KeyRange, DecodeError> {
    let own = |bytes: Bytes| Bytes::copy_from_slice(&bytes);
    Ok(match decode_keys(body)? {
        KeyRange::Point(key) => KeyRange::Point(own(key)),
        KeyRange::Span { start, end } => KeyRange::Span {
            start: own(start),
            end: own(end),
        },
        KeyRange::From(start) => KeyRange::From(own(start)),
        KeyRange::All => KeyRange::All,
    })
}
