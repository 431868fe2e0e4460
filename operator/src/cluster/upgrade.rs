//! Gives a new image to one cluster at a time, and finalizes each upgrade after a healthy period.
//!
//! A faulty release that reached all clusters at once would stop all tenants. So a cluster waits
//! while another one is being upgraded, has failed with the same image, or was rolled back from it.

use super::step::{ClusterView, ProcessState};
use super::{Reconciliation, names, observe::Inventory, record::BootstrapRecord};
use crate::api::cluster::{HoldfastCluster, Upgrade};
use crate::checked::Checked;
use crate::error::Result;
use crate::status::{self, EventType, READY, set_condition};
use holdfast_client::Client;
use holdfast_proto::admin::{FinalizeUpgradeRequest, UpgradeStatusRequest};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::{ResourceExt, api::ListParams};
use std::time::Duration;

/// The type of the condition, and its reason if it holds.
const FINALIZED: &str = "Finalized";

/// The images of a cluster, in its bootstrap record. An empty one is unknown.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ImageHistory {
    /// The image of new pods.
    pub(super) current: String,
    /// The last image with which all members were healthy.
    pub(super) healthy: String,
    /// The healthy image before `healthy`, unless the cluster was rolled back or finalized.
    pub(super) previous: String,
    /// The image of the last upgrade, if the cluster was ready before it.
    pub(super) tried: String,
}

impl ImageHistory {
    fn is_upgrading(&self) -> bool {
        !self.healthy.is_empty() && self.current != self.healthy
    }

    /// Whether a change to `wanted` must wait for other clusters. A founding, the correction of a
    /// running upgrade, and a rollback never wait.
    fn waits_for_others(&self, wanted: &str) -> bool {
        !self.healthy.is_empty() && !self.is_upgrading() && wanted != self.previous
    }

    /// Whether other clusters must not get the image `wanted`: this one is being upgraded, or has
    /// failed with that image.
    fn blocks(&self, wanted: &str, is_ready: bool) -> bool {
        self.is_upgrading() || (self.current == wanted && !is_ready)
    }

    /// Whether the cluster was rolled back from the image `wanted`, and the image in its spec,
    /// `own`, is still a different one.
    fn rejects(&self, wanted: &str, own: &str) -> bool {
        self.tried == wanted && self.current != wanted && own != wanted
    }

    /// Makes `wanted` the image of new pods. Unless this is a rollback, it also sets `tried`.
    fn begin(&mut self, wanted: &str, is_ready: bool) {
        if wanted != self.healthy && wanted != self.previous {
            (if is_ready { wanted } else { "" }).clone_into(&mut self.tried);
        }
        wanted.clone_into(&mut self.current);
    }

    /// Notes that all members are healthy with the current image. Returns whether that is new.
    pub(super) fn record_healthy(&mut self) -> bool {
        if self.healthy == self.current {
            return false;
        }
        let replaced = std::mem::replace(&mut self.healthy, self.current.clone());
        let has_gone_back = self.previous == self.current;
        self.previous = if has_gone_back {
            String::new()
        } else {
            replaced
        };
        true
    }
}

