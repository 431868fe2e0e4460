//! The RPCs for the limits of users and roles.

use super::AdminService;
use crate::calls::call::Call;
use crate::calls::errors::refuse;
use crate::grpc::access::Look;
use holdfast_auth::{
    AuthChange, AuthError, Caller, LimitChanges, RequiredRole, UserLimit, UserLimits,
};
use holdfast_connections::answer_body::Reply;
use holdfast_proto::{Rpc, admin as pb};
use holdfast_state::Refusal;
use tonic::{Request, Status};

impl AdminService<'_> {
    pub(crate) async fn get_user_limits(
        &self,
        request: Request<pb::GetLimitsRequest>,
    ) -> Result<Reply<pb::LimitsResponse>, Status> {
        let (call, wire) = Call::begin(self.connection, Rpc::GetUserLimits, request).await;
        call.entry().object(&wire.name);
        call.run(async {
            self.connection.linearizable().await?;
            call.authorize(Look(RequiredRole::AdminOrUser(&wire.name)))
                .await?;
            self.user_limits(&wire.name)
        })
        .await
        .map(Reply::new)
    }

    pub(crate) async fn set_user_limits(
        &self,
        request: Request<pb::SetLimitsRequest>,
    ) -> Result<Reply<pb::LimitsResponse>, Status> {
        let (call, wire) = Call::begin(self.connection, Rpc::SetUserLimits, request).await;
        call.entry().object(&wire.name);
        call.run(async {
            call.check_policy().await?;
            let (name, changes) = (wire.name.clone(), changes(&wire)?);
            self.auth
                .change(&call, AuthChange::UserSetLimits { name, changes })
                .await?;
            self.user_limits(&wire.name)
        })
        .await
        .map(Reply::new)
    }

    pub(crate) async fn get_role_limits(
        &self,
        request: Request<pb::GetLimitsRequest>,
    ) -> Result<Reply<pb::LimitsResponse>, Status> {
        let (call, wire) = Call::begin(self.connection, Rpc::GetRoleLimits, request).await;
        call.entry().object(&wire.name);
        call.run(async {
            self.connection.linearizable().await?;
            call.authorize(Look(RequiredRole::AdminOrHolder(&wire.name)))
                .await?;
            self.role_limits(&wire.name)
        })
        .await
        .map(Reply::new)
    }

    pub(crate) async fn set_role_limits(
        &self,
        request: Request<pb::SetLimitsRequest>,
    ) -> Result<Reply<pb::LimitsResponse>, Status> {
        let (call, wire) = Call::begin(self.connection, Rpc::SetRoleLimits, request).await;
        call.entry().object(&wire.name);
        call.run(async {
            call.check_policy().await?;
            let (name, changes) = (wire.name.clone(), changes(&wire)?);
            self.auth
                .change(&call, AuthChange::RoleSetLimits { name, changes })
                .await?;
            self.role_limits(&wire.name)
        })
        .await
        .map(Reply::new)
    }

    fn user_limits(&self, name: &str) -> Result<pb::LimitsResponse, Status> {
        let user = self.tenant.auth().user(name).cloned();
        let user = user.ok_or_else(|| refuse(Refusal::Auth(AuthError::UserNotFound)))?;
        let caller = Caller::User {
            id: user.id,
            token: None,
        };
        let quota_bytes = self
            .tenant
            .quota_bytes_of(&caller, self.node.config.user_quota_bytes);
        let effective = UserLimits {
            quota_bytes,
            ..self.tenant.auth().limits_of(&caller)
        };
        let is_counted = self.tenant.auth().records_writers();
        let used_bytes = is_counted.then(|| self.tenant.stored_bytes_of(&caller));
        Ok(response(user.limits, effective, used_bytes))
    }

    fn role_limits(&self, name: &str) -> Result<pb::LimitsResponse, Status> {
        match self.tenant.auth().role(name) {
            Some(role) => Ok(response(role.limits(), role.limits(), None)),
            None => Err(refuse(Refusal::Auth(AuthError::RoleNotFound))),
        }
    }
}

fn response(own: UserLimits, effective: UserLimits, used_bytes: Option<u64>) -> pb::LimitsResponse {
    let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let limits = UserLimit::ALL.map(|limit| {
        let of = |limits: UserLimits| {
            let found = limits.values().find(|(set, _)| *set == limit);
            found.map(|(_, value)| signed(value))
        };
        pb::Limit {
            name: limit.name().to_owned(),
            own: of(own),
            effective: of(effective),
            used: used_bytes
                .filter(|_| limit == UserLimit::QuotaBytes)
                .map(signed),
        }
    });
    pb::LimitsResponse {
        limits: limits.into(),
    }
}

/// The changes in a request. As for tenants, a limit that is both set and reset is set.
fn changes(wire: &pb::SetLimitsRequest) -> Result<LimitChanges, Status> {
    let mut changes = LimitChanges::new();
    for name in &wire.reset_limits {
        changes.insert(limit(name)?, None);
    }
    for (name, value) in &wire.limits {
        let limit = limit(name)?;
        let invalid = |_| refuse(Refusal::Auth(AuthError::InvalidLimit(limit)));
        changes.insert(limit, Some(u64::try_from(*value).map_err(invalid)?));
    }
    Ok(changes)
}

fn limit(name: &str) -> Result<UserLimit, Status> {
    UserLimit::from_name(name).ok_or_else(|| {
        // The message is sent in a header, so it must be short.
        let name: String = name.chars().take(64).collect();
        let known = UserLimit::ALL.map(UserLimit::name).join(", ");
        Status::invalid_argument(format!(
            "etcdserver: unknown limit {name:?}: the limits are {known}"
        ))
    })
}
