//! Users and roles in etcd's buckets.

use crate::file::BackupError;
use crate::file::bolt::{Database, Element, FileWriter};
use crate::file::buckets::{self, ROLES, USERS};
use crate::file::elements::{decode, number, small_bucket};
use crate::file::fields::fields;
use bytes::Bytes;
use holdfast_auth::{
    AuthState, ImportedUser, KeyRange, PasswordHash, Permission, PermissionKind, ROOT, bounds,
    is_built_in,
};
use holdfast_proto::authpb::{self, permission::Type};
use prost::Message;
use std::collections::BTreeMap;
use std::io::{self, Seek, Write};

/// Far more than a role with all its permissions takes.
const RECORD_BYTES_MAX: usize = 2 * bounds::KEY_BYTES_PER_ROLE;

pub(crate) fn write<W: Write + Seek>(file: &mut FileWriter<W>, auth: &AuthState) -> io::Result<()> {
    let settings = [
        (buckets::AUTH_ENABLED, &[u8::from(auth.is_enabled())][..]),
        (buckets::AUTH_REVISION, &auth.revision().to_be_bytes()),
    ];
    file.add_all(buckets::AUTH, settings)?;
    let users = auth.users().map(|user| {
        // etcd cannot verify an Argon2id hash, but keeps it, so the password works again after a
        // return to Holdfast.
        let hash = user.password.as_ref().map_or("", PasswordHash::as_str);
        let message = authpb::User {
            name: Bytes::copy_from_slice(user.name.as_bytes()),
            password: Bytes::copy_from_slice(hash.as_bytes()),
            // Sorted, as etcd requires.
            roles: user.roles.iter().map(ToString::to_string).collect(),
            options: Some(authpb::UserAddOptions {
                no_password: hash.is_empty(),
            }),
        };
        (user.name.as_bytes(), message.encode_to_vec())
    });
    file.add_all(USERS, users)?;
    let roles = auth.roles().map(|(name, role)| {
        let message = authpb::Role {
            name: Bytes::copy_from_slice(name.as_bytes()),
            key_permission: role.permissions().map(to_message).collect(),
        };
        (name, message.encode_to_vec())
    });
    file.add_all(ROLES, roles)?;
    file.add_all(buckets::HOLDFAST_AUTH, auth.records())
}

fn to_message(permission: &Permission) -> authpb::Permission {
    let (key, range_end) = permission.keys.to_pair();
    let kind = match permission.kind {
        PermissionKind::Read => Type::Read,
        PermissionKind::Write => Type::Write,
        PermissionKind::ReadWrite => Type::Readwrite,
    };
    authpb::Permission {
        perm_type: kind.into(),
        key,
        range_end,
    }
}

/// Reads Holdfast's own records of users and roles.
pub(crate) fn read_holdfast_records(database: &Database<'_>) -> Result<AuthState, BackupError> {
    let mut failure = None;
    let records = database
        .cursor(buckets::HOLDFAST_AUTH)
        .map_while(|element| {
            let element = element.map_err(|error| failure = Some(error)).ok()?;
            Some((element.key, element.value))
        });
    let auth = AuthState::restore(records);
    failure.map_or(Ok(()), Err)?;
    auth.map_err(|error| BackupError::Contents(error.to_string()))
}