impl Reconciliation<'_> {
    pub(super) fn wanted_image(&self) -> &String {
        self.cluster
            .spec
            .image
            .as_ref()
            .unwrap_or(&self.context.settings.image)
    }

    /// Records the image that new pods get. Returns the cluster for which a newer one waits.
    pub(super) async fn choose_image(
        &self,
        record: &mut BootstrapRecord,
        inventory: &Inventory,
    ) -> Result<Option<String>> {
        let (wanted, before) = (self.wanted_image(), record.images.clone());
        if before.current == *wanted {
            return Ok(None);
        }
        let images = &mut record.images;
        if images.current.is_empty() && record.is_founded {
            // The record was lost, so derive the history from the pods.
            let running = Vec::from_iter(inventory.pods.iter().filter_map(server_image).cloned());
            images.healthy = running
                .iter()
                .find(|it| *it != wanted)
                .unwrap_or(wanted)
                .clone();
            images.current.clone_from(if running.contains(wanted) {
                wanted
            } else {
                &images.healthy
            });
        }
        let _lock = self.context.upgrade_lock.lock().await;
        let awaited = match images.current != *wanted && images.waits_for_others(wanted) {
            true => self.blocking_cluster().await?,
            false => None,
        };
        if awaited.is_none() {
            images.begin(wanted, self.cluster.true_condition(READY).is_some());
        }
        if *images != before {
            record.store(self.context, &inventory.cluster).await?;
        }
        Ok(awaited)
    }

    /// Another cluster that [blocks](ImageHistory::blocks) or rejects this cluster's wanted image.
    async fn blocking_cluster(&self) -> Result<Option<String>> {
        let api = self.context.api::<Checked<HoldfastCluster>>();
        for other in api.list(&ListParams::default()).await? {
            let name = other.name_any();
            let is_ready = other
                .valid()
                .is_some_and(|it| it.true_condition(READY).is_some());
            let own = other.valid().and_then(|it| it.spec.image.as_ref());
            let (own, wanted) = (
                own.unwrap_or(&self.context.settings.image),
                self.wanted_image(),
            );
            if name != self.cluster.name_any()
                && let Some(record) = BootstrapRecord::load(self.context, &name).await?
                && (record.images.blocks(wanted, is_ready) || record.images.rejects(wanted, own))
            {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Raises the format level if that is due. `awaited` is the result of `choose_image`. Also sets
    /// the condition `Finalized`. A failure here does not stop the cluster's other steps.
    pub(super) async fn finalize_if_due(
        &mut self,
        view: &ClusterView,
        is_healthy: bool,
        awaited: Option<String>,
        client: Option<Client>,
    ) {
        let (reason, message) = match (awaited, client) {
            (Some(other), _) => (
                "WaitingForCluster",
                format!(
                    "the image {} waits for the cluster {other}, which is not ready or has gone back",
                    self.wanted_image()
                ),
            ),
            (None, Some(client)) if is_healthy => {
                let result = self.finalize_healthy(view, &client).await;
                result.unwrap_or_else(|error| ("Failed", error.to_string()))
            }
            _ => (
                "NotReady",
                "the format level is checked when the cluster is ready".to_owned(),
            ),
        };
        let (conditions, generation) = (
            &mut self.status.conditions,
            self.cluster.metadata.generation,
        );
        set_condition(
            conditions,
            generation,
            FINALIZED,
            reason == FINALIZED,
            reason,
            &message,
        );
    }

    /// Returns the reason and the message of the condition.
    async fn finalize_healthy(
        &mut self,
        view: &ClusterView,
        client: &Client,
    ) -> Result<(&'static str, String)> {
        let found = client.upgrade_status(&UpgradeStatusRequest {}).await?;
        self.status.format_level = found.level;
        let (level, options) = (found.target_level, &self.cluster.spec.upgrade);
        let done = format!("the cluster has format level {level}");
        if found.level == level {
            return Ok((FINALIZED, done));
        }
        // `finalizeLevel` skips both the healthy period and the wait for other clusters.
        if options.finalize_level < Some(level) {
            if !is_period_over(options, healthy_seconds(self.cluster, view)) {
                let message = format!(
                    "the upgrade can still be undone (finalizeAfter: {}): to finalize it now, set spec.upgrade.finalizeLevel to {level}",
                    options.finalize_after
                );
                return Ok(("Reversible", message));
            }
            if let Some(fault) = unexplained_fault(view) {
                let message = format!("the finalization of level {level} waits, because {fault}");
                return Ok(("Reversible", message));
            }
            // If the release fails in another cluster, this cluster may need a rollback, too.
            if let Some(other) = self.blocking_cluster().await? {
                let message = format!(
                    "the finalization of level {level} waits for the cluster {other}, which is not ready or has gone back"
                );
                return Ok(("WaitingForCluster", message));
            }
        }
        client.finalize_upgrade(&FinalizeUpgradeRequest {}).await?;
        self.status.format_level = level;
        status::event(
            self.context,
            self.cluster,
            EventType::Normal,
            FINALIZED,
            &done,
        )
        .await;
        Ok((FINALIZED, done))
    }
}

/// The image of the container that runs the server.
pub(super) fn server_image(pod: &Pod) -> Option<&String> {
    let mut containers = pod.spec.as_ref()?.containers.iter();
    let server = containers.find(|it| it.name == names::CONTAINER)?;
    server.image.as_ref()
}

/// How long all members have been healthy. The age of their processes counts, too, because one may
/// have crashed between two observations.
fn healthy_seconds(cluster: &HoldfastCluster, view: &ClusterView) -> i64 {
    let ready = cluster.true_condition(READY).map_or(0, |ready| {
        Timestamp::now().as_second() - ready.last_transition_time.0.as_second()
    });
    view.members()
        .fold(ready, |min_seconds, slot| match slot.process {
            ProcessState::Running { seconds } => min_seconds.min(seconds),
            _ => 0,
        })
}

/// A fault that leaves the members healthy, but may be caused by the new release. The finalization
/// would take away the remedy, which is to go back.
fn unexplained_fault(view: &ClusterView) -> Option<&'static str> {
    view.members().find_map(|slot| {
        if slot.has_all_tenants {
            (slot.backup_problem == Some("Failing")).then_some("the backup fails")
        } else {
            Some("a tenant is damaged or in quarantine")
        }
    })
}

fn is_period_over(options: &Upgrade, healthy_seconds: i64) -> bool {
    // The schema permits only durations and `Never`.
    let period = options.finalize_after.parse::<kube::core::Duration>();
    period.is_ok_and(|period| healthy_seconds >= Duration::from(period).as_secs() as i64)
}

#[cfg(test)]
mod tests {
    use super::super::step::MemberSlot;
    use super::*;
    use serde_json::json;

    /// A cluster that was healthy with each of these images in turn.
    fn after(history: &[&str]) -> ImageHistory {
        let mut images = ImageHistory::default();
        for image in history {
            images.current = (*image).to_owned();
            assert!(images.record_healthy() && !images.record_healthy());
        }
        images
    }

    #[test]
    fn a_cluster_blocks_others_until_it_is_healthy_with_the_new_image() {
        let mut images = after(&["1"]);
        assert!(!images.blocks("2", false));
        images.current = "2".to_owned();
        assert!(images.blocks("2", true) && images.blocks("3", true));
        images.record_healthy();
        assert!(!images.blocks("2", true));
        assert!(images.blocks("2", false) && !images.blocks("3", false));
    }

    #[test]
    fn a_cluster_that_has_gone_back_rejects_the_image_unless_it_was_broken_before() {
        for was_ready in [true, false] {
            let mut images = after(&["1"]);
            images.begin("2", was_ready);
            images.begin("1", false);
            assert_eq!(images.rejects("2", "1"), was_ready);
            assert!(!images.rejects("2", "2") && !images.rejects("3", "1"));
        }
    }

    #[test]
    fn only_a_new_upgrade_waits_for_other_clusters() {
        assert!(!after(&[]).waits_for_others("1"));
        assert!(!after(&["1", "2"]).waits_for_others("1"));
        let mut images = after(&["1", "2", "1"]);
        assert!(images.waits_for_others("2"));
        images.current = "2".to_owned();
        assert!(!images.waits_for_others("3"));
    }

    #[test]
    fn the_period_needs_a_week_of_readiness_without_a_restart() {
        let is_due = |upgrade, ready_days: i64, running_days: i64| {
            let since = Timestamp::from_second(Timestamp::now().as_second() - ready_days * 86_400);
            let ready = json!({"type": READY, "status": "True", "lastTransitionTime": since.unwrap().to_string()});
            let object = json!({"metadata": {}, "spec": {"upgrade": upgrade}, "status": {"conditions": [ready]}});
            let cluster: HoldfastCluster = serde_json::from_value(object).unwrap();
            let process = ProcessState::Running {
                seconds: running_days * 86_400,
            };
            let slots = vec![MemberSlot {
                member: Some(1),
                process,
                ..MemberSlot::default()
            }];
            let view = ClusterView {
                slots,
                ..ClusterView::default()
            };
            is_period_over(&cluster.spec.upgrade, healthy_seconds(&cluster, &view))
        };
        assert!(is_due(json!({}), 7, 7));
        assert!(!is_due(json!({}), 6, 7) && !is_due(json!({}), 7, 6));
        assert!(!is_due(json!({"finalizeAfter": "Never"}), 999, 999));
    }

    #[test]
    fn the_finalization_waits_for_a_damaged_tenant_and_for_a_failing_backup() {
        let fault = |has_all_tenants, backup_problem| {
            let slots = vec![MemberSlot {
                member: Some(1),
                has_all_tenants,
                backup_problem,
                ..MemberSlot::default()
            }];
            unexplained_fault(&ClusterView {
                slots,
                ..ClusterView::default()
            })
        };
        assert_eq!(fault(true, None), None);
        assert_eq!(fault(true, Some("Failing")), Some("the backup fails"));
        assert!(fault(false, None).unwrap().contains("damaged"));
    }
}
