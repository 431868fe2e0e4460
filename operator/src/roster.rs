//! The *roster* names the clusters that have tenants, as the keys of a ConfigMap.
//!
//! After a disaster, a Tenant can return before the HoldfastCluster that has its data. The roster
//! returns with the keyring of any cluster, and tells the operator to wait for the others.

use crate::{error::Result, objects};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client};
use std::collections::BTreeSet;

pub(crate) const CONFIG_MAP: &str = "holdfast-roster";

pub(crate) async fn load(client: &Client, namespace: &str) -> Result<BTreeSet<String>> {
    let api = Api::<ConfigMap>::namespaced(client.clone(), namespace);
    let data = api.get_opt(CONFIG_MAP).await?.and_then(|map| map.data);
    Ok(data.unwrap_or_default().into_keys().collect())
}

pub(crate) async fn add(client: &Client, namespace: &str, names: &BTreeSet<String>) -> Result<()> {
    update(client, namespace, names, &BTreeSet::new()).await
}

pub(crate) async fn update(
    client: &Client,
    namespace: &str,
    added: &BTreeSet<String>,
    removed: &BTreeSet<String>,
) -> Result<()> {
    let api = Api::<ConfigMap>::namespaced(client.clone(), namespace);
    let empty = ConfigMap {
        metadata: objects::metadata(CONFIG_MAP, &[]),
        ..ConfigMap::default()
    };
    let mut map = match api.get_opt(CONFIG_MAP).await? {
        Some(map) => map,
        None => objects::create_once(&api, &empty).await?,
    };
    let names = map.data.get_or_insert_default();
    let before = names.clone();
    names.retain(|name, _| !removed.contains(name));
    names.extend(added.iter().map(|name| (name.clone(), String::new())));
    if *names != before {
        objects::replace(&api, &map).await?;
    }
    Ok(())
}
