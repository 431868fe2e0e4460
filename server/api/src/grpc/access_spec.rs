//! Converts permissions, roles, users and issuers between their wire format and the types of
//! `holdfast_auth`. An error names the field at fault.

use crate::grpc::status;
use holdfast_auth::{
    AccessSpec, AuthError, AuthState, Bindings, Issuer, LimitChanges, Permission, PermissionKind,
    RevocationTarget, Role, UserLimit, UserLimits, UserSpec, check_name, is_administrative,
    is_built_in, token::IssuerKeys,
};
use holdfast_proto::authpb::{self, permission::Type};
use holdfast_proto::{FIELD_HEADER, admin as pb};
use holdfast_state::Refusal;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Display;
use std::sync::Arc;
use tonic::Status;

fn refused(error: AuthError) -> Status {
    status::refused(&Refusal::Auth(error))
}

fn invalid(reason: impl Display) -> Status {
    Status::invalid_argument(format!("etcdserver: {reason}"))
}

/// Puts `field` at the front of the path in an error's [`FIELD_HEADER`].
pub fn in_field(mut status: Status, field: impl Display) -> Status {
    let path = match status
        .metadata()
        .get(FIELD_HEADER)
        .map(|inner| inner.to_str())
    {
        Some(Ok(inner)) => format!("{field}.{inner}"),
        _ => field.to_string(),
    };
    if let Ok(path) = path.parse() {
        status.metadata_mut().insert(FIELD_HEADER, path);
    }
    status
}

/// Converts a permission from the wire format.
///
/// # Errors
/// Its type is unknown, or its range has no key.
pub fn permission(wire: authpb::Permission) -> Result<Permission, Status> {
    let kind = match Type::try_from(wire.perm_type) {
        Ok(Type::Read) => PermissionKind::Read,
        Ok(Type::Write) => PermissionKind::Write,
        Ok(Type::Readwrite) => PermissionKind::ReadWrite,
        Err(_) => {
            return Err(status::refused(&Refusal::Malformed(
                "unknown permission type",
            )));
        }
    };
    Permission::from_pair(wire.key, wire.range_end, kind).map_err(refused)
}

/// Like [`permission`], with a clearer error than etcd's.
///
/// # Errors
/// As for [`permission`].
pub fn declared_permission(wire: authpb::Permission) -> Result<Permission, Status> {
    permission(wire).map_err(|error| match status::refusal_of(&error) {
        Some(Refusal::Auth(_)) => {
            invalid("a permission needs a key, and its range must end after that key")
        }
        _ => error,
    })
}

