//! The controller of `HoldfastCluster`: [`observe`], decide one [`step`], and [`act`].
//!
//! # Invariants
//!
//! * **Caches only trigger.** Each decision uses objects that were just read.
//! * **A cluster is founded once.** After its first quorum, the founding pods are replaced by pods
//!   that can only join. The cluster is not available before that.
//! * **Without a quorum, the membership never changes.**
//! * **A data claim is deleted only to reuse the ordinal of a removed member.** Audit claims, keys
//!   and the bootstrap record are never deleted.

mod act;
pub(crate) mod backup;
mod founding;
mod key_upkeep;
mod names;
mod observe;
pub(crate) mod pod;
mod record;
mod resources;
mod secrets;
mod spread;
mod step;
mod supported_level;
mod upgrade;

use crate::api::cluster::{AVAILABLE, HoldfastCluster, HoldfastClusterStatus};
use crate::checked::Checked;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::objects::CLUSTER_LABEL;
use crate::status::{self, EventType, READY, set_condition};
use crate::{controller, finalizer};
use k8s_openapi::api::core::v1::Pod;
use kube::runtime::{Controller, controller::Action, reflector::ObjectRef, watcher};
use kube::{Api, ResourceExt};
use observe::Inventory;
use record::BootstrapRecord;
use spread::SPREAD;
use std::{sync::Arc, time::Duration};
use step::{ClusterView, Step};

/// Peer links and leaders must be polled, because no Kubernetes watch reports them. The interval is
/// less than a third of any certificate's lifetime, so renewals are in time.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(10);
const BUSY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What the controller of Tenants knows, as far as it concerns one cluster.
pub(crate) struct TenantSummary {
    /// The number of tenants that are in the cluster or moving to it.
    pub(crate) bound: usize,
    /// The Tenants of the fleet whose Secrets lack the present server CAs.
    pub(crate) without_cas: Vec<String>,
    /// Since when the tenants' records have the present bindings; `None` if that is not known yet.
    pub(crate) bindings_stored_since_unix: Option<i64>,
}

/// Why the operator changes no member of a cluster, for the condition `Ready`.
#[derive(Debug, PartialEq)]
struct Pause {
    reason: &'static str,
    message: &'static str,
}

const PAUSED: Pause = Pause {
    reason: "Paused",
    message: "the operator changes no member until you remove spec.paused",
};

pub(crate) async fn run(context: Arc<Context>, tenants_of: impl Fn(&str) -> TenantSummary) {
    let clusters = Api::<Checked<HoldfastCluster>>::all(context.client.clone());
    let labelled = watcher::Config::default().labels(CLUSTER_LABEL);
    let cluster_of =
        |pod: Pod| Some(ObjectRef::new(pod.labels().get(CLUSTER_LABEL)?).within(&pod.namespace()?));
    let watches = Controller::new(clusters, watcher::Config::default()).watches(
        context.api::<Pod>(),
        labelled,
        cluster_of,
    );
    controller::run(watches, context.clone(), READY, |cached| {
        let tenants = tenants_of(&cached.name_any());
        reconcile(context.clone(), cached, tenants)
    })
    .await;
}

