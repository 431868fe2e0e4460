//! A *binding* records which tenant in which cluster belongs to a Tenant object.
//!
//! The author of a Tenant is not trusted. If this record were in the Tenant's status or
//! annotations, the author could name another tenant there, and get its credentials. So the binding
//! is sealed into the tenant's record in its cluster, and cached in a Secret in the operator's
//! namespace. A *retained* tenant is one whose Tenant object was deleted with the policy `Retain`:
//! its data and its binding remain.

use crate::api::tenant::SecretFormat;
use crate::error::{Error, Result};
use crate::pki::Ca;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::{cmp::Reverse, collections::BTreeMap};

/// The tenant's name, on all objects that the operator writes for it.
pub(crate) const TENANT_LABEL: &str = "holdfast.io/tenant";
/// The UID of the Tenant's namespace, on the tenant's Service and on the Jobs of its rollbacks.
pub(super) const NAMESPACE_UID_LABEL: &str = "holdfast.io/namespace-uid";
/// TenantRollbacks that are remembered.
const ROLLBACKS_MAX: usize = 16;
/// TenantMoves that are remembered. The binding must fit into a record's owner.
const MOVES_MAX: usize = 128;
const DNS_LABEL_MAX_BYTES: usize = 63;
/// Departures that are remembered. Backups from before more moves have usually expired.
const DEPARTURES_MAX: usize = 32;

/// Connects the name of a Tenant with a tenant in a cluster. It outlives a retained Tenant.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Binding {
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// The name in the cluster. It identifies the binding.
    pub(crate) tenant_name: String,
    /// The Secret that caches the binding.
    #[serde(default)]
    pub(crate) secret_name: String,
    /// If false, the Service is named like the tenant. New bindings have true, and stored ones keep
    /// their value, because clients know the address.
    #[serde(default)]
    pub(crate) has_derived_address: bool,
    #[serde(flatten)]
    pub(crate) ownership: Ownership,
    /// The binding was rebuilt from one cluster, and another may have a newer copy of the tenant.
    #[serde(default)]
    pub(crate) awaits_all_clusters: bool,
    /// The end of the grace period of a deleted tenant.
    pub(crate) purged_at_unix: Option<i64>,
    /// The author of a Tenant may undo this deletion, but not one by an administrator.
    #[serde(default)]
    pub(crate) is_deleted_by_policy: bool,
    pub(crate) cluster: String,
    /// The tenant's UID. It is recorded before the tenant gets a CA, so a tenant without a recorded
    /// UID has no data.
    pub(crate) uid: Option<String>,
    pub(crate) reserved: Reservation,
    /// The last known labels and selector, with which a retained tenant is placed.
    pub(crate) namespace_labels: BTreeMap<String, String>,
    pub(crate) cluster_selector: BTreeMap<String, String>,
    pub(crate) service_type: Option<String>,
    /// The Tenant object was deleted.
    #[serde(default)]
    pub(crate) is_released: bool,
    /// The names of the Secrets with credentials, in the Tenant's namespace.
    #[serde(default)]
    pub(crate) secrets: Vec<String>,
    /// Whether a Kamaji DataStore may exist for the tenant.
    pub(crate) has_data_store: bool,
    /// The server CAs that the Secrets with credentials have.
    pub(crate) server_cas_digest: Option<String>,
    pub(crate) active_move: Option<ActiveMove>,
    /// The clusters that have its older backups, oldest first.
    pub(crate) departures: Vec<Departure>,
}

/// The part of a binding in which the tenant's record overrides the cache. The rest follows from
/// the Tenant and the clusters.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Ownership {
    /// Separates the namespace from earlier ones of the same name.
    pub(crate) namespace_uid: String,
    /// The first later namespace of that name, unless it has adopted the tenant.
    pub(crate) next_namespace_uid: Option<String>,
    #[serde(default)]
    pub(crate) adoptions: u64,
    /// Another tenant was chosen for the name, and has the address. This one is retained.
    #[serde(default)]
    pub(crate) is_set_aside: bool,
    #[serde(default)]
    pub(crate) ca: KeyPair,
    #[serde(default = "crate::api::tenant::first_generation")]
    pub(crate) ca_generation: u32,
    /// The CA's certificate before its latest renewal, which the cluster may still have.
    pub(crate) previous_ca_pem: Option<String>,
    /// The replaced CA and its generation, during the overlap.
    pub(crate) retiring_ca: Option<(u32, KeyPair)>,
    /// The restore that has not completed yet.
    pub(crate) restore: Option<RestoreSource>,
    /// The digests of the TenantMoves that have run, each with its target, oldest first.
    #[serde(default)]
    pub(crate) moves: Vec<(String, String)>,
    /// The TenantRollbacks that have run, or those with the latest times.
    #[serde(default)]
    pub(crate) rollbacks: Vec<PastRollback>,
}

