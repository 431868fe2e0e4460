//! Copies users and roles, through the ordinary calls for them.
//!
//! The target keeps its own `root`, and its authentication switch. So an import never locks its
//! operator out, and never opens a tenant to everybody.

use std::collections::{BTreeSet, HashMap};

use holdfast_backup_file::{Role, User, Users};
use holdfast_proto::{
    admin::{AccessApplyRequest, AccessExportRequest, AccessSpec, SetLimitsRequest},
    authpb::UserAddOptions,
    etcdserverpb as pb,
};

use super::{failed, say, side::Side};
use crate::Failure;

const ROOT: &str = "root";

/// Sends a request of the service `$service` to `$side`. After a timeout it is repeated, so the
/// refusals in `$done` count as success.
macro_rules! change {
    ($side:expr, $service:ident.$method:ident, $request:expr, $done:expr) => {{
        let request = &$request;
        let sent =
            $side.try_call(|link| async move { link.$service().$method(request.clone()).await });
        match sent.await? {
            Err(status) if !status.message().ends_with($done) => return Err($side.refused(&status)),
            _ => {}
        }
    }};
}

/// No refusal ends with this.
const NEVER: &str = "\n";

/// The users and roles of the target that an import has created, and may change or delete.
#[derive(Clone, Default)]
pub(super) struct Imported {
    pub(super) users: BTreeSet<String>,
    pub(super) roles: BTreeSet<String>,
}

impl Imported {
    pub(super) fn has_others_than_root(&self) -> bool {
        self.users
            .iter()
            .chain(&self.roles)
            .any(|name| name != ROOT)
    }

    /// Adds those of `source`, except `root` and those that somebody else created in the target.
    pub(super) fn extend(&mut self, source: &Users, foreign: &Imported) -> Result<(), Failure> {
        let users = source.users.iter().map(|user| &user.name).collect();
        let roles = source.roles.iter().map(|role| &role.name).collect();
        let kinds: [(_, Vec<_>, _, _); 2] = [
            ("User", users, &mut self.users, &foreign.users),
            ("Role", roles, &mut self.roles, &foreign.roles),
        ];
        for (kind, names, own, foreign) in kinds {
            for name in names.into_iter().filter(|name| *name != ROOT) {
                if !foreign.contains(name) {
                    own.insert(name.clone());
                } else if !own.contains(name) {
                    say(format!(
                        "Note: {kind} {name:?} exists in the target, and stays as it is."
                    ))?;
                }
            }
        }
        if source
            .users
            .iter()
            .any(|user| user.name == ROOT && user.password_hash.is_some())
        {
            say("Note: The password of root is not copied. Set it with `user passwd root`.")?;
        }
        Ok(())
    }
}

/// The names of all users and roles.
pub(super) async fn names(side: &Side<'_>) -> Result<Imported, Failure> {
    let users =
        side.call(|link| async move { link.auth().user_list(pb::AuthUserListRequest {}).await });
    let roles =
        side.call(|link| async move { link.auth().role_list(pb::AuthRoleListRequest {}).await });
    Ok(Imported {
        users: users.await?.users.into_iter().collect(),
        roles: roles.await?.roles.into_iter().collect(),
    })
}

/// The users with the role root.
pub(super) async fn administrators(side: &Side<'_>) -> Result<Imported, Failure> {
    let mut found = Imported::default();
    for name in names(side).await?.users {
        let request = &pb::AuthUserGetRequest { name: name.clone() };
        let user = side.call(|link| async move { link.auth().user_get(request.clone()).await });
        if user.await?.roles.iter().any(|role| role == ROOT) {
            found.users.insert(name);
        }
    }
    Ok(found)
}

/// Whether authentication is on.
pub(super) async fn is_protected(target: &Side<'_>) -> Result<bool, Failure> {
    let request = pb::AuthStatusRequest {};
    let status = target.call(|link| async move { link.auth().auth_status(request).await });
    Ok(status.await?.enabled)
}

/// Refuses to copy protected keys to where everybody can read them.
pub(super) async fn check_protection(target: &Side<'_>, is_enabled: bool) -> Result<(), Failure> {
    if is_enabled && !is_protected(target).await? {
        return Err(failed(
            "authentication is on in the source, but off in the target. Create the user root there, and run `auth enable` first",
        ));
    }
    Ok(())
}

/// Makes the imported users and roles equal to those of the source.
pub(super) async fn copy(target: &Side<'_>, source: &Users, own: &Imported) -> Result<(), Failure> {
    let existing = names(target).await?;
    let users: HashMap<_, _> = source.users.iter().map(|user| (&user.name, user)).collect();
    let roles: HashMap<_, _> = source.roles.iter().map(|role| (&role.name, role)).collect();
    for name in &own.roles {
        match roles.get(name) {
            Some(role) => copy_role(target, role).await?,
            None => {
                let request = pb::AuthRoleDeleteRequest { role: name.clone() };
                change!(target, auth.role_delete, request, "role name not found");
            }
        }
    }
    for name in &own.users {
        let user = users.get(name);
        // No call removes a password.
        if existing.users.contains(name) && user.is_none_or(|user| user.password_hash.is_none()) {
            let request = pb::AuthUserDeleteRequest { name: name.clone() };
            change!(target, auth.user_delete, request, "user name not found");
        }
        if let Some(user) = user {
            copy_user(target, user, existing.users.contains(name)).await?;
        }
    }
    Ok(())
}

