//! The records in which users and roles are stored.
//!
//! Keys: `s` for the settings; `u` and a user's name; `r` and a role's name. Values begin with a
//! format byte (1). Numbers are little-endian:
//!
//! * settings: enabled (u8, 0 or 1), auth revision (u64), revision at which authentication was last
//!   disabled (u64, 0 for never).
//! * user: id, epoch, credential (u64 each), password hash (u16 length and text, empty for none),
//!   roles (u16 count, then u16 length and name each, ascending).
//! * role: permissions (u16 count, then each: kind (u8: 1 read, 2 write, 3 both), key and range end
//!   (u32 length and bytes), ascending).
//! * `i` and an issuer's name: epoch (u64), then the fields in `issuer_fields`.
//! * `v`: see [`revocation`].
//! * `w`, if rows name their writers: no fields.
//!
//! A user or role with limits has format 2. Its limits precede the other fields: u8 count, then
//! number (u8) and value (u64) each, ascending.

mod issuer_fields;
pub(super) mod revocation;

use super::AuthState;
use crate::bounds;
use crate::permission::{Permission, PermissionKind};
use crate::role::Role;
use crate::{
    AccessChanges, Issuer, KeyRange, LimitChanges, PasswordHash, ROOT, RecordChange, User, UserId,
    UserLimit, UserLimits, UserSpec,
};
use crate::{check_name, is_built_in};
use bytes::{BufMut, Bytes};
use holdfast_runtime::codec::{ByteReader, ByteWriter, FormatError};
use issuer_fields::{decode_issuer, encode_issuer};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

const FORMAT: u8 = 1;
const FORMAT_WITH_LIMITS: u8 = 2;
const SETTINGS: u8 = b's';
const USER: u8 = b'u';
const ROLE: u8 = b'r';
const ISSUER: u8 = b'i';
const REVOCATION: u8 = b'v';
const WRITERS: u8 = b'w';

/// The largest revision: the API sends revisions as signed numbers.
const MAX_REVISION: u64 = i64::MAX as u64;

