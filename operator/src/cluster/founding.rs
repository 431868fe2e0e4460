//! Decides whether a cluster without pods and data claims is founded, and from what.
//!
//! Missing volumes never mean a fresh start: a cluster that has existed needs `spec.restore`, or a
//! consent to start empty. The operator stops no member and deletes no data for either.

use super::backup::{ArchiveContents, ClusterArchive};
use super::record::{BootstrapRecord, restore_request};
use super::{Reconciliation, names, observe::Inventory, resources, secrets, step::ClusterView};
use crate::api::cluster::{HoldfastCluster, MEMBERS_MAX, Restore};
use crate::archive::task::Opened;
use crate::error::{Error, Result};
use crate::keyring::RecoverySecret;
use crate::objects::{self, CLUSTER_LABEL};
use crate::roster;
use crate::status::{self, EventType};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use serde_json::json;

const RESTORABLE: &str = "Restorable";
/// On a HoldfastCluster, with its UID as the value, so that a copy of the object has no consent.
const START_EMPTY_ANNOTATION: &str = "holdfast.io/start-empty";

impl Reconciliation<'_> {
    /// Stores the bootstrap record, before any pod that depends on it exists.
    pub(super) async fn record(&mut self, inventory: &Inventory) -> Result<BootstrapRecord> {
        let (context, name) = (self.context, &inventory.cluster);
        let stored = BootstrapRecord::load(context, name).await?;
        let serial = resources::record_serial(context, name).await?;
        let count = inventory.ordinal_count();
        let Some(mut record) = BootstrapRecord::next(stored.as_ref(), self.cluster, count, serial)
        else {
            self.set_observed(&ClusterView::default());
            resources::orphan_pods(context, name).await?;
            return Box::pin(self.found(stored)).await;
        };
        if stored.as_ref() != Some(&record) {
            record.store(context, name).await?;
        }
        let claims = Vec::from_iter((0..MEMBERS_MAX).filter_map(|at| inventory.claim("data", at)));
        let restore = self.cluster.spec.restore.as_ref();
        if !(restore.is_some() || self.may_start_empty())
            || !are_discarded(&claims, record.is_founded)
        {
            return Ok(record);
        }
        if let Some(restore) = restore {
            ClusterArchive::new(context, self.cluster)
                .open(restore, &record.token, false)
                .await?;
        }
        // The StatefulSet would give each deleted pod a new, empty claim.
        resources::orphan_pods(context, name).await?;
        let message = format!(
            "all data claims are deleted, so the cluster is founded again when its pods are gone: \
             run `kubectl -n {} delete pods,pvc -l '{CLUSTER_LABEL}={name},{}!=audit'`, or remove \
             spec.restore to keep the members",
            context.settings.namespace,
            names::VOLUME_LABEL
        );
        Err(Error::blocked("RestorePending", message))
    }

    fn may_start_empty(&self) -> bool {
        let consent = self.cluster.annotations().get(START_EMPTY_ANNOTATION);
        consent.is_some() && consent == self.cluster.metadata.uid.as_ref()
    }

    /// Checks the archive, provides the keys, and stores the record of a new founding.
    async fn found(&self, earlier: Option<BootstrapRecord>) -> Result<BootstrapRecord> {
        let (context, cluster, name) = (self.context, self.cluster, self.cluster.name_any());
        let archive = ClusterArchive::new(context, cluster);
        let token = earlier.as_ref().map_or("", |it| &it.token);
        let secret = RecoverySecret::load(&context.keys.api).await?;
        let contents = archive.list(secret.as_ref(), token).await?;
        let mut record = BootstrapRecord::new(cluster);
        if let Some(restore) = &cluster.spec.restore {
            secrets::prepare_restore(context, cluster, &contents).await?;
            let opened = archive.open(restore, token, true).await?;
            // The timeline is fixed here, because the first restored members begin a newer one.
            record.restore = restore_request(Some(&Restore {
                timeline: Some(opened.timeline.clone()),
                ..restore.clone()
            }));
            // All members derive the cluster id and the revisions from this time.
            record.restore += &format!("\n--restore-time={}", Timestamp::now());
            let message = format!("restoring {}", describe(restore, &opened));
            status::event(context, cluster, EventType::Warning, "Restoring", &message).await;
        } else {
            let has_existed = earlier.is_some()
                || context
                    .keys
                    .api
                    .get_opt(&names::certificates(&name))
                    .await?
                    .is_some()
                || roster::load(&context.client, &context.settings.namespace)
                    .await?
                    .contains(&name);
            check_empty_start(cluster, &contents, has_existed && !self.may_start_empty())?;
        }
        // Keys are created before the record, because nothing creates them afterwards.
        secrets::create_keys(context, cluster).await?;
        if self.may_start_empty() {
            let used = json!({"metadata": {"annotations": {START_EMPTY_ANNOTATION: null}}});
            objects::merge(&context.api::<HoldfastCluster>(), &name, used).await?;
        }
        if let Some(earlier) = earlier {
            (record.version, record.serial) = (earlier.version, earlier.serial);
            record.distinct_nodes = earlier.distinct_nodes;
            record.keyring.secret_id = earlier.keyring.secret_id;
        }
        record.store(context, &name).await?;
        Ok(record)
    }

    /// Says what `spec.restore` would restore, so that no claim is deleted for an unusable backup.
    pub(super) async fn set_restorable(&mut self, record: &BootstrapRecord, view: &ClusterView) {
        // A restored cluster is about to begin a new timeline, which changes the answer.
        let is_new = !record.is_founded || view.slots.iter().any(|slot| slot.is_founder);
        let Some(restore) = self.cluster.spec.restore.as_ref().filter(|_| !is_new) else {
            self.status.conditions.retain(|it| it.type_ != RESTORABLE);
            return;
        };
        let archive = ClusterArchive::new(self.context, self.cluster);
        let result = archive
            .open(restore, &record.token, false)
            .await
            .map(|opened| {
                format!(
                    "spec.restore selects {}; it applies only after all data claims are deleted",
                    describe(restore, &opened)
                )
            });
        self.set_result(RESTORABLE, result);
    }
}

