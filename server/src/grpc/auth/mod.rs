//! The Auth service: authentication, users, roles and login.

pub(crate) mod passwords;

use super::requirements::{PolicyOnly, RoleOnly};
use crate::calls::audit::range_text;
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::errors::{background_failed, refuse, unexpected_result};
use crate::calls::reader::TenantReader;
use crate::calls::work::ReadCost;
use crate::calls::writer::TenantWriter;
use bytes::Bytes;
use holdfast_api::grpc::access_spec::{permission, permission_to_wire};
use holdfast_api::grpc::status;
use holdfast_auth::{
    AuthChange, AuthError, AuthState, Denied, KeyRange, ROOT, RequiredRole, Role, is_built_in,
};
use holdfast_config::Config;
use holdfast_connections::response_body::EncodedResponse;
use holdfast_login::token_of;
use holdfast_node::admission::detached::detached;
use holdfast_node::security::Security;
use holdfast_proto::{Rpc, authpb, etcdserverpb as pb};
use holdfast_state::{Command, CommandResponse, Refusal, Tenant};
use passwords::{Passwords, has_reusable_token};
use std::sync::Arc;
use tonic::{Code, Request, Status};

/// Changes users or roles through the log and returns only the response header.
macro_rules! change {
    ($self:ident, $rpc:ident, $request:ident, $wire:ident => $change:expr, $response:ident) => {{
        let (call, $wire) = Call::begin($self.connection, Rpc::$rpc, $request).await;
        call.run(async {
            let read = || Ok::<_, Status>($change);
            let change = match read() {
                Ok(change) => change,
                Err(invalid) => {
                    // Check the policy first, so that an unauthorized caller does not learn what is
                    // wrong with its request.
                    call.check_policy().await?;
                    return Err(invalid);
                }
            };
            let header = $self.change(&call, change).await?;
            Ok(pb::$response {
                header: Some(header),
            })
        })
        .await
        .map(EncodedResponse::new)
    }};
}

/// The handlers of `etcdserverpb.Auth`.
pub(crate) struct AuthService<'a> {
    connection: &'a Arc<Connection>,
    tenant: &'a Arc<Tenant>,
    security: &'a Security,
    config: &'a Config,
    passwords: Passwords<'a>,
    reader: TenantReader<'a>,
}

