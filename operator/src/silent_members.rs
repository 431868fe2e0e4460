//! Takes a member out of the Services when its node has gone silent.
//!
//! The kubelet reports a failed member within seconds, but a node without power has no kubelet.
//! Kubernetes notices that after 50 s, and each client that is routed to the member meanwhile waits
//! for its dial timeout. So the operator marks the pod as not ready, as Kubernetes would later.
//!
//! # Invariants
//!
//! * **The members decide.** A pod is silent only if a majority with the leader has no link to it.
//!   So an operator that is cut off itself takes no member out.
//! * **Kubernetes undoes every write.** A running kubelet restores the pod's condition, and the
//!   EndpointSlices follow. So a member returns without the operator.
//! * **Every replica does this, elected or not.** The elected one may have been on the same node.

use crate::error::Result;
use crate::objects::{CLUSTER_LABEL, METRICS_PORT, is_serving};
use crate::status::READY;
use crate::tenant::service::PORT_NAME;
use futures::{StreamExt, future::join_all, stream};
use holdfast_client::{Target, http};
use k8s_openapi::api::{core::v1::Pod, discovery::v1::EndpointSlice};
use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Time, jiff::Timestamp};
use kube::api::{ListParams, Patch, PatchParams};
use kube::runtime::{WatchStreamExt, reflector, watcher};
use kube::{Api, Client, ResourceExt};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// The interval and the timeout of probes. A missed probe only makes the operator ask the other
/// members, which drop a silent link after 5 s. A busy kube-apiserver reconnects after 10 s, and by
/// then the member should have left the Services.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const METRICS_TIMEOUT: Duration = Duration::from_secs(2);
/// The metrics of ten thousand tenants have about 8 MiB.
const PAGE_MAX_BYTES: usize = 32 << 20;
/// Bounds the tasks that wait for an unreachable API server.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(20);
/// Each write in progress needs a connection to the API server.
const CONCURRENT_WRITES: usize = 8;
/// The slices that Kubernetes maintains. The headless Service also lists members that are not ready.
const SLICE_SELECTOR: &str = "!service.kubernetes.io/headless,\
    app.kubernetes.io/managed-by=holdfast-operator,\
    endpointslice.kubernetes.io/managed-by=endpointslice-controller.k8s.io";

/// Probes the members of all clusters for ever.
pub(crate) async fn run(client: Client, namespace: String) {
    let labels = format!("{CLUSTER_LABEL},app.kubernetes.io/component=member");
    let (pods, writer) = reflector::store::<Pod>();
    let api = Api::<Pod>::namespaced(client.clone(), &namespace);
    let watch = watcher(api, watcher::Config::default().labels(&labels))
        .default_backoff()
        .reflect(writer)
        .for_each(|event| async move {
            if let Err(error) = event {
                tracing::warn!(kind = "Pod", %error, "a watch failed and is retried");
            }
        });
    let probe = async {
        loop {
            let mut clusters = BTreeMap::<_, Vec<_>>::new();
            for pod in pods.state() {
                let cluster = pod.labels().get(CLUSTER_LABEL).cloned();
                clusters.entry(cluster).or_default().push(pod);
            }
            let checks = join_all(clusters.into_values().map(find_silent));
            let (silent, ()) = tokio::join!(checks, sleep(PROBE_INTERVAL));
            for pod in silent.into_iter().flatten() {
                tokio::spawn(timeout(WITHDRAW_TIMEOUT, withdraw(client.clone(), pod)));
            }
        }
    };
    tokio::select! {
        () = watch => {}
        () = probe => {}
    }
}

/// The pods of one cluster that are silent, but ready according to Kubernetes.
async fn find_silent(pods: Vec<Arc<Pod>>) -> Vec<Arc<Pod>> {
    let probes = join_all(pods.iter().map(|pod| get(pod, "/livez", PROBE_INTERVAL))).await;
    let (mut suspects, mut requests) = (Vec::new(), Vec::new());
    for (pod, response) in pods.iter().zip(probes) {
        if response.is_some() {
            requests.push(get(pod, "/metrics", METRICS_TIMEOUT));
        } else if is_serving(pod) {
            suspects.push(pod.clone());
        }
    }
    if !suspects.is_empty() {
        let pages: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
        if !is_closed_majority(&pages, pods.len()) {
            suspects.clear();
        }
    }
    suspects
}

/// Uses the port of the kubelet's probes, because only the elected replica has certificates.
async fn get(pod: &Pod, path: &str, limit: Duration) -> Option<String> {
    let target = Target::Tcp {
        host: pod.status.as_ref()?.pod_ip.clone()?,
        port: METRICS_PORT,
        tls: false,
    };
    let request = Box::pin(http::get(None, &target, path, None, PAGE_MAX_BYTES));
    Some(timeout(limit, request).await.ok()?.ok()?.text)
}

/// Whether the members with these pages of metrics are a majority, include the leader, and have
/// links only to each other. Then no other member can serve clients.
fn is_closed_majority(pages: &[String], pod_count: usize) -> bool {
    let (mut members, mut linked, mut has_leader) = (BTreeSet::new(), BTreeSet::new(), false);
    let all = pages.iter().flat_map(|page| http::parse_metrics(page));
    for series in all.filter(|series| series.value > 0.0) {
        match series.name {
            "etcd_server_is_leader" => has_leader = true,
            "etcd_network_active_peers" => {
                members.extend(series.label("Local"));
                linked.extend(series.label("Remote"));
            }
            _ => {}
        }
    }
    has_leader && members.len() > pod_count / 2 && linked.is_subset(&members)
}

