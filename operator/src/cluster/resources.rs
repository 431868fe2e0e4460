//! A cluster's StatefulSet, Services and policies.
//!
//! They have no owner reference. With one, a foreground deletion would stop the members while the
//! finalizer still waits for tenants.

use super::names::{self, VOLUME_LABEL};
use super::{observe::Inventory, pod, record::BootstrapRecord};
use crate::api::cluster::{HoldfastCluster, MEMBERS_MAX, parse_bytes};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::objects::{
    CLIENT_PORT, CLUSTER_LABEL, FLEET_PORT, METRICS_PORT, Object, PEER_PORT, apply, delete, merge,
    metadata,
};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Service};
use k8s_openapi::api::{networking::v1::NetworkPolicy, policy::v1::PodDisruptionBudget};
use kube::api::DeleteParams;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

/// On the StatefulSet: the `spec.storage` of its claim templates, which are immutable.
const STORAGE_ANNOTATION: &str = "holdfast.io/storage";
/// On the StatefulSet: the [`BootstrapRecord::serial`] from which it was made.
const SERIAL_ANNOTATION: &str = "holdfast.io/record-serial";

fn object(name: &str, cluster: &str, spec: Value) -> Value {
    json!({"metadata": metadata(name, &[(CLUSTER_LABEL, cluster)]), "spec": spec})
}

fn port(name: &str, number: u16) -> Value {
    json!({"name": name, "port": number, "targetPort": name})
}

/// Writes a peer Service for each member, the headless Service, and the Service for clients.
pub(super) async fn apply_services(
    context: &Context,
    cluster: &HoldfastCluster,
    replicas: u32,
) -> Result<()> {
    let (api, name, options) = (
        context.api::<Service>(),
        cluster.name_any(),
        &cluster.spec.service,
    );
    let selector = names::member_labels(&name);
    // DNS caches keep a pod's old address, but the address of a Service outlasts the pod. Profile
    // strict identifies a member by the name in its certificate, not by its source address.
    let count = replicas.max(cluster.spec.members);
    for pod in (0..count).map(|ordinal| names::pod(&name, ordinal)) {
        let spec = json!({
            "selector": {"statefulset.kubernetes.io/pod-name": pod},
            "publishNotReadyAddresses": true, "ports": [port("peer", PEER_PORT)],
        });
        apply(&api, &object(&names::peer_service(&pod), &name, spec)).await?;
    }
    delete_peer_services(&api, &name, count).await?;
    let spec = json!({
        "clusterIP": "None", "selector": selector, "publishNotReadyAddresses": true,
        "ports": [port("client", CLIENT_PORT), port("metrics", METRICS_PORT)],
    });
    let mut headless = object(&format!("{name}-members"), &name, spec);
    headless["metadata"]["labels"] = json!(selector);
    apply(&api, &headless).await?;
    let spec = json!({
        "type": options.kind.as_deref().unwrap_or("ClusterIP"), "selector": selector,
        "ports": [port("client", CLIENT_PORT), port("fleet", FLEET_PORT)],
    });
    let mut service = object(&name, &name, spec);
    service["metadata"]["annotations"] = json!(options.annotations);
    apply(&api, &service).await.map(drop)
}

async fn delete_peer_services(api: &Api<Service>, cluster: &str, from: u32) -> Result<()> {
    // Deletes by name, because a list would include the Services of all tenants.
    for ordinal in from..MEMBERS_MAX {
        delete(api, &names::peer_service(&names::pod(cluster, ordinal))).await?;
    }
    Ok(())
}

pub(super) async fn apply_policies(context: &Context, cluster: &HoldfastCluster) -> Result<()> {
    let (name, spec) = (cluster.name_any(), &cluster.spec);
    let members = json!({"matchLabels": names::member_labels(&name)});
    // The budget is one even with five members, so that they survive a failure during maintenance.
    let budget = json!({"maxUnavailable": 1, "selector": members});
    apply_if(
        &context.api::<PodDisruptionBudget>(),
        spec.pod_disruption_budget,
        &name,
        budget,
    )
    .await?;

    // This namespace has the operator, its Jobs and the other clusters.
    let local = json!({"podSelector": {}});
    let mut clients = vec![local.clone()];
    clients.extend(
        spec.allowed_namespaces
            .iter()
            .map(|it| json!({"namespaceSelector": it})),
    );
    clients.extend(spec.network_policy.clients.iter().map(|it| json!(it)));
    let mut scrapers = vec![local.clone()];
    match &spec.network_policy.metrics {
        Some(own) => scrapers.extend(own.iter().map(|it| json!(it))),
        None => scrapers.push(json!({
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}},
        })),
    }
    let policy = json!({
        "podSelector": members, "policyTypes": ["Ingress"],
        "ingress": [
            {"ports": [{"port": CLIENT_PORT}], "from": clients},
            {"ports": [{"port": PEER_PORT}], "from": [{"podSelector": members}]},
            {"ports": [{"port": METRICS_PORT}], "from": scrapers},
            {"ports": [{"port": FLEET_PORT}], "from": [local]},
        ],
    });
    apply_if(
        &context.api::<NetworkPolicy>(),
        spec.network_policy.enabled,
        &name,
        policy,
    )
    .await
}

