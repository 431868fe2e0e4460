//! The kind `TenantMove`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The order to move a tenant.
#[derive(CustomResource, Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[kube(
    group = "holdfast.io",
    version = "v1alpha1",
    kind = "TenantMove",
    namespaced,
    status = "TenantMoveStatus",
    category = "holdfast",
    doc = "One live move of a tenant to another cluster. It counts only in the operator's namespace.",
    printcolumn = r#"{"name":"Tenant","type":"string","jsonPath":".spec.tenant.name"}"#,
    printcolumn = r#"{"name":"Source","type":"string","jsonPath":".status.sourceCluster"}"#,
    printcolumn = r#"{"name":"Target","type":"string","jsonPath":".status.targetCluster"}"#,
    printcolumn = r#"{"name":"Phase","type":"string","jsonPath":".status.phase"}"#,
    printcolumn = r#"{"name":"Message","type":"string","jsonPath":".status.conditions[?(@.type==\"Complete\")].message","priority":1}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = [
    {"rule": "self.tenant == oldSelf.tenant", "message": "tenant cannot be changed"},
    {
        "rule": "has(self.targetCluster) == has(oldSelf.targetCluster) && (!has(self.targetCluster) || self.targetCluster == oldSelf.targetCluster)",
        "message": "targetCluster cannot be changed",
    },
    {"rule": "self.abort || !oldSelf.abort", "message": "an abort cannot be withdrawn"},
]))]
pub(crate) struct TenantMoveSpec {
    /// The present or retained Tenant to move.
    pub(crate) tenant: TenantReference,
    /// The HoldfastCluster to move to, regardless of the Tenant's `clusterSelector`. It must allow
    /// the namespace and have free capacity. Default: the one that a new tenant would get.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub(crate) target_cluster: Option<String>,
    /// Keeps the move in the phase `Following`, in which the source serves.
    #[serde(default)]
    pub(crate) hold: bool,
    /// Aborts the move, unless the target has opened. Deleting this object does the same.
    #[serde(default)]
    pub(crate) abort: bool,
    /// The risks that must not stop the move, such as `backup`. The message of a move that is
    /// aborted or waits names them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 32)))]
    pub(crate) accept: Vec<String>,
}

/// Names a Tenant.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TenantReference {
    /// The namespace of the Tenant.
    #[schemars(length(max = 63), pattern(r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub(crate) namespace: String,
    /// The name of the Tenant.
    #[schemars(length(min = 1, max = 253))]
    pub(crate) name: String,
    /// The UID of the namespace. It is only needed if that namespace was deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub(crate) namespace_uid: Option<String>,
}

/// How far a move is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub(crate) enum Phase {
    #[default]
    Pending,
    Copying,
    Following,
    Fenced,
    Aborting,
    Aborted,
    Moved,
}

impl Phase {
    pub(crate) fn is_final(self) -> bool {
        matches!(self, Phase::Aborted | Phase::Moved)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Phase::Pending => "Pending",
            Phase::Copying => "Copying",
            Phase::Following => "Following",
            Phase::Fenced => "Fenced",
            Phase::Aborting => "Aborting",
            Phase::Aborted => "Aborted",
            Phase::Moved => "Moved",
        }
    }
}

/// The observed state of a move.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TenantMoveStatus {
    /// The generation of the spec that this status describes.
    pub(crate) observed_generation: Option<i64>,
    /// `Complete` is true when the tenant has moved. Otherwise it has the progress or the obstacle.
    #[serde(default)]
    pub(crate) conditions: Vec<Condition>,
    /// The tenant is not served while `Fenced` or `Aborting`. `Moved` and `Aborted` are final.
    #[serde(default)]
    pub(crate) phase: Phase,
    /// The HoldfastCluster that had the tenant.
    pub(crate) source_cluster: Option<String>,
    /// The HoldfastCluster that receives it.
    pub(crate) target_cluster: Option<String>,
}

impl TenantMove {
    pub(crate) fn phase(&self) -> Phase {
        self.status
            .as_ref()
            .map(|status| status.phase)
            .unwrap_or_default()
    }
}
