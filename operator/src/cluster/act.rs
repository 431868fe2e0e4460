//! Executes one step. A write fails if its object has changed since it was observed.

use super::names::{self, MEMBER_ANNOTATION};
use super::step::{CLAIM_DELETED, ClusterView, KEEPING_VOLUME, Step};
use super::{observe::Inventory, record::BootstrapRecord};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::objects::{self, Object, is_serving};
use holdfast_client::{Client, Link, Retry};
use holdfast_proto::FORCE_HEADER;
use holdfast_proto::etcdserverpb as pb;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{DeleteParams, EvictParams, Preconditions};
use kube::{ResourceExt, core::NamespaceResourceScope};
use serde_json::json;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Code, Request, metadata::MetadataValue};

/// The library repeats a refused eviction for minutes, but the observation is soon outdated.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(3);

/// Executes a step against the observation from which the step was decided.
pub(super) struct StepExecutor<'a> {
    pub(super) context: &'a Context,
    pub(super) inventory: &'a Inventory,
    pub(super) view: &'a ClusterView,
    /// A client of a member that has a quorum, if there is one.
    pub(super) client: Option<Client>,
}

impl StepExecutor<'_> {
    /// Returns whether something has happened that is worth an event.
    pub(super) async fn execute(&self, step: Step, mut record: BootstrapRecord) -> Result<bool> {
        let (context, cluster) = (self.context, &self.inventory.cluster);
        match step {
            Step::Done | Step::Wait(_) => return Ok(false),
            Step::RecordFounding => {
                record.is_founded = true;
                record.store(context, cluster).await?;
            }
            Step::SetReplicas(replicas) => {
                record.replicas = replicas;
                record.store(context, cluster).await?;
            }
            Step::RecordClaimOwner(ordinal) => {
                self.annotate_claim(ordinal, true).await?;
                return Ok(false);
            }
            Step::AddLearner(ordinal) => {
                let url = names::peer_url(&names::pod(cluster, ordinal), &context.settings);
                let request = &pb::MemberAddRequest {
                    peer_ur_ls: vec![url],
                    is_learner: true,
                };
                self.client()?.member_add(request).await?;
            }
            Step::Promote(ordinal) => {
                let request = pb::MemberPromoteRequest {
                    id: self.member(ordinal),
                };
                match self.client()?.member_promote(&request).await {
                    // The learner has not caught up yet.
                    Err(error) if error.code() == Code::FailedPrecondition => return Ok(false),
                    result => drop(result?),
                }
            }
            Step::Remove(ordinal) | Step::RemoveEmpty(ordinal) => {
                // After the removal, only the annotation tells whether the claim can be reused.
                self.annotate_claim(ordinal, step == Step::Remove(ordinal))
                    .await?;
                let remove = |link: Link| async move {
                    link.cluster().member_remove(self.removal(ordinal)).await
                };
                self.client()?.call(Retry::Unsafe, remove).await?;
            }
            Step::DiscardData(ordinal) => {
                let is_new = self.delete(self.inventory.claim("data", ordinal)).await?;
                self.evict(ordinal).await?;
                return Ok(is_new);
            }
            Step::Restart(ordinal) => return self.evict(ordinal).await,
        }
        Ok(true)
    }

    /// The request that removes a member. The cluster refuses to remove a member that may have the
    /// last good copy of a tenant, so the removal is forced if that member has lost its data.
    fn removal(&self, ordinal: u32) -> Request<pb::MemberRemoveRequest> {
        let mut request = Request::new(pb::MemberRemoveRequest {
            id: self.member(ordinal),
        });
        if self
            .view
            .members()
            .any(|slot| slot.ordinal == ordinal && slot.lacks_data())
        {
            request
                .metadata_mut()
                .insert(FORCE_HEADER, MetadataValue::from_static("true"));
        }
        request
    }

    fn client(&self) -> Result<&Client> {
        let client = self.client.as_ref();
        client.ok_or_else(|| Error::blocked("NoQuorum", "no member has a quorum"))
    }

    /// The id of the member with this ordinal, or else 0, which no member has.
    fn member(&self, ordinal: u32) -> u64 {
        let slot = self.view.members().find(|slot| slot.ordinal == ordinal);
        slot.and_then(|slot| slot.member).unwrap_or(0)
    }

    /// Records on the data claim which member's data it has, or removes that record.
    async fn annotate_claim(&self, ordinal: u32, has_data: bool) -> Result<()> {
        let Some(claim) = self.inventory.claim("data", ordinal) else {
            return Ok(());
        };
        let cluster_id = self.view.cluster_id.filter(|_| has_data);
        let owner = cluster_id.map(|id| format!("{id:x}/{:x}", self.member(ordinal)));
        let patch = json!({"metadata": {
            "resourceVersion": claim.resource_version(), "annotations": {MEMBER_ANNOTATION: owner},
        }});
        let api = self.context.api::<PersistentVolumeClaim>();
        objects::merge(&api, &claim.name_any(), patch).await?;
        Ok(())
    }

    /// Evicts a ready pod, so that the operator and a node drain share one disruption budget. A pod
    /// that is not ready is deleted: an exhausted budget would otherwise prevent its repair.
    async fn evict(&self, ordinal: u32) -> Result<bool> {
        let pod = match self.inventory.pod(ordinal) {
            Some(pod) if is_serving(pod) => pod,
            other => return self.delete(other).await,
        };
        let observed = Preconditions {
            uid: pod.uid(),
            resource_version: None,
        };
        let params = EvictParams {
            delete_options: Some(DeleteParams::default().preconditions(observed)),
            ..EvictParams::default()
        };
        let (api, name) = (self.context.api::<Pod>(), pod.name_any());
        let Ok(result) = timeout(EVICTION_TIMEOUT, api.evict(&name, &params)).await else {
            let message = format!(
                "Kubernetes has not allowed the eviction of {name}: check its PodDisruptionBudget"
            );
            return Err(Error::blocked("EvictionPending", message));
        };
        result?;
        Ok(true)
    }

    /// Returns false if the object is missing or already terminating.
    async fn delete<K: Object<Scope = NamespaceResourceScope>>(
        &self,
        object: Option<&K>,
    ) -> Result<bool> {
        let Some(object) = object.filter(|it| it.meta().deletion_timestamp.is_none()) else {
            return Ok(false);
        };
        let observed = Preconditions {
            uid: object.uid(),
            resource_version: object.resource_version(),
        };
        let params = DeleteParams::default().preconditions(observed);
        self.context
            .api::<K>()
            .delete(&object.name_any(), &params)
            .await?;
        Ok(true)
    }

    /// The reason and the message for the condition `Ready`, and for the event.
    pub(super) fn describe(&self, step: Step) -> (&'static str, String) {
        let (reason, verb, ordinal) = match step {
            Step::Done => return ("Healthy", "all members are healthy".to_owned()),
            Step::Wait(reason) => return (reason, self.wait_message(reason)),
            Step::RecordFounding => {
                return ("Founding", "the cluster has its first quorum".to_owned());
            }
            Step::SetReplicas(count) => return ("Scaling", format!("scaling to {count} pods")),
            Step::RecordClaimOwner(at) => ("AddingMember", "recording the volume of", at),
            Step::AddLearner(at) => ("AddingMember", "adding the learner", at),
            Step::Promote(at) => ("AddingMember", "promoting the learner", at),
            Step::Remove(at) => ("RemovingMember", "removing the member", at),
            Step::RemoveEmpty(at) => (
                "ReplacingMember",
                "replacing the member that lost its data,",
                at,
            ),
            Step::DiscardData(at) => (
                "ReplacingMember",
                "deleting the data of the former member",
                at,
            ),
            Step::Restart(at) => ("Restarting", "restarting", at),
        };
        (
            reason,
            format!("{verb} {}", names::pod(&self.inventory.cluster, ordinal)),
        )
    }

    fn wait_message(&self, reason: &str) -> String {
        let mut parts = self.inventory.problems(self.view);
        if reason == "NoQuorum" {
            let advice = "there is no quorum, and the operator never forces one: if these members \
                          cannot return, see \"Lost quorum\" in docs/operations/kubernetes.md";
            parts.push(advice.to_owned());
        } else if reason == KEEPING_VOLUME {
            let advice = "no member is known to have a good copy of all tenants, so the data claim \
                          of the member to replace stays: see docs/operations/recovery.md";
            parts.push(advice.to_owned());
        } else if reason == CLAIM_DELETED {
            let advice = "a deleted claim vanishes with its pod: see \"Deleted objects\" in \
                          docs/operations/kubernetes.md";
            parts.push(advice.to_owned());
        } else if parts.is_empty() {
            parts.push("waiting for the last change to take effect".to_owned());
        }
        parts.join("; ")
    }
}
