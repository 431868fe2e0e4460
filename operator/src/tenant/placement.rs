//! Chooses the cluster that keeps the largest part of its scarcest resource free.
//!
//! The resources are bytes, connections and tenants. If the new tenant would fill them to 20, 70
//! and 10 % in cluster A, and to 50 % each in cluster B, then B is chosen, because 50 is below 70.

use super::binding::Binding;
use crate::api::cluster::{FreeCapacity, HoldfastCluster, format_bytes, parse_bytes};
use kube::ResourceExt;
use kube::core::{Selector, SelectorExt};
use std::collections::BTreeMap;
use std::sync::Arc;

/// All bindings by their tenants' names.
pub(crate) type Bindings = BTreeMap<String, Binding>;

/// The cluster for a new or moving tenant. `named` replaces the tenant's selector. The error is
/// shown to the tenant's author, so it has no names or numbers.
pub(crate) fn choose(
    clusters: &[Arc<HoldfastCluster>],
    bindings: &Bindings,
    tenant: &Binding,
    named: Option<&str>,
) -> Result<String, &'static str> {
    let mut candidates: Vec<_> = clusters.iter().collect();
    // Each requirement narrows the candidates. The first one that leaves none gives the error.
    let mut require = |otherwise, test: &dyn Fn(&HoldfastCluster) -> bool| {
        candidates.retain(|cluster| test(cluster));
        if candidates.is_empty() {
            Err(otherwise)
        } else {
            Ok(())
        }
    };
    if let Some(name) = named {
        require("The target cluster does not exist.", &|cluster| {
            cluster.name_any() == name
        })?;
    }
    require(
        "There is no cluster that could receive the tenant.",
        &|cluster| cluster.name_any() != tenant.cluster,
    )?;
    require(
        "No eligible cluster allows the namespace in its allowedNamespaces.",
        &|cluster| {
            let allowed = cluster
                .spec
                .allowed_namespaces
                .clone()
                .map(Selector::try_from);
            matches!(allowed, Some(Ok(allowed)) if allowed.matches(&tenant.namespace_labels))
        },
    )?;
    let selector = Selector::from_iter(tenant.cluster_selector.clone());
    require(
        "No cluster that allows the namespace matches clusterSelector.",
        &|cluster| named.is_some() || selector.matches(cluster.labels()),
    )?;
    require(
        "No eligible cluster permits the tenant's serviceType.",
        &|cluster| {
            tenant
                .service_type
                .iter()
                .all(|kind| cluster.spec.service.permits(kind))
        },
    )?;
    let has_backup = clusters
        .iter()
        .any(|it| it.name_any() == tenant.cluster && it.spec.backup.is_some());
    require(
        "No eligible cluster has a backup, unlike the present one. To accept that, name a targetCluster.",
        &|cluster| named.is_some() || !has_backup || cluster.spec.backup.is_some(),
    )?;
    let source = clusters.iter().find(|it| it.name_any() == tenant.cluster);
    require(
        "All eligible clusters have a lower format level than the present one: upgrade and finalize one.",
        &|cluster| source.is_none_or(|source| source.format_level() <= cluster.format_level()),
    )?;
    require(
        "All eligible clusters are unavailable or draining.",
        &|cluster| {
            cluster.is_available()
                && !cluster.spec.drain
                && cluster.metadata.deletion_timestamp.is_none()
        },
    )?;
    candidates.retain(|cluster| fits(cluster, bindings, tenant) == [true; 3]);
    let peak_loads = candidates.iter().map(|cluster| {
        let loads = loads(cluster, bindings, tenant, |_| true);
        (loads.into_iter().fold(0.0, f64::max), cluster.name_any())
    });
    peak_loads
        .min_by(|a, b| a.0.total_cmp(&b.0).then_with(|| a.1.cmp(&b.1)))
        .map(|(_, name)| name)
        .ok_or(
            "No eligible cluster has free capacity for this tenant, its quota and its connections, within the namespace's share.",
        )
}

