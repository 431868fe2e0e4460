//! The kind `Tenant`. Its author is not trusted, so the schema bounds every field of the spec.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The name of an object: a DNS subdomain.
pub(super) const NAME_PATTERN: &str =
    r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$";
/// A second in UTC.
pub(super) const TIME_PATTERN: &str = r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ$";

/// The desired state of a tenant.
#[derive(CustomResource, Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[kube(
    group = "holdfast.io",
    version = "v1alpha1",
    kind = "Tenant",
    namespaced,
    status = "TenantStatus",
    category = "holdfast",
    doc = "An etcd of its own in a Holdfast cluster, with a stable address and a Secret.",
    printcolumn = r#"{"name":"Ready","type":"string","jsonPath":".status.conditions[?(@.type==\"Ready\")].status"}"#,
    printcolumn = r#"{"name":"Reason","type":"string","jsonPath":".status.conditions[?(@.type==\"Ready\")].reason"}"#,
    printcolumn = r#"{"name":"Cluster","type":"string","jsonPath":".status.cluster"}"#,
    printcolumn = r#"{"name":"Quota","type":"string","jsonPath":".status.quota"}"#,
    printcolumn = r#"{"name":"Endpoint","type":"string","jsonPath":".status.endpoint","priority":1}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = [{
    "rule": "!has(self.restoreFrom) || (has(oldSelf.restoreFrom) && self.restoreFrom == oldSelf.restoreFrom)",
    "message": "restoreFrom cannot be added or changed; create another Tenant",
}]))]
pub(crate) struct TenantSpec {
    /// The size of all revisions that are not compacted, such as `500Mi`. It is reserved in the
    /// cluster's capacity. Without it, a tenant keeps its quota. A new one gets 256Mi, or that of
    /// `restoreFrom`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 8), pattern(r"^[1-9][0-9]{0,5}(k|M|G|T|Ki|Mi|Gi|Ti)$"))]
    pub(crate) quota: Option<String>,
    /// The connections to each member. They are reserved in the cluster's capacity. A Kubernetes
    /// API server keeps about 60, and one for each CustomResourceDefinition. The limit is twice as
    /// high, because watches keep an old connection open.
    #[serde(default = "default_connections")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub(crate) connections: i64,
    /// Further limits by name, such as `keys`. They can only lower those of the platform.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend(
        "maxProperties" = 16,
        "additionalProperties" = {"type": "integer", "format": "int64", "minimum": 1, "maximum": 1_000_000_000_000_000_i64},
        "x-kubernetes-validations" = [{
            "rule": "self.all(name, size(name) <= 32)",
            "message": "the name of a limit has at most 32 characters",
        }],
    ))]
    pub(crate) limits: BTreeMap<String, i64>,
    /// The clusters on which the tenant may be placed. A change does not move it.
    #[serde(default)]
    pub(crate) cluster_selector: ClusterSelector,
    /// The Secret with the credentials, in the namespace of this object.
    #[serde(default)]
    pub(crate) secret: SecretSpec,
    /// Replaces the CA of the tenant's clients.
    #[serde(default, rename = "clientCA")]
    pub(crate) client_ca: ClientCaSpec,
    /// `NodePort`, `LoadBalancer` or `InternalLoadBalancer` for clients outside of Kubernetes, if
    /// the cluster permits it. They must resolve the name in `status.endpoint` to
    /// `status.externalAddress`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 20),
        pattern("^(NodePort|LoadBalancer|InternalLoadBalancer)$")
    )]
    pub(crate) service_type: Option<String>,
    /// Fills a new tenant from the continuous backup of another. The Secret appears afterwards.
    /// It has no effect if the Tenant gets an existing tenant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) restore_from: Option<RestoreFrom>,
    /// What deleting this object does. With `Retain`, the tenant keeps its data, its clients and
    /// its capacity, and a new Tenant of this name gets it back. `Delete` closes the tenant, and
    /// removes its data after 24 hours.
    #[serde(default)]
    pub(crate) deletion_policy: DeletionPolicy,
}

/// The members' limits of connections are this multiple of the reserved connections. After
/// `--max-connection-age`, a client keeps its old connection for its watches, and opens another.
pub(crate) const CONNECTION_LIMIT_FACTOR: u32 = 2;

