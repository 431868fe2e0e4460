//! The kind `HoldfastCluster`. The comments become the descriptions in its schema.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, LabelSelector};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The maximum number of members of a cluster.
pub(crate) const MEMBERS_MAX: u32 = 7;
/// The condition of a cluster that has a quorum.
pub(crate) const AVAILABLE: &str = "Available";
/// The `serviceType` of a load balancer that has the cluster's `service.internalAnnotations`.
pub(crate) const INTERNAL_LOAD_BALANCER: &str = "InternalLoadBalancer";

/// One Raft group, which stores tenants. It counts only in the operator's namespace.
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, Deserialize, Serialize)]
#[kube(
    group = "holdfast.io",
    version = "v1alpha1",
    kind = "HoldfastCluster",
    doc = "A Holdfast cluster. Deleting the object keeps its volumes and keys.",
    namespaced,
    shortname = "hfc",
    category = "holdfast",
    status = "HoldfastClusterStatus",
    validation = Rule::new("self.metadata.name.matches('^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$')")
        .message("the name must begin with a letter, and have at most 40 letters, digits and hyphens"),
    validation = Rule::new("!self.metadata.name.matches('-(members|peer)$|^holdfast$|^holdfast-operator|^tenant-')")
        .message("the name must not be holdfast, end with -members or -peer, or begin with holdfast-operator or tenant-"),
    printcolumn = r#"{"name":"Ready","type":"string","jsonPath":".status.conditions[?(@.type==\"Ready\")].status"}"#,
    printcolumn = r#"{"name":"State","type":"string","jsonPath":".status.conditions[?(@.type==\"Ready\")].reason"}"#,
    printcolumn = r#"{"name":"Members","type":"integer","jsonPath":".status.members"}"#,
    printcolumn = r#"{"name":"Healthy","type":"integer","jsonPath":".status.readyMembers"}"#,
    printcolumn = r#"{"name":"Leader","type":"string","jsonPath":".status.leader"}"#,
    printcolumn = r#"{"name":"Placement","type":"string","jsonPath":".status.conditions[?(@.type==\"Spread\")].reason"}"#,
    printcolumn = r#"{"name":"Backup","type":"string","jsonPath":".status.conditions[?(@.type==\"BackedUp\")].reason"}"#,
    printcolumn = r#"{"name":"Free","type":"string","jsonPath":".status.free.bytes"}"#,
    printcolumn = r#"{"name":"Upgrade","type":"string","priority":1,"jsonPath":".status.conditions[?(@.type==\"Finalized\")].reason"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[x_kube(validation = Rule::new("!has(self.restore) || has(self.backup)").message("restore needs backup.url"))]
#[serde(rename_all = "camelCase")]
pub(crate) struct HoldfastClusterSpec {
    /// The number of voting members: 1, 3, 5 or 7. A single member is down during an upgrade.
    #[serde(default = "default_members")]
    #[x_kube(validation = Rule::new("self in [1, 3, 5, 7]").message("must be 1, 3, 5 or 7"))]
    pub(crate) members: u32,
    /// The image of the members. The default is the operator's.
    pub(crate) image: Option<String>,
    /// When an upgrade is finalized. Until then, the previous image can be set again.
    #[serde(default)]
    pub(crate) upgrade: Upgrade,
    /// The volumes of each member.
    #[serde(default)]
    pub(crate) storage: Storage,
    /// The continuous backup of all tenants.
    pub(crate) backup: Option<Backup>,
    /// Founds the cluster from the backup if it has no data claims. The empty object selects the
    /// newest state. A cluster that has claims only reports the condition Restorable.
    pub(crate) restore: Option<Restore>,
    /// The root keys that encrypt the data volumes.
    #[serde(default)]
    pub(crate) encryption: Encryption,
    /// What tenants may reserve in this cluster.
    #[serde(default)]
    pub(crate) capacity: Capacity,
    /// The namespaces whose Tenants may be placed here, and whose pods may connect. If it is
    /// absent, none may. The empty selector allows all.
    pub(crate) allowed_namespaces: Option<LabelSelector>,
    /// Moves all tenants to other clusters, and places no new ones here.
    #[serde(default)]
    pub(crate) drain: bool,
    /// Keeps the operator from changing the cluster's pods, volumes and membership. It still
    /// reports the status, renews certificates, and manages Tenants.
    #[serde(default)]
    pub(crate) paused: bool,
    /// Further flags of the server, without "--". `holdfast --help-all` lists them.
    #[serde(default)]
    pub(crate) settings: Object,
    /// The Service that has the cluster's name.
    #[serde(default)]
    pub(crate) service: ServiceOptions,
    /// Restricts incoming connections.
    #[serde(default)]
    pub(crate) network_policy: NetworkPolicyOptions,
    /// Whether a PodDisruptionBudget limits evictions to one member. The default is true.
    pub(crate) pod_disruption_budget: Option<bool>,
    /// Options of the members' pods. A change restarts one member at a time.
    #[serde(default)]
    pub(crate) pod: PodOptions,
}