/// Makes all issuers, users and roles but `root` those of the source. They are created anew, so
/// that no later limit or token remains.
pub(super) async fn replace(target: &Side<'_>, source: &Users) -> Result<(), Failure> {
    let export = target
        .call(|link| async move { link.access().access_export(AccessExportRequest {}).await });
    let mut users = export.await?.spec.unwrap_or_default().users;
    users.retain(|user| user.name == ROOT);
    users
        .iter_mut()
        .for_each(|root| root.roles.retain(|role| role == ROOT));
    let request = AccessApplyRequest {
        spec: Some(AccessSpec {
            users,
            ..Default::default()
        }),
        prune: true,
        ..Default::default()
    };
    change!(target, access.access_apply, request, NEVER);
    let mut own = Imported::default();
    own.extend(source, &Imported::default())?;
    copy(target, source, &own).await?;
    copy_issuers(target, source).await?;
    source
        .notes
        .iter()
        .try_for_each(|note| say(format!("Note: {note}")))
}

/// Gives the target the issuers of the source. They replace those of the same names.
pub(super) async fn copy_issuers(target: &Side<'_>, source: &Users) -> Result<(), Failure> {
    for issuer in &source.issuers {
        let spec = AccessSpec {
            issuers: vec![issuer.clone()],
            ..Default::default()
        };
        let request = AccessApplyRequest {
            spec: Some(spec),
            ..Default::default()
        };
        change!(target, access.access_apply, request, NEVER);
    }
    Ok(())
}

async fn copy_role(target: &Side<'_>, role: &Role) -> Result<(), Failure> {
    let name = || role.name.clone();
    let request = pb::AuthRoleAddRequest { name: name() };
    change!(target, auth.role_add, request, "already exists");
    let request = &pb::AuthRoleGetRequest { role: name() };
    let found = target.call(|link| async move { link.auth().role_get(request.clone()).await });
    let found = found.await?.perm;
    for extra in found.iter().filter(|one| !role.permissions.contains(one)) {
        let request = pb::AuthRoleRevokePermissionRequest {
            role: name(),
            key: extra.key.clone(),
            range_end: extra.range_end.clone(),
        };
        change!(
            target,
            auth.role_revoke_permission,
            request,
            "not granted to the role"
        );
    }
    for missing in role.permissions.iter().filter(|one| !found.contains(one)) {
        let request = pb::AuthRoleGrantPermissionRequest {
            name: name(),
            perm: Some(missing.clone()),
        };
        change!(target, auth.role_grant_permission, request, NEVER);
    }
    if !role.limits.is_empty() {
        change!(
            target,
            admin.set_role_limits,
            limits(name(), &role.limits),
            NEVER
        );
    }
    Ok(())
}

async fn copy_user(target: &Side<'_>, user: &User, existed: bool) -> Result<(), Failure> {
    let name = || user.name.clone();
    match user.password_hash.clone() {
        Some(hashed_password) if existed => {
            let request = pb::AuthUserChangePasswordRequest {
                name: name(),
                password: String::new(),
                hashed_password,
            };
            change!(target, auth.user_change_password, request, NEVER);
        }
        hash => {
            let no_password = hash.is_none();
            let request = pb::AuthUserAddRequest {
                name: name(),
                password: String::new(),
                options: Some(UserAddOptions { no_password }),
                hashed_password: hash.unwrap_or_default(),
            };
            change!(target, auth.user_add, request, "already exists");
        }
    }
    let request = &pb::AuthUserGetRequest { name: name() };
    let found = target.call(|link| async move { link.auth().user_get(request.clone()).await });
    let found = found.await?.roles;
    for role in found
        .iter()
        .filter(|role| !user.roles.contains(role))
        .cloned()
    {
        let request = pb::AuthUserRevokeRoleRequest { name: name(), role };
        change!(
            target,
            auth.user_revoke_role,
            request,
            "not granted to the user"
        );
    }
    for role in user
        .roles
        .iter()
        .filter(|role| !found.contains(role))
        .cloned()
    {
        let request = pb::AuthUserGrantRoleRequest { user: name(), role };
        change!(target, auth.user_grant_role, request, NEVER);
    }
    if !user.limits.is_empty() {
        change!(
            target,
            admin.set_user_limits,
            limits(name(), &user.limits),
            NEVER
        );
    }
    Ok(())
}

fn limits(name: String, limits: &[(&str, i64)]) -> SetLimitsRequest {
    let limits = limits
        .iter()
        .map(|(limit, value)| ((*limit).to_owned(), *value));
    SetLimitsRequest {
        name,
        limits: limits.collect(),
        reset_limits: Vec::new(),
    }
}