async fn reconcile(
    context: Arc<Context>,
    cached: Arc<HoldfastCluster>,
    tenants: TenantSummary,
) -> Result<Action> {
    let namespace = &context.settings.namespace;
    if cached.metadata.namespace.as_ref() != Some(namespace) {
        let message = format!("a HoldfastCluster counts only in the namespace {namespace}");
        let error = Error::blocked("WrongNamespace", message);
        status::write_failure(&context.client, &*cached, READY, &error).await?;
        return Ok(Action::await_change());
    }
    let Some(mut cluster) = context
        .api::<HoldfastCluster>()
        .get_opt(&cached.name_any())
        .await?
    else {
        return Ok(Action::await_change());
    };
    let is_deleted = cluster.metadata.deletion_timestamp.is_some();
    // Nothing is created without the finalizer. Adding it triggers the next reconciliation.
    if !finalizer::is_set(&cluster) {
        if !is_deleted {
            finalizer::set(&context.api(), &mut cluster, true).await?;
        }
        return Ok(Action::await_change());
    }
    let mut pass = Reconciliation {
        context: &context,
        cluster: &cluster,
        status: cluster.status.clone().unwrap_or_default(),
        tenants_left: 0,
        tenants,
    };
    let inventory = Inventory::read(&context, &cluster.name_any()).await?;
    if is_deleted && !cluster.spec.paused {
        // A count from before the deletion may miss a tenant that was placed meanwhile.
        if cached.metadata.deletion_timestamp.is_none() {
            return Ok(Action::requeue(BUSY_POLL_INTERVAL));
        }
        pass.tenants_left = pass.tenants.bound;
        if pass.tenants_left == 0 {
            return Box::pin(finalize(&context, &cluster, &inventory)).await;
        }
    }
    let pause = if cluster.spec.paused {
        Some(PAUSED)
    } else {
        Box::pin(pass.check_level(&inventory)).await
    };
    let result = match &pause {
        Some(pause) => Box::pin(pass.observe_paused(&inventory, pause)).await,
        None => Box::pin(pass.converge(&inventory)).await,
    };
    if pause.is_some() || matches!(result, Err(Error::Blocked { .. })) {
        pass.set_keys_unchecked();
    }
    match &result {
        // The next pass reads the changed object.
        Err(error) if error.http_status() == Some(409) => return result,
        Err(error) => {
            let is_problem = !matches!(error, Error::JobPending(_));
            pass.set_ready(error.reason(), &error.to_string(), is_problem)
                .await
        }
        Ok(_) => {}
    }
    pass.status.observed_generation = cluster.metadata.generation;
    status::write(&context.client, &cluster, &pass.status).await?;
    match result {
        Err(Error::JobPending(_)) => Ok(Action::requeue(BUSY_POLL_INTERVAL)),
        result => result,
    }
}

/// Stops the members of a deleted cluster, and removes the finalizer once all pods are gone.
async fn finalize(
    context: &Context,
    cluster: &HoldfastCluster,
    inventory: &Inventory,
) -> Result<Action> {
    resources::stop(context, inventory).await?;
    if inventory.pods.is_empty() {
        resources::delete_services_and_policies(context, &inventory.cluster).await?;
        Box::pin(secrets::release(context, &inventory.cluster)).await?;
        finalizer::set(&context.api(), &mut cluster.clone(), false).await?;
    }
    Ok(Action::requeue(BUSY_POLL_INTERVAL))
}

/// One reconciliation, and the status that it will write.
struct Reconciliation<'a> {
    context: &'a Context,
    cluster: &'a HoldfastCluster,
    status: HoldfastClusterStatus,
    /// The tenants for which the deletion waits. The cluster is maintained meanwhile.
    tenants_left: usize,
    tenants: TenantSummary,
}

