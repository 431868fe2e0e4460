//! Keeps members on distinct nodes, and reports a node or zone that has a quorum.

use super::{names, record::BootstrapRecord};
use crate::api::cluster::HoldfastCluster;
use crate::context::Context;
use crate::error::Result;
use k8s_openapi::api::core::v1::{Node, Pod, PodAntiAffinity};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

/// The type of the condition, and its reason if it holds.
pub(super) const SPREAD: &str = "Spread";
/// The reason while too few pods have a node.
pub(super) const UNSCHEDULED: &str = "Unscheduled";
const NODE_LABEL: &str = "kubernetes.io/hostname";
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// On a pod that needs a node of its own. Only such pods repel each other. Otherwise, after an
/// opt-out, the old pods would keep the first new pod from the nodes, and the restart would stall.
const DISTINCT_LABEL: &str = "holdfast.io/distinct-nodes";

/// The default of `pod.distinctNodes`, for a record without one. The volumes of an existing cluster
/// may be tied to one node, so it keeps the rule that its pods have.
pub(super) fn distinct_by_default(is_founded: bool, pods: &[Pod]) -> bool {
    !is_founded
        || pods
            .iter()
            .any(|pod| pod.labels().contains_key(DISTINCT_LABEL))
}

/// Adds the rules for the scheduler to the members' pod template.
pub(super) fn place(
    template: &mut Value,
    cluster: &HoldfastCluster,
    record: &BootstrapRecord,
) -> Result<()> {
    let (options, mut labels) = (&cluster.spec.pod, names::member_labels(&cluster.name_any()));
    let evenly = |key: &str, otherwise: &str| {
        json!({
            "topologyKey": key, "whenUnsatisfiable": otherwise, "maxSkew": 1,
            "nodeTaintsPolicy": "Honor", "labelSelector": {"matchLabels": labels},
        })
    };
    template["spec"]["topologySpreadConstraints"] = match &options.topology_spread_constraints {
        Some(own) => json!(own),
        // A strict rule for zones would exclude all nodes without a zone.
        None => json!([
            evenly(NODE_LABEL, "DoNotSchedule"),
            evenly(ZONE_LABEL, "ScheduleAnyway")
        ]),
    };
    let mut affinity = json!(options.affinity);
    // An even spread is not enough: during a drain, it allows two members on one of two nodes.
    if options.distinct_nodes.or(record.distinct_nodes) == Some(true) {
        template["metadata"]["labels"][DISTINCT_LABEL] = "true".into();
        labels.insert(DISTINCT_LABEL.to_owned(), "true".to_owned());
        let term = json!({"topologyKey": NODE_LABEL, "labelSelector": {"matchLabels": labels}});
        let own: Option<PodAntiAffinity> =
            serde_json::from_value(affinity["podAntiAffinity"].take())?;
        let mut rules = own.unwrap_or_default();
        let required = &mut rules.required_during_scheduling_ignored_during_execution;
        required
            .get_or_insert_default()
            .push(serde_json::from_value(term)?);
        affinity["podAntiAffinity"] = json!(rules);
    }
    template["spec"]["affinity"] = affinity;
    Ok(())
}

/// The reason and the message of the condition [`SPREAD`].
pub(super) async fn observe(
    context: &Context,
    pods: &[Pod],
    members: u32,
) -> Result<(&'static str, String)> {
    let api = Api::<Node>::all(context.client.clone());
    let nodes: Vec<_> = pods
        .iter()
        .filter_map(|pod| pod.spec.as_ref()?.node_name.clone())
        .collect();
    let mut zones = Vec::new();
    for name in &nodes {
        let node = api.get_metadata_opt(name).await?;
        zones.extend(node.and_then(|node| node.labels().get(ZONE_LABEL).cloned()));
    }
    let (reason, mut message) = evaluate(&nodes, &zones, pods.len().max(members as usize));
    if reason == UNSCHEDULED {
        message.extend(pods.iter().find_map(scheduling_failure));
    }
    Ok((reason, message))
}

/// The scheduler's message about a pod without a node, with advice if distinct nodes are the cause.
fn scheduling_failure(pod: &Pod) -> Option<String> {
    let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
    let failed = conditions.find(|it| it.type_ == "PodScheduled" && it.status == "False")?;
    let cause = failed.message.as_deref()?;
    let advice = if pod.labels().contains_key(DISTINCT_LABEL) && cause.contains("anti-affinity") {
        "for a trial with fewer nodes than members, set spec.pod.distinctNodes to false; "
    } else {
        ""
    };
    Some(format!(": {advice}the scheduler reports: {cause}"))
}

