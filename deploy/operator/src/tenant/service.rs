//! The Service that gives a tenant its stable address.

use super::binding::Binding;
use super::fleet::TENANT_LABEL;
use crate::context::Context;
use crate::error::Result;
use crate::objects::{self, CLIENT_PORT, CLUSTER_LABEL};
use k8s_openapi::api::core::v1::Service;
use serde_json::json;

/// The name of the port in the Service and in the members' containers.
pub(crate) const PORT_NAME: &str = "client";

pub(super) fn address(context: &Context, binding: &Binding) -> String {
    let host = objects::service_host(&binding.tenant_name, &context.settings.namespace);
    format!("{host}:{CLIENT_PORT}")
}

pub(super) fn url(context: &Context, binding: &Binding) -> String {
    format!("https://{}", address(context, binding))
}

/// Makes the Service match the binding.
pub(crate) async fn ensure(context: &Context, binding: &Binding) -> Result<Service> {
    let (api, name) = (context.api::<Service>(), &binding.tenant_name);
    let selector = json!({CLUSTER_LABEL: binding.selected_cluster()});
    let kind = binding.service_type.as_deref().unwrap_or("ClusterIP");
    if let Some(service) = api.get_opt(name).await?
        && let Some(spec) = &service.spec
        && json!(spec.selector) == selector
        && spec.type_.as_deref() == Some(kind)
    {
        return Ok(service);
    }
    let service = json!({
        "metadata": objects::metadata(name, &[(TENANT_LABEL, name)]),
        "spec": {
            "type": kind,
            "selector": selector,
            "ports": [{"name": PORT_NAME, "port": CLIENT_PORT, "targetPort": PORT_NAME}],
        },
    });
    objects::apply(&api, &service).await
}

pub(super) fn external_address(service: Service) -> Option<String> {
    let spec = service.spec?;
    if spec.type_? == "NodePort" {
        return Some(format!(":{}", spec.ports?.pop()?.node_port?));
    }
    let ingress = service.status?.load_balancer?.ingress?.into_iter().next()?;
    Some(match ingress.hostname.or(ingress.ip)? {
        ipv6 if ipv6.contains(':') => format!("[{ipv6}]:{CLIENT_PORT}"),
        host => format!("{host}:{CLIENT_PORT}"),
    })
}
