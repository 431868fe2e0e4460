//! The bootstrap record: a ConfigMap that outlives the HoldfastCluster, so that the cluster is
//! founded exactly once. Every write is a compare-and-swap.
//!
//! To *found* a cluster is to start its first members with `--initial-cluster-state=new`. If pods
//! with empty volumes did that again, they would form a second, empty cluster behind the same
//! Service. So the record notes the first quorum, and later pods can only join.

use super::{names, upgrade::ImageHistory};
use crate::api::cluster::{HoldfastCluster, MEMBERS_MAX};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::objects::{self, CLUSTER_LABEL};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use kube::api::PostParams;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct BootstrapRecord {
    /// The ConfigMap's resource version; `None` until it is stored.
    pub(super) version: Option<String>,
    /// Random, so that no other founding has the same cluster id.
    pub(super) token: String,
    /// The UID of the only HoldfastCluster that may complete the founding.
    pub(super) founder: String,
    pub(super) is_founded: bool,
    /// The number of pods. It is fixed during the founding, because the cluster id depends on it.
    pub(super) replicas: u32,
    /// The flags that select the backup from which the cluster is founded, one in each line.
    pub(super) restore: String,
    pub(super) images: ImageHistory,
    /// The default of `pod.distinctNodes`. `None` until it is derived from the pods.
    pub(super) distinct_nodes: Option<bool>,
}

impl BootstrapRecord {
    pub(super) fn new(cluster: &HoldfastCluster) -> BootstrapRecord {
        BootstrapRecord {
            version: None,
            token: hex::encode(rand::random::<[u8; 16]>()),
            founder: cluster.uid().unwrap_or_default(),
            is_founded: false,
            replicas: cluster.spec.members,
            restore: restore_flags(cluster),
            images: ImageHistory::default(),
            distinct_nodes: None,
        }
    }

    /// The record that applies. `ordinal_count` is the highest ordinal of a pod or data claim,
    /// plus one.
    pub(super) fn next(
        stored: Option<&BootstrapRecord>,
        cluster: &HoldfastCluster,
        ordinal_count: u32,
    ) -> BootstrapRecord {
        let new = BootstrapRecord::new(cluster);
        // Pods or claims without a record mean that the record of a founded cluster was lost.
        let Some(stored) = stored.cloned() else {
            return BootstrapRecord {
                is_founded: ordinal_count > 0,
                replicas: new.replicas.max(ordinal_count),
                ..new
            };
        };
        // A restore founds the cluster anew, but only after all its pods and data claims are gone.
        if stored.awaits_restore(cluster) && ordinal_count == 0 {
            return BootstrapRecord {
                version: stored.version,
                ..new
            };
        }
        // The cluster of an earlier object may have served clients while no operator ran.
        let is_founded = stored.is_founded || stored.founder != new.founder;
        BootstrapRecord {
            is_founded,
            ..stored
        }
    }

    /// Whether the spec asks for another backup than the one from which the cluster was founded.
    pub(super) fn awaits_restore(&self, cluster: &HoldfastCluster) -> bool {
        cluster.spec.restore.is_some() && self.restore != restore_flags(cluster)
    }

    pub(super) async fn load(context: &Context, cluster: &str) -> Result<Option<BootstrapRecord>> {
        let name = names::record(cluster);
        let Some(map) = context.api::<ConfigMap>().get_opt(&name).await? else {
            return Ok(None);
        };
        let message = format!("the ConfigMap {name} is no valid bootstrap record: delete it");
        BootstrapRecord::parse(map)
            .map(Some)
            .ok_or(Error::blocked("RecordDamaged", message))
    }

    fn parse(map: ConfigMap) -> Option<BootstrapRecord> {
        let mut data = map.data?;
        let replicas = u32::try_from(data.get("members")?.split(',').count()).ok();
        Some(BootstrapRecord {
            version: map.metadata.resource_version,
            token: data.remove("token")?,
            founder: data.remove("founder")?,
            is_founded: data.get("state")? != "new",
            replicas: replicas.filter(|replicas| *replicas <= MEMBERS_MAX)?,
            restore: data.remove("restore")?,
            distinct_nodes: data.get("distinctNodes").and_then(|it| it.parse().ok()),
            images: ImageHistory {
                current: data.remove("image").unwrap_or_default(),
                healthy: data.remove("healthyImage").unwrap_or_default(),
                previous: data.remove("previousImage").unwrap_or_default(),
                tried: data.remove("triedImage").unwrap_or_default(),
            },
        })
    }

    pub(super) async fn store(&mut self, context: &Context, cluster: &str) -> Result<()> {
        let pods = (0..self.replicas).map(|ordinal| names::pod(cluster, ordinal));
        let members = pods.map(|pod| format!("{pod}={}", names::peer_url(&pod, &context.settings)));
        let distinct_nodes = self.distinct_nodes.map(|it| it.to_string());
        let data = [
            ("state", if self.is_founded { "existing" } else { "new" }),
            ("token", &self.token),
            ("founder", &self.founder),
            ("members", &members.collect::<Vec<_>>().join(",")),
            ("restore", &self.restore),
            ("image", &self.images.current),
            ("healthyImage", &self.images.healthy),
            ("previousImage", &self.images.previous),
            ("triedImage", &self.images.tried),
            ("distinctNodes", &distinct_nodes.unwrap_or_default()),
        ];
        let mut map = ConfigMap {
            metadata: objects::metadata(&names::record(cluster), &[(CLUSTER_LABEL, cluster)]),
            data: Some(
                data.map(|(key, value)| (key.to_owned(), value.to_owned()))
                    .into(),
            ),
            ..ConfigMap::default()
        };
        map.metadata.resource_version.clone_from(&self.version);
        let stored = match self.version {
            Some(_) => objects::replace(&context.api(), &map).await?,
            None => context.api().create(&PostParams::default(), &map).await?,
        };
        self.version = stored.metadata.resource_version;
        Ok(())
    }
}

fn restore_flags(cluster: &HoldfastCluster) -> String {
    let Some(restore) = &cluster.spec.restore else {
        return String::new();
    };
    let at = restore.at.as_ref().map(|at| format!("\n--at={at}"));
    format!("--timeline={}{}", restore.timeline, at.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn cluster(uid: &str, spec: Value) -> HoldfastCluster {
        serde_json::from_value(json!({"metadata": {"uid": uid}, "spec": spec})).unwrap()
    }

    #[test]
    fn claims_or_the_record_of_an_earlier_object_prevent_a_second_founding() {
        let first = BootstrapRecord::next(None, &cluster("a", json!({})), 0);
        assert!(!first.is_founded);
        assert_eq!(
            BootstrapRecord::next(Some(&first), &cluster("a", json!({"members": 5})), 3),
            first
        );
        let again = cluster("b", json!({}));
        assert!(BootstrapRecord::next(Some(&first), &again, 0).is_founded);
        assert!(BootstrapRecord::next(None, &again, 1).is_founded);
        assert_ne!(BootstrapRecord::next(None, &again, 0).token, first.token);
    }

    #[test]
    fn a_restore_waits_until_all_data_is_deleted_and_happens_once() {
        let old = BootstrapRecord::next(None, &cluster("a", json!({})), 3);
        let restoring = cluster("a", json!({"restore": {"timeline": "7"}}));
        assert_eq!(BootstrapRecord::next(Some(&old), &restoring, 1), old);
        let mut new = BootstrapRecord::next(Some(&old), &restoring, 0);
        assert!(!new.is_founded && new.token != old.token);
        new.is_founded = true;
        assert_eq!(BootstrapRecord::next(Some(&new), &restoring, 0), new);
    }
}