/// Why records cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The record's type is unknown.
    #[error("auth record has an unknown type")]
    Kind,
    /// The record is damaged, or was written by a newer version.
    #[error("auth record has unknown format {0}")]
    Format(u8),
    /// The record is too short.
    #[error("auth record is truncated")]
    Truncated,
    /// The record is too long.
    #[error("auth record has trailing bytes")]
    Trailing,
    /// A name is empty, too long or not valid text.
    #[error("auth record has an invalid name")]
    Name,
    /// A field has an invalid value.
    #[error("auth record has an invalid {0}")]
    Field(&'static str),
    /// A limit is exceeded.
    #[error("auth records have too many {0}")]
    TooMany(&'static str),
    /// Two records have the same key, or two users the same ID.
    #[error("auth records have a duplicate {0}")]
    Twice(&'static str),
    /// A record refers to a missing one.
    #[error("auth records are incomplete: missing {0}")]
    Without(&'static str),
}

impl From<FormatError> for RecordError {
    #[inline]
    fn from(error: FormatError) -> Self {
        match error {
            FormatError::Truncated => Self::Truncated,
            FormatError::Trailing => Self::Trailing,
            FormatError::Invalid(field) => Self::Field(field),
        }
    }
}

impl AuthState {
    /// All records of this state, ordered by key. They equal the result of writing all earlier
    /// [`Applied::records`](crate::Applied::records).
    pub fn records(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let roles = self
            .roles
            .iter()
            .map(|(name, role)| (key(ROLE, name), encode_role(role)));
        let settings = (key(SETTINGS, ""), encode_settings(self));
        let users = self
            .users
            .iter()
            .map(|(name, user)| (key(USER, name), encode_user(user)));
        let issuers = self
            .issuers
            .iter()
            .map(|(name, (epoch, value))| issuer(name, *epoch, value));
        issuers
            .chain(roles)
            .chain([settings])
            .chain(users)
            .chain(
                self.revocations
                    .iter()
                    .map(|(id, entry)| revocation::encode(*id, entry)),
            )
            .chain(self.records_writers.then(writers))
    }

    /// Restores a state from its records, in any order. Without records, it returns a new state.
    ///
    /// # Errors
    /// [`RecordError`] for the first invalid record.
    pub fn restore(
        records: impl Iterator<Item = (Bytes, Bytes)>,
    ) -> Result<AuthState, RecordError> {
        AuthState::restore_within(records, u64::MAX)
    }

    /// Like [`AuthState::restore`], but fails as soon as the estimated memory exceeds `bytes_max`.
    /// A decoded record can take 40 times its length, so a check of the result would come too late.
    pub(super) fn restore_within(
        records: impl Iterator<Item = (Bytes, Bytes)>,
        bytes_max: u64,
    ) -> Result<AuthState, RecordError> {
        // `held_roles` counts the role names in users and bindings, for the memory estimate.
        let (mut settings, mut held_roles) = (None, 0);
        let (mut users, mut roles, mut issuers) =
            (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let mut state = AuthState::new();
        for (key, value) in records {
            let (&kind, name) = key.split_first().ok_or(RecordError::Kind)?;
            let mut fields = &value[..];
            let limits = decode_head(kind, &mut fields)?;
            match kind {
                SETTINGS if name.is_empty() => {
                    if settings.replace(decode_settings(&mut fields)?).is_some() {
                        return Err(RecordError::Twice("record"));
                    }
                }
                WRITERS if name.is_empty() => state.records_writers = true,
                REVOCATION => {
                    if state.revocations.size() >= bounds::REVOCATIONS + 2 * bounds::USERS {
                        return Err(RecordError::TooMany("revocations"));
                    }
                    let (id, entry) = revocation::decode(name, &mut fields)?;
                    state.revocations.insert_mut(id, entry);
                }
                USER => {
                    let name = decode_name(name)?;
                    let user = decode_user(Arc::clone(&name), limits, &mut fields)?;
                    held_roles += user.roles.len();
                    insert_once(&mut users, name, user, bounds::USERS, "users")?;
                }
                ROLE => {
                    let role = Arc::new(decode_role(&mut fields)?.with_limits(limits));
                    let name = decode_name(name)?;
                    state.size_bytes += super::size::of_role(&role);
                    insert_once(&mut roles, name, role, bounds::ROLES, "roles")?;
                }
                ISSUER => {
                    let epoch = fields.take_u64_le()?;
                    let (name, issuer) = (decode_name(name)?, (epoch, decode_issuer(&mut fields)?));
                    held_roles += issuer
                        .1
                        .bindings()
                        .map(|(_, roles)| roles.len().max(1))
                        .sum::<usize>();
                    insert_once(&mut issuers, name, issuer, bounds::ISSUERS, "issuers")?;
                }
                _ => return Err(RecordError::Kind),
            }
            fields.check_end()?;
            if state.size_bytes + (held_roles * super::size::HELD_ROLE_BYTES) as u64 > bytes_max {
                return Err(RecordError::TooMany("bytes"));
            }
        }
        state.roles = roles.into_iter().collect();
        state.issuers = issuers.into_iter().collect();
        // Every change writes the settings, so only a new state lacks them.
        match settings {
            Some(settings) => {
                (state.enabled, state.revision, state.tokens_valid_since) = settings;
            }
            None if users.is_empty() && state.roles.is_empty() && state.issuers.is_empty() => {
                return Ok(state);
            }
            None => return Err(RecordError::Without("settings")),
        }
        state
            .check_issuers()
            .map_err(|_| RecordError::Field("issuer"))?;
        state.update_issuer_bytes();
        AuthState::with_users(state, users.into_values())
    }

    /// Adds decoded users to a state that has its roles and settings, and checks that the records
    /// are consistent with each other.
    fn with_users(
        mut state: AuthState,
        users: impl Iterator<Item = User>,
    ) -> Result<AuthState, RecordError> {
        for mut user in users {
            if user.epoch > state.revision {
                return Err(RecordError::Field("epoch"));
            }
            if state.by_id.contains_key(&user.id) {
                return Err(RecordError::Twice("user id"));
            }
            user.role_records = state.lookup_roles(&user.roles);
            let built_in = user.roles.iter().filter(|role| is_built_in(role));
            if user.role_records.len() + built_in.count() != user.roles.len() {
                return Err(RecordError::Without("a role that a user holds"));
            }
            state.put_user(user);
        }
        let root_is_root = state.users.get(ROOT).is_some_and(|root| root.is_root());
        if state.enabled && !root_is_root {
            return Err(RecordError::Without(
                "the user root with role root, although authentication is enabled",
            ));
        }
        Ok(state)
    }
}

fn insert_once<T>(
    map: &mut BTreeMap<Arc<str>, T>,
    name: Arc<str>,
    value: T,
    limit: usize,
    what: &'static str,
) -> Result<(), RecordError> {
    if map.insert(name, value).is_some() {
        return Err(RecordError::Twice("record"));
    }
    if map.len() > limit {
        return Err(RecordError::TooMany(what));
    }
    Ok(())
}

pub(super) fn put_settings(state: &AuthState) -> RecordChange {
    RecordChange::Put(key(SETTINGS, ""), encode_settings(state))
}

/// The record which says that rows name their writers.
pub(super) fn writers() -> (Bytes, Bytes) {
    (key(WRITERS, ""), Bytes::from_static(&[FORMAT]))
}

pub(super) fn put_user(user: &User) -> RecordChange {
    RecordChange::Put(key(USER, &user.name), encode_user(user))
}

pub(super) fn drop_user(name: &str) -> RecordChange {
    RecordChange::Drop(key(USER, name))
}

pub(super) fn put_role(name: &str, role: &Role) -> RecordChange {
    RecordChange::Put(key(ROLE, name), encode_role(role))
}

pub(super) fn drop_role(name: &str) -> RecordChange {
    RecordChange::Drop(key(ROLE, name))
}

fn key(kind: u8, name: &str) -> Bytes {
    let mut key = Vec::with_capacity(1 + name.len());
    key.push(kind);
    key.extend_from_slice(name.as_bytes());
    Bytes::from(key)
}

fn encode_settings(state: &AuthState) -> Bytes {
    let mut out = vec![FORMAT, u8::from(state.enabled)];
    out.put_u64_le(state.revision);
    out.put_u64_le(state.tokens_valid_since);
    Bytes::from(out)
}

/// Returns whether authentication is enabled, the auth revision, and `tokens_valid_since`.
fn decode_settings(fields: &mut &[u8]) -> Result<(bool, u64, u64), RecordError> {
    let enabled = fields.take_bool("switch")?;
    let revision = fields.take_u64_le()?;
    if !(1..=MAX_REVISION).contains(&revision) {
        return Err(RecordError::Field("revision"));
    }
    let tokens_valid_since = fields.take_u64_le()?;
    if tokens_valid_since > revision {
        return Err(RecordError::Field("epoch"));
    }
    Ok((enabled, revision, tokens_valid_since))
}

/// The format byte and the limits.
fn encode_head(limits: UserLimits) -> Vec<u8> {
    if limits == UserLimits::default() {
        return vec![FORMAT];
    }
    let mut out = vec![FORMAT_WITH_LIMITS, limits.values().count() as u8];
    for (limit, value) in limits.values() {
        out.put_u8(limit.code());
        out.put_u64_le(value);
    }
    out
}

/// The inverse of [`encode_head`], for a record of this kind.
fn decode_head(kind: u8, fields: &mut &[u8]) -> Result<UserLimits, RecordError> {
    match fields.take_u8()? {
        FORMAT => return Ok(UserLimits::default()),
        FORMAT_WITH_LIMITS if matches!(kind, USER | ROLE) => {}
        format => return Err(RecordError::Format(format)),
    }
    let invalid = RecordError::Field("limit");
    let mut set = LimitChanges::new();
    let count = fields.take_u8()?;
    for _ in 0..count {
        let code = fields.take_u8()?;
        let limit = UserLimit::from_code(code).ok_or(invalid)?;
        if set.keys().any(|earlier| *earlier >= limit) {
            return Err(invalid);
        }
        set.insert(limit, Some(fields.take_u64_le()?));
    }
    if set.is_empty() {
        return Err(invalid);
    }
    UserLimits::default().changed(&set).map_err(|_| invalid)
}

fn encode_user(user: &User) -> Bytes {
    let mut out = encode_head(user.limits);
    for number in [user.id.0, user.epoch, user.credential] {
        out.put_u64_le(number);
    }
    let password = user.password.as_ref().map_or("", PasswordHash::as_str);
    out.put_blob_u16(password.as_bytes());
    encode_role_names(&user.roles, &mut out);
    Bytes::from(out)
}

/// Decodes a user, without the records of its roles.
fn decode_user(
    name: Arc<str>,
    limits: UserLimits,
    fields: &mut &[u8],
) -> Result<User, RecordError> {
    let id = fields.take_u64_le()?;
    let epoch = fields.take_u64_le()?;
    let credential = fields.take_u64_le()?;
    // All three are auth revisions: of the user's creation, its last password and its last change.
    // The first change of a state has revision 2.
    if !(2 <= id && id <= credential && credential <= epoch) {
        return Err(RecordError::Field("epoch"));
    }
    let password = match std::str::from_utf8(fields.take_blob_u16()?) {
        Ok("") => None,
        Ok(text) => {
            Some(PasswordHash::parse(text).map_err(|_| RecordError::Field("password hash"))?)
        }
        Err(_) => return Err(RecordError::Field("password hash")),
    };
    let roles = decode_role_names(fields)?;
    Ok(User {
        id: UserId(id),
        name,
        password,
        roles: Arc::new(roles),
        epoch,
        credential,
        limits,
        effective_limits: limits,
        role_records: Arc::default(),
        grants: OnceLock::new(),
    })
}

fn encode_role_names(roles: &BTreeSet<Arc<str>>, out: &mut Vec<u8>) {
    // At most `bounds::ROLES_PER_USER`, which fits.
    out.put_u16_le(roles.len() as u16);
    roles
        .iter()
        .for_each(|role| out.put_blob_u16(role.as_bytes()));
}

fn decode_role_names(fields: &mut &[u8]) -> Result<BTreeSet<Arc<str>>, RecordError> {
    let count = usize::from(fields.take_u16_le()?);
    if count > bounds::ROLES_PER_USER {
        return Err(RecordError::TooMany("roles of a user"));
    }
    let mut roles = BTreeSet::new();
    for _ in 0..count {
        let role = decode_name(fields.take_blob_u16()?)?;
        if roles.last().is_some_and(|last| *last >= role) {
            return Err(RecordError::Field("order of roles"));
        }
        roles.insert(role);
    }
    Ok(roles)
}

pub(super) fn issuer(name: &str, epoch: u64, issuer: &Issuer) -> (Bytes, Bytes) {
    let mut out = vec![FORMAT];
    out.put_u64_le(epoch);
    encode_issuer(issuer, &mut out);
    (key(ISSUER, name), out.into())
}

pub(super) fn drop_issuer(name: &str) -> RecordChange {
    RecordChange::Drop(key(ISSUER, name))
}

fn encode_map<T>(
    map: &BTreeMap<Arc<str>, T>,
    out: &mut Vec<u8>,
    encode: impl Fn(&T, &mut Vec<u8>),
) {
    // At most twice `bounds::USERS`, if a batch replaces all of them.
    out.put_u16_le(map.len() as u16);
    for (name, value) in map {
        out.put_blob_u16(name.as_bytes());
        encode(value, out);
    }
}

fn decode_map<T>(
    fields: &mut &[u8],
    decode: impl Fn(&mut &[u8]) -> Result<T, RecordError>,
) -> Result<BTreeMap<Arc<str>, T>, RecordError> {
    let mut map = BTreeMap::new();
    for _ in 0..fields.take_u16_le()? {
        let name = decode_name(fields.take_blob_u16()?)?;
        if map.last_key_value().is_some_and(|(last, _)| *last >= name) {
            return Err(RecordError::Field("order of names"));
        }
        map.insert(name, decode(fields)?);
    }
    Ok(map)
}

impl AccessChanges {
    /// Encodes changes that some state accepts: revision (u64), roles, users and issuers. Each list
    /// has a u16 count, then names with 0 for a deletion, or 1 and the declared fields as in a
    /// record.
    pub fn encode(&self) -> Vec<u8> {
        fn list<T>(
            map: &BTreeMap<Arc<str>, Option<T>>,
            out: &mut Vec<u8>,
            encode: fn(&T, &mut Vec<u8>),
        ) {
            encode_map(map, out, |value, out| {
                out.put_u8(value.is_some().into());
                value.iter().for_each(|value| encode(value, out));
            });
        }
        let mut out = self.revision.to_le_bytes().to_vec();
        list(&self.roles, &mut out, |role, out| {
            out.put(encode_role(role))
        });
        list(&self.users, &mut out, |user, out| {
            out.extend(encode_head(user.limits));
            encode_role_names(&user.roles, out);
        });
        list(&self.issuers, &mut out, |issuer, out| {
            encode_issuer(issuer, out)
        });
        out
    }

    /// The inverse of [`AccessChanges::encode`].
    ///
    /// # Errors
    /// [`RecordError`] for any other bytes.
    pub fn decode(mut bytes: &[u8]) -> Result<AccessChanges, RecordError> {
        fn list<T>(
            fields: &mut &[u8],
            decode: fn(&mut &[u8]) -> Result<T, RecordError>,
        ) -> Result<BTreeMap<Arc<str>, Option<T>>, RecordError> {
            decode_map(fields, |fields| {
                let is_present = fields.take_bool("flag")?;
                is_present.then(|| decode(fields)).transpose()
            })
        }
        let fields = &mut bytes;
        let changes = AccessChanges {
            revision: fields.take_u64_le()?,
            roles: list(fields, |fields| {
                let limits = decode_head(ROLE, fields)?;
                Ok(Arc::new(decode_role(fields)?.with_limits(limits)))
            })?,
            users: list(fields, |fields| {
                Ok(UserSpec {
                    limits: decode_head(USER, fields)?,
                    roles: decode_role_names(fields)?.into(),
                })
            })?,
            issuers: list(fields, decode_issuer)?,
        };
        fields.check_end()?;
        Ok(changes)
    }
}

fn encode_role(role: &Role) -> Bytes {
    let mut out = encode_head(role.limits());
    // At most `bounds::PERMISSIONS_PER_ROLE`, which fits.
    out.put_u16_le(role.permissions().len() as u16);
    for permission in role.permissions() {
        out.put_u8(match permission.kind {
            PermissionKind::Read => 1,
            PermissionKind::Write => 2,
            PermissionKind::ReadWrite => 3,
        });
        let (key, end) = permission.keys.to_pair();
        for part in [key, end] {
            // At most `bounds::KEY_BYTES_PER_ROLE`, which fits.
            out.put_blob_u32(&part);
        }
    }
    Bytes::from(out)
}

fn decode_role(fields: &mut &[u8]) -> Result<Role, RecordError> {
    let count = usize::from(fields.take_u16_le()?);
    if count > bounds::PERMISSIONS_PER_ROLE {
        return Err(RecordError::TooMany("permissions in a role"));
    }
    let mut permissions = Vec::new();
    let mut last = None;
    for _ in 0..count {
        let kind = match fields.take_u8()? {
            1 => PermissionKind::Read,
            2 => PermissionKind::Write,
            3 => PermissionKind::ReadWrite,
            _ => return Err(RecordError::Field("kind of permission")),
        };
        let pair = (fields.take_blob_u32()?, fields.take_blob_u32()?);
        if last.replace(pair).is_some_and(|last| last >= pair) {
            return Err(RecordError::Field("order of permissions"));
        }
        let keys = KeyRange::from_pair(
            Bytes::copy_from_slice(pair.0),
            Bytes::copy_from_slice(pair.1),
        );
        permissions.push(Permission { keys, kind });
    }
    Role::of(permissions).map_err(|_| RecordError::Field("permission"))
}

fn decode_name(bytes: &[u8]) -> Result<Arc<str>, RecordError> {
    let name = std::str::from_utf8(bytes).map_err(|_| RecordError::Name)?;
    if name.is_empty() || check_name(name).is_err() {
        return Err(RecordError::Name);
    }
    Ok(Arc::from(name))
}