/// Converts etcd's users and roles. `notes` gets what differs afterwards.
pub(crate) fn read(
    database: &Database<'_>,
    notes: &mut Vec<String>,
) -> Result<AuthState, BackupError> {
    let settings = small_bucket(database, buckets::AUTH)?;
    let is_enabled = match settings.get(buckets::AUTH_ENABLED.as_bytes()) {
        None => false,
        Some(element) if matches!(element.value[..], [0 | 1]) => element.value[0] == 1,
        Some(element) => {
            let reason = "authEnabled is neither 0 nor 1";
            return Err(BackupError::record(buckets::AUTH, element, reason));
        }
    };
    let revision = number(buckets::AUTH, &settings, buckets::AUTH_REVISION)?;

    let (mut roles, mut users) = (Vec::new(), Vec::new());
    // Read one more than the limit, so that `AuthState::import` reports the exceeded limit.
    for element in database.cursor(ROLES).take(bounds::ROLES + 1) {
        let element = element?;
        let (name, role): (_, authpb::Role) = decode_named(ROLES, &element)?;
        let permissions = permissions(role)
            .ok_or_else(|| BackupError::record(ROLES, &element, "unknown type of permission"))?;
        roles.push((name, permissions));
    }
    for element in database.cursor(USERS).take(bounds::USERS + 1) {
        let (name, mut user): (_, authpb::User) = decode_named(USERS, &element?)?;
        let has_password =
            !user.password.is_empty() && user.options.is_none_or(|options| !options.no_password);
        let password = match PasswordHash::parse(&String::from_utf8_lossy(&user.password)) {
            Ok(hash) => has_password.then_some(hash),
            Err(error) => {
                let note = || format!("User {name:?} needs a new password: it had {error}.");
                notes.extend(has_password.then(note));
                None
            }
        };
        // In etcd, the name of a built-in role has no meaning. Here it would grant additional
        // permissions.
        for role in user
            .roles
            .extract_if(.., |role| role != ROOT && is_built_in(role))
        {
            notes.push(format!("User {name:?} loses the role {role}, which is built in here; grant it again if the user should have it."));
        }
        users.push(ImportedUser {
            name,
            password,
            roles: user.roles,
        });
    }
    AuthState::import(is_enabled, revision.unwrap_or(1), roles, users)
        .map_err(|error| BackupError::Contents(error.to_string()))
}

/// A user or role with its name.
fn decode_named<M: Message + Default>(
    bucket: &'static str,
    element: &Element,
) -> Result<(String, M), BackupError> {
    let invalid = |reason: &str| {
        let name = element.key[..element.key.len().min(bounds::NAME_BYTES)].escape_ascii();
        BackupError::Contents(format!("user or role \"{name}\" {reason}"))
    };
    let name = std::str::from_utf8(&element.key);
    let name = name.map_err(|_| invalid("has a name that is not UTF-8"))?;
    // An empty field of two bytes takes 40 times as much when it is decoded.
    let fields_max = bounds::PERMISSIONS_PER_ROLE.max(bounds::ROLES_PER_USER) + 8;
    if element.value.len() > RECORD_BYTES_MAX || fields(&element.value).count() > fields_max {
        return Err(invalid(
            "has more roles or permissions than Holdfast permits",
        ));
    }
    Ok((name.to_owned(), decode(bucket, element, &element.value)?))
}

/// Converts a role's permissions; `None` if one has an unknown type. Older etcds accept empty
/// ranges, which are dropped, and the same range twice, which is merged.
fn permissions(role: authpb::Role) -> Option<Vec<Permission>> {
    let mut by_range = BTreeMap::new();
    for message in role.key_permission {
        let kind = match Type::try_from(message.perm_type).ok()? {
            Type::Read => PermissionKind::Read,
            Type::Write => PermissionKind::Write,
            Type::Readwrite => PermissionKind::ReadWrite,
        };
        // etcd orders the empty key last, so a range that begins with it grants nothing.
        if message.key.is_empty() {
            continue;
        }
        let [key, end] = [message.key, message.range_end].map(|key| Bytes::copy_from_slice(&key));
        let keys = KeyRange::from_pair(key, end);
        if keys.is_empty() {
            continue;
        }
        let known = by_range.entry(keys.to_pair());
        let known = known.or_insert(Permission { keys, kind });
        if known.kind != kind {
            known.kind = PermissionKind::ReadWrite;
        }
    }
    Some(by_range.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use PermissionKind::{Read, ReadWrite, Write};

    /// Holdfast restores its own records, so only etcd would notice a difference.
    #[test]
    fn etcds_record_of_a_role_grants_the_same_permissions() {
        for kind in [Read, Write, ReadWrite] {
            for end in ["", "b", "\0"] {
                let keys = KeyRange::from_pair("a".into(), end.into());
                let permission = Permission { keys, kind };
                let role = authpb::Role {
                    name: "role".into(),
                    key_permission: vec![to_message(&permission)],
                };
                assert_eq!(permissions(role), Some(vec![permission]));
            }
        }
    }
}