/// Writes the object, or deletes it if the spec has turned it off.
async fn apply_if<K: Object>(
    api: &Api<K>,
    enabled: Option<bool>,
    name: &str,
    spec: Value,
) -> Result<()> {
    match enabled {
        Some(false) => delete(api, name).await,
        _ => apply(api, &object(name, name, spec)).await.map(drop),
    }
}

fn volumes(cluster: &HoldfastCluster) -> [(&'static str, &str); 2] {
    let storage = &cluster.spec.storage;
    [("data", &storage.size.0), ("audit", &storage.audit_size.0)]
}

/// Returns the revision of the template, once Kubernetes creates new pods from it.
pub(super) async fn apply_stateful_set(
    context: &Context,
    cluster: &HoldfastCluster,
    record: &BootstrapRecord,
) -> Result<Option<String>> {
    let (api, name) = (context.api::<StatefulSet>(), cluster.name_any());
    let claims = volumes(cluster).map(|(volume, size)| {
        let mut spec =
            json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}});
        if let Some(class) = &cluster.spec.storage.storage_class_name {
            spec["storageClassName"] = json!(class);
        }
        json!({"metadata": {"name": volume, "labels": {VOLUME_LABEL: volume}}, "spec": spec})
    });
    let spec = json!({
        "replicas": record.replicas,
        "serviceName": format!("{name}-members"),
        // No member is ready before a majority runs.
        "podManagementPolicy": "Parallel",
        "updateStrategy": {"type": "OnDelete"},
        "selector": {"matchLabels": names::member_labels(&name)},
        "template": pod::template(cluster, &context.settings, record)?,
        "volumeClaimTemplates": claims,
    });
    let storage = serde_json::to_string(&cluster.spec.storage)?;
    if let Some(stored) = api.get_opt(&name).await? {
        if stored.metadata.deletion_timestamp.is_some() {
            return Ok(None);
        }
        if stored
            .annotations()
            .get(STORAGE_ANNOTATION)
            .is_some_and(|old| *old != storage)
        {
            // Claim templates are immutable, so the StatefulSet is replaced. The pods keep running,
            // and the next StatefulSet adopts them.
            api.delete(&name, &DeleteParams::orphan()).await?;
            return Ok(None);
        }
    }
    let mut set = object(&name, &name, spec);
    set["metadata"]["annotations"] =
        json!({STORAGE_ANNOTATION: storage, SERIAL_ANNOTATION: record.serial.to_string()});
    let set = apply(&api, &set).await?;
    let status = set
        .status
        .filter(|status| status.observed_generation == set.metadata.generation);
    Ok(status.and_then(|status| status.update_revision))
}

/// Raises the size of each claim that neither requests nor has the size in the spec.
pub(super) async fn grow_volumes(
    context: &Context,
    cluster: &HoldfastCluster,
    inventory: &Inventory,
) -> Result<()> {
    let api = context.api::<PersistentVolumeClaim>();
    for (volume, size) in volumes(cluster) {
        for claim in
            (0..cluster.spec.members).filter_map(|ordinal| inventory.claim(volume, ordinal))
        {
            let requested = claim
                .spec
                .as_ref()
                .and_then(|it| it.resources.as_ref()?.requests.as_ref());
            let provided = claim.status.as_ref().and_then(|it| it.capacity.as_ref());
            let sizes = requested.into_iter().chain(provided);
            if sizes
                .filter_map(|it| parse_bytes(&it.get("storage")?.0))
                .max()
                >= parse_bytes(size)
            {
                continue;
            }
            let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}});
            let name = claim.name_any();
            if let Err(error) = merge(&api, &name, patch).await {
                let message = format!("cannot grow {name} to {size}: {error}");
                return Err(Error::blocked("ResizeFailed", message));
            }
        }
    }
    Ok(())
}

/// The serial of the last record that was applied to the StatefulSet, or else 0.
pub(super) async fn record_serial(context: &Context, cluster: &str) -> Result<i64> {
    let set = context.api::<StatefulSet>().get_opt(cluster).await?;
    Ok(set
        .and_then(|it| it.annotations().get(SERIAL_ANNOTATION)?.parse().ok())
        .unwrap_or(0))
}

/// Deletes the StatefulSet, and leaves its pods running.
pub(super) async fn orphan_pods(context: &Context, cluster: &str) -> Result<()> {
    match context
        .api::<StatefulSet>()
        .delete(cluster, &DeleteParams::orphan())
        .await
    {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        result => Ok(result.map(drop)?),
    }
}

/// Stops all members, and keeps their claims.
pub(super) async fn stop(context: &Context, inventory: &Inventory) -> Result<()> {
    delete(&context.api::<StatefulSet>(), &inventory.cluster).await?;
    // Pods have no owner while their StatefulSet is being replaced.
    for pod in &inventory.pods {
        delete(&context.api::<Pod>(), &pod.name_any()).await?;
    }
    Ok(())
}

pub(super) async fn delete_services_and_policies(context: &Context, cluster: &str) -> Result<()> {
    let services = context.api::<Service>();
    delete_peer_services(&services, cluster, 0).await?;
    delete(&services, cluster).await?;
    delete(&services, &format!("{cluster}-members")).await?;
    delete(&context.api::<PodDisruptionBudget>(), cluster).await?;
    delete(&context.api::<NetworkPolicy>(), cluster).await
}
