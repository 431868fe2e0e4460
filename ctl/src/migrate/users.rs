//! Copies users and roles, through the ordinary calls for them.
//!
//! The target keeps its own `root`, and its authentication switch. So an import never locks its
//! operator out, and never opens a tenant to everybody.

use std::collections::BTreeSet;

use holdfast_api::grpc::access_spec::{revocation_to_wire, to_wire};
use holdfast_auth::{AuthState, PLATFORM_ADMIN, ROOT};
use holdfast_client::ErrorKind;
use holdfast_proto::{
    admin::{AccessApplyRequest, AccessSpec, RevokeRequest},
    etcdserverpb as pb,
};
use prost::Message;

use super::{failed, print_line, side::ImportClient};
use crate::Failure;

/// Small, because a tenant may have a low limit of the size of requests.
const PART_BYTES: usize = 32 << 10;
const REVOCATIONS_PER_PART: usize = 250;

/// Sends a request of the service `$service` to `$side`. After a timeout it is repeated, so the
/// refusal of the kind `$done` counts as success.
macro_rules! change {
    ($side:expr, $service:ident.$method:ident, $request:expr, $done:expr) => {{
        let request = &$request;
        let sent =
            $side.try_call(|link| async move { link.$service().$method(request.clone()).await });
        match sent.await? {
            Err(status) if Some(ErrorKind::of(&status)) != $done => {
                return Err($side.refused(&status));
            }
            _ => {}
        }
    }};
}

/// The users and roles of the target that an import has created, and may change or delete.
#[derive(Clone, Default)]
pub(super) struct ImportedNames {
    pub(super) users: BTreeSet<String>,
    pub(super) roles: BTreeSet<String>,
}

impl ImportedNames {
    pub(super) fn has_others_than_root(&self) -> bool {
        self.users
            .iter()
            .chain(&self.roles)
            .any(|name| name != ROOT)
    }

    /// Adds the users and roles of `source`, except `root` and those in `foreign`, which already
    /// exist in the target.
    pub(super) fn extend(
        &mut self,
        source: &AuthState,
        foreign: &ImportedNames,
    ) -> Result<(), Failure> {
        let spec = source.spec();
        let users = spec.users.keys().map(ToString::to_string).collect();
        let roles = spec.roles.keys().map(ToString::to_string).collect();
        let kinds: [(_, Vec<_>, _, _); 2] = [
            ("User", users, &mut self.users, &foreign.users),
            ("Role", roles, &mut self.roles, &foreign.roles),
        ];
        for (kind, names, own, foreign) in kinds {
            for name in names.into_iter().filter(|name| name != ROOT) {
                if !foreign.contains(&name) {
                    own.insert(name);
                } else if !own.contains(&name) {
                    print_line(format!(
                        "Note: {kind} {name:?} exists in the target, and stays as it is."
                    ))?;
                }
            }
        }
        if source
            .user(ROOT)
            .is_some_and(|root| root.password.is_some())
        {
            print_line(
                "Note: The password of root is not copied. Set it with `user passwd root`.",
            )?;
        }
        Ok(())
    }
}

/// A note for each administrator of the source's platform, who is none of the target's.
pub(crate) fn lost_platform_roles(source: &AuthState) -> impl Iterator<Item = String> {
    let users = source
        .users()
        .filter(|it| it.roles.contains(PLATFORM_ADMIN));
    users.map(|it| {
        format!(
            "Note: User {:?} does not get the role {PLATFORM_ADMIN}.",
            it.name
        )
    })
}

/// The names of all users and roles.
pub(super) async fn names(side: &ImportClient<'_>) -> Result<ImportedNames, Failure> {
    let users =
        side.call(|link| async move { link.auth().user_list(pb::AuthUserListRequest {}).await });
    let roles =
        side.call(|link| async move { link.auth().role_list(pb::AuthRoleListRequest {}).await });
    Ok(ImportedNames {
        users: users.await?.users.into_iter().collect(),
        roles: roles.await?.roles.into_iter().collect(),
    })
}

/// Whether authentication is on.
pub(super) async fn is_auth_enabled(target: &ImportClient<'_>) -> Result<bool, Failure> {
    let request = pb::AuthStatusRequest {};
    let status = target.call(|link| async move { link.auth().auth_status(request).await });
    Ok(status.await?.enabled)
}

/// Whether authentication is on in a source. etcd 3.4 cannot tell, so its users count instead.
pub(super) async fn has_auth(source: &ImportClient<'_>) -> Result<bool, Failure> {
    Ok(match auth_status(source).await? {
        Some(status) => status.enabled,
        None => !names(source).await?.users.is_empty(),
    })
}

/// `None` for etcd 3.4, which lacks this call.
pub(super) async fn auth_status(
    source: &ImportClient<'_>,
) -> Result<Option<pb::AuthStatusResponse>, Failure> {
    let request = pb::AuthStatusRequest {};
    let status = source.try_call(|link| async move { link.auth().auth_status(request).await });
    Ok(status.await?.ok())
}

