//! The Auth service: authentication, users, roles and login.

use super::kv::{refuse, unexpected};
use super::{Connection, background_failed};
use crate::calls::call::Call;
use crate::calls::work::Work;
use bytes::Bytes;
use holdfast_auth::token::Claims;
use holdfast_auth::{
    AuthChange, AuthError, AuthState, Denied, KeyRange, PLATFORM_ADMIN, PasswordHash, Permission,
    PermissionKind, ROOT, RequiredAccess, RequiredRole, Role, User, Verb,
};
use holdfast_connections::answer_body::Reply;
use holdfast_grpc_api::status;
use holdfast_login::login::{Checked, LoginError};
use holdfast_login::token_of;
use holdfast_login::{How, Identified, unix_now};
use holdfast_node::admission::detached::detached;
use holdfast_proto::{Rpc, authpb, etcdserverpb as pb};
use holdfast_state::{Answer, Command, Refusal};
use std::sync::Arc;
use tonic::{Code, Request, Status};

/// Minimum remaining validity of a token, in seconds, for a login to return it again.
const TOKEN_LEFT_SECONDS: u64 = 30;

/// A read of users or roles, which needs no permission on keys.
pub(crate) struct Look<'a>(pub(crate) RequiredRole<'a>);

impl RequiredAccess for Look<'_> {
    fn required_role(&self) -> RequiredRole<'_> {
        match self.0 {
            RequiredRole::Any => RequiredRole::Any,
            RequiredRole::Admin => RequiredRole::Admin,
            RequiredRole::PlatformAdmin => RequiredRole::PlatformAdmin,
            RequiredRole::AdminOrUser(name) => RequiredRole::AdminOrUser(name),
            RequiredRole::AdminOrHolder(role) => RequiredRole::AdminOrHolder(role),
        }
    }

    fn required_access(&self, _: &mut dyn FnMut(Verb, &KeyRange)) {}
}