async fn withdraw(client: Client, pod: Arc<Pod>) {
    let (name, namespace) = (pod.name_any(), pod.namespace().unwrap_or_default());
    let writes = async {
        mark_pod(&Api::namespaced(client.clone(), &namespace), &pod).await?;
        tracing::warn!(pod = name, "marked a silent member as not ready");
        mark_slices(&Api::namespaced(client.clone(), &namespace), &pod).await
    };
    match Box::pin(writes).await {
        Ok(()) => tracing::info!(pod = name, "took a silent member out of the Services"),
        // The kubelet or the other replica was faster.
        Err(error) if error.http_status() == Some(409) => {}
        Err(error) => {
            tracing::warn!(pod = name, %error, "cannot take a silent member out of the Services");
        }
    }
}

async fn mark_pod(api: &Api<Pod>, pod: &Pod) -> Result<()> {
    let patch = Patch::Strategic(json!({
        "metadata": {"resourceVersion": pod.resource_version()},
        "status": {"conditions": [{
            "type": READY, "status": "False", "lastTransitionTime": Time(Timestamp::now()),
            "reason": "MemberSilent",
            "message": "neither Holdfast's operator nor the other members reach this member",
        }]},
    }));
    api.patch_status(&pod.name_any(), &PatchParams::default(), &patch)
        .await?;
    Ok(())
}

/// Writes what Kubernetes' controller is about to write. By default, that controller updates 20
/// slices per second, so it would need 10 s for 200 tenants.
async fn mark_slices(api: &Api<EndpointSlice>, pod: &Pod) -> Result<()> {
    let slices = api
        .list(&ListParams::default().labels(SLICE_SELECTOR))
        .await?;
    let write = |mut slice: EndpointSlice| async move {
        if !mark_endpoint(&mut slice, pod) {
            return;
        }
        let patch = Patch::Merge(json!({
            "metadata": {"resourceVersion": slice.resource_version()}, "endpoints": slice.endpoints,
        }));
        let name = slice.name_any();
        if let Err(error) = api.patch(&name, &PatchParams::default(), &patch).await {
            tracing::debug!(slice = name, %error, "leaving an EndpointSlice to Kubernetes");
        }
    };
    stream::iter(slices.items)
        .for_each_concurrent(CONCURRENT_WRITES, write)
        .await;
    Ok(())
}

/// Returns whether the slice has led clients to the pod. The Services for peers stay unchanged.
fn mark_endpoint(slice: &mut EndpointSlice, pod: &Pod) -> bool {
    let mut ports = slice.ports.iter().flatten();
    let is_for_clients = ports.any(|port| port.name.as_deref() == Some(PORT_NAME));
    let ready = slice.endpoints.iter_mut().find_map(|endpoint| {
        let is_own = endpoint.target_ref.as_ref()?.uid == pod.metadata.uid;
        endpoint
            .conditions
            .as_mut()
            .filter(|it| is_own && it.ready == Some(true))
    });
    let Some(conditions) = ready.filter(|_| is_for_clients) else {
        return false;
    };
    (conditions.ready, conditions.serving) = (Some(false), Some(false));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The metrics of a member with these links. Member 1 leads.
    fn page(member: u32, links: &[u32]) -> String {
        let mut lines = vec![format!("etcd_server_is_leader {}", u8::from(member == 1))];
        lines.extend((1..=5).map(|peer| {
            let value = u8::from(links.contains(&peer));
            format!(r#"etcd_network_active_peers{{Local="{member}",Remote="{peer}"}} {value}"#)
        }));
        lines.join("\n")
    }

    #[test]
    fn a_member_is_silent_only_if_a_majority_with_the_leader_has_lost_it() {
        let pair = [page(1, &[2]), page(2, &[1])];
        assert!(is_closed_majority(&pair, 3));
        assert!(!is_closed_majority(&pair, 5));
        assert!(!is_closed_majority(&[page(2, &[3]), page(3, &[2])], 3));
        assert!(!is_closed_majority(&[page(1, &[2]), page(2, &[1, 3])], 3));
    }

    #[test]
    fn an_operator_that_is_cut_off_finds_no_silent_member() {
        let healthy = [page(1, &[2, 3]), page(2, &[1, 3])];
        for reached in 0..=2 {
            assert!(!is_closed_majority(&healthy[..reached], 3));
        }
        // The operator shares its node with the former leader.
        assert!(!is_closed_majority(&[page(1, &[])], 3));
        assert!(!is_closed_majority(&[], 1));
    }

    #[test]
    fn only_the_silent_pods_endpoint_for_clients_is_marked() {
        let pod = serde_json::from_value(json!({"metadata": {"uid": "b"}})).unwrap();
        let slice = |port: &str, is_ready: bool| -> EndpointSlice {
            let endpoints = [("a", true), ("b", is_ready)].map(|(uid, ready)| {
                json!({"targetRef": {"uid": uid}, "conditions": {"ready": ready, "serving": ready}})
            });
            serde_json::from_value(json!({"ports": [{"name": port}], "endpoints": endpoints}))
                .unwrap()
        };
        let mut clients = slice(PORT_NAME, true);
        assert!(mark_endpoint(&mut clients, &pod));
        assert_eq!(clients, slice(PORT_NAME, false));
        assert!(!mark_endpoint(&mut clients, &pod));
        assert!(!mark_endpoint(&mut slice("peer", true), &pod));
    }
}
