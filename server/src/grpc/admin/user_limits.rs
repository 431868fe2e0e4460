//! The RPCs for the limits of users and roles.

use super::AdminService;
use crate::calls::call::Call;
use crate::calls::errors::refuse;
use crate::grpc::requirements::RoleOnly;
use holdfast_api::grpc::access_spec::limit_changes;
use holdfast_auth::{AuthChange, AuthError, Caller, RequiredRole, UserLimit, UserLimits};
use holdfast_proto::admin as pb;
use holdfast_state::Refusal;
use tonic::Status;

impl AdminService<'_> {
    pub(crate) fn get_user_limits(
        &self,
        call: &Call<'_>,
        wire: pb::GetLimitsRequest,
    ) -> impl Future<Output = Result<pb::LimitsResponse, Status>> {
        call.audit().set_object(&wire.name);
        async move {
            self.connection.linearizable().await?;
            call.authorize(RoleOnly(RequiredRole::AuditorOrUser(&wire.name)))
                .await?;
            self.user_limits(&wire.name)
        }
    }

    pub(crate) fn set_user_limits(
        &self,
        call: &Call<'_>,
        wire: pb::SetLimitsRequest,
    ) -> impl Future<Output = Result<pb::LimitsResponse, Status>> {
        call.audit().set_object(&wire.name);
        async move {
            call.check_policy().await?;
            let (name, changes) = (
                wire.name.clone(),
                limit_changes(&wire.limits, &wire.reset_limits)?,
            );
            self.auth
                .change(call, AuthChange::UserSetLimits { name, changes })
                .await?;
            self.user_limits(&wire.name)
        }
    }

    pub(crate) fn get_role_limits(
        &self,
        call: &Call<'_>,
        wire: pb::GetLimitsRequest,
    ) -> impl Future<Output = Result<pb::LimitsResponse, Status>> {
        call.audit().set_object(&wire.name);
        async move {
            self.connection.linearizable().await?;
            call.authorize(RoleOnly(RequiredRole::AuditorOrHolder(&wire.name)))
                .await?;
            self.role_limits(&wire.name)
        }
    }

    pub(crate) fn set_role_limits(
        &self,
        call: &Call<'_>,
        wire: pb::SetLimitsRequest,
    ) -> impl Future<Output = Result<pb::LimitsResponse, Status>> {
        call.audit().set_object(&wire.name);
        async move {
            call.check_policy().await?;
            let (name, changes) = (
                wire.name.clone(),
                limit_changes(&wire.limits, &wire.reset_limits)?,
            );
            self.auth
                .change(call, AuthChange::RoleSetLimits { name, changes })
                .await?;
            self.role_limits(&wire.name)
        }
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
        Ok(limits_response(user.limits, effective, used_bytes))
    }

    fn role_limits(&self, name: &str) -> Result<pb::LimitsResponse, Status> {
        match self.tenant.auth().role(name) {
            Some(role) => Ok(limits_response(role.limits(), role.limits(), None)),
            None => Err(refuse(Refusal::Auth(AuthError::RoleNotFound))),
        }
    }
}

fn limits_response(
    own: UserLimits,
    effective: UserLimits,
    used_bytes: Option<u64>,
) -> pb::LimitsResponse {
    let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let limits = UserLimit::ALL.map(|limit| {
        let value_in = |limits: UserLimits| {
            let found = limits.values().find(|(set, _)| *set == limit);
            found.map(|(_, value)| signed(value))
        };
        pb::Limit {
            name: limit.name().to_owned(),
            own: value_in(own),
            effective: value_in(effective),
            used: used_bytes
                .filter(|_| limit == UserLimit::QuotaBytes)
                .map(signed),
        }
    });
    pb::LimitsResponse {
        limits: limits.into(),
    }
}