/// Changes users or roles through the log and returns only the response header.
macro_rules! change {
    ($self:ident, $rpc:ident, $request:ident, $wire:ident => $change:expr, $response:ident) => {{
        let (call, $wire) = $self.begin(Rpc::$rpc, $request).await;
        call.run(async {
            let read = || Ok::<_, Status>($change);
            let change = match read() {
                Ok(change) => change,
                Err(invalid) => {
                    // Who may not make the request does not learn what is wrong with it.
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
        .map(Reply::new)
    }};
}

/// The Auth service.
impl Connection {
    pub(crate) async fn auth_enable(
        self: &Arc<Self>,
        request: Request<pb::AuthEnableRequest>,
    ) -> Result<Reply<pb::AuthEnableResponse>, Status> {
        let (call, _) = self.begin(Rpc::AuthEnable, request).await;
        call.run(async {
            call.authorize(Look(RequiredRole::Admin)).await?;
            self.linearizable().await?;
            self.check_root()?;
            let header = self.change(&call, AuthChange::Enable).await?;
            Ok(pb::AuthEnableResponse {
                header: Some(header),
            })
        })
        .await
        .map(Reply::new)
    }

    pub(crate) async fn auth_disable(
        self: &Arc<Self>,
        request: Request<pb::AuthDisableRequest>,
    ) -> Result<Reply<pb::AuthDisableResponse>, Status> {
        change!(self, AuthDisable, request, _wire => self.disable_auth()?, AuthDisableResponse)
    }

    pub(crate) async fn auth_status(
        self: &Arc<Self>,
        request: Request<pb::AuthStatusRequest>,
    ) -> Result<Reply<pb::AuthStatusResponse>, Status> {
        let (call, _) = self.begin(Rpc::AuthStatus, request).await;
        call.run(async {
            self.linearizable().await?;
            call.authorize(Look(RequiredRole::Any)).await?;
            let auth = self.tenant.auth();
            // This call needs no authentication, so hide the revision from unauthenticated clients.
            let revision = call.who().map_or(0, |_| self.tenant.revision());
            Ok(pb::AuthStatusResponse {
                header: Some(self.header_at(revision)),
                enabled: auth.is_enabled(),
                auth_revision: auth.revision(),
            })
        })
        .await
        .map(Reply::new)
    }

    pub(crate) async fn authenticate(
        self: &Arc<Self>,
        request: Request<pb::AuthenticateRequest>,
    ) -> Result<Reply<pb::AuthenticateResponse>, Status> {
        let shown = token_of(request.metadata().as_ref()).ok().flatten();
        let shown = shown.map(str::to_owned);
        let (call, wire) = self.begin(Rpc::Authenticate, request).await;
        call.entry().object(&wire.name);
        call.run(async {
            self.linearizable().await?;
            call.authorize(Look(RequiredRole::Any)).await?;
            let token = match shown {
                Some(token) if call.who().is_ok_and(|who| is_good_for(who, &wire.name)) => token,
                _ => self.login(wire).await?,
            };
            // The login may have waited for long. Other members reject the tokens of a member that
            // was removed in the meantime.
            self.linearizable().await?;
            Ok(pb::AuthenticateResponse {
                header: Some(self.header()),
                token,
            })
        })
        .await
        .map(Reply::new)
        .map_err(not_final)
    }

    pub(crate) async fn user_add(
        self: &Arc<Self>,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Result<Reply<pb::AuthUserAddResponse>, Status> {
        let (call, wire) = self.begin(Rpc::UserAdd, request).await;
        call.entry().object(&wire.name);
        call.run(async {
            // Check first, so that unauthorized clients cannot cause password hashing.
            call.authorize(Look(RequiredRole::Admin)).await?;
            if wire.name.is_empty() {
                return Err(refuse(Refusal::Auth(AuthError::UserNameEmpty)));
            }
            // Another member may have changed the users.
            self.linearizable().await?;
            if self.tenant.auth().user(&wire.name).is_some() {
                return Err(refuse(Refusal::Auth(AuthError::UserExists)));
            }
            let no_password = wire.options.is_some_and(|options| options.no_password);
            let password = if no_password {
                None
            } else {
                Some(
                    self.hash_password(&call, wire.password, wire.hashed_password)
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
        .map(Reply::new)
    }

    pub(crate) async fn user_get(
        self: &Arc<Self>,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Result<Reply<pb::AuthUserGetResponse>, Status> {
        let (call, wire) = self.begin(Rpc::UserGet, request).await;
        call.entry().object(&wire.name);
        call.run(async {
            self.linearizable().await?;
            call.authorize(Look(RequiredRole::AdminOrUser(&wire.name)))
                .await?;
            let name = wire.name.clone();
            // The state for which the call was authorized, also if the read has to wait.
            let auth = self.tenant.auth().clone();
            let roles = auth.user(&name).map_or(0, |user| user.roles.len());
            self.read_list(Work::of_names(roles), move |connection| {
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
        self: &Arc<Self>,
        request: Request<pb::AuthUserListRequest>,
    ) -> Result<Reply<pb::AuthUserListResponse>, Status> {
        let (call, _) = self.begin(Rpc::UserList, request).await;
        call.run(async {
            self.linearizable().await?;
            call.authorize(Look(RequiredRole::Admin)).await?;
            let auth = self.tenant.auth().clone();
            let users = auth.users().len();
            self.read_list(Work::of_names(users), move |connection| {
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
        self: &Arc<Self>,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Result<Reply<pb::AuthUserDeleteResponse>, Status> {
        change!(self, UserDelete, request, wire => AuthChange::UserDelete { name: wire.name }, AuthUserDeleteResponse)
    }

    pub(crate) async fn user_change_password(
        self: &Arc<Self>,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<Reply<pb::AuthUserChangePasswordResponse>, Status> {
        let (call, wire) = self.begin(Rpc::UserChangePassword, request).await;
        call.entry().object(&wire.name);
        call.run(async {
            call.authorize(Look(RequiredRole::AdminOrUser(&wire.name)))
                .await?;
            if call.who().is_ok_and(|who| who.how == How::External) {
                // A token of an external issuer must not create a password that outlives it.
                return Err(status::denied(Denied::NotPermitted));
            }
            if !call.who()?.has_just_logged_in() && call.authorize(Look(RequiredRole::Admin)).await.is_err() {
                // A stolen short-lived token, or a certificate that is revoked later, must not
                // create a permanent password.
                return Err(Status::permission_denied(
                    "etcdserver: permission denied: to change your own password, first log in again with your current password, without sending a token",
                ));
            }
            let _turn = self
                .node()
                .security.password_change(self.tenant.id, &call.who()?.caller, &wire.name)
                .ok_or_else(|| Status::resource_exhausted("etcdserver: too many requests"))?;
            self.linearizable().await?;
            if self.tenant.auth().user(&wire.name).is_none() {
                return Err(refuse(Refusal::Auth(AuthError::UserNotFound)));
            }
            if !wire.hashed_password.is_empty() {
                // Only administrators may provide a hash, since it can be more expensive to verify
                // than the server's own.
                call.authorize(Look(RequiredRole::Admin)).await?;
            }
            let password = self.hash_password(&call, wire.password, wire.hashed_password).await?;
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
        .map(Reply::new)
    }

    pub(crate) async fn user_grant_role(
        self: &Arc<Self>,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Result<Reply<pb::AuthUserGrantRoleResponse>, Status> {
        change!(self, UserGrantRole, request, wire => AuthChange::UserGrantRole { user: wire.user, role: wire.role }, AuthUserGrantRoleResponse)
    }

    pub(crate) async fn user_revoke_role(
        self: &Arc<Self>,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Result<Reply<pb::AuthUserRevokeRoleResponse>, Status> {
        change!(self, UserRevokeRole, request, wire => AuthChange::UserRevokeRole { user: wire.name, role: wire.role }, AuthUserRevokeRoleResponse)
    }

    pub(crate) async fn role_add(
        self: &Arc<Self>,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Result<Reply<pb::AuthRoleAddResponse>, Status> {
        change!(self, RoleAdd, request, wire => AuthChange::RoleAdd { name: wire.name }, AuthRoleAddResponse)
    }

    pub(crate) async fn role_get(
        self: &Arc<Self>,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Result<Reply<pb::AuthRoleGetResponse>, Status> {
        let (call, wire) = self.begin(Rpc::RoleGet, request).await;
        call.entry().object(&wire.role);
        call.run(async {
            self.linearizable().await?;
            call.authorize(Look(RequiredRole::AdminOrHolder(&wire.role)))
                .await?;
            let name = wire.role.clone();
            let auth = self.tenant.auth().clone();
            let permissions = auth.role(&name).map_or(0, |role| role.permissions().len());
            self.read_list(Work::of_names(permissions), move |connection| {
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
        self: &Arc<Self>,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Result<Reply<pb::AuthRoleListResponse>, Status> {
        let (call, _) = self.begin(Rpc::RoleList, request).await;
        call.run(async {
            self.linearizable().await?;
            call.authorize(Look(RequiredRole::Admin)).await?;
            let auth = self.tenant.auth().clone();
            let roles = auth.roles().len();
            self.read_list(Work::of_names(roles), move |connection| {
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
        self: &Arc<Self>,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Result<Reply<pb::AuthRoleDeleteResponse>, Status> {
        change!(self, RoleDelete, request, wire => AuthChange::RoleDelete { name: wire.role }, AuthRoleDeleteResponse)
    }

    pub(crate) async fn role_grant_permission(
        self: &Arc<Self>,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<Reply<pb::AuthRoleGrantPermissionResponse>, Status> {
        change!(self, RoleGrantPermission, request, wire => AuthChange::RoleGrantPermission {
            role: wire.name,
            permission: wire.perm.map(permission).transpose()?,
        }, AuthRoleGrantPermissionResponse)
    }

    pub(crate) async fn role_revoke_permission(
        self: &Arc<Self>,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Result<Reply<pb::AuthRoleRevokePermissionResponse>, Status> {
        change!(self, RoleRevokePermission, request, wire => AuthChange::RoleRevokePermission {
            role: wire.role,
            keys: KeyRange::from_pair(wire.key, wire.range_end),
        }, AuthRoleRevokePermissionResponse)
    }
}

impl Connection {
    /// The change that disables authentication.
    ///
    /// # Errors
    /// The client could not use its tenant any more, and not enable authentication again.
    fn disable_auth(&self) -> Result<AuthChange, Status> {
        match self.identity.is_by_host_name() {
            true => Err(status::denied(Denied::NeedsCertificate)),
            false => Ok(AuthChange::Disable),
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
    let range = |keys: &KeyRange| {
        let (key, end) = keys.to_pair();
        format!("[{}, {})", key.escape_ascii(), end.escape_ascii())
    };
    match change {
        AuthChange::Enable
        | AuthChange::Disable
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
                format!("{role}, {:?} {}", permission.kind, range(&permission.keys))
            }
            None => role.clone(),
        },
        AuthChange::RoleRevokePermission { role, keys } => format!("{role}, {}", range(keys)),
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

/// Converts a permission from the wire format.
fn permission(wire: authpb::Permission) -> Result<Permission, Status> {
    use authpb::permission::Type;
    let kind = match Type::try_from(wire.perm_type) {
        Ok(Type::Read) => PermissionKind::Read,
        Ok(Type::Write) => PermissionKind::Write,
        Ok(Type::Readwrite) => PermissionKind::ReadWrite,
        Err(_) => return Err(refuse(Refusal::Malformed("unknown permission type"))),
    };
    Permission::from_pair(wire.key, wire.range_end, kind)
        .map_err(|error| refuse(Refusal::Auth(error)))
}

fn permissions_of(auth: &AuthState, role: &str) -> Result<Vec<authpb::Permission>, Status> {
    use authpb::permission::Type;
    let name = role;
    if name == PLATFORM_ADMIN {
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
    let raise = |permission: &Permission| {
        let (key, range_end) = permission.keys.to_pair();
        let kind = match permission.kind {
            PermissionKind::Read => Type::Read,
            PermissionKind::Write => Type::Write,
            PermissionKind::ReadWrite => Type::Readwrite,
        };
        authpb::Permission {
            perm_type: kind as i32,
            key,
            range_end,
        }
    };
    Ok(role.permissions().map(raise).collect())
}

impl Connection {
    /// Whether a user could log in with the root role once authentication is enabled.
    ///
    /// # Errors
    /// No user could, as far as this member knows.
    fn check_root(&self) -> Result<(), Status> {
        let auth = self.tenant.auth();
        // If the user `root` is missing, enabling authentication fails with etcd's error.
        let is_there = auth.user(ROOT).is_some_and(|root| root.is_root());
        let mut admins = auth.users().filter(|user| user.is_root());
        let has_password = admins.any(|user| user.password.is_some());
        let missing = self.node().config.missing_for_certified_users();
        if !is_there || has_password || missing.is_empty() {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "etcdserver: no user could log in with the role root: none of them has a password, and client certificates name users only with {}",
            missing.join(", ")
        )))
    }

    pub(crate) async fn change(
        self: &Arc<Self>,
        call: &Call<'_>,
        change: AuthChange,
    ) -> Result<pb::ResponseHeader, Status> {
        call.entry().object(&object_of(&change));
        call.entry()
            .concerns(|| keys_of(&self.tenant.auth(), &change));
        let command = call.authorize(Command::Auth(change)).await?;
        let (connection, account) = (self.clone(), call.account().clone());
        // The tenant's other changes wait for the permit.
        let committed = detached(async move { connection.write(&account, command).await });
        match committed.await.ok_or_else(background_failed)??.0 {
            Answer::Done { revision, .. } => {
                call.entry().revision(revision);
                Ok(self.header_at(revision))
            }
            _ => Err(unexpected()),
        }
    }

    /// Hashes a new password, or validates a hash from the request.
    async fn hash_password(
        &self,
        call: &Call<'_>,
        password: String,
        hashed: String,
    ) -> Result<PasswordHash, Status> {
        if password.is_empty() && !hashed.is_empty() {
            return PasswordHash::parse(&hashed)
                .map_err(|error| Status::invalid_argument(format!("etcdserver: {error}")));
        }
        let least = self.node().settings().min_password_length;
        if password.len() < least {
            return Err(Status::invalid_argument(format!(
                "etcdserver: the password is shorter than {least} bytes"
            )));
        }
        let caller = call.who()?.name.as_deref().unwrap_or_default();
        self.node()
            .security
            .logins
            .hash(
                self.tenant.id,
                caller,
                self.client_address,
                password.into_bytes(),
            )
            .await
            .map_err(login_refused)
    }

    /// Verifies a name and a password and returns a token.
    async fn login(&self, wire: pb::AuthenticateRequest) -> Result<String, Status> {
        let find = || {
            let auth = self.tenant.auth();
            if !auth.is_enabled() {
                return Err(refuse(Refusal::Auth(AuthError::NotEnabled)));
            }
            let user = auth.user(&wire.name).cloned();
            Ok(user.map(|user| (auth.epochs(&user), user)))
        };
        let user: Option<Arc<User>> = find()?.map(|(_, user)| user);
        let node = self.node();
        let stored = user.as_ref().and_then(|user| user.password.clone());
        let checked = node
            .security
            .logins
            .check(
                self.tenant.id,
                &wire.name,
                self.client_address,
                wire.password.into_bytes(),
                stored,
            )
            .await
            .map_err(login_refused)?;
        let (Checked::Right { upgrade }, Some(user)) = (checked, user) else {
            return Err(refuse(Refusal::Auth(AuthError::LoginFailed)));
        };
        // Skip the upgrade if a concurrent login has changed the hash: that login's token refers to
        // the new one.
        let is_same = |now: &User| now.password == user.password;
        if let Some(password) = upgrade
            && find()?.is_some_and(|(_, now)| is_same(&now))
        {
            let change = AuthChange::UpgradePassword {
                user: user.id,
                credential: user.credential,
                password,
            };
            self.worker
                .propose_internal(&self.tenant, &Command::Auth(change))
                .await
                .map_err(|error| self.unanswered(error))?;
        }
        // The user may have changed while the password was verified, so check again.
        match find()? {
            Some((epochs, now)) if now.id == user.id && now.credential == user.credential => {
                let claims = Claims {
                    user: now.name.to_string(),
                    user_id: now.id.0,
                    tenant: self.tenant.token_name(),
                    epoch: epochs.epoch,
                    credential: epochs.credential,
                    password: now.password.as_ref().map(PasswordHash::mark),
                    member: Some(node.identity.member),
                    issued_at: unix_now(),
                    expires_at: unix_now() + node.security.tokens.ttl().as_secs(),
                };
                let token = node.security.tokens.mint(&claims).map_err(|error| {
                    tracing::error!(%error, "cannot sign a token");
                    Status::internal("etcdserver: cannot sign a token")
                })?;
                // Without a signing key, logins are impossible here.
                token.ok_or_else(|| refuse(Refusal::Auth(AuthError::LoginFailed)))
            }
            _ => Err(refuse(Refusal::Auth(AuthError::LoginFailed))),
        }
    }
}

/// Whether the caller already has a token of this user that is still valid for long enough. Then
/// the login returns the same token. Clients log in for each stream, all at once when a member
/// restarts. Hashing all their passwords would take longer than the TTL of their leases.
pub(crate) fn is_good_for(who: &Identified, name: &str) -> bool {
    let lasts = |end| end > unix_now() + TOKEN_LEFT_SECONDS;
    who.how == How::Token && who.name.as_deref() == Some(name) && who.expires_at.is_some_and(lasts)
}

/// Makes a login error retryable. Go's client logs in before it opens a stream, and ignores the
/// code of errors whose text it knows. `server stopped` or `no leader` would permanently end the
/// client's watches.
fn not_final(status: Status) -> Status {
    if status.code() != Code::Unavailable {
        return status;
    }
    Status::unavailable(format!("cannot log in now: {}", status.message()))
}

fn login_refused(error: LoginError) -> Status {
    let code = match error {
        LoginError::TooLong => Code::InvalidArgument,
        LoginError::Blocked(_) => Code::ResourceExhausted,
        LoginError::Busy | LoginError::Stopping => Code::Unavailable,
        LoginError::Failed => Code::Internal,
    };
    Status::new(code, error.to_string())
}
