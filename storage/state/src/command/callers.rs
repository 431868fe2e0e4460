//! Encodes the caller of a command, and changes of users and roles.

use super::DecodeError;
use super::codec::{
    blob, decode_keys, encode_keys, take_blob, take_count, take_u8, take_unsigned, unsigned,
};
use crate::command::codec::RESERVE;
use crate::membership::token_key::TokenKeyRecord;
use bytes::{Buf, BufMut, Bytes};
use holdfast_auth::{
    AccessChanges, AuthChange, Caller, KeyRange, LimitChanges, OidcCaller, PasswordHash,
    Permission, PermissionKind, TokenEpochs, UserId, UserLimit, bounds,
};
use std::sync::Arc;

/// Maximum bytes of the subject of a caller that another issuer authenticates. With its kind it is
/// a lease's owner, which has at most 512.
pub const SUBJECT_BYTES_MAX: usize = 511;

const ANONYMOUS: u8 = 1;
const USER: u8 = 2;
const USER_WITH_TOKEN: u8 = 3;
const EXTERNAL: u8 = 4;
const OIDC: u8 = 5;

/// Writes a caller other than the server.
pub(super) fn encode_caller(caller: &Caller, out: &mut Vec<u8>) {
    match caller {
        Caller::User { id, token: None } => {
            out.put_u8(USER);
            unsigned(id.0, out);
        }
        Caller::User {
            id,
            token: Some(token),
        } => {
            out.put_u8(USER_WITH_TOKEN);
            unsigned(id.0, out);
            unsigned(token.epoch, out);
            unsigned(token.credential, out);
        }
        Caller::External { subject, roles } if is_bounded(subject, roles) => {
            out.put_u8(EXTERNAL);
            encode_names(subject, roles, out);
        }
        Caller::Oidc(caller) if is_bounded(&caller.name, &caller.groups) => {
            out.put_u8(OIDC);
            unsigned(caller.epoch, out);
            encode_names(&caller.name, &caller.groups, out);
        }
        // A caller beyond the limits becomes anonymous: a log that cannot be read would stop all
        // members.
        Caller::External { .. } | Caller::Oidc(_) | Caller::Anonymous | Caller::Server => {
            out.put_u8(ANONYMOUS)
        }
    }
}

/// Writes the name of a caller, and those of its roles or groups.
fn encode_names(subject: &str, names: &[Arc<str>], out: &mut Vec<u8>) {
    blob(subject.as_bytes(), out);
    unsigned(names.len() as u64, out);
    names.iter().for_each(|name| blob(name.as_bytes(), out));
}

fn decode_names(body: &mut Bytes) -> Result<(Arc<str>, Vec<Arc<str>>), DecodeError> {
    let subject = Arc::from(take_text(body)?);
    let count = take_count(body)?;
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

fn is_bounded(subject: &str, roles: &[Arc<str>]) -> bool {
    subject.len() <= SUBJECT_BYTES_MAX
        && roles.len() <= bounds::ROLES_PER_USER
        && roles.iter().all(|role| role.len() <= bounds::NAME_BYTES)
}

pub(super) fn decode_caller(body: &mut Bytes) -> Result<Caller, DecodeError> {
    Ok(match take_u8(body)? {
        ANONYMOUS => Caller::Anonymous,
        USER => Caller::User {
            id: UserId(take_unsigned(body)?),
            token: None,
        },
        USER_WITH_TOKEN => Caller::User {
            id: UserId(take_unsigned(body)?),
            token: Some(TokenEpochs {
                epoch: take_unsigned(body)?,
                credential: take_unsigned(body)?,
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
            let epoch = take_unsigned(body)?;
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

pub(super) fn encode_auth(change: &AuthChange, out: &mut Vec<u8>) {
    let mut named = |kind: u8, names: &[&str]| {
        out.put_u8(kind);
        names.iter().for_each(|name| blob(name.as_bytes(), out));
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
            blob(&changes.encode(), out);
        }
        AuthChange::RecordWriters => named(RECORD_WRITERS, &[]),
        AuthChange::UpgradePassword {
            user,
            credential,
            password,
        } => {
            named(UPGRADE_PASSWORD, &[text_of(Some(password))]);
            unsigned(user.0, out);
            unsigned(*credential, out);
        }
    }
}

/// Names and ranges are decoded as requested. The state refuses invalid ones, with an answer.
pub(super) fn decode_auth(body: &mut Bytes) -> Result<AuthChange, DecodeError> {
    Ok(match take_u8(body)? {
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
            permission: match take_u8(body)? {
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
            let changes = AccessChanges::decode(&take_blob(body)?);
            AuthChange::Batch(changes.map_err(|_| DecodeError::Unknown("batch"))?.into())
        }
        RECORD_WRITERS => AuthChange::RecordWriters,
        UPGRADE_PASSWORD => AuthChange::UpgradePassword {
            password: take_password(body)?.ok_or(DecodeError::Unknown("password hash"))?,
            user: UserId(take_unsigned(body)?),
            credential: take_unsigned(body)?,
        },
        _ => return Err(DecodeError::Unknown("change of users or roles")),
    })
}

fn encode_limits(changes: &LimitChanges, out: &mut Vec<u8>) {
    unsigned(changes.len() as u64, out);
    for (limit, value) in changes {
        out.put_u8(limit.code());
        out.put_u8(u8::from(value.is_some()));
        if let Some(value) = value {
            unsigned(*value, out);
        }
    }
}

fn decode_limits(body: &mut Bytes) -> Result<LimitChanges, DecodeError> {
    let mut changes = LimitChanges::new();
    for _ in 0..take_count(body)? {
        let limit = UserLimit::from_code(take_u8(body)?).ok_or(DecodeError::Unknown("limit"))?;
        let value = match take_u8(body)? {
            0 => None,
            1 => Some(take_unsigned(body)?),
            _ => return Err(DecodeError::Unknown("flag")),
        };
        changes.insert(limit, value);
    }
    Ok(changes)
}

pub(super) fn encode_token_key(
    key: &TokenKeyRecord,
    retire_older_at: Option<u64>,
    out: &mut Vec<u8>,
) {
    blob(key.kid.as_bytes(), out);
    out.put_slice(&key.public_key);
    unsigned(key.made_at, out);
    unsigned(key.member, out);
    for time in [key.retires_at, retire_older_at] {
        match time {
            None => out.put_u8(0),
            Some(at) => {
                out.put_u8(1);
                unsigned(at, out);
            }
        }
    }
}

pub(super) fn decode_token_key(
    body: &mut Bytes,
) -> Result<(TokenKeyRecord, Option<u64>), DecodeError> {
    let kid = take_text(body)?;
    let mut public_key = [0; 32];
    if body.len() < public_key.len() {
        return Err(DecodeError::Truncated);
    }
    body.copy_to_slice(&mut public_key);
    let (made_at, member) = (take_unsigned(body)?, take_unsigned(body)?);
    let mut time = || match take_u8(body)? {
        0 => Ok(None),
        1 => take_unsigned(body).map(Some),
        _ => Err(DecodeError::Unknown("flag")),
    };
    let key = TokenKeyRecord {
        kid,
        public_key,
        made_at,
        member,
        retires_at: time()?,
    };
    Ok((key, time()?))
}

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
    let bytes = take_blob(body)?;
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