/// A TenantRollback that has begun, or was refused.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PastRollback {
    /// The digest of its name and time.
    pub(super) order: String,
    pub(super) at_unix: i64,
    pub(super) is_complete: bool,
}

impl Ownership {
    /// The target of a TenantMove that has run.
    pub(crate) fn move_target(&self, order: &str) -> Option<&str> {
        let found = self.moves.iter().find(|(known, _)| known == order);
        found.map(|(_, target)| target.as_str())
    }

    pub(crate) fn remember_move(&mut self, order: &str, target: &str) {
        if self.move_target(order).is_none() {
            self.moves.push((order.to_owned(), target.to_owned()));
        }
        if self.moves.len() > MOVES_MAX {
            self.moves.remove(0);
        }
    }

    pub(super) fn past_rollback(&self, order: &str) -> Option<&PastRollback> {
        self.rollbacks.iter().find(|past| past.order == order)
    }

    /// Adds or updates a rollback. A full list forgets the one with the earliest time.
    pub(super) fn remember_rollback(&mut self, new: PastRollback) {
        self.rollbacks.retain(|past| past.order != new.order);
        self.rollbacks.push(new);
        self.rollbacks
            .sort_by_key(|past| (Reverse(past.at_unix), past.order.clone()));
        self.rollbacks.truncate(ROLLBACKS_MAX);
    }

    /// Whether an order that is not in the list may still have run.
    pub(super) fn may_have_forgotten(&self, rollback: &PastRollback) -> bool {
        let earliest = self.rollbacks.get(ROLLBACKS_MAX - 1);
        earliest.is_some_and(|past| rollback.at_unix <= past.at_unix)
    }
}

/// The certificate and the key of a tenant's CA.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KeyPair {
    pub(crate) cert_pem: String,
    pub(crate) key_pem: String,
}

impl KeyPair {
    pub(super) async fn generate(tenant_name: &str, format: SecretFormat) -> Result<KeyPair> {
        // A common name has at most 64 characters (RFC 5280). Each CA gets a subject of its own.
        let title = format!("{tenant_name:.38}-{:08x}", rand::random::<u32>());
        // Kamaji v1.0.0 reads only RSA keys, whose search would stall the operator's one thread.
        let generate = move || match format {
            SecretFormat::Kamaji => Ca::for_tenant_with_rsa(&title),
            SecretFormat::Plain | SecretFormat::ClusterApi => Ca::for_tenant(&title),
        };
        let ended = tokio::task::spawn_blocking(generate).await;
        let ca = ended.map_err(|error| Error::blocked("CertificateFailed", error.to_string()))?;
        Ok((&ca?).into())
    }

    pub(super) fn parse(&self) -> Result<Ca> {
        Ok(Ca::parse(&self.cert_pem, &self.key_pem)?)
    }
}

impl From<&Ca> for KeyPair {
    fn from(ca: &Ca) -> KeyPair {
        KeyPair {
            cert_pem: ca.cert_pem().to_owned(),
            key_pem: ca.key_pem(),
        }
    }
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
    /// The reference of the move.
    #[serde(default)]
    pub(super) reference: String,
}

impl Binding {
    /// The random end of the tenant's name keeps it apart from its predecessors, and from tenants
    /// that were made by hand.
    pub(super) fn new(namespace: &str, name: &str, random: u64) -> Binding {
        let tenant_name = format!("{}-{random:016x}", tenant_name_prefix(namespace, name));
        Binding {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            secret_name: format!("{tenant_name}-binding"),
            tenant_name,
            has_derived_address: true,
            ..Binding::default()
        }
    }

