//! The Service that gives a tenant its stable address.

use super::binding::{Binding, NAMESPACE_UID_LABEL, TENANT_LABEL};
use super::fleet::Fleet;
use crate::api::cluster::INTERNAL_LOAD_BALANCER;
use crate::context::Context;
use crate::error::Result;
use crate::objects::{self, CLIENT_PORT, CLUSTER_LABEL};
use k8s_openapi::api::core::v1::Service;
use kube::{ResourceExt, api::ListParams};
use serde_json::json;
use std::collections::BTreeMap;

/// The name of the port in the Service and in the members' containers.
pub(crate) const PORT_NAME: &str = "client";
/// The keys of the annotations that the operator has set, so that it notices a removed one.
const KEYS_ANNOTATION: &str = "holdfast.io/annotations";

pub(super) fn address(context: &Context, binding: &Binding) -> String {
    let host = objects::service_host(&binding.service_name(), &context.settings.namespace);
    format!("{host}:{CLIENT_PORT}")
}

pub(super) fn url(context: &Context, binding: &Binding) -> String {
    format!("https://{}", address(context, binding))
}

/// Makes the Service match the binding.
pub(crate) async fn ensure(fleet: &Fleet, binding: &Binding) -> Result<Service> {
    let (api, name) = (fleet.context.api::<Service>(), &binding.service_name());
    let selector = json!({CLUSTER_LABEL: binding.selected_cluster()});
    let mut kind = binding.service_type.as_deref().unwrap_or("ClusterIP");
    let mut annotations = BTreeMap::new();
    if kind == INTERNAL_LOAD_BALANCER {
        annotations.clone_from(
            &fleet
                .cluster(&binding.cluster)?
                .spec
                .service
                .internal_annotations,
        );
        // Without the annotations, a load balancer would be public.
        kind = if annotations.is_empty() {
            "ClusterIP"
        } else {
            "LoadBalancer"
        };
        let keys = Vec::from_iter(annotations.keys().cloned()).join(",");
        annotations.insert(KEYS_ANNOTATION.to_owned(), keys);
    }
    let labels = [
        (TENANT_LABEL, &*binding.tenant_name),
        (NAMESPACE_UID_LABEL, &binding.ownership.namespace_uid),
    ];
    if let Some(service) = api.get_opt(name).await?
        && labels
            .iter()
            .all(|(key, value)| service.labels().get(*key).is_some_and(|it| it == value))
        && service.annotations().get(KEYS_ANNOTATION) == annotations.get(KEYS_ANNOTATION)
        && annotations
            .iter()
            .all(|(key, value)| service.annotations().get(key) == Some(value))
        && let Some(spec) = &service.spec
        && json!(spec.selector) == selector
        && spec.type_.as_deref() == Some(kind)
    {
        return Ok(service);
    }
    let mut metadata = objects::metadata(name, &labels);
    metadata.annotations = Some(annotations);
    let service = json!({
        "metadata": metadata,
        "spec": {
            "type": kind,
            "selector": selector,
            "ports": [{"name": PORT_NAME, "port": CLIENT_PORT, "targetPort": PORT_NAME}],
        },
    });
    objects::apply(&api, &service).await
}

/// Deletes the tenant's Services, except one that has passed to a successor.
pub(super) async fn delete(context: &Context, binding: &Binding) -> Result<()> {
    let api = context.api::<Service>();
    let own = ListParams::default().labels(&format!("{TENANT_LABEL}={}", binding.tenant_name));
    for service in api.list_metadata(&own).await? {
        objects::delete(&api, &service.name_any()).await?;
    }
    Ok(())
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