/// Converts a permission to the wire format.
pub fn permission_to_wire(permission: &Permission) -> authpb::Permission {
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

/// The changes of limits in a request. As for tenants, a limit that is both set and reset is set.
///
/// # Errors
/// A name is unknown, or a value negative.
pub fn limit_changes(set: &HashMap<String, i64>, reset: &[String]) -> Result<LimitChanges, Status> {
    let mut changes = LimitChanges::new();
    for name in reset {
        changes.insert(limit(name)?, None);
    }
    for (name, value) in set {
        let limit = limit(name)?;
        let value = u64::try_from(*value).map_err(|_| refused(AuthError::InvalidLimit(limit)))?;
        changes.insert(limit, Some(value));
    }
    Ok(changes)
}

fn limit(name: &str) -> Result<UserLimit, Status> {
    UserLimit::from_name(name).ok_or_else(|| {
        // The message is sent in a header, so it must be short.
        let name: String = name.chars().take(64).collect();
        let known = UserLimit::ALL.map(UserLimit::name).join(", ");
        invalid(format!("unknown limit {name:?}: the limits are {known}"))
    })
}

fn limits(wire: &HashMap<String, i64>) -> Result<UserLimits, Status> {
    limit_changes(wire, &[])
        .and_then(|changes| UserLimits::default().changed(&changes).map_err(refused))
        .map_err(|error| in_field(error, "limits"))
}

/// Converts each item of the list `field`.
fn convert_list<W, T, C: FromIterator<T>>(
    field: &str,
    wire: &[W],
    mut convert: impl FnMut(&W) -> Result<T, Status>,
) -> Result<C, Status> {
    let all = wire.iter().enumerate();
    all.map(|(index, item)| {
        convert(item).map_err(|error| in_field(error, format!("{field}[{index}]")))
    })
    .collect()
}

/// Like [`convert_list`], for items that must have distinct names.
fn convert_named_list<W, T>(
    field: &str,
    wire: &[W],
    name: fn(&W) -> &str,
    mut convert: impl FnMut(&W) -> Result<T, Status>,
) -> Result<BTreeMap<Arc<str>, T>, Status> {
    let mut map = BTreeMap::new();
    convert_list::<_, (), ()>(field, wire, |item| {
        let name = name(item);
        check_name(name).map_err(refused)?;
        if name.is_empty() {
            return Err(invalid(format!("one of the {field} has no name")));
        } else if map.contains_key(name) {
            return Err(invalid(format!("two {field} have the name {name:?}")));
        }
        map.insert(Arc::from(name), convert(item)?);
        Ok(())
    })?;
    Ok(map)
}

fn role(wire: &pb::RoleSpec) -> Result<Arc<Role>, Status> {
    if is_built_in(&wire.name) {
        return Err(refused(AuthError::BuiltInRole));
    }
    let mut ranges = BTreeSet::new();
    let permissions = convert_list("permissions", &wire.permissions, |item| {
        let permission = declared_permission(item.clone())?;
        match ranges.insert(permission.keys.to_pair()) {
            true => Ok(permission),
            false => Err(invalid(format!(
                "role {:?} has this range twice: keep one, or use readwrite",
                wire.name
            ))),
        }
    })?;
    Ok(Arc::new(
        Role::of(permissions)
            .map_err(refused)?
            .with_limits(limits(&wire.limits)?),
    ))
}

fn issuer(
    wire: &pb::IssuerSpec,
    existing_role: impl Fn(&String) -> Result<Arc<str>, Status>,
) -> Result<Issuer, Status> {
    let bound_role = |name: &String| match is_administrative(name) {
        true => Err(invalid(format!(
            "an issuer cannot grant the role {name}: administrators must be users"
        ))),
        false => existing_role(name),
    };
    let bindings = |field, all: &[pb::RoleBinding]| {
        convert_named_list(
            field,
            all,
            |it| &it.name,
            |it| convert_list("roles", &it.roles, bound_role),
        )
    };
    let or = |claim: &str, default: &str| Arc::from(if claim.is_empty() { default } else { claim });
    let issuer = Issuer {
        url: wire.url.as_str().into(),
        audience: wire.audience.as_str().into(),
        subject_claim: or(&wire.subject_claim, "sub"),
        groups_claim: or(&wire.groups_claim, "groups"),
        subjects: bindings("subjects", &wire.subjects)?,
        groups: bindings("groups", &wire.groups)?,
        keys: IssuerKeys::new(&wire.keys),
        requires_uid: true,
    };
    issuer.check(&wire.name).map_err(refused)?;
    Ok(issuer)
}

/// Converts a spec that is to be applied to `auth`. `admit` checks an issuer, and returns the
/// field at fault and the reason.
///
/// # Errors
/// The first invalid field, with its path in [`FIELD_HEADER`].
pub fn from_wire<E: Display>(
    wire: &pb::AccessSpec,
    auth: &AuthState,
    prune: bool,
    admit: impl Fn(&pb::IssuerSpec, &Issuer) -> Result<(), (&'static str, E)>,
) -> Result<AccessSpec, Status> {
    let roles = convert_named_list("roles", &wire.roles, |it| &it.name, role)?;
    // A role may be granted only if it exists after the apply: it is in the spec, is built in, or
    // exists now and is not pruned.
    let existing_role = |name: &String| {
        check_name(name).map_err(refused)?;
        match auth.role(name) {
            _ if roles.contains_key(&**name) || auth.has_built_in(name) => Ok(name.as_str().into()),
            Some(_) if !prune || is_built_in(name) => Ok(name.as_str().into()),
            Some(_) => Err(invalid(format!(
                "role {name:?} is not defined here, and would be pruned"
            ))),
            None => Err(invalid(format!("role {name:?} does not exist"))),
        }
    };
    let users = convert_named_list(
        "users",
        &wire.users,
        |it| &it.name,
        |user| {
            Ok(UserSpec {
                roles: Arc::new(convert_list("roles", &user.roles, existing_role)?),
                limits: limits(&user.limits)?,
            })
        },
    )?;
    // URLs must be unique, also among the existing issuers that the spec leaves unchanged.
    let kept = auth
        .issuers()
        .filter(|(name, _)| !prune && wire.issuers.iter().all(|it| *it.name != ***name));
    let mut urls: BTreeSet<_> = kept.map(|(_, issuer)| issuer.url.clone()).collect();
    let issuers = convert_named_list(
        "issuers",
        &wire.issuers,
        |it| &it.name,
        |wire| {
            let fault = |field, reason: &dyn Display| {
                in_field(invalid(format!("issuer {}: {reason}", wire.name)), field)
            };
            let issuer = issuer(wire, existing_role)?;
            admit(wire, &issuer).map_err(|(field, error)| fault(field, &error))?;
            match urls.insert(issuer.url.clone()) {
                true => Ok(Arc::new(issuer)),
                false => Err(fault("url", &"another issuer has this URL")),
            }
        },
    )?;
    Ok(AccessSpec {
        roles,
        users,
        issuers,
    })
}

/// Converts a revocation's target to the wire format.
pub fn revocation_to_wire(target: &RevocationTarget) -> pb::RevocationTarget {
    let mut wire = pb::RevocationTarget::default();
    match target {
        RevocationTarget::Certificate { serial, issuer } => {
            wire.serial = serial.to_string();
            wire.ca_name_sha256 = issuer.iter().flatten().copied().collect();
        }
        RevocationTarget::User {
            name,
            issued_before,
        } => (wire.user, wire.issued_before_unix) = (name.to_string(), *issued_before),
        RevocationTarget::Subject {
            issuer_url,
            subject,
        } => (wire.issuer, wire.subject) = (issuer_url.to_string(), subject.to_string()),
    }
    wire
}

/// Converts a spec to the wire format.
pub fn to_wire(spec: &AccessSpec) -> pb::AccessSpec {
    let limits = |limits: UserLimits| {
        limits
            .values()
            .map(|(limit, value)| (limit.name().to_owned(), value as i64))
            .collect()
    };
    let names = |roles: &BTreeSet<Arc<str>>| roles.iter().map(ToString::to_string).collect();
    let bindings = |all: &Bindings| {
        all.iter()
            .map(|(name, roles)| pb::RoleBinding {
                name: name.to_string(),
                roles: names(roles),
            })
            .collect()
    };
    let roles = spec.roles.iter().map(|(name, role)| pb::RoleSpec {
        name: name.to_string(),
        permissions: role.permissions().map(permission_to_wire).collect(),
        limits: limits(role.limits()),
    });
    let users = spec.users.iter().map(|(name, user)| pb::UserSpec {
        name: name.to_string(),
        roles: names(&user.roles),
        limits: limits(user.limits),
    });
    let issuers = spec.issuers.iter().map(|(name, issuer)| pb::IssuerSpec {
        name: name.to_string(),
        url: issuer.url.to_string(),
        audience: issuer.audience.to_string(),
        subject_claim: issuer.subject_claim.to_string(),
        groups_claim: issuer.groups_claim.to_string(),
        subjects: bindings(&issuer.subjects),
        groups: bindings(&issuer.groups),
        keys: issuer.keys_text().to_owned(),
        require_uid: None,
    });
    pb::AccessSpec {
        roles: roles.collect(),
        users: users.collect(),
        issuers: issuers.collect(),
    }
}
