//! The Access service: exports and applies all users and roles at once, and answers queries about
//! permissions.

mod apply;
mod change_records;
mod revocations;
mod rollback;

use super::requirements::{PolicyOnly, RoleOnly};
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::errors::refuse;
use crate::calls::reader::TenantReader;
use crate::calls::work::ReadCost;
use holdfast_api::grpc::{access_spec, status};
use holdfast_auth::{
    AuthError, AuthState, Caller, Demand, GranteeKind, Permission, PermissionKind, RequiredRole,
    Verb,
};
use holdfast_connections::response_body::EncodedResponse;
use holdfast_login::AuthenticatedBy;
use holdfast_proto::{admin as pb, authpb};
use holdfast_state::Refusal;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tonic::Status;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// The most key ranges that a `CanI` response lists as not permitted.
const UNCOVERED_MAX: usize = 100;
/// This much of [`AuthState::size_bytes`] takes about as long to read as a key.
const STATE_BYTES_PER_KEY: u64 = 256;

/// The handlers of `holdfast.admin.v1.Access`.
pub(crate) struct AccessService<'a> {
    connection: &'a Arc<Connection>,
    reader: TenantReader<'a>,
}

impl<'a> AccessService<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        AccessService {
            connection,
            reader: TenantReader::new(connection),
        }
    }

    fn auth(&self) -> Arc<AuthState> {
        self.connection.tenant.auth().clone()
    }

    pub(crate) async fn export(
        &self,
        call: &Call<'_>,
        _: pb::AccessExportRequest,
    ) -> Result<EncodedResponse<pb::AccessExportResponse>, Status> {
        self.connection.linearizable().await?;
        call.authorize(PolicyOnly).await?;
        let auth = self.auth();
        let cost = full_scan_cost(&auth);
        let read = move |connection: &Arc<Connection>| {
            Ok(pb::AccessExportResponse {
                spec: Some(access_spec::to_wire(&auth.spec())),
                auth_revision: auth.revision(),
                tenant: connection.tenant_name.to_string(),
            })
        };
        self.reader.read_list(cost, read).await
    }

    pub(crate) async fn who_am_i(
        &self,
        call: &Call<'_>,
        _: pb::WhoAmIRequest,
    ) -> Result<EncodedResponse<pb::WhoAmIResponse>, Status> {
        if self.connection.may_lag() && self.connection.node().raft.status.leader() != 0 {
            // Try to catch up, but use the local state if that fails.
            let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, self.connection.linearizable()).await;
        }
        call.authorize(PolicyOnly).await?;
        let (identity, auth) = (call.identity()?, self.auth());
        let access = auth.access(&identity.caller).map_err(status::denied)?;
        let certificate = self
            .connection
            .certificate
            .as_ref()
            .filter(|_| identity.authenticated_by == AuthenticatedBy::Certificate);
        let certified_until =
            certificate.and_then(|it| it.not_after.duration_since(UNIX_EPOCH).ok());
        let oidc = match identity.caller.principal() {
            Caller::Oidc(caller) => Some(caller),
            _ => None,
        };
        let method = match identity.authenticated_by {
            AuthenticatedBy::Nothing => "none",
            AuthenticatedBy::Certificate => "certificate",
            AuthenticatedBy::Token => "token",
            AuthenticatedBy::External => "oidc",
        };
        Ok(self.reader.respond(pb::WhoAmIResponse {
            tenant: self.connection.tenant_name.to_string(),
            user: identity.name.as_deref().unwrap_or_default().to_owned(),
            roles: access.roles().into_iter().map(str::to_owned).collect(),
            method: method.to_owned(),
            expires_at_unix: identity
                .expires_at()
                .unwrap_or(certified_until.unwrap_or_default().as_secs()),
            auth_enabled: auth.is_enabled(),
            issuer: oidc
                .and_then(|caller| auth.issuer_of(caller))
                .map_or_else(String::new, |(issuer, _)| issuer.url.to_string()),
            groups: oidc
                .iter()
                .flat_map(|caller| &caller.groups)
                .map(ToString::to_string)
                .collect(),
        }))
    }

    pub(crate) fn can_i(
        &self,
        call: &Call<'_>,
        wire: pb::CanIRequest,
    ) -> impl Future<Output = Result<EncodedResponse<pb::CanIResponse>, Status>> {
        call.audit().set_object(&wire.user);
        async move {
            let role = match &*wire.user {
                "" => RequiredRole::Any,
                name => RequiredRole::AuditorOrUser(name),
            };
            let queried = self.authorize_query(call, wire.permission, role).await?;
            let auth = self.auth();
            let caller = match &*wire.user {
                "" => call.identity()?.caller.clone(),
                name => auth
                    .caller_named(name)
                    .ok_or_else(|| unknown_user(&auth, name))?,
            };
            let cost = full_scan_cost(&auth);
            let read = move |_: &Arc<Connection>| {
                let verdict = auth.verdict(&caller, &queried).map_err(status::denied)?;
                Ok(pb::CanIResponse {
                    allowed: verdict.is_allowed,
                    roles: verdict.roles,
                    more: verdict.uncovered.len() > UNCOVERED_MAX,
                    uncovered: verdict
                        .uncovered
                        .into_iter()
                        .take(UNCOVERED_MAX)
                        .map(demand_to_wire)
                        .collect(),
                    auth_enabled: auth.is_enabled(),
                })
            };
            self.reader.read_list(cost, read).await
        }
    }

    pub(crate) async fn who_can(
        &self,
        call: &Call<'_>,
        wire: pb::WhoCanRequest,
    ) -> Result<EncodedResponse<pb::WhoCanResponse>, Status> {
        let queried = self
            .authorize_query(call, wire.permission, RequiredRole::Any)
            .await?;
        let auth = self.auth();
        let cost = full_scan_cost(&auth);
        let read = move |_: &Arc<Connection>| {
            let grantees = auth
                .grantees(&queried)
                .into_iter()
                .map(|grantee| pb::Grantee {
                    kind: String::from(match grantee.kind {
                        GranteeKind::User => "user",
                        GranteeKind::Subject => "subject",
                        GranteeKind::Group => "group",
                    }),
                    name: grantee.name,
                    roles: grantee.roles,
                    partial: grantee.is_partial,
                });
            Ok(pb::WhoCanResponse {
                grantees: grantees.collect(),
                auth_enabled: auth.is_enabled(),
            })
        };
        self.reader.read_list(cost, read).await
    }

    /// Authorizes a `CanI` or `WhoCan` query, and returns the permission that it asks about.
    async fn authorize_query(
        &self,
        call: &Call<'_>,
        wire: Option<authpb::Permission>,
        role: RequiredRole<'_>,
    ) -> Result<Permission, Status> {
        let queried = access_spec::declared_permission(wire.unwrap_or_default());
        call.audit()
            .set_related_keys(|| queried.iter().map(|queried| queried.keys.clone()));
        self.connection.linearizable().await?;
        call.authorize(RoleOnly(role)).await?;
        queried
    }
}

fn unknown_user(auth: &AuthState, name: &str) -> Status {
    match auth.has_issuer_prefix(name) {
        true => Status::failed_precondition(
            "etcdserver: this subject has no binding of its own, and only its token names its groups: who-can lists the groups",
        ),
        false => refuse(Refusal::Auth(AuthError::UserNotFound)),
    }
}

/// The work of reading all users and roles.
fn full_scan_cost(auth: &AuthState) -> ReadCost {
    ReadCost {
        keys: auth.size_bytes() / STATE_BYTES_PER_KEY,
        bytes: auth.size_bytes() / 2,
    }
}

fn demand_to_wire(Demand { verb, keys }: Demand) -> authpb::Permission {
    let kind = match verb {
        Verb::Read => PermissionKind::Read,
        Verb::Write => PermissionKind::Write,
    };
    access_spec::permission_to_wire(&Permission { keys, kind })
}
