//! Routes a tenant's Service to both clusters while either may serve it. Members that do not serve
//! the tenant send its clients elsewhere, so the end of a move does not depend on the operator.

use crate::context::Context;
use crate::error::Result;
use crate::objects::{self, CLIENT_PORT, OPERATOR};
use crate::tenant::{
    binding::{Binding, TENANT_LABEL},
    fleet::Fleet,
    service,
};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use kube::api::ListParams;
use serde_json::json;

const SERVICE_LABEL: &str = "kubernetes.io/service-name";
/// Kubernetes' controller leaves slices alone that name another one here.
const CONTROLLER_LABEL: &str = "endpointslice.kubernetes.io/managed-by";

/// The slices that Kubernetes maintains for the selector of a Service.
async fn selected(context: &Context, service: &str) -> Result<Vec<EndpointSlice>> {
    let labels = format!("{SERVICE_LABEL}={service},{CONTROLLER_LABEL}!={OPERATOR}");
    Ok(context
        .api()
        .list(&ListParams::default().labels(&labels))
        .await?
        .items)
}

/// Adds the source's pods to the tenant's Service, or updates their addresses. Returns whether
/// there are any.
pub(super) async fn add_source(fleet: &Fleet, binding: &Binding, source: &str) -> Result<bool> {
    let (context, name) = (&fleet.context, binding.service_name());
    let service = service::ensure(fleet, binding).await?;
    let family = service
        .spec
        .and_then(|spec| spec.ip_families?.into_iter().next());
    let mut slices = selected(context, source).await?;
    slices.retain(|slice| Some(&slice.address_type) == family.as_ref());
    let endpoints: Vec<_> = slices.iter().flat_map(|slice| &slice.endpoints).collect();
    if !endpoints.iter().copied().any(is_ready) {
        return Ok(false);
    }
    let labels = [
        (SERVICE_LABEL, &*name),
        (TENANT_LABEL, &*binding.tenant_name),
        (CONTROLLER_LABEL, OPERATOR),
    ];
    let slice = json!({
        "metadata": objects::metadata(&binding.source_slice_name(), &labels),
        "addressType": family,
        "ports": [{"name": service::PORT_NAME, "port": CLIENT_PORT, "protocol": "TCP"}],
        "endpoints": endpoints,
    });
    objects::apply::<EndpointSlice>(&context.api(), &slice).await?;
    Ok(true)
}

pub(super) async fn remove_source(context: &Context, binding: &Binding) -> Result<()> {
    objects::delete::<EndpointSlice>(&context.api(), &binding.source_slice_name()).await
}

/// Whether Kubernetes has followed the selector, and found a ready member.
pub(super) async fn is_selector_in_effect(context: &Context, binding: &Binding) -> Result<bool> {
    let slices = selected(context, &binding.service_name()).await?;
    let ready = slices
        .iter()
        .flat_map(|slice| &slice.endpoints)
        .filter(|endpoint| is_ready(endpoint));
    let mut pods = ready.filter_map(|endpoint| {
        endpoint
            .target_ref
            .as_ref()?
            .name
            .as_ref()?
            .rsplit_once('-')
    });
    Ok(pods.any(|(cluster, _ordinal)| cluster == binding.selected_cluster()))
}

fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint
        .conditions
        .as_ref()
        .and_then(|conditions| conditions.ready)
        != Some(false)
}
