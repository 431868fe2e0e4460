//! The finalizer of clusters, Tenants and moves, and of the Secrets with keys.

use crate::error::Result;
use crate::objects::{Object, merge};
use kube::{Api, ResourceExt};
use serde_json::json;

const FINALIZER: &str = "holdfast.io/cleanup";

pub(crate) fn is_set(object: &impl Object) -> bool {
    object.finalizers().iter().any(|name| name == FINALIZER)
}

/// Adds or removes the finalizer. Fails if `object` is outdated.
pub(crate) async fn set<K: Object>(api: &Api<K>, object: &mut K, is_wanted: bool) -> Result<()> {
    if is_set(object) == is_wanted {
        return Ok(());
    }
    let mut names = object.finalizers().to_vec();
    names.retain(|name| name != FINALIZER);
    names.extend(is_wanted.then(|| FINALIZER.to_owned()));
    let patch =
        json!({"metadata": {"resourceVersion": object.resource_version(), "finalizers": names}});
    *object = merge(api, &object.name_any(), patch).await?;
    Ok(())
}