/// Whether the cluster has the capacity for each part of the reservation that has grown.
pub(super) fn can_grow(cluster: &HoldfastCluster, bindings: &Bindings, grown: &Binding) -> bool {
    let old = bindings
        .get(&grown.tenant_name)
        .map(|old| old.reserved)
        .unwrap_or_default();
    let [bytes, connections, _] = fits(cluster, bindings, grown);
    (bytes || grown.reserved.bytes <= old.bytes)
        && (connections || grown.reserved.connections <= old.connections)
}

/// Whether bytes, connections and tenants stay within the capacity and the namespace's share.
fn fits(cluster: &HoldfastCluster, bindings: &Bindings, tenant: &Binding) -> [bool; 3] {
    let share = f64::from(cluster.spec.capacity.namespace_percent) / 100.0;
    // By name, so that creating the namespace again frees nothing.
    let is_own = |other: &Binding| other.namespace == tenant.namespace;
    let own = loads(cluster, bindings, tenant, is_own);
    let all = loads(cluster, bindings, tenant, |_| true);
    [0, 1, 2].map(|at| all[at] <= 1.0 && own[at] <= share)
}

/// The reserved fractions of bytes, connections and tenants if the cluster had this tenant.
fn loads(
    cluster: &HoldfastCluster,
    bindings: &Bindings,
    tenant: &Binding,
    counts: impl Fn(&Binding) -> bool,
) -> [f64; 3] {
    let (name, own_key) = (cluster.name_any(), tenant.tenant_name.clone());
    let others = bindings
        .iter()
        .filter(|(key, other)| **key != own_key && other.occupies(&name) && counts(other));
    let (mut bytes, mut connections, mut tenants) = (0.0, 0.0, 0.0);
    for binding in others.map(|(_, other)| other).chain([tenant]) {
        bytes += binding.reserved.bytes as f64;
        connections += binding.reserved.connections as f64;
        tenants += 1.0;
    }
    let capacity = &cluster.spec.capacity;
    [
        bytes / capacity_bytes(cluster) as f64,
        connections / f64::from(capacity.connections),
        tenants / f64::from(capacity.tenants),
    ]
}

fn capacity_bytes(cluster: &HoldfastCluster) -> i64 {
    match &cluster.spec.capacity.bytes {
        Some(size) => parse_bytes(&size.0).unwrap_or(0),
        None => parse_bytes(&cluster.spec.storage.size.0).unwrap_or(0) / 2,
    }
}