/// Refuses to copy protected keys to where everybody can read them.
pub(crate) async fn check_target_auth(
    target: &ImportClient<'_>,
    is_enabled: bool,
) -> Result<(), Failure> {
    if is_enabled && !is_auth_enabled(target).await? {
        return Err(failed(
            "authentication is on in the source, but off in the target. Create the user root there, and run `auth enable` first",
        ));
    }
    Ok(())
}

/// Deletes the imported users and roles that [`copy`] cannot make equal to those of the source.
pub(super) async fn prune(
    target: &ImportClient<'_>,
    source: &AuthState,
    own: &ImportedNames,
) -> Result<(), Failure> {
    let existing = names(target).await?;
    let roles = source.spec().roles;
    for name in own
        .roles
        .iter()
        .filter(|name| !roles.contains_key(name.as_str()))
    {
        let request = pb::AuthRoleDeleteRequest { role: name.clone() };
        change!(
            target,
            auth.role_delete,
            request,
            Some(ErrorKind::RoleNotFound)
        );
    }
    for name in own.users.intersection(&existing.users) {
        // No call removes a password, so a user without one is deleted, and `copy` creates it
        // again.
        if source.user(name).is_none_or(|user| user.password.is_none()) {
            let request = pb::AuthUserDeleteRequest { name: name.clone() };
            change!(
                target,
                auth.user_delete,
                request,
                Some(ErrorKind::UserNotFound)
            );
        }
    }
    Ok(())
}

/// Creates or updates the imported users and roles that the source has.
pub(super) async fn copy(
    target: &ImportClient<'_>,
    source: &AuthState,
    own: &ImportedNames,
) -> Result<(), Failure> {
    let AccessSpec {
        mut roles,
        mut users,
        ..
    } = to_wire(&source.spec());
    roles.retain(|role| own.roles.contains(&role.name));
    users.retain(|user| own.users.contains(&user.name));
    for user in &mut users {
        user.roles.retain(|role| role != PLATFORM_ADMIN);
    }
    for roles in split_into_parts(roles.into_iter()) {
        apply(
            target,
            AccessSpec {
                roles,
                ..Default::default()
            },
        )
        .await?;
    }
    for users in split_into_parts(users.into_iter()) {
        apply(
            target,
            AccessSpec {
                users,
                ..Default::default()
            },
        )
        .await?;
    }
    for user in source
        .users()
        .filter(|user| own.users.contains(&*user.name))
    {
        if let Some(hash) = &user.password {
            let request = pb::AuthUserChangePasswordRequest {
                name: user.name.to_string(),
                password: String::new(),
                hashed_password: hash.as_str().to_owned(),
            };
            change!(target, auth.user_change_password, request, None);
        }
    }
    Ok(())
}

/// Adds the revocations of the source to those of the target.
/// Returns how many were in the parts that a full list has refused.
pub(crate) async fn copy_revocations(
    target: &ImportClient<'_>,
    source: &AuthState,
) -> Result<usize, Failure> {
    let mut left_out = 0;
    // In this order, a list that becomes full accepts all.
    let revocations = source.revocations_for_copy();
    for targets in revocations
        .chunks(REVOCATIONS_PER_PART)
        .flat_map(|some| split_into_parts(some.iter().map(|it| revocation_to_wire(&it.target))))
    {
        let request = &RevokeRequest {
            targets,
            allow_unknown: true,
            ..Default::default()
        };
        let sent =
            target.try_call(|link| async move { link.access().revoke(request.clone()).await });
        match sent.await? {
            Ok(_) => {}
            Err(status) if ErrorKind::of(&status) == ErrorKind::RevocationsFull => {
                left_out += request.targets.len();
            }
            Err(status) => {
                let error = target.refused(&status);
                return Err(failed(format!(
                    "cannot copy the source's revocations: {error}\nRepeat the command when that is solved. A restore can omit them with --without-revocations"
                )));
            }
        }
    }
    Ok(left_out)
}

/// Gives the target the issuers of the source. They replace those of the same names.
pub(super) async fn copy_issuers(
    target: &ImportClient<'_>,
    source: &AuthState,
) -> Result<(), Failure> {
    for issuers in split_into_parts(to_wire(&source.spec()).issuers.into_iter()) {
        apply(
            target,
            AccessSpec {
                issuers,
                ..Default::default()
            },
        )
        .await?;
    }
    Ok(())
}

async fn apply(target: &ImportClient<'_>, spec: AccessSpec) -> Result<(), Failure> {
    let request = AccessApplyRequest {
        spec: Some(spec),
        ..Default::default()
    };
    change!(target, access.access_apply, request, None);
    Ok(())
}

/// Splits items into lists of at most [`PART_BYTES`]. A larger item gets a list of its own.
fn split_into_parts<T: Message>(items: impl Iterator<Item = T>) -> Vec<Vec<T>> {
    let (mut parts, mut bytes) = (Vec::<Vec<T>>::new(), 0);
    for item in items {
        bytes += item.encoded_len();
        match parts.last_mut() {
            Some(part) if bytes <= PART_BYTES => part.push(item),
            _ => {
                bytes = item.encoded_len();
                parts.push(vec![item]);
            }
        }
    }
    parts
}
