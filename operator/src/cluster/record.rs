//! The bootstrap record: a ConfigMap that outlives the HoldfastCluster, so that the cluster is
//! founded exactly once. Every write is a compare-and-swap.
//!
//! To *found* a cluster is to start its first members with `--initial-cluster-state=new`. If pods
//! with empty volumes did that again, they would form a second, empty cluster behind the same
//! Service. So the record notes the first quorum, and later pods can only join.

use super::{names, upgrade::ImageHistory};
use crate::api::cluster::{HoldfastCluster, MEMBERS_MAX, Restore};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::objects::{self, CLUSTER_LABEL};
use crate::sealing;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::PostParams;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct BootstrapRecord {
    /// The ConfigMap's resource version; `None` until it is stored.
    pub(super) version: Option<String>,
    /// The time of the last write in milliseconds. It always rises, and so shows a stale export.
    pub(super) serial: i64,
    /// Random, so that no other founding has the same cluster id.
    pub(super) token: String,
    /// The UID of the only HoldfastCluster that may complete the founding.
    pub(super) founder: String,
    pub(super) is_founded: bool,
    /// The number of pods. It is fixed during the founding, because the cluster id depends on it.
    pub(super) replicas: u32,
    /// The flags that select the backup from which the cluster is founded, one in each line.
    pub(super) restore: String,
    /// The [`restore_request`] of the spec from which `restore` was resolved.
    pub(super) request: String,
    pub(super) keyring: StoredKeyring,
    pub(super) key_digests: KeyDigests,
    pub(super) images: ImageHistory,
    /// The default of `pod.distinctNodes`. `None` until it is derived from the pods.
    pub(super) distinct_nodes: Option<bool>,
}

/// The last keyring that was written to the archive.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct StoredKeyring {
    /// The id of the recovery secret that opens it.
    pub(super) secret_id: String,
    pub(super) digest: String,
    pub(super) stored_at_unix: i64,
}

/// Identifies the backup key and the root key with which the members run.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub(super) struct KeyDigests {
    /// The digest of each file's first key, by the name of its Secret.
    first_keys: BTreeMap<String, String>,
    /// The time of the last change.
    pub(super) since_unix: i64,
}

impl KeyDigests {
    /// Whether the file still has the recorded key, as after a rotation.
    pub(super) fn accepts(&self, secret: &str, file: &str) -> bool {
        let known = self.first_keys.get(secret);
        known.is_none_or(|known| file.split_whitespace().any(|key| key_digest(key) == *known))
    }

    pub(super) fn record(&mut self, secret: &str, file: &str) {
        let digest = key_digest(file.split_whitespace().next().unwrap_or_default());
        if self.first_keys.insert(secret.to_owned(), digest.clone()) != Some(digest) {
            self.since_unix = Timestamp::now().as_second();
        }
    }
}

fn key_digest(key: &str) -> String {
    sealing::derive("holdfast key digest", key.as_bytes())
}

impl BootstrapRecord {
    pub(super) fn new(cluster: &HoldfastCluster) -> BootstrapRecord {
        BootstrapRecord {
            version: None,
            serial: 0,
            token: hex::encode(rand::random::<[u8; 16]>()),
            founder: cluster.uid().unwrap_or_default(),
            is_founded: false,
            replicas: cluster.spec.members,
            restore: String::new(),
            request: restore_request(cluster.spec.restore.as_ref()),
            keyring: StoredKeyring::default(),
            key_digests: KeyDigests::default(),
            images: ImageHistory::default(),
            distinct_nodes: None,
        }
    }