impl Reconciliation<'_> {
    /// Applies the spec to the Kubernetes objects, observes the members, and executes one step.
    async fn converge(&mut self, inventory: &Inventory) -> Result<Action> {
        let (context, cluster) = (self.context, self.cluster);
        let mut record = Box::pin(self.record(inventory)).await?;
        self.follow_pods(&mut record, inventory).await?;
        let awaited = Box::pin(self.choose_image(&mut record, inventory)).await?;
        // An error is returned only after the observation, so that an invalid spec does not hide
        // the loss of the quorum.
        let applied = Box::pin(self.apply(&mut record, inventory)).await;
        let revision = applied.as_ref().ok().and_then(Option::as_ref);
        let (view, client) = inventory
            .observe(context, &cluster.spec, &record, revision)
            .await?;
        self.set_observed(&view);
        self.set_backed_up(&view).await;
        self.set_spread(inventory, &view).await;
        let step = match applied? {
            Some(_) => step::decide(&view),
            None => Step::Wait("Updating"),
        };
        // Volumes grow even in an unhealthy cluster, because a full volume may be the cause. A
        // failure is reported only when no other step is left.
        let grown = resources::grow_volumes(context, cluster, inventory).await;
        if step == Step::Done {
            grown?;
        }
        let images = record.images.clone();
        if step == Step::Done {
            record.images.record_healthy();
        }
        Box::pin(self.finalize_if_due(&view, step == Step::Done, awaited, client.clone())).await;
        // The previous image cannot run at a higher format level.
        if self.status.format_level > cluster.format_level() {
            record.images.previous.clear();
        }
        if record.images != images {
            record.store(context, &inventory.cluster).await?;
        }
        Box::pin(self.maintain_keys(&mut record, inventory, &view, step == Step::Done)).await;
        Box::pin(self.set_restorable(&record, &view)).await;
        let executor = act::StepExecutor {
            context,
            inventory,
            view: &view,
            client,
        };
        let (reason, message) = executor.describe(step);
        if Box::pin(executor.execute(step, record)).await? {
            status::event(context, cluster, EventType::Normal, reason, &message).await;
        }
        self.set_ready(
            reason,
            &message,
            matches!(
                step,
                Step::Wait("NoQuorum" | "Degraded" | step::CLAIM_DELETED)
            ),
        )
        .await;
        Ok(Action::requeue(if step == Step::Done {
            IDLE_POLL_INTERVAL
        } else {
            BUSY_POLL_INTERVAL
        }))
    }

    /// Writes the cluster's Secrets, Services, policies and StatefulSet. Returns the revision of
    /// the pod template, once Kubernetes uses it.
    async fn apply(
        &self,
        record: &mut BootstrapRecord,
        inventory: &Inventory,
    ) -> Result<Option<String>> {
        let (context, cluster) = (self.context, self.cluster);
        // A lost key must not stop the renewal of certificates.
        let keys = Box::pin(secrets::ensure_keys(context, cluster, inventory)).await;
        keys.and(secrets::ensure_certificates(context, cluster).await)?;
        Box::pin(secrets::check_key_files(context, cluster, record)).await?;
        resources::apply_services(context, cluster, record.replicas).await?;
        resources::apply_policies(context, cluster).await?;
        let mut admitted = cluster.clone();
        admitted.spec.image = Some(record.images.current.clone());
        resources::apply_stateful_set(context, &admitted, record).await
    }

    /// Reports the state of a paused cluster. Its record, certificates and Services are still
    /// maintained, so that a forgotten pause causes no outage.
    async fn observe_paused(&mut self, inventory: &Inventory, pause: &Pause) -> Result<Action> {
        let (context, cluster) = (self.context, self.cluster);
        let mut parts = vec![pause.message.to_owned()];
        let stored = BootstrapRecord::load(context, &inventory.cluster).await?;
        let serial = resources::record_serial(context, &inventory.cluster).await?;
        let count = inventory.ordinal_count();
        if let Some(mut record) = BootstrapRecord::next(stored.as_ref(), cluster, count, serial) {
            if stored.as_ref() != Some(&record) {
                record.store(context, &inventory.cluster).await?;
            }
            self.follow_pods(&mut record, inventory).await?;
            let renewed = secrets::ensure_certificates(context, cluster).await;
            let applied = resources::apply_services(context, cluster, record.replicas).await;
            let (mut view, _) = inventory
                .observe(context, &cluster.spec, &record, None)
                .await?;
            // The template of a paused cluster is not known.
            for slot in &mut view.slots {
                slot.is_outdated = false;
            }
            self.set_observed(&view);
            self.set_backed_up(&view).await;
            self.set_spread(inventory, &view).await;
            parts.extend(inventory.problems(&view));
            renewed.and(applied)?;
        } else {
            self.set_observed(&ClusterView::default());
        }
        self.set_ready(pause.reason, &parts.join("; "), true).await;
        Ok(Action::requeue(IDLE_POLL_INTERVAL))
    }

    /// Completes the record from the pods. It may be restored from an old copy, whose lower number
    /// of pods would stop members.
    async fn follow_pods(&self, record: &mut BootstrapRecord, inventory: &Inventory) -> Result<()> {
        let before = record.clone();
        let default = spread::distinct_by_default(record.is_founded, &inventory.pods);
        record.distinct_nodes.get_or_insert(default);
        record.replicas = record.replicas.max(inventory.serving_count());
        if *record != before {
            record.store(self.context, &inventory.cluster).await?;
        }
        Ok(())
    }

    /// Sets the condition `Spread`. A failure here does not stop the cluster's steps.
    async fn set_spread(&mut self, inventory: &Inventory, view: &ClusterView) {
        let (context, cluster) = (self.context, self.cluster);
        let observed = spread::observe(context, &inventory.pods, view.replicas).await;
        let (reason, message) =
            observed.unwrap_or_else(|error| (error.reason(), error.to_string()));
        let (conditions, generation) = (&mut self.status.conditions, cluster.metadata.generation);
        let holds = reason == SPREAD;
        let is_changed = set_condition(conditions, generation, SPREAD, holds, reason, &message);
        if is_changed && !holds && reason != spread::UNSCHEDULED {
            status::event(context, cluster, EventType::Warning, reason, &message).await;
        }
    }

    /// Sets the member counts, the leader and the condition `Available`.
    fn set_observed(&mut self, view: &ClusterView) {
        let status = &mut self.status;
        if view.cluster_id.is_some() {
            status.members = view.members().map(|_| 1).sum();
        }
        status.ready_members = view.members().map(|slot| u32::from(slot.is_healthy)).sum();
        let leader = view.members().find(|slot| slot.is_leader);
        status.leader = leader.map(|slot| names::pod(&self.cluster.name_any(), slot.ordinal));
        let (reason, message) = match view.cluster_id {
            None => ("NoQuorum", "no member reports a quorum"),
            Some(_) if view.is_available() => ("Quorum", "the cluster serves requests"),
            Some(_) => ("Founding", "the founding pods are being replaced"),
        };
        let generation = self.cluster.metadata.generation;
        set_condition(
            &mut status.conditions,
            generation,
            AVAILABLE,
            view.is_available(),
            reason,
            message,
        );
    }

    /// Sets the condition `BackedUp` from the leader's health report.
    async fn set_backed_up(&mut self, view: &ClusterView) {
        let leader = view
            .members()
            .find(|slot| slot.is_leader && slot.is_healthy && !slot.is_outdated);
        if let Some(until) = leader.and_then(|slot| slot.backed_up_until_unix) {
            let mut times = self.context.backup_times.write();
            times.insert(self.cluster.name_any(), until);
        }
        let (reason, message) = match leader.map(|slot| slot.backup_problem) {
            _ if self.cluster.spec.backup.is_none() => ("Off", "spec.backup is not set"),
            None => ("Pending", "no leader runs with the present spec"),
            Some(Some(reason)) => (
                reason,
                "`holdfastctl status` in a member's pod shows the cause",
            ),
            Some(None) => (
                "Current",
                "the continuous backup has all tenants, except unfinished imports",
            ),
        };
        let (conditions, generation) = (
            &mut self.status.conditions,
            self.cluster.metadata.generation,
        );
        if set_condition(
            conditions,
            generation,
            "BackedUp",
            reason == "Current",
            reason,
            message,
        ) && reason == "Failing"
        {
            status::event(
                self.context,
                self.cluster,
                EventType::Warning,
                "BackupFailing",
                message,
            )
            .await;
        }
    }

    /// Sets a condition from its message or its obstacle. If it holds, its reason is its type.
    fn set_result(&mut self, type_: &'static str, result: Result<String>) {
        let holds = result.is_ok();
        let (reason, message) =
            result.map_or_else(|it| (it.reason(), it.to_string()), |it| (type_, it));
        let generation = self.cluster.metadata.generation;
        set_condition(
            &mut self.status.conditions,
            generation,
            type_,
            holds,
            reason,
            &message,
        );
    }

    /// Sets the condition `Ready`. Publishes an event if it changes to healthy, or to a problem.
    async fn set_ready(&mut self, reason: &str, message: &str, is_problem: bool) {
        let waiting = format!(
            "the deletion waits for {} bound tenants, including retained ones: \
             set spec.drain, or see `holdfastctl tenant list` and `tenant delete --force`; {message}",
            self.tenants_left
        );
        let (reason, message, is_problem) = match self.tenants_left {
            0 => (reason, message, is_problem),
            _ => ("TenantsRemain", waiting.as_str(), true),
        };
        let (generation, holds) = (self.cluster.metadata.generation, reason == "Healthy");
        let is_changed = set_condition(
            &mut self.status.conditions,
            generation,
            READY,
            holds,
            reason,
            message,
        );
        if is_changed && (holds || is_problem) {
            let kind = if holds {
                EventType::Normal
            } else {
                EventType::Warning
            };
            status::event(self.context, self.cluster, kind, reason, message).await;
        }
    }
}
