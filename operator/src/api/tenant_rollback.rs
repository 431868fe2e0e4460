//! The kind `TenantRollback`. Like that of a Tenant, its author is not trusted.

use super::tenant::{NAME_PATTERN, TIME_PATTERN};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The order to roll a tenant back.
#[derive(CustomResource, Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[kube(
    group = "holdfast.io",
    version = "v1alpha1",
    kind = "TenantRollback",
    namespaced,
    status = "TenantRollbackStatus",
    category = "holdfast",
    doc = "Gives a Tenant the keys that it had at an earlier second, and discards all later writes. It runs once.",
    printcolumn = r#"{"name":"Tenant","type":"string","jsonPath":".spec.tenant"}"#,
    printcolumn = r#"{"name":"At","type":"string","jsonPath":".spec.at"}"#,
    printcolumn = r#"{"name":"Reason","type":"string","jsonPath":".status.conditions[?(@.type==\"Complete\")].reason"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[schemars(extend("x-kubernetes-validations" = [{
    "rule": "self == oldSelf",
    "message": "a TenantRollback cannot be changed; create one with another name",
}]))]
pub(crate) struct TenantRollbackSpec {
    /// The name of a Tenant in this namespace.
    #[schemars(length(max = 253), pattern(NAME_PATTERN))]
    pub(crate) tenant: String,
    /// A second in UTC, such as `2026-01-31T23:59:59Z`.
    #[schemars(length(max = 20), pattern(TIME_PATTERN))]
    pub(crate) at: String,
}

/// The observed state of a rollback. Changing it does not repeat the rollback.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct TenantRollbackStatus {
    /// The generation of the spec that this status describes.
    pub(crate) observed_generation: Option<i64>,
    /// `Complete` is true when the tenant serves the earlier keys.
    #[schemars(length(max = 8))]
    pub(crate) conditions: Vec<Condition>,
    /// The order has ended, with or without success.
    pub(crate) is_final: bool,
}