    /// The record that applies, or `None` if the cluster needs a founding. `ordinal_count` is the
    /// highest ordinal of a pod or data claim, plus one. `serial` is that of the StatefulSet.
    pub(super) fn next(
        stored: Option<&BootstrapRecord>,
        cluster: &HoldfastCluster,
        ordinal_count: u32,
        serial: i64,
    ) -> Option<BootstrapRecord> {
        let new = BootstrapRecord::new(cluster);
        // Pods or claims without a record mean that the record of a founded cluster was lost. A
        // stale record counts as lost, because it could found the cluster again, or downgrade it.
        let Some(mut record) = stored.filter(|it| it.serial >= serial).cloned() else {
            return (ordinal_count > 0).then(|| BootstrapRecord {
                version: stored.and_then(|it| it.version.clone()),
                serial,
                is_founded: true,
                replicas: new.replicas.max(ordinal_count),
                ..new
            });
        };
        // The cluster of an earlier object may have served clients while no operator ran.
        record.is_founded |= record.founder != new.founder;
        let is_starting = !record.is_founded && record.request == new.request;
        (ordinal_count > 0 || is_starting).then_some(record)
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
        let [serial, stored_at_unix] = ["serial", "keyringTime"]
            .map(|key| data.get(key).and_then(|it| it.parse().ok()).unwrap_or(0));
        Some(BootstrapRecord {
            version: map.metadata.resource_version,
            serial,
            token: data.remove("token")?,
            founder: data.remove("founder")?,
            is_founded: data.get("state")? != "new",
            replicas: replicas.filter(|replicas| *replicas <= MEMBERS_MAX)?,
            restore: data.remove("restore")?,
            key_digests: data
                .get("keyDigests")
                .and_then(|it| serde_json::from_str(it).ok())
                .unwrap_or_default(),
            request: data.remove("restoreRequest").unwrap_or_default(),
            keyring: StoredKeyring {
                secret_id: data.remove("recoverySecretId").unwrap_or_default(),
                digest: data.remove("keyringDigest").unwrap_or_default(),
                stored_at_unix,
            },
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
        self.serial = Timestamp::now()
            .as_millisecond()
            .max(self.serial.saturating_add(1));
        let data = [
            ("state", if self.is_founded { "existing" } else { "new" }),
            ("token", &self.token),
            ("founder", &self.founder),
            ("members", &members.collect::<Vec<_>>().join(",")),
            ("restore", &self.restore),
            ("keyDigests", &serde_json::to_string(&self.key_digests)?),
            ("restoreRequest", &self.request),
            ("serial", &self.serial.to_string()),
            ("recoverySecretId", &self.keyring.secret_id),
            ("keyringDigest", &self.keyring.digest),
            ("keyringTime", &self.keyring.stored_at_unix.to_string()),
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

/// The flags that select a backup, one in each line. Empty without a restore.
pub(super) fn restore_request(restore: Option<&Restore>) -> String {
    let Some(restore) = restore else {
        return String::new();
    };
    let at = restore.at.as_ref().map(|at| format!("\n--at={at}"));
    let timeline = restore.timeline.as_deref().unwrap_or_default();
    format!("--timeline={timeline}{}", at.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn cluster(uid: &str, spec: Value) -> HoldfastCluster {
        serde_json::from_value(json!({"metadata": {"uid": uid}, "spec": spec})).unwrap()
    }

    #[test]
    fn a_key_file_is_accepted_only_while_it_has_the_recorded_key() {
        let mut digests = KeyDigests::default();
        digests.record("key", "a\n");
        assert!(digests.accepts("key", "b\na\n") && digests.accepts("other", "b"));
        assert!(!digests.accepts("key", "b\n") && !digests.accepts("key", ""));
        digests.record("key", "b\na\n");
        assert!(digests.accepts("key", "b") && !digests.accepts("key", "a"));
    }

    #[test]
    fn claims_or_the_record_of_an_earlier_object_prevent_a_second_founding() {
        let first = BootstrapRecord::new(&cluster("a", json!({})));
        for count in [0, 3] {
            let next =
                BootstrapRecord::next(Some(&first), &cluster("a", json!({"members": 5})), count, 0);
            assert_eq!(next.as_ref(), Some(&first));
        }
        let again = cluster("b", json!({}));
        for stored in [Some(&first), None] {
            assert!(
                BootstrapRecord::next(stored, &again, 1, 0)
                    .unwrap()
                    .is_founded
            );
            assert_eq!(BootstrapRecord::next(stored, &again, 0, 0), None);
        }
    }

    #[test]
    fn a_restore_changes_nothing_until_all_pods_and_claims_are_gone() {
        let old = BootstrapRecord::next(None, &cluster("a", json!({})), 3, 0);
        let restoring = cluster("a", json!({"restore": {"timeline": "7"}}));
        assert_eq!(BootstrapRecord::next(old.as_ref(), &restoring, 1, 0), old);
        assert_eq!(BootstrapRecord::next(old.as_ref(), &restoring, 0, 0), None);
    }

    #[test]
    fn a_stale_record_neither_founds_nor_shrinks_nor_downgrades_the_cluster() {
        let cluster = cluster("a", json!({"members": 1}));
        let mut stale = BootstrapRecord::new(&cluster);
        stale.images.current = "old".to_owned();
        let next = BootstrapRecord::next(Some(&stale), &cluster, 3, 1).unwrap();
        assert!(next.is_founded && next.replicas == 3 && next.images.current.is_empty());
    }
}
