//! Names and labels of the Kubernetes objects that the operator writes, and the ways to write them.

use std::{collections::BTreeMap, fmt::Debug};

use k8s_openapi::{
    ByteString,
    api::core::v1::{Pod, Secret},
};
use kube::{
    Api, Resource, ResourceExt,
    api::{DeleteParams, ObjectMeta, Patch, PatchParams, PostParams},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::error::{Error, Result};

/// The field manager, the value of [`MANAGED_BY_LABEL`], and the `app.kubernetes.io/name` of the
/// operator's pods.
pub(crate) const OPERATOR: &str = "holdfast-operator";
/// On all that the operator writes. In other namespaces, the chart's admission policy lets it
/// create, change and delete only Secrets with this label.
pub(crate) const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";
/// The name of the cluster to which an object belongs.
pub(crate) const CLUSTER_LABEL: &str = "holdfast.io/cluster";

pub(crate) const CLIENT_PORT: u16 = 2379;
pub(crate) const PEER_PORT: u16 = 2380;
pub(crate) const METRICS_PORT: u16 = 2381;
pub(crate) const FLEET_PORT: u16 = 2382;

/// A kind of Kubernetes object with a Rust type.
pub(crate) trait Object:
    Resource<DynamicType = ()> + Clone + Debug + Serialize + DeserializeOwned + Send + Sync + 'static
{
}

impl<K> Object for K where
    K: Resource<DynamicType = ()>
        + Clone
        + Debug
        + Serialize
        + DeserializeOwned
        + Send
        + Sync
        + 'static
{
}

pub(crate) fn service_host(service: &str, namespace: &str) -> String {
    format!("{service}.{namespace}.svc")
}

/// The name of a member below its cluster's headless Service.
pub(crate) fn member_host(pod: &str, cluster: &str, namespace: &str) -> String {
    format!("{pod}.{cluster}-members.{namespace}.svc")
}

/// The Secret with a cluster's own CAs, `client` and `peer`.
pub(crate) fn ca_secret(cluster: &str) -> String {
    format!("{cluster}-ca")
}

/// Whether Services lead to the pod, and its disruption budget counts it as healthy.
pub(crate) fn is_serving(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|it| &it.conditions).flatten();
    pod.metadata.deletion_timestamp.is_none()
        && conditions.any(|it| it.type_ == "Ready" && it.status == "True")
}

/// The labels of all that the operator writes, and `more`.
pub(crate) fn labels(more: &[(&str, &str)]) -> BTreeMap<String, String> {
    let common = [
        ("app.kubernetes.io/name", "holdfast"),
        (MANAGED_BY_LABEL, OPERATOR),
    ];
    let all = common.iter().chain(more);
    all.map(|&(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// Metadata with [`labels`], and without an owner.
pub(crate) fn metadata(name: &str, more_labels: &[(&str, &str)]) -> ObjectMeta {
    ObjectMeta {
        name: Some(name.to_owned()),
        labels: Some(labels(more_labels)),
        ..ObjectMeta::default()
    }
}

/// Creates or changes an object by server-side apply. `object` is a `K`, or its JSON, for which
/// `apiVersion` and `kind` are optional.
pub(crate) async fn apply<K: Object>(api: &Api<K>, object: &impl Serialize) -> Result<K> {
    let mut object = serde_json::to_value(object)?;
    object["apiVersion"] = K::api_version(&()).into();
    object["kind"] = K::kind(&()).into();
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    let params = PatchParams::apply(OPERATOR).force();
    Ok(api.patch(name, &params, &Patch::Apply(&object)).await?)
}

/// Creates an object unless its name is taken. Returns the stored object in both cases.
pub(crate) async fn create_once<K: Object>(api: &Api<K>, object: &K) -> Result<K> {
    match api.create(&post_params(), object).await {
        Err(kube::Error::Api(status)) if status.is_already_exists() => {
            Ok(api.get(&object.name_any()).await?)
        }
        result => Ok(result?),
    }
}

/// Writes an object back. Fails if it has changed since it was read.
pub(crate) async fn replace<K: Object>(api: &Api<K>, object: &K) -> Result<K> {
    Ok(api
        .replace(&object.name_any(), &post_params(), object)
        .await?)
}

/// Changes an object with a JSON merge patch (RFC 7386), and returns the result.
pub(crate) async fn merge<K: Object>(api: &Api<K>, name: &str, patch: Value) -> Result<K> {
    let patch = Patch::Merge(patch);
    Ok(api.patch(name, &PatchParams::default(), &patch).await?)
}

/// Deletes an object if it exists.
pub(crate) async fn delete<K: Object>(api: &Api<K>, name: &str) -> Result<()> {
    match api.delete(name, &DeleteParams::default()).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        result => Ok(result.map(drop)?),
    }
}

fn post_params() -> PostParams {
    PostParams {
        field_manager: Some(OPERATOR.to_owned()),
        dry_run: false,
    }
}

/// A Secret with these keys and texts.
pub(crate) fn secret(metadata: ObjectMeta, texts: &[(&str, &str)]) -> Secret {
    let mut secret = Secret {
        metadata,
        ..Secret::default()
    };
    for (key, text) in texts {
        set_text(&mut secret, key, text);
    }
    secret
}

pub(crate) fn set_text(secret: &mut Secret, key: &str, text: &str) {
    let data = secret.data.get_or_insert_default();
    data.insert(key.to_owned(), ByteString(text.into()));
}

/// The text under a key of a Secret.
pub(crate) fn text<'a>(secret: &'a Secret, key: &str) -> Result<&'a str> {
    let value = secret.data.as_ref().and_then(|data| data.get(key));
    let text = value.and_then(|value| str::from_utf8(&value.0).ok());
    text.ok_or_else(|| {
        let name = secret.name_any();
        Error::blocked(
            "SecretDamaged",
            format!("the Secret {name} lacks {key}: restore it from a backup"),
        )
    })
}