fn describe(restore: &Restore, opened: &Opened) -> String {
    let time = restore.at.as_ref().unwrap_or(&opened.until);
    format!("the timeline {} as of {time}", opened.timeline)
}

/// Whether the administrator has deleted all data claims. The StatefulSet may have replaced some by
/// claims without a volume, which a founding also begins with.
fn are_discarded(claims: &[&PersistentVolumeClaim], is_founded: bool) -> bool {
    let is_deleted = |claim: &&PersistentVolumeClaim| claim.metadata.deletion_timestamp.is_some();
    // A claim from an export has its member's annotation while it waits for its volume.
    let is_unused = |claim: &PersistentVolumeClaim| {
        claim
            .spec
            .as_ref()
            .is_none_or(|it| it.volume_name.is_none())
            && !claim.annotations().contains_key(names::MEMBER_ANNOTATION)
    };
    claims
        .iter()
        .all(|claim| is_deleted(claim) || is_unused(claim))
        && (is_founded || claims.iter().any(is_deleted))
}

fn check_empty_start(
    cluster: &HoldfastCluster,
    contents: &ArchiveContents,
    needs_consent: bool,
) -> Result<()> {
    if !matches!(contents, ArchiveContents::Empty) {
        let message = "spec.backup.url already has a backup: give a new cluster a URL of its own, \
                       or set `restore: {}` if this cluster has written that backup";
        return Err(Error::blocked("BackupNotEmpty", message));
    }
    if needs_consent {
        let message = format!(
            "the cluster has existed, but has no data claims and no backup: bring them back, or \
             start empty with `kubectl -n {} annotate --overwrite hfc {} {START_EMPTY_ANNOTATION}={}`",
            cluster.namespace().unwrap_or_default(),
            cluster.name_any(),
            cluster.uid().unwrap_or_default()
        );
        return Err(Error::blocked("VolumesMissing", message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_claim_that_may_have_data_prevents_a_new_founding() {
        let [deleted, unused, bound, exported] = [
            json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
            json!({}),
            json!({"spec": {"volumeName": "a"}}),
            json!({"metadata": {"annotations": {names::MEMBER_ANNOTATION: "1/2"}}}),
        ]
        .map(|it| serde_json::from_value::<PersistentVolumeClaim>(it).unwrap());
        assert!(are_discarded(&[&deleted, &unused], true));
        assert!(!are_discarded(&[&deleted, &deleted, &bound], true));
        assert!(!are_discarded(&[&exported], true));
        assert!(!are_discarded(&[&unused], false) && !are_discarded(&[], false));
    }

    #[test]
    fn an_empty_start_needs_an_empty_archive_even_with_a_consent() {
        let cluster = HoldfastCluster::new("main", Default::default());
        let check = |contents, needs| {
            check_empty_start(&cluster, &contents, needs).map_err(|it| it.reason())
        };
        assert_eq!(check(ArchiveContents::Empty, false), Ok(()));
        assert_eq!(check(ArchiveContents::Empty, true), Err("VolumesMissing"));
        assert_eq!(
            check(ArchiveContents::Locked(String::new()), false),
            Err("BackupNotEmpty")
        );
    }
}