/// `nodes` and `zones` have an entry for each pod that has one.
fn evaluate(nodes: &[String], zones: &[String], members: usize) -> (&'static str, String) {
    let quorum = members / 2 + 1;
    let with_quorum = |names: &[String]| {
        let count = |name: &String| names.iter().filter(|it| *it == name).count();
        let name = names.iter().find(|name| count(name) >= quorum)?;
        Some(format!(
            "{name} has {} of {members} members, so its loss stops the cluster",
            count(name)
        ))
    };
    let advice = "see \"Nodes and zones\" in docs/operations/kubernetes.md";
    if let Some(node) = with_quorum(nodes) {
        ("QuorumOnOneNode", format!("the node {node}: {advice}"))
    } else if let Some(zone) = with_quorum(zones) {
        ("QuorumInOneZone", format!("the zone {zone}: {advice}"))
    } else if nodes.len() < quorum {
        (UNSCHEDULED, "most members have no node".to_owned())
    } else if zones.len() < nodes.len() {
        (
            SPREAD,
            format!("no node has a quorum, but nodes lack the label {ZONE_LABEL}"),
        )
    } else {
        (SPREAD, "no node and no zone has a quorum".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pod of a cluster with these options and this default, and its required anti-affinities.
    fn placed(options: &Value, default: bool) -> (Pod, usize) {
        let spec = serde_json::from_value(json!({"pod": options})).unwrap();
        let cluster = HoldfastCluster::new("main", spec);
        let mut record = BootstrapRecord::new(&cluster);
        record.distinct_nodes = Some(default);
        let mut pod = json!({});
        place(&mut pod, &cluster, &record).unwrap();
        let terms = pod["spec"]["affinity"]["podAntiAffinity"][REQUIRED]
            .as_array()
            .map_or(0, Vec::len);
        (serde_json::from_value(pod).unwrap(), terms)
    }

    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

    #[test]
    fn a_new_cluster_needs_distinct_nodes_and_an_existing_one_keeps_its_rule() {
        assert!(distinct_by_default(false, &[]));
        for default in [true, false] {
            let (pod, terms) = placed(&json!({}), default);
            assert_eq!(terms, usize::from(default));
            assert_eq!(distinct_by_default(true, &[pod]), default);
        }
    }

    #[test]
    fn the_spec_overrides_the_default_and_keeps_its_own_anti_affinity() {
        assert_eq!(placed(&json!({"distinctNodes": false}), true).1, 0);
        assert_eq!(placed(&json!({"distinctNodes": true}), false).1, 1);
        let own = json!({"affinity": {"podAntiAffinity": {REQUIRED: [{"topologyKey": "rack"}]}}});
        assert_eq!(placed(&own, true).1, 2);
    }

    #[test]
    fn distinct_nodes_are_blamed_only_if_they_keep_a_pod_from_the_nodes() {
        let (no_volume, repelled) = (
            "no available volumes",
            "didn't match pod anti-affinity rules",
        );
        for (is_distinct, cause, is_blamed) in [
            (true, repelled, true),
            (false, repelled, false),
            (true, no_volume, false),
        ] {
            let condition = json!({"type": "PodScheduled", "status": "False", "message": cause});
            let mut pod = placed(&json!({}), is_distinct).0;
            pod.status = serde_json::from_value(json!({"conditions": [condition]})).unwrap();
            let message = scheduling_failure(&pod).unwrap();
            assert!(message.ends_with(cause));
            assert_eq!(message.contains("distinctNodes"), is_blamed, "{message}");
        }
    }

    #[test]
    fn a_node_or_zone_with_a_quorum_is_reported() {
        let names = |letters: &str| letters.chars().map(String::from).collect::<Vec<_>>();
        for (nodes, zones, members, reason) in [
            ("123", "abc", 3, SPREAD),
            ("123", "", 3, SPREAD),
            ("12", "ab", 3, SPREAD),
            ("11223", "aabbc", 5, SPREAD),
            ("121", "aba", 3, "QuorumOnOneNode"),
            ("1", "a", 1, "QuorumOnOneNode"),
            ("123", "abb", 3, "QuorumInOneZone"),
            ("1", "a", 3, UNSCHEDULED),
        ] {
            assert_eq!(evaluate(&names(nodes), &names(zones), members).0, reason);
        }
    }
}
