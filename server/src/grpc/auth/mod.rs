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
use holdfast_node::admission::detached::detached;
use holdfast_node::security::Security;
use holdfast_proto::{authpb, etcdserverpb as pb};
use holdfast_state::{Command, CommandResponse, Refusal, Tenant};
use passwords::Passwords;
use std::sync::Arc;
use tonic::{Code, Status};

/// Changes users or roles through the log and returns only the response header.
macro_rules! change {
    ($self:ident, $call:ident, $change:expr, $response:ident) => {{
        let read = || Ok::<_, Status>($change);
        let change = match read() {
            Ok(change) => change,
            Err(invalid) => {
                // Check the policy first, so that an unauthorized caller does not learn what is
                // wrong with its request.
                $call.check_policy().await?;
                return Err(invalid);
            }
        };
        let header = Some($self.change($call, change).await?);
        Ok(pb::$response { header })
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
        call: &Call<'_>,
        _: pb::AuthEnableRequest,
    ) -> Result<pb::AuthEnableResponse, Status> {
        call.authorize(RoleOnly(RequiredRole::Admin)).await?;
        self.connection.linearizable().await?;
        self.check_root_can_log_in()?;
        let header = self.change(call, AuthChange::Enable).await?;
        Ok(pb::AuthEnableResponse {
            header: Some(header),
        })
    }

    pub(crate) async fn auth_disable(
        &self,
        call: &Call<'_>,
        _: pb::AuthDisableRequest,
    ) -> Result<pb::AuthDisableResponse, Status> {
        change!(self, call, self.disable_auth()?, AuthDisableResponse)
    }

    pub(crate) async fn auth_status(
        &self,
        call: &Call<'_>,
        _: pb::AuthStatusRequest,
    ) -> Result<pb::AuthStatusResponse, Status> {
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
    }

    pub(crate) fn authenticate(
        &self,
        call: &Call<'_>,
        wire: pb::AuthenticateRequest,
    ) -> impl Future<Output = Result<pb::AuthenticateResponse, Status>> {
        call.audit().set_object(&wire.name);
        async move {
            self.connection.linearizable().await?;
            call.authorize(RoleOnly(RequiredRole::Any)).await?;
            // After a start, the other members' proofs save the hashes of all clients that return.
            self.connection.node().learn_extended_tokens().await;
            let token = self.passwords.login(call, wire).await?;
            // The login may have waited for long. Other members reject the tokens of a member that
            // was removed in the meantime.
            self.connection.linearizable().await?;
            Ok(pb::AuthenticateResponse {
                header: Some(self.connection.header()),
                token,
            })
        }
    }

    pub(crate) fn user_add(
        &self,
        call: &Call<'_>,
        wire: pb::AuthUserAddRequest,
    ) -> impl Future<Output = Result<pb::AuthUserAddResponse, Status>> {
        call.audit().set_object(&wire.name);
        async move {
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
                        .hash_password(call, wire.password, wire.hashed_password)
                        .await?,
                )
            };
            let change = AuthChange::UserAdd {
                name: wire.name,
                password,
            };
            let header = self.change(call, change).await?;
            Ok(pb::AuthUserAddResponse {
                header: Some(header),
            })
        }
    }

    pub(crate) fn user_get(
        &self,
        call: &Call<'_>,
        wire: pb::AuthUserGetRequest,
    ) -> impl Future<Output = Result<EncodedResponse<pb::AuthUserGetResponse>, Status>> {
        call.audit().set_object(&wire.name);
        async move {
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
        }
    }

    pub(crate) async fn user_list(
        &self,
        call: &Call<'_>,
        _: pb::AuthUserListRequest,
    ) -> Result<EncodedResponse<pb::AuthUserListResponse>, Status> {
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
    }

    pub(crate) async fn user_delete(
        &self,
        call: &Call<'_>,
        wire: pb::AuthUserDeleteRequest,
    ) -> Result<pb::AuthUserDeleteResponse, Status> {
        change!(
            self,
            call,
            AuthChange::UserDelete { name: wire.name },
            AuthUserDeleteResponse
        )
    }

    pub(crate) fn user_change_password(
        &self,
        call: &Call<'_>,
        wire: pb::AuthUserChangePasswordRequest,
    ) -> impl Future<Output = Result<pb::AuthUserChangePasswordResponse, Status>> {
        call.audit().set_object(&wire.name);
        async move {
            call.authorize(RoleOnly(RequiredRole::AdminOrUser(&wire.name)))
                .await?;
            if !call.identity()?.has_just_logged_in()
                && call.authorize(RoleOnly(RequiredRole::Admin)).await.is_err()
            {
                // A stolen short-lived token, or a certificate that is revoked later, must not
                // create a permanent password.
                return Err(Status::permission_denied(
                    "etcdserver: permission denied: to change your own password, first log in again with your current password, without sending a token",
                ));
            }
            let _exclusive = self
                .security
                .begin_password_change(self.tenant.id, &call.identity()?.caller, &wire.name)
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
            let password = self
                .passwords
                .hash_password(call, wire.password, wire.hashed_password)
                .await?;
            let change = AuthChange::UserChangePassword {
                name: wire.name,
                password: Some(password),
            };
            let header = self.change(call, change).await?;
            Ok(pb::AuthUserChangePasswordResponse {
                header: Some(header),
            })
        }
    }

    pub(crate) async fn user_grant_role(
        &self,
        call: &Call<'_>,
        wire: pb::AuthUserGrantRoleRequest,
    ) -> Result<pb::AuthUserGrantRoleResponse, Status> {
        change!(
            self,
            call,
            AuthChange::UserGrantRole {
                user: wire.user,
                role: wire.role
            },
            AuthUserGrantRoleResponse
        )
    }

    pub(crate) async fn user_revoke_role(
        &self,
        call: &Call<'_>,
        wire: pb::AuthUserRevokeRoleRequest,
    ) -> Result<pb::AuthUserRevokeRoleResponse, Status> {
        change!(
            self,
            call,
            AuthChange::UserRevokeRole {
                user: wire.name,
                role: wire.role
            },
            AuthUserRevokeRoleResponse
        )
    }

    pub(crate) async fn role_add(
        &self,
        call: &Call<'_>,
        wire: pb::AuthRoleAddRequest,
    ) -> Result<pb::AuthRoleAddResponse, Status> {
        change!(
            self,
            call,
            AuthChange::RoleAdd { name: wire.name },
            AuthRoleAddResponse
        )
    }

    pub(crate) fn role_get(
        &self,
        call: &Call<'_>,
        wire: pb::AuthRoleGetRequest,
    ) -> impl Future<Output = Result<EncodedResponse<pb::AuthRoleGetResponse>, Status>> {
        call.audit().set_object(&wire.role);
        async move {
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
        }
    }

    pub(crate) async fn role_list(
        &self,
        call: &Call<'_>,
        _: pb::AuthRoleListRequest,
    ) -> Result<EncodedResponse<pb::AuthRoleListResponse>, Status> {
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
    }

    pub(crate) async fn role_delete(
        &self,
        call: &Call<'_>,
        wire: pb::AuthRoleDeleteRequest,
    ) -> Result<pb::AuthRoleDeleteResponse, Status> {
        change!(
            self,
            call,
            AuthChange::RoleDelete { name: wire.role },
            AuthRoleDeleteResponse
        )
    }

    pub(crate) async fn role_grant_permission(
        &self,
        call: &Call<'_>,
        wire: pb::AuthRoleGrantPermissionRequest,
    ) -> Result<pb::AuthRoleGrantPermissionResponse, Status> {
        change!(
            self,
            call,
            AuthChange::RoleGrantPermission {
                role: wire.name,
                permission: wire.perm.map(permission).transpose()?,
            },
            AuthRoleGrantPermissionResponse
        )
    }

    pub(crate) async fn role_revoke_permission(
        &self,
        call: &Call<'_>,
        wire: pb::AuthRoleRevokePermissionRequest,
    ) -> Result<pb::AuthRoleRevokePermissionResponse, Status> {
        change!(
            self,
            call,
            AuthChange::RoleRevokePermission {
                role: wire.role,
                keys: KeyRange::from_pair(wire.key, wire.range_end),
            },
            AuthRoleRevokePermissionResponse
        )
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
pub(super) fn make_retryable(status: Status) -> Status {
    if status.code() != Code::Unavailable {
        return status;
    }
    Status::unavailable(format!("cannot log in now: {}", status.message()))
}