/// What further tenants can reserve.
pub(super) fn free(cluster: &HoldfastCluster, bindings: &Bindings) -> FreeCapacity {
    let (name, capacity) = (cluster.name_any(), &cluster.spec.capacity);
    let rest = |total: i64, part: fn(&Binding) -> i64| {
        let own = bindings.values().filter(|it| it.occupies(&name));
        own.map(part).fold(total, i64::saturating_sub).max(0)
    };
    FreeCapacity {
        bytes: format_bytes(rest(capacity_bytes(cluster), |it| it.reserved.bytes)),
        connections: rest(capacity.connections.into(), |it| it.reserved.connections),
        tenants: rest(capacity.tenants.into(), |_| 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenant::binding::{ActiveMove, Reservation};
    use serde_json::{Value, json};

    /// A cluster with a capacity of 5Gi.
    fn cluster(name: &str, spec: Value) -> Arc<HoldfastCluster> {
        let available = json!({"type": "Available", "status": "True", "reason": "", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let object = json!({"metadata": {"name": name, "labels": {"zone": name}}, "spec": spec,
            "status": {"conditions": [available]}});
        Arc::new(serde_json::from_value(object).unwrap())
    }

    fn two_clusters() -> [Arc<HoldfastCluster>; 2] {
        ["a", "b"].map(|name| cluster(name, json!({"allowedNamespaces": {}})))
    }

    fn tenant(name: &str, cluster: &str, gibibytes: i64) -> Binding {
        Binding {
            tenant_name: name.to_owned(),
            cluster: cluster.to_owned(),
            reserved: Reservation {
                bytes: gibibytes << 30,
                connections: 10,
            },
            ..Binding::default()
        }
    }

    fn only(binding: Binding) -> Bindings {
        [(binding.tenant_name.clone(), binding)].into()
    }

    #[test]
    fn the_emptiest_cluster_is_chosen_unless_a_selector_or_a_name_says_otherwise() {
        let (clusters, bindings) = (two_clusters(), only(tenant("old", "a", 1)));
        let mut new = tenant("new", "", 1);
        assert_eq!(choose(&clusters, &bindings, &new, None).unwrap(), "b");
        new.cluster_selector
            .insert("zone".to_owned(), "a".to_owned());
        assert_eq!(choose(&clusters, &bindings, &new, None).unwrap(), "a");
        assert_eq!(choose(&clusters, &bindings, &new, Some("b")).unwrap(), "b");
    }

    #[test]
    fn a_moving_tenant_occupies_both_clusters() {
        let mut moving = tenant("old", "a", 3);
        moving.active_move = Some(ActiveMove {
            target: "b".to_owned(),
            ..ActiveMove::default()
        });
        let bindings = only(moving);
        let fits =
            |size| choose(&two_clusters(), &bindings, &tenant("new", "", size), None).is_ok();
        assert_eq!([2, 3].map(fits), [true, false]);
    }

    #[test]
    fn even_a_named_cluster_must_allow_the_namespace_and_have_capacity() {
        for (spec, expected) in [
            (json!({}), "allowedNamespaces"),
            (
                json!({"allowedNamespaces": {"matchLabels": {"a": "b"}}}),
                "allowedNamespaces",
            ),
            (json!({"allowedNamespaces": {}, "drain": true}), "draining"),
            (
                json!({"allowedNamespaces": {}, "capacity": {"tenants": 0}}),
                "capacity",
            ),
            (
                json!({"allowedNamespaces": {}, "capacity": {"connections": 9}}),
                "capacity",
            ),
        ] {
            let chosen = choose(
                &[cluster("a", spec)],
                &Bindings::new(),
                &tenant("new", "", 1),
                Some("a"),
            );
            assert!(chosen.unwrap_err().contains(expected));
        }
    }

    #[test]
    fn only_a_named_target_can_end_the_backups_of_a_tenant() {
        let clusters = [
            cluster("a", json!({"backup": {"url": "s3://a"}})),
            cluster("b", json!({"allowedNamespaces": {}})),
        ];
        let fits =
            |named| choose(&clusters, &Bindings::new(), &tenant("own", "a", 1), named).is_ok();
        assert_eq!([None, Some("b")].map(fits), [false, true]);
    }

    #[test]
    fn a_quota_grows_only_into_free_capacity() {
        let mut bindings = only(tenant("other", "a", 2));
        bindings.extend(only(tenant("own", "a", 2)));
        let grows = |size| can_grow(&two_clusters()[0], &bindings, &tenant("own", "a", size));
        assert_eq!([3, 4].map(grows), [true, false]);
    }

    #[test]
    fn the_free_capacity_is_what_no_tenant_has_reserved() {
        let rest = |size| free(&two_clusters()[0], &only(tenant("old", "a", size)));
        assert_eq!((rest(2).connections, rest(2).tenants), (9990, 999));
        assert_eq!([rest(2).bytes, rest(6).bytes], ["3Gi", "0Gi"]);
    }

    #[test]
    fn a_namespace_reserves_only_its_share() {
        let spec = json!({"allowedNamespaces": {}, "capacity": {"namespacePercent": 60}});
        let (clusters, bindings) = ([cluster("a", spec)], only(tenant("old", "a", 2)));
        for (namespace, size, fits) in [("", 1, true), ("", 2, false), ("other", 3, true)] {
            let mut new = tenant("new", "", size);
            new.namespace = namespace.to_owned();
            assert_eq!(choose(&clusters, &bindings, &new, None).is_ok(), fits);
            assert_eq!(can_grow(&clusters[0], &bindings, &new), fits);
        }
    }

    #[test]
    fn quantities_are_decimal_or_binary_and_do_not_overflow() {
        let parsed = ["2k", "3Mi", "-1Gi", "99999999Ti"].map(parse_bytes);
        assert_eq!(parsed, [Some(2000), Some(3 << 20), None, None]);
    }
}