impl<'a> AuthService<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        AuthService {
            connection,
            tenant: &connection.tenant,
            security: &connection.node().security,
            config: &connection.node().config,
            passwords: Passwords::new(connection),
            reader: TenantReader::new(connection),
        }
    }

    pub(crate) async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> Result<EncodedResponse<pb::AuthEnableResponse>, Status> {
        let (call, _) = Call::begin(self.connection, Rpc::AuthEnable, request).await;
        call.run(async {
            call.authorize(RoleOnly(RequiredRole::Admin)).await?;
            self.connection.linearizable().await?;
            self.check_root_can_log_in()?;
            let header = self.change(&call, AuthChange::Enable).await?;
            Ok(pb::AuthEnableResponse {
                header: Some(header),
            })
        })
        .await
        .map(EncodedResponse::new)
    }

    pub(crate) async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Result<EncodedResponse<pb::AuthDisableResponse>, Status> {
        change!(self, AuthDisable, request, _wire => self.disable_auth()?, AuthDisableResponse)
    }

    pub(crate) async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Result<EncodedResponse<pb::AuthStatusResponse>, Status> {
        let (call, _) = Call::begin(self.connection, Rpc::AuthStatus, request).await;
        call.run(async {
            self.connection.linearizable().await?;
            call.authorize(RoleOnly(RequiredRole::Any)).await?;
            let auth = self.tenant.auth();
            // This call needs no authentication, so hide the revision from unauthenticated clients.
            let revision = call.identity().map_or(0, |_| self.tenant.revision());
            Ok(pb::AuthStatusResponse {
                header: Some(self.connection.header_at(revision)),
                enabled: auth.is_enabled(),
                auth_revision: auth.revision(),
            })
        })
        .await
        .map(EncodedResponse::new)
    }

    pub(crate) async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Result<EncodedResponse<pb::AuthenticateResponse>, Status> {
        let presented_token = token_of(request.metadata().as_ref()).ok().flatten();
        let presented_token = presented_token.map(str::to_owned);
        let (call, wire) = Call::begin(self.connection, Rpc::Authenticate, request).await;
        call.audit().set_object(&wire.name);
        call.run(async {
            self.connection.linearizable().await?;
            call.authorize(RoleOnly(RequiredRole::Any)).await?;
            let token = match presented_token {
                Some(token)
                    if call
                        .identity()
                        .is_ok_and(|identity| has_reusable_token(identity, &wire.name)) =>
                {
                    token
                }
                _ => self.passwords.login(wire).await?,
            };
            // The login may have waited for long. Other members reject the tokens of a member that
            // was removed in the meantime.
            self.connection.linearizable().await?;
            Ok(pb::AuthenticateResponse {
                header: Some(self.connection.header()),
                token,
            })
        })
        .await
        .map(EncodedResponse::new)
        .map_err(make_retryable)
    }

    pub(crate) async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Result<EncodedResponse<pb::AuthUserAddResponse>, Status> {
        let (call, wire) = Call::begin(self.connection, Rpc::UserAdd, request).await;
        call.audit().set_object(&wire.name);
        call.run(async {
            // Check first, so that unauthorized clients cannot cause password hashing.
            call.authorize(RoleOnly(RequiredRole::Admin)).await?;
            if wire.name.is_empty() {
                return Err(refuse(Refusal::Auth(AuthError::UserNameEmpty)));
            }
            // Another member may have changed the users.
            self.connection.linearizable().await?;
            if self.tenant.auth().user(&wire.name).is_some() {
                return Err(refuse(Refusal::Auth(AuthError::UserExists)));
            }
            let no_password = wire.options.is_some_and(|options| options.no_password);
            let password = if no_password {
                None
            } else {
                Some(
                    self.passwords
                        .hash_password(&call, wire.password, wire.hashed_password)
                        .await?,
                )
            };
            let change = AuthChange::UserAdd {
                name: wire.name,
                password,
            };
            let header = self.change(&call, change).await?;
            Ok(pb::AuthUserAddResponse {
                header: Some(header),
            })
        })
        .await
        .map(EncodedResponse::new)
    }

    pub(crate) async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Result<EncodedResponse<pb::AuthUserGetResponse>, Status> {
        let (call, wire) = Call::begin(self.connection, Rpc::UserGet, request).await;
        call.audit().set_object(&wire.name);
        call.run(async {
            self.connection.linearizable().await?;
            call.authorize(RoleOnly(RequiredRole::AuditorOrUser(&wire.name)))
                .await?;
            let name = wire.name.clone();
            // The state for which the call was authorized, also if the read has to wait.
            let auth = self.tenant.auth().clone();
            let roles = auth.user(&name).map_or(0, |user| user.roles.len());
            self.reader
                .read_list(ReadCost::for_names(roles), move |connection| {
                    let user = auth
                        .user(&name)
                        .ok_or_else(|| refuse(Refusal::Auth(AuthError::UserNotFound)))?;
                    Ok(pb::AuthUserGetResponse {
                        header: Some(connection.header()),
                        roles: user.roles.iter().map(ToString::to_string).collect(),
                    })
                })
                .await
        })
        .await
    }

    pub(crate) async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> Result<EncodedResponse<pb::AuthUserListResponse>, Status> {
        let (call, _) = Call::begin(self.connection, Rpc::UserList, request).await;
        call.run(async {
            self.connection.linearizable().await?;
            call.authorize(PolicyOnly).await?;
            let auth = self.tenant.auth().clone();
            let users = auth.users().len();
            self.reader
                .read_list(ReadCost::for_names(users), move |connection| {
                    Ok(pb::AuthUserListResponse {
                        header: Some(connection.header()),
                        users: auth.users().map(|user| user.name.to_string()).collect(),
                    })
                })
                .await
        })
        .await
    }

    pub(crate) async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Result<EncodedResponse<pb::AuthUserDeleteResponse>, Status> {
        change!(self, UserDelete, request, wire => AuthChange::UserDelete { name: wire.name }, AuthUserDeleteResponse)
    }

    pub(crate) async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<EncodedResponse<pb::AuthUserChangePasswordResponse>, Status> {
        let (call, wire) = Call::begin(self.connection, Rpc::UserChangePassword, request).await;
        call.audit().set_object(&wire.name);
        call.run(async {
            call.authorize(RoleOnly(RequiredRole::AdminOrUser(&wire.name)))
                .await?;
            if !call.identity()?.has_just_logged_in() && call.authorize(RoleOnly(RequiredRole::Admin)).await.is_err() {
                // A stolen short-lived token, or a certificate that is revoked later, must not
                // create a permanent password.
                return Err(Status::permission_denied(
                    "etcdserver: permission denied: to change your own password, first log in again with your current password, without sending a token",
                ));
            }
            let _exclusive = self.security.begin_password_change(self.tenant.id, &call.identity()?.caller, &wire.name)
                .ok_or_else(|| Status::resource_exhausted("etcdserver: too many requests"))?;
            self.connection.linearizable().await?;
            if self.tenant.auth().user(&wire.name).is_none() {
                return Err(refuse(Refusal::Auth(AuthError::UserNotFound)));
            }
            if !wire.hashed_password.is_empty() {
                // Only administrators may provide a hash, since it can be more expensive to verify
                // than the server's own.
                call.authorize(RoleOnly(RequiredRole::Admin)).await?;
            }
            let password = self.passwords.hash_password(&call, wire.password, wire.hashed_password).await?;
            let change = AuthChange::UserChangePassword {
                name: wire.name,
                password: Some(password),
            };
            let header = self.change(&call, change).await?;
            Ok(pb::AuthUserChangePasswordResponse {
                header: Some(header),
            })
        })
        .await
        .map(EncodedResponse::new)
    }

    pub(crate) async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Result<EncodedResponse<pb::AuthUserGrantRoleResponse>, Status> {
        change!(self, UserGrantRole, request, wire => AuthChange::UserGrantRole { user: wire.user, role: wire.role }, AuthUserGrantRoleResponse)
    }

    pub(crate) async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Result<EncodedResponse<pb::AuthUserRevokeRoleResponse>, Status> {
        change!(self, UserRevokeRole, request, wire => AuthChange::UserRevokeRole { user: wire.name, role: wire.role }, AuthUserRevokeRoleResponse)
    }

    pub(crate) async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Result<EncodedResponse<pb::AuthRoleAddResponse>, Status> {
        change!(self, RoleAdd, request, wire => AuthChange::RoleAdd { name: wire.name }, AuthRoleAddResponse)
    }

    pub(crate) async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Result<EncodedResponse<pb::AuthRoleGetResponse>, Status> {
        let (call, wire) = Call::begin(self.connection, Rpc::RoleGet, request).await;
        call.audit().set_object(&wire.role);
        call.run(async {
            self.connection.linearizable().await?;
            call.authorize(RoleOnly(RequiredRole::AuditorOrHolder(&wire.role)))
                .await?;
            let name = wire.role.clone();
            let auth = self.tenant.auth().clone();
            let permissions = auth.role(&name).map_or(0, |role| role.permissions().len());
            self.reader
                .read_list(ReadCost::for_names(permissions), move |connection| {
                    Ok(pb::AuthRoleGetResponse {
                        header: Some(connection.header()),
                        perm: permissions_of(&auth, &name)?,
                    })
                })
                .await
        })
        .await
    }

    pub(crate) async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Result<EncodedResponse<pb::AuthRoleListResponse>, Status> {
        let (call, _) = Call::begin(self.connection, Rpc::RoleList, request).await;
        call.run(async {
            self.connection.linearizable().await?;
            call.authorize(PolicyOnly).await?;
            let auth = self.tenant.auth().clone();
            let roles = auth.roles().len();
            self.reader
                .read_list(ReadCost::for_names(roles), move |connection| {
                    Ok(pb::AuthRoleListResponse {
                        header: Some(connection.header()),
                        roles: auth.roles().map(|(name, _)| name.to_owned()).collect(),
                    })
                })
                .await
        })
        .await
    }

    pub(crate) async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Result<EncodedResponse<pb::AuthRoleDeleteResponse>, Status> {
        change!(self, RoleDelete, request, wire => AuthChange::RoleDelete { name: wire.role }, AuthRoleDeleteResponse)
    }

    pub(crate) async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<EncodedResponse<pb::AuthRoleGrantPermissionResponse>, Status> {
        change!(self, RoleGrantPermission, request, wire => AuthChange::RoleGrantPermission {
            role: wire.name,
            permission: wire.perm.map(permission).transpose()?,
        }, AuthRoleGrantPermissionResponse)
    }

    pub(crate) async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Result<EncodedResponse<pb::AuthRoleRevokePermissionResponse>, Status> {
        change!(self, RoleRevokePermission, request, wire => AuthChange::RoleRevokePermission {
            role: wire.role,
            keys: KeyRange::from_pair(wire.key, wire.range_end),
        }, AuthRoleRevokePermissionResponse)
    }

    /// The change that disables authentication.
    ///
    /// # Errors
    /// The client has selected its tenant only by host name. Without authentication it could no
    /// longer use the tenant, nor enable authentication again.
    fn disable_auth(&self) -> Result<AuthChange, Status> {
        match self.connection.identity.is_by_host_name() {
            true => Err(status::denied(Denied::NeedsCertificate)),
            false => Ok(AuthChange::Disable),
        }
    }

    /// Checks that a user could log in with the root role once authentication is enabled.
    ///
    /// # Errors
    /// No user could, as far as this member knows.
    fn check_root_can_log_in(&self) -> Result<(), Status> {
        let auth = self.tenant.auth();
        // If the user `root` is missing, enabling authentication fails with etcd's error.
        let has_root_user = auth.user(ROOT).is_some_and(|root| root.is_root());
        let mut admins = auth.users().filter(|user| user.is_root());
        let has_password = admins.any(|user| user.password.is_some());
        let missing = self.config.missing_for_certified_users();
        if !has_root_user || has_password || missing.is_empty() {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "etcdserver: no user could log in with the role root: none of them has a password, and client certificates name users only with {}",
            missing.join(", ")
        )))
    }

    pub(crate) async fn change(
        &self,
        call: &Call<'_>,
        change: AuthChange,
    ) -> Result<pb::ResponseHeader, Status> {
        call.audit().set_object(&object_of(&change));
        call.audit()
            .set_related_keys(|| keys_of(&self.tenant.auth(), &change));
        let command = call.authorize_change(Command::Auth(change)).await?;
        let (connection, account) = (self.connection.clone(), call.account().clone());
        // Detached, because the write holds a permit that the tenant's other changes wait for.
        let committed = detached(async move {
            TenantWriter::new(&connection)
                .write(&account, command)
                .await
        });
        match committed.await.ok_or_else(background_failed)??.0 {
            CommandResponse::Done { revision, .. } => {
                call.audit().set_revision(revision);
                Ok(self.connection.header_at(revision))
            }
            _ => Err(unexpected_result()),
        }
    }
}