fn default_members() -> u32 {
    3
}

/// An object that is validated where it is used.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
pub(crate) struct Object(#[schemars(schema_with = "any_object")] pub(crate) Map<String, Value>);

/// The derived schema has `additionalProperties`, below which Kubernetes prunes nested fields.
fn any_object(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

/// A positive number of bytes, such as 10Gi.
fn size(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({"type": "string", "pattern": "^[1-9][0-9]{0,5}[MGT]i?$"})
}

#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Storage {
    /// The size of the data volume. Existing volumes grow, and never shrink.
    #[schemars(schema_with = "size")]
    pub(crate) size: Quantity,
    /// The size of the audit log's volume, which is kept when its member is replaced or removed.
    #[schemars(schema_with = "size")]
    pub(crate) audit_size: Quantity,
    /// The class of new volumes. Every write waits for a sync, so use SSDs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) storage_class_name: Option<String>,
}

impl Default for Storage {
    fn default() -> Storage {
        Storage {
            size: Quantity("10Gi".to_owned()),
            // By default, two logs have eleven files of 100 MiB each. Old claims have four logs.
            audit_size: Quantity("5Gi".to_owned()),
            storage_class_name: None,
        }
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Backup {
    /// An `s3://`, `az://` or `gs://` URL, or `file://` on a shared volume. Give each cluster its own.
    /// Intervals and retention are `settings`, such as backup-interval.
    #[schemars(regex(pattern = "^(s3|az|gs|file)://.+"))]
    pub(crate) url: String,
    /// A Secret with the variables of the store, such as AWS_ACCESS_KEY_ID.
    pub(crate) credentials_secret: Option<String>,
    /// A Secret whose entry backup.key encrypts backups. By default, the operator creates
    /// `<cluster>-backup-key`.
    pub(crate) key_secret: Option<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Upgrade {
    /// How long all members must be healthy on the new release without a break, such as 168h, or
    /// Never.
    #[schemars(regex(pattern = "^([0-9]{1,6}[smh]|Never)$"))]
    pub(crate) finalize_after: String,
    /// Finalizes an upgrade to at most this format level as soon as all members are healthy. The
    /// condition Finalized names the level.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000))]
    pub(crate) finalize_level: Option<u32>,
}

impl Default for Upgrade {
    fn default() -> Upgrade {
        Upgrade {
            finalize_after: "168h".to_owned(),
            finalize_level: None,
        }
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
pub(crate) struct Restore {
    /// The timeline, from `holdfastctl backup list`. The default is the newest.
    #[schemars(length(min = 1, max = 64))]
    pub(crate) timeline: Option<String>,
    /// A second such as 2026-01-31T23:59:59Z. The default is the newest state.
    pub(crate) at: Option<String>,
    /// The newest timelines, whose later writes are given up. `timeline` and `at` need this, unless
    /// `timeline` is the newest. The reason RestoreOutdated names the value.
    #[serde(default)]
    pub(crate) abandon: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Encryption {
    /// The sources of --encryption-key. The default is /etc/holdfast/encryption.key, from
    /// keySecret. For `vault:URL` or `kms:SOCKET`, mount the token or socket with pod.volumes.
    /// To change the source, list the new one first, and keep the old one until no member uses it.
    pub(crate) keys: Vec<String>,
    /// A Secret with the entry encryption.key. By default, the operator creates
    /// `<cluster>-encryption-key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key_secret: Option<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Capacity {
    /// The sum of the tenants' quotas. The default is half of storage.size.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "size")]
    pub(crate) bytes: Option<Quantity>,
    /// The sum of the tenants' connections. A change restarts one member at a time.
    #[schemars(range(max = 1_000_000))]
    pub(crate) connections: u32,
    /// The number of tenants.
    #[schemars(range(max = 1_000_000))]
    pub(crate) tenants: u32,
    /// How much of bytes, connections and tenants one namespace may reserve, with retained tenants.
    #[schemars(range(min = 1, max = 100))]
    pub(crate) namespace_percent: u32,
}

impl Default for Capacity {
    fn default() -> Capacity {
        Capacity {
            bytes: None,
            connections: 10_000,
            tenants: 1_000,
            namespace_percent: 100,
        }
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ServiceOptions {
    /// ClusterIP (the default), NodePort or LoadBalancer.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^(ClusterIP|NodePort|LoadBalancer)$"))]
    pub(crate) kind: Option<String>,
    /// The annotations of the Service.
    pub(crate) annotations: BTreeMap<String, String>,
    /// Further host names and IP addresses for the server certificate.
    pub(crate) extra_names: Vec<String>,
    /// What Tenants may choose as serviceType: NodePort, LoadBalancer, InternalLoadBalancer.
    /// networkPolicy.clients must admit their clients.
    pub(crate) tenant_types: Vec<String>,
    /// The annotations that make a load balancer internal on this platform. The serviceType
    /// InternalLoadBalancer needs them.
    pub(crate) internal_annotations: BTreeMap<String, String>,
}

impl ServiceOptions {
    /// Whether a Tenant may have this `serviceType`.
    pub(crate) fn permits(&self, kind: &str) -> bool {
        self.tenant_types.iter().any(|permitted| permitted == kind)
            && (kind != INTERNAL_LOAD_BALANCER || !self.internal_annotations.is_empty())
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default)]
pub(crate) struct NetworkPolicyOptions {
    /// The default is true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) enabled: Option<bool>,
    /// Who may connect, besides this namespace and allowedNamespaces, as `from` in a NetworkPolicy.
    pub(crate) clients: Vec<Object>,
    /// Who may read the metrics, besides this namespace. The default is the namespace `monitoring`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) metrics: Option<Vec<Object>>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodOptions {
    /// Further labels.
    pub(crate) labels: BTreeMap<String, String>,
    /// Further annotations. Change one to restart the members.
    pub(crate) annotations: BTreeMap<String, String>,
    /// As in a container. The default requests 250m of CPU and 512Mi of memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) resources: Option<Object>,
    /// As in a container.
    pub(crate) env: Vec<Object>,
    /// As in a container.
    pub(crate) volume_mounts: Vec<Object>,
    /// As in a pod.
    pub(crate) volumes: Vec<Object>,
    /// As in a pod.
    pub(crate) image_pull_secrets: Vec<Object>,
    /// As in a pod.
    pub(crate) node_selector: BTreeMap<String, String>,
    /// As in a pod.
    pub(crate) tolerations: Vec<Object>,
    /// As in a pod.
    pub(crate) affinity: Object,
    /// Whether each member needs a node of its own. Set false for a trial with fewer nodes than
    /// members. The default is true, except in a cluster that already runs without this rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) distinct_nodes: Option<bool>,
    /// As in a pod. By default, members must be spread over nodes, and should be over zones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) topology_spread_constraints: Option<Vec<Object>>,
    /// As in a pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) priority_class_name: Option<String>,
    /// An account of your own, for example with a cloud role for the backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) service_account_name: Option<String>,
    /// Replaces the default, which has user and group 65532, where the platform assigns ids.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) security_context: Option<Object>,
    /// Whether pods have IPv6 addresses.
    pub(crate) ipv6: bool,
    /// How long a member serves after its pod is deleted, so that it leaves all Services first. The
    /// default, 10, suits 100 tenants. Add a second for every further 20.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 600))]
    pub(crate) shutdown_delay_seconds: Option<u32>,
}

impl PodOptions {
    /// Each tenant has a Service, and kube-controller-manager updates 20 per second by default.
    pub(crate) fn shutdown_delay_seconds(&self) -> i64 {
        self.shutdown_delay_seconds.unwrap_or(10).into()
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, JsonSchema)]
pub(crate) struct FreeCapacity {
    /// The sum of further quotas.
    pub(crate) bytes: String,
    /// The sum of further connections.
    pub(crate) connections: i64,
    /// The number of further tenants.
    pub(crate) tenants: i64,
}

/// What the operator last observed.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct HoldfastClusterStatus {
    /// `Available`: the cluster has a quorum. `Ready`: all members are also healthy and as specified.
    /// `BackedUp`: the continuous backup works. `Finalized`: the format level is that of the release.
    /// `Spread`: no single node or zone has a quorum.
    /// `Recoverable`: the recovery secret and the backup suffice. `Restorable`: the backup that
    /// `restore` selects was opened. `CAsCurrent`: no replacement of the CAs is in progress.
    pub(crate) conditions: Vec<Condition>,
    /// The generation that the conditions describe.
    pub(crate) observed_generation: Option<i64>,
    /// The number of members, with learners.
    pub(crate) members: u32,
    /// The number of members that are ready and have caught up.
    pub(crate) ready_members: u32,
    /// The part of spec.capacity that no tenant has reserved.
    pub(crate) free: Option<FreeCapacity>,
    /// The number of the operator's tenants in this cluster or moving to it, with retained ones.
    pub(crate) tenants: Option<u32>,
    /// The leader's pod.
    pub(crate) leader: Option<String>,
    /// The format level. Tenants cannot move to a cluster with a lower one.
    pub(crate) format_level: u32,
    /// The step of the CAs that all members have loaded. Each replacement has three steps.
    pub(crate) ca_step: Option<u32>,
}

impl HoldfastCluster {
    /// Whether the cluster serves requests, which it also does during an upgrade.
    pub(crate) fn is_available(&self) -> bool {
        self.true_condition(AVAILABLE).is_some()
    }

    /// The condition of this type, if it holds.
    pub(crate) fn true_condition(&self, kind: &str) -> Option<&Condition> {
        let mut conditions = self.status.iter().flat_map(|status| &status.conditions);
        conditions.find(|condition| condition.type_ == kind && condition.status == "True")
    }

    /// `None` until an operator has known the tenants of all clusters.
    pub(crate) fn counted_tenants(&self) -> Option<u32> {
        self.status.as_ref()?.tenants
    }

    /// The last observed format level, or 0 if none was observed.
    pub(crate) fn format_level(&self) -> u32 {
        self.status.as_ref().map_or(0, |status| status.format_level)
    }
}

/// A quantity for people, rounded down.
pub(crate) fn format_bytes(bytes: i64) -> String {
    match bytes {
        _ if bytes % (1 << 30) == 0 => format!("{}Gi", bytes >> 30),
        _ if bytes >= 1 << 20 => format!("{}Mi", bytes >> 20),
        _ => bytes.to_string(),
    }
}

/// Parses the quantities that the schemas allow.
pub(crate) fn parse_bytes(text: &str) -> Option<i64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let units = ["k", "Ki", "M", "Mi", "G", "Gi", "T", "Ti"];
    let exponent = units.iter().position(|known| *known == unit)? as u32 / 2 + 1;
    let base: i64 = if unit.ends_with('i') { 1024 } else { 1000 };
    number.parse::<i64>().ok()?.checked_mul(base.pow(exponent))
}
