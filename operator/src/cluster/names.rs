//! The names and labels of a cluster's objects.

use crate::api::cluster::HoldfastCluster;
use crate::objects::{CLUSTER_LABEL, PEER_PORT, labels, service_host};
use crate::settings::Settings;
use kube::ResourceExt;
use std::collections::BTreeMap;

pub(super) const CONTAINER: &str = "holdfast";
pub(super) const RESTORE_CONTAINER: &str = "restore";
pub(super) const ENCRYPTION_KEY_FILE: &str = "/etc/holdfast/encryption.key";
/// On a pod that may start with `--initial-cluster-state=new`.
pub(super) const FOUNDER_ANNOTATION: &str = "holdfast.io/founder";
/// On a claim: whose data it has, as `<cluster id>/<member id>`.
pub(super) const MEMBER_ANNOTATION: &str = "holdfast.io/member";
/// On a claim: `data` or `audit`.
pub(super) const VOLUME_LABEL: &str = "holdfast.io/volume";
pub(super) const COMPONENT_LABEL: &str = "app.kubernetes.io/component";

pub(super) fn member_labels(cluster: &str) -> BTreeMap<String, String> {
    labels(&[(CLUSTER_LABEL, cluster), (COMPONENT_LABEL, "member")])
}

pub(super) fn pod(cluster: &str, ordinal: u32) -> String {
    format!("{cluster}-{ordinal}")
}

pub(super) fn peer_service(pod: &str) -> String {
    format!("{pod}-peer")
}

pub(super) fn peer_host(pod: &str, settings: &Settings) -> String {
    let host = service_host(&peer_service(pod), &settings.namespace);
    format!("{host}.{}", settings.cluster_domain)
}

pub(super) fn peer_url(pod: &str, settings: &Settings) -> String {
    format!("https://{}:{PEER_PORT}", peer_host(pod, settings))
}

/// The ConfigMap with the bootstrap record.
pub(super) fn record(cluster: &str) -> String {
    format!("{cluster}-bootstrap")
}

pub(super) fn certificates(cluster: &str) -> String {
    format!("{cluster}-certificates")
}

/// The Secret with the backup key.
pub(super) fn backup_key(cluster: &HoldfastCluster) -> String {
    let own = cluster
        .spec
        .backup
        .as_ref()
        .and_then(|backup| backup.key_secret.clone());
    own.unwrap_or_else(|| format!("{}-backup-key", cluster.name_any()))
}

/// The Secret with the root key. `None` if all root keys come from other sources.
pub(super) fn encryption_key(cluster: &HoldfastCluster) -> Option<String> {
    let encryption = &cluster.spec.encryption;
    let is_used =
        encryption.keys.is_empty() || encryption.keys.iter().any(|key| key == ENCRYPTION_KEY_FILE);
    let own = encryption.key_secret.clone();
    is_used.then(|| own.unwrap_or_else(|| format!("{}-encryption-key", cluster.name_any())))
}