fn default_connections() -> i64 {
    200
}

pub(crate) fn first_generation() -> u32 {
    1
}

/// The generations of a tenant's CA. Lowering a number has no effect.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(extend("x-kubernetes-validations" = [{
    "rule": "self.minGeneration <= self.generation",
    "message": "minGeneration cannot be above generation",
}]))]
pub(crate) struct ClientCaSpec {
    /// Raise it to get a new CA, and a certificate of that CA in the Secret.
    #[schemars(range(min = 1, max = 1_000_000))]
    pub(crate) generation: u32,
    /// Raise it when all clients have new certificates. Those of the earlier CA then stop working.
    #[schemars(range(min = 1, max = 1_000_000))]
    pub(crate) min_generation: u32,
}

impl Default for ClientCaSpec {
    fn default() -> ClientCaSpec {
        ClientCaSpec {
            generation: first_generation(),
            min_generation: first_generation(),
        }
    }
}

/// Selects HoldfastClusters.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClusterSelector {
    /// The labels that a cluster must have.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend(
        "maxProperties" = 8,
        "additionalProperties" = {"type": "string", "maxLength": 63},
        "x-kubernetes-validations" = [{
            "rule": "self.all(name, size(name) <= 317)",
            "message": "the name of a label has at most 317 characters",
        }],
    ))]
    pub(crate) match_labels: BTreeMap<String, String>,
}

/// Where and how the credentials are delivered.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
pub(crate) struct SecretSpec {
    /// The name of the Secret, or for `ClusterAPI` that of the Cluster. Default: the Tenant's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 200), pattern(NAME_PATTERN))]
    pub(crate) name: Option<String>,
    /// `Plain` has `ca.crt`, `tls.crt`, `tls.key` and `endpoint`, for the user `root`. `ClusterAPI`
    /// has the Secrets `NAME-apiserver-etcd-client` and `NAME-etcd`, for the user `kube-apiserver`.
    /// `Kamaji` is `Plain`, with a DataStore that is named like `status.serviceName`.
    #[serde(default)]
    pub(crate) format: SecretFormat,
}

/// The consumer of a Secret.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub(crate) enum SecretFormat {
    #[default]
    Plain,
    #[serde(rename = "ClusterAPI")]
    ClusterApi,
    Kamaji,
}

/// A point in the continuous backup of a tenant.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub(crate) struct RestoreFrom {
    /// The name of a present or retained Tenant of this namespace.
    #[schemars(length(max = 253), pattern(NAME_PATTERN))]
    pub(crate) tenant: String,
    /// A second in UTC, such as `2026-01-31T23:59:59Z`. Default: the newest backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20), pattern(TIME_PATTERN))]
    pub(crate) at: Option<String>,
}

/// What happens to the data when a Tenant is deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub(crate) enum DeletionPolicy {
    #[default]
    Retain,
    Delete,
}

/// The observed state of a tenant. Changing it gives no access to anything.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TenantStatus {
    /// The generation of the spec that this status describes.
    pub(crate) observed_generation: Option<i64>,
    /// `Ready` is true if the tenant is served as the spec says.
    #[serde(default)]
    #[schemars(length(max = 8))]
    pub(crate) conditions: Vec<Condition>,
    /// The HoldfastCluster that has the tenant.
    pub(crate) cluster: Option<String>,
    /// The URL for clients. A move does not change it.
    pub(crate) endpoint: Option<String>,
    /// The load balancer's `host:port`, or `:port` on the nodes.
    pub(crate) external_address: Option<String>,
    /// The quota in effect.
    pub(crate) quota: Option<String>,
    /// The generations of the operator's CAs that the tenant trusts. The Secret has the last.
    #[serde(
        default,
        rename = "clientCAGenerations",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub(crate) client_ca_generations: Vec<u32>,
    /// Other tenants that have had this name, as values for the annotation `holdfast.io/adopt`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) predecessors: Vec<String>,
    /// The name of the tenant's Service in the operator's namespace, and of its DataStore.
    pub(crate) service_name: Option<String>,
    /// The name of the tenant in its cluster.
    pub(crate) tenant_name: Option<String>,
    /// The UID of the tenant in its cluster and in backups.
    pub(crate) uid: Option<String>,
}
