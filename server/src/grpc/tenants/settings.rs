//! TenantUpdate, and the validation of the settings that TenantCreate also takes.

use super::{TenantsService, actions, moves};
use crate::calls::call::Call;
use holdfast_proto::admin as pb;
use holdfast_state::{TenantLimit, TenantLimits, TenantOwner, TenantUpdate};
use std::collections::HashMap;
use std::sync::Arc;
use tonic::Status;

impl TenantsService<'_> {
    pub(crate) fn tenant_update(
        &self,
        call: &Call<'_>,
        wire: pb::TenantUpdateRequest,
    ) -> impl Future<Output = Result<pb::TenantUpdateResponse, Status>> {
        call.audit().set_object(&wire.name);
        async move {
            call.check_policy().await?;
            self.check_host_names(wire.certificates_optional())?;
            let update = checked_update(&wire)?;
            let action = actions::describe_update(&update);
            let changed = self.change_named(call, &wire.name, update.into(), &action);
            let tenant = Some(changed.await?);
            Ok(pb::TenantUpdateResponse { tenant })
        }
    }
}

fn checked_update(wire: &pb::TenantUpdateRequest) -> Result<TenantUpdate, Status> {
    if let Some(url) = wire.client_url.as_ref().filter(|url| !url.is_empty()) {
        moves::check_url(url)?;
    }
    let reset = wire.reset_limits.iter().map(|name| limit(name));
    Ok(TenantUpdate {
        name: wire.name.clone(),
        set: limits(&wire.limits)?,
        reset: reset.collect::<Result<_, Status>>()?,
        client_url: wire.client_url.clone(),
        owner: wire.owner.as_ref().map(owner).transpose()?,
        has_optional_certificates: wire.certificates_optional,
    })
}

/// An empty message means no owner.
pub(super) fn owner(wire: &pb::TenantOwner) -> Result<Option<Arc<TenantOwner>>, Status> {
    (*wire != pb::TenantOwner::default())
        .then(|| TenantOwner::new(&wire.name, &wire.data))
        .transpose()
        .map_err(|error| Status::invalid_argument(error.to_string()))
}

fn limit(name: &str) -> Result<TenantLimit, Status> {
    TenantLimit::from_name(name).ok_or_else(|| {
        let known: Vec<&str> = TenantLimit::ALL.iter().map(|limit| limit.name()).collect();
        Status::invalid_argument(format!(
            "etcdserver: unknown limit {name:?}: the limits are {}",
            known.join(", ")
        ))
    })
}

pub(super) fn limits(wire: &HashMap<String, i64>) -> Result<TenantLimits, Status> {
    let checked = wire.iter().map(|(name, value)| {
        let value = u64::try_from(*value).map_err(|_| {
            Status::invalid_argument(format!("etcdserver: limit {name:?} must not be negative"))
        })?;
        let limit = limit(name)?;
        if !limit.values().contains(&value) {
            let (min, max) = limit.values().into_inner();
            return Err(Status::invalid_argument(format!(
                "etcdserver: limit {name:?} must be between {min} and {max}"
            )));
        }
        Ok((limit, value))
    });
    checked.collect()
}
