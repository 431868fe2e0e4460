//! A *binding* records which tenant in which cluster belongs to a Tenant object.
//!
//! The author of a Tenant is not trusted. If this record were in the Tenant's status or
//! annotations, the author could name another tenant there, and get its credentials. So the binding
//! is a Secret in the operator's namespace. A *retained* tenant is one whose Tenant object was
//! deleted with the policy `Retain`: its data and its binding remain.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// Departures that are remembered. Backups from before more moves have usually expired.
const DEPARTURES_MAX: usize = 32;

/// Connects the name of a Tenant with a tenant in a cluster. It outlives a retained Tenant.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Binding {
    pub(crate) namespace: String,
    pub(crate) namespace_uid: String,
    pub(crate) name: String,
    /// The name in the cluster, and that of the Service.
    pub(crate) tenant_name: String,
    pub(crate) cluster: String,
    /// The tenant's UID. It is recorded before the tenant gets a CA, so a tenant without a recorded
    /// UID has no data.
    pub(crate) uid: Option<String>,
    pub(crate) reserved: Reservation,
    /// The last known labels and selector, with which a retained tenant is placed.
    pub(crate) namespace_labels: BTreeMap<String, String>,
    pub(crate) cluster_selector: BTreeMap<String, String>,
    pub(crate) service_type: Option<String>,
    /// The Tenant object was deleted, so a Tenant in a later namespace of this name may start
    /// empty.
    #[serde(default)]
    pub(crate) is_released: bool,
    /// The names of the Secrets with credentials, in the Tenant's namespace.
    #[serde(default)]
    pub(crate) secrets: Vec<String>,
    /// Whether a Kamaji DataStore may exist for the tenant.
    pub(crate) has_data_store: bool,
    /// The CA's certificate before its latest renewal, which the cluster may still have.
    pub(crate) previous_ca_pem: Option<String>,
    /// The restore that has not completed yet.
    pub(crate) restore: Option<RestoreSource>,
    pub(crate) active_move: Option<ActiveMove>,
    /// The clusters that have its older backups, oldest first.
    pub(crate) departures: Vec<Departure>,
}

/// A tenant's part of a cluster's capacity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize)]
pub(crate) struct Reservation {
    pub(crate) bytes: i64,
    pub(crate) connections: i64,
}

/// A tenant in the backup of a cluster.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub(crate) struct RestoreSource {
    pub(crate) cluster: String,
    pub(crate) uid: String,
    pub(crate) at: Option<String>,
    /// The UID of the Tenant object that has asked for it.
    pub(crate) requester: Option<String>,
}

/// A move in progress. It excludes other moves, and reserves capacity in both clusters.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ActiveMove {
    /// The name of the TenantMove.
    pub(crate) object: String,
    /// The UID of the TenantMove, by which the clusters identify the move.
    pub(crate) reference: String,
    pub(crate) source: String,
    pub(crate) target: String,
    /// Since when the Service is to select the target.
    pub(crate) switched_at_unix: Option<i64>,
}

/// When a tenant left a cluster.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Departure {
    pub(super) cluster: String,
    pub(crate) at_unix: i64,
}

impl Binding {
    /// The name of the Secret that stores this binding.
    pub(crate) fn key(&self) -> String {
        key(&self.namespace_uid, &self.name)
    }

    /// Whether credentials may have been handed out. Until then, the tenant can be discarded.
    pub(crate) fn is_provisioned(&self) -> bool {
        self.uid.is_some() && self.restore.is_none()
    }

    /// Whether the tenant is in this cluster, or is moving to it.
    pub(crate) fn occupies(&self, cluster: &str) -> bool {
        self.cluster == cluster
            || self
                .active_move
                .iter()
                .any(|active| active.target == cluster)
    }

    /// The cluster whose pods the Service selects.
    pub(crate) fn selected_cluster(&self) -> &str {
        match &self.active_move {
            Some(active) if active.switched_at_unix.is_some() => &active.target,
            _ => &self.cluster,
        }
    }

    pub(crate) fn record_arrival(&mut self, cluster: &str, at_unix: i64) {
        if self.cluster != cluster {
            let cluster = std::mem::replace(&mut self.cluster, cluster.to_owned());
            self.departures.push(Departure { cluster, at_unix });
        }
        if self.departures.len() > DEPARTURES_MAX {
            self.departures.remove(0);
        }
    }

    /// The cluster that had the tenant at this time.
    pub(crate) fn cluster_at(&self, unix: i64) -> &str {
        let next = self.departures.iter().find(|left| unix <= left.at_unix);
        next.map_or(&self.cluster, |left| &left.cluster)
    }
}

/// The name of a binding. The UID separates a namespace from earlier ones of the same name.
pub(crate) fn key(namespace_uid: &str, name: &str) -> String {
    let digest = Sha256::digest(format!("{namespace_uid}/{name}"));
    format!("tenant-{}", hex::encode(&digest[..20]))
}

/// A DNS label for a new tenant. Its random end keeps it apart from all that exists already:
/// tenants that were made by hand, Services and DataStores.
pub(super) fn tenant_name(namespace: &str, name: &str, random: u64) -> String {
    let readable = format!("{namespace:.18}-{name:.20}").replace('.', "-");
    format!("tenant-{readable}-{random:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_depends_on_the_uid_of_the_namespace_and_on_the_name() {
        assert_eq!(key("1", "db"), key("1", "db"));
        assert_ne!(key("1", "db"), key("2", "db"));
        assert_ne!(key("1-a", "b"), key("1", "a-b"));
    }

    #[test]
    fn the_longest_names_give_a_dns_label() {
        let name = tenant_name(&"9".repeat(63), &"a.b".repeat(84), u64::MAX);
        assert_eq!(name.len(), 63);
        assert!(name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-'));
        assert_eq!(tenant_name("a", "b", 1), "tenant-a-b-0000000000000001");
    }

    #[test]
    fn a_time_leads_to_the_cluster_that_had_the_tenant() {
        let mut binding = Binding {
            cluster: "a".to_owned(),
            ..Binding::default()
        };
        for (cluster, unix) in [("b", 10), ("b", 15), ("c", 20)] {
            binding.record_arrival(cluster, unix);
        }
        assert_eq!(
            [5, 12, 25].map(|unix| binding.cluster_at(unix)),
            ["a", "b", "c"]
        );
        assert_eq!(binding.departures.len(), 2);
    }
}