/// The keys to which a change grants or revokes access, for the audit log.
fn keys_of(auth: &AuthState, change: &AuthChange) -> Vec<KeyRange> {
    match change {
        AuthChange::RoleGrantPermission { permission, .. } => {
            let permission = permission.iter();
            permission
                .map(|permission| permission.keys.clone())
                .collect()
        }
        AuthChange::RoleRevokePermission { keys, .. } => vec![keys.clone()],
        AuthChange::UserGrantRole { role, .. }
        | AuthChange::UserRevokeRole { role, .. }
        | AuthChange::RoleDelete { name: role } => {
            let permissions = auth.role(role).into_iter().flat_map(Role::permissions);
            permissions
                .map(|permission| permission.keys.clone())
                .collect()
        }
        _ => Vec::new(),
    }
}

/// The object of a change, for the audit log.
fn object_of(change: &AuthChange) -> String {
    match change {
        AuthChange::Enable
        | AuthChange::Disable
        | AuthChange::Batch(_)
        | AuthChange::Revoke(_)
        | AuthChange::Unrevoke(_)
        | AuthChange::RecordWriters
        | AuthChange::UpgradePassword { .. } => String::new(),
        AuthChange::UserAdd { name, .. }
        | AuthChange::UserDelete { name }
        | AuthChange::UserChangePassword { name, .. }
        | AuthChange::RoleAdd { name }
        | AuthChange::RoleDelete { name } => name.clone(),
        AuthChange::UserGrantRole { user, role } | AuthChange::UserRevokeRole { user, role } => {
            format!("{user}, role {role}")
        }
        AuthChange::RoleGrantPermission { role, permission } => match permission {
            Some(permission) => {
                format!(
                    "{role}, {:?} {}",
                    permission.kind,
                    range_text(&permission.keys)
                )
            }
            None => role.clone(),
        },
        AuthChange::RoleRevokePermission { role, keys } => format!("{role}, {}", range_text(keys)),
        AuthChange::UserSetLimits { name, changes }
        | AuthChange::RoleSetLimits { name, changes } => {
            changes
                .iter()
                .fold(name.clone(), |text, (limit, value)| match value {
                    Some(value) => format!("{text}, {}={value}", limit.name()),
                    None => format!("{text}, reset {}", limit.name()),
                })
        }
    }
}

fn permissions_of(auth: &AuthState, role: &str) -> Result<Vec<authpb::Permission>, Status> {
    use authpb::permission::Type;
    let name = role;
    if name != ROOT && is_built_in(name) {
        return Ok(Vec::new());
    }
    let role: &Role = auth
        .role(role)
        .ok_or_else(|| refuse(Refusal::Auth(AuthError::RoleNotFound)))?;
    if name == ROOT {
        // The root role has no stored permissions, but etcd's tools expect this one.
        return Ok(vec![authpb::Permission {
            perm_type: Type::Readwrite as i32,
            key: Bytes::new(),
            range_end: Bytes::from_static(&[0]),
        }]);
    }
    Ok(role.permissions().map(permission_to_wire).collect())
}

/// Makes a login error retryable. Go's client logs in before it opens a stream, and ignores the
/// code of errors whose text it knows. `server stopped` or `no leader` would permanently end the
/// client's watches.
fn make_retryable(status: Status) -> Status {
    if status.code() != Code::Unavailable {
        return status;
    }
    Status::unavailable(format!("cannot log in now: {}", status.message()))
}
