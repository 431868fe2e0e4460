//! Pauses a cluster whose format level this release does not support.
//!
//! The server refuses a data directory below level 3. So the first member of such a cluster that got a
//! new image would stay down. The operator therefore learns the level before it changes a member.

use super::names::FOUNDER_ANNOTATION;
use super::{Pause, Reconciliation, observe::Inventory, upgrade::server_image};
use crate::objects::is_serving;
use holdfast_proto::admin::UpgradeStatusRequest;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use std::time::Duration;

const OLDEST_SUPPORTED_LEVEL: u32 = 3;
/// The level in the status of a new object, until a member has answered.
const UNKNOWN_LEVEL: u32 = 0;
/// A member waits up to 2 s for the other members before it answers.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

const LEVEL_UNSUPPORTED: Pause = Pause {
    reason: "LevelUnsupported",
    message: "the cluster has a format level below 3, so this operator changes no member: with the \
              operator and the image of 0.3.0, set spec.upgrade.finalizeLevel to 3, and wait for \
              the condition Finalized",
};
const LEVEL_UNKNOWN: Pause = Pause {
    reason: "LevelUnknown",
    message: "the new image waits until a member has reported the cluster's format level: check \
              that the operator can reach the pods, or set the image that they run",
};

impl Reconciliation<'_> {
    /// Returns why no member may be changed, if the format level forbids that. Asks the members
    /// until the status has a supported level, because a level never falls.
    pub(super) async fn check_level(&mut self, inventory: &Inventory) -> Option<Pause> {
        // A new cluster can be at a lower level until all its founders have started.
        let is_founder = |pod: &Pod| pod.annotations().contains_key(FOUNDER_ANNOTATION);
        if self.status.format_level >= OLDEST_SUPPORTED_LEVEL
            || inventory.pods.iter().any(is_founder)
        {
            return None;
        }
        let probes = inventory.pods.iter().map(|pod| {
            tokio::time::timeout(PROBE_TIMEOUT, self.ask_level(&inventory.cluster, pod))
        });
        let responses = futures::future::join_all(probes).await;
        let levels = responses.into_iter().filter_map(|it| it.ok().flatten());
        self.status.format_level = levels.fold(self.status.format_level, u32::max);
        let mut ready_pods = inventory.pods.iter().filter(|pod| is_serving(pod));
        let is_upgrade_due = ready_pods.any(|pod| server_image(pod) != Some(self.wanted_image()));
        pause_at(self.status.format_level, is_upgrade_due)
    }

    /// The format level that the member in `pod` reports; `None` if it does not answer.
    async fn ask_level(&self, cluster: &str, pod: &Pod) -> Option<u32> {
        let ip = pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()?;
        let name = pod.name_any();
        let client = self.context.pod_client(cluster, &name, ip).await.ok()?;
        let status = client.upgrade_status(&UpgradeStatusRequest {}).await;
        Some(status.ok()?.level)
    }
}

/// `is_upgrade_due` says whether a ready pod would get another image.
fn pause_at(level: u32, is_upgrade_due: bool) -> Option<Pause> {
    match level {
        OLDEST_SUPPORTED_LEVEL.. => None,
        // The members may answer only after the operator has repaired their pods or Secrets.
        UNKNOWN_LEVEL if !is_upgrade_due => None,
        UNKNOWN_LEVEL => Some(LEVEL_UNKNOWN),
        _ => Some(LEVEL_UNSUPPORTED),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_at_level_2_is_paused_even_while_it_is_down() {
        for is_upgrade_due in [true, false] {
            assert_eq!(pause_at(2, is_upgrade_due), Some(LEVEL_UNSUPPORTED));
            assert_eq!(pause_at(4, is_upgrade_due), None);
            assert_eq!(pause_at(3, is_upgrade_due), None);
        }
    }

    #[test]
    fn a_cluster_of_unknown_level_is_paused_only_before_an_upgrade() {
        assert_eq!(pause_at(UNKNOWN_LEVEL, true), Some(LEVEL_UNKNOWN));
        assert_eq!(pause_at(UNKNOWN_LEVEL, false), None);
    }
}