    pub(crate) fn path(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    /// What an author writes to choose this tenant. Each adoption changes it.
    pub(super) fn id(&self) -> String {
        format!("{}.{}", self.tenant_name, self.ownership.adoptions)
    }

    /// The name of the Service and of the DataStore.
    pub(crate) fn service_name(&self) -> String {
        match self.has_derived_address && !self.ownership.is_set_aside {
            true => derived_name(&self.namespace, &self.name),
            false => self.tenant_name.clone(),
        }
    }

    /// The EndpointSlice that leads to the source of a move.
    pub(crate) fn source_slice_name(&self) -> String {
        format!("{}-source", self.tenant_name)
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.purged_at_unix.is_some()
    }

    /// Whether the tenant is neither deleted nor set aside.
    pub(crate) fn is_current(&self) -> bool {
        !self.is_deleted() && !self.ownership.is_set_aside
    }

    /// Whether a Tenant of its name in this namespace gets the tenant without a decision.
    pub(crate) fn serves(&self, namespace_uid: &str) -> bool {
        self.is_current() && self.ownership.namespace_uid == namespace_uid
    }

    /// 0 if the tenant has never moved.
    pub(crate) fn arrived_at_unix(&self) -> i64 {
        self.departures.last().map_or(0, |left| left.at_unix)
    }

    /// Whether credentials may have been handed out. Until then, the tenant can be discarded.
    pub(crate) fn is_provisioned(&self) -> bool {
        self.uid.is_some() && self.ownership.restore.is_none()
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

    pub(crate) fn record_arrival(&mut self, cluster: &str, at_unix: i64, reference: &str) {
        if self.cluster != cluster {
            let cluster = std::mem::replace(&mut self.cluster, cluster.to_owned());
            self.departures.push(Departure {
                cluster,
                at_unix,
                reference: reference.to_owned(),
            });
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

/// The first 32 hexadecimal digits of the SHA-256 of a text.
pub(crate) fn digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..16])
}

/// The name of a new tenant's Service: `tenant--NAMESPACE--NAME`, or with a digest if that would be
/// ambiguous or no DNS label. No tenant's name begins with `tenant--`.
pub(super) fn derived_name(namespace: &str, name: &str) -> String {
    // The chart's policy `holdfast-kamaji-names` depends on this form.
    let readable = format!("tenant--{namespace}--{name}");
    if readable.len() > DNS_LABEL_MAX_BYTES || namespace.contains("--") || name.contains('.') {
        return format!("tenant--{}", digest(&format!("{namespace}/{name}")));
    }
    readable
}

/// A tenant's name without its random end.
pub(super) fn tenant_name_prefix(namespace: &str, name: &str) -> String {
    format!("tenant-{namespace:.18}-{name:.20}").replace('.', "-")
}

/// Whether the operator seems to have named this tenant.
pub(super) fn is_generated_name(tenant_name: &str) -> bool {
    let random = tenant_name.rsplit('-').next().unwrap_or_default();
    tenant_name.starts_with("tenant-") && random.len() == 16 && hex::decode(random).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_tenants_have_different_addresses() {
        assert_eq!(derived_name("shop", "orders"), "tenant--shop--orders");
        let mut seen = std::collections::BTreeSet::new();
        for namespace in ["a", "a-a", "a--a", "a---a", &"a".repeat(63)] {
            for name in ["a", "a-a", "a--a", "a---a", "a.a", &"a".repeat(63)] {
                assert!(
                    seen.insert(derived_name(namespace, name)),
                    "{namespace}/{name}"
                );
            }
        }
    }

    #[test]
    fn a_tenant_without_a_binding_is_recognised_by_its_name() {
        assert!(is_generated_name(&Binding::new("a", "b", 1).tenant_name));
        assert!(!is_generated_name("tenant-by-hand"));
    }

    #[test]
    fn the_longest_names_give_dns_labels() {
        let binding = Binding::new(&"9".repeat(63), &"a.b".repeat(84), u64::MAX);
        for name in [binding.service_name(), binding.tenant_name] {
            assert!(name.len() <= 63);
            assert!(name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-'));
        }
    }

    #[test]
    fn no_rollback_is_taken_for_a_new_one_after_many_others() {
        let rollback = |number: i64| PastRollback {
            order: number.to_string(),
            at_unix: number * 37 % 50,
            is_complete: true,
        };
        let mut ownership = Ownership::default();
        (0..100).for_each(|number| ownership.remember_rollback(rollback(number)));
        assert_eq!(ownership.rollbacks.len(), ROLLBACKS_MAX);
        for old in (0..100).map(rollback) {
            let is_known = ownership.past_rollback(&old.order).is_some();
            assert!(is_known || ownership.may_have_forgotten(&old), "{old:?}");
        }
        let recent = PastRollback {
            at_unix: 50,
            ..rollback(100)
        };
        assert!(!ownership.may_have_forgotten(&recent));
    }

    #[test]
    fn a_time_leads_to_the_cluster_that_had_the_tenant() {
        let mut binding = Binding {
            cluster: "a".to_owned(),
            ..Binding::default()
        };
        for (cluster, unix) in [("b", 10), ("b", 15), ("c", 20)] {
            binding.record_arrival(cluster, unix, "");
        }
        assert_eq!(
            [5, 12, 25].map(|unix| binding.cluster_at(unix)),
            ["a", "b", "c"]
        );
        assert_eq!(binding.departures.len(), 2);
    }
}
