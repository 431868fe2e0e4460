//! One reconciliation of a Tenant.

use super::binding::{Binding, TENANT_LABEL};
use super::fleet::Fleet;
use super::records::{is_unused, move_phase};
use super::restore::Progress;
use super::{bind, client_ca, credentials, kamaji, provision, restore, service};
use crate::api::tenant::{DeletionPolicy, SecretFormat, Tenant, TenantStatus};
use crate::error::{Error, Result};
use crate::status::{self, EventType, READY};
use crate::{api::cluster::format_bytes, finalizer};
use holdfast_proto::admin::{self as pb, MovePhase, TenantMode};
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{Patch, PatchParams};
use kube::runtime::controller::Action;
use kube::{Api, ResourceExt};
use serde_json::json;
use std::time::Duration;

/// The operator may not watch the consumers' Secrets, so it polls. The interval grows with the
/// number of tenants, which keeps the load at about twenty reads per second.
const RESYNC_PER_TENANT: Duration = Duration::from_millis(250);
const RESYNC_MIN: Duration = Duration::from_secs(10);
const RESYNC_MAX: Duration = Duration::from_mins(10);

/// Why a Tenant is ready.
struct ReadyCondition {
    reason: &'static str,
    message: &'static str,
    renew_in: Duration,
}

pub(super) async fn reconcile(fleet: &Fleet, cached: &Tenant) -> Result<Action> {
    let (client, name) = (&fleet.context.client, cached.name_any());
    if fleet.platform.lock().is_deleted {
        let message = "The operator's namespace is being deleted, with all clusters. Ask the platform's administrator to restore them.";
        status::write_failure(
            client,
            cached,
            READY,
            &Error::blocked("ClusterDeleting", message),
        )
        .await?;
        if cached.metadata.deletion_timestamp.is_none() {
            return Ok(Action::await_change());
        }
    }
    let namespace = cached.namespace().unwrap_or_default();
    let api = Api::<Tenant>::namespaced(client.clone(), &namespace);
    let namespace = Api::<Namespace>::all(client.clone())
        .get(&namespace)
        .await?;
    let (lock, mut bindings) = fleet.lock(&namespace.name_any(), &name).await;
    // Read the Tenant again. If its UID is unchanged, the namespace was not replaced in between.
    let Some(mut tenant) = api
        .get_opt(&name)
        .await?
        .filter(|live| live.uid() == cached.uid())
    else {
        return Ok(Action::await_change());
    };
    let mut status = tenant.status.clone().unwrap_or_default();
    let result = if tenant.metadata.deletion_timestamp.is_some() {
        bindings.retain(|it| it.serves(&namespace.uid().unwrap_or_default()));
        let Err(error) = Box::pin(release(fleet, &tenant, &mut bindings)).await else {
            finalizer::set(&api, &mut tenant, false).await?;
            return Ok(Action::await_change());
        };
        Err(error)
    } else {
        finalizer::set(&api, &mut tenant, true).await?;
        Box::pin(serve(fleet, &tenant, &namespace, bindings, &mut status)).await
    };
    let mut others = fleet.namesakes(&namespace.name_any(), &name);
    drop(lock);
    let is_own = |it: &Binding| it.serves(&namespace.uid().unwrap_or_default());
    let own = Vec::from_iter(others.iter().filter(|it| is_own(it)));
    let awaited = others.iter().find(|it| !it.ownership.is_set_aside);
    let trace = own.first().copied().or(awaited);
    let trace = trace.filter(|it| it.is_provisioned()).map(Binding::id);
    if own.len() == 1 {
        others.retain(|it| !is_own(it));
    }
    status.predecessors = others.iter().map(Binding::id).collect();
    // The annotation shows that the name has had data. It outlasts an export, and the grace period
    // of a predecessor.
    if trace.is_some() && tenant.annotations().get(TENANT_LABEL) != trace.as_ref() {
        let annotations = json!({TENANT_LABEL: trace});
        let patch = json!({"metadata": {"resourceVersion": tenant.resource_version(), "annotations": annotations}});
        tenant = api
            .patch(&name, &PatchParams::default(), &Patch::Merge(patch))
            .await?;
    }
    report(fleet, &tenant, status, &result).await?;
    let resync = RESYNC_PER_TENANT * fleet.bindings.lock().len() as u32;
    let resync = resync
        .clamp(RESYNC_MIN, RESYNC_MAX)
        .mul_f64(rand::random_range(0.75..1.25));
    Ok(Action::requeue(resync.min(result?.renew_in)))
}

async fn report(
    fleet: &Fleet,
    tenant: &Tenant,
    mut new: TenantStatus,
    result: &Result<ReadyCondition>,
) -> Result<()> {
    let (kind, reason, message) = match result {
        Ok(ready) => (EventType::Normal, ready.reason, ready.message.to_owned()),
        Err(error) => (EventType::Warning, error.reason(), error.public_message()),
    };
    let generation = tenant.metadata.generation;
    // A request that fails during a leader change says nothing about a tenant that was ready.
    if matches!(result, Err(Error::Holdfast(failure)) if failure.code() == tonic::Code::Unavailable)
        && new.observed_generation == generation
        && status::is_true(&new.conditions, READY)
    {
        return Ok(());
    }
    new.observed_generation = generation;
    let changed = status::set_condition(
        &mut new.conditions,
        generation,
        READY,
        result.is_ok(),
        reason,
        &message,
    );
    status::write(&fleet.context.client, tenant, &new).await?;
    if changed {
        status::event(&fleet.context, tenant, kind, reason, &message).await;
    }
    Ok(())
}

/// Applies the deletion policy. It does not apply to tenants about which a decision is open.
async fn release(fleet: &Fleet, tenant: &Tenant, own: &mut [Binding]) -> Result<()> {
    if !finalizer::is_set(tenant) {
        return Ok(());
    }
    // While the Tenant exists, the chart's policy keeps Kamaji from deleting the keys. So it stays
    // until a lost binding is rebuilt, and the DataStore is gone.
    if own.is_empty() && tenant.spec.secret.format == SecretFormat::Kamaji {
        fleet.require_all_listed().await?;
    }
    let policy = tenant.spec.deletion_policy;
    for binding in own.iter_mut().filter(|it| it.has_data_store) {
        match policy {
            DeletionPolicy::Retain => kamaji::withdraw_secret(&fleet.context, binding).await?,
            DeletionPolicy::Delete => kamaji::ensure_secret(fleet, binding).await.map(drop)?,
        }
        kamaji::delete_data_store(&fleet.context, binding, Some(policy)).await?;
    }
    let [binding] = own else {
        return Ok(());
    };
    binding.is_released = true;
    // Kubernetes deletes the Secrets of the other formats, which have the Tenant as their owner.
    if tenant.spec.secret.format == SecretFormat::ClusterApi {
        credentials::keep_secrets(&fleet.context, binding, Vec::new()).await?;
    }
    fleet.save(binding).await?;
    // A tenant that no client could use yet is not retained, whatever the policy is.
    let mut is_discarded = false;
    if !binding.is_provisioned() && fleet.available_cluster(&binding.cluster).is_ok() {
        let record = fleet.confirm(binding).await?;
        is_discarded = !binding.is_provisioned() || record.as_ref().is_some_and(is_unused);
    }
    if is_discarded || policy == DeletionPolicy::Delete {
        provision::delete(fleet, binding).await?;
    }
    Ok(())
}

/// Brings the binding, the tenant, its Service, its limits and its credentials in line with the
/// spec.
async fn serve(
    fleet: &Fleet,
    tenant: &Tenant,
    namespace: &Namespace,
    bindings: Vec<Binding>,
    status: &mut TenantStatus,
) -> Result<ReadyCondition> {
    let (mut binding, question) =
        Box::pin(bind::resolve(fleet, tenant, namespace, bindings)).await?;
    let binding = &mut binding;
    binding.is_released = false;
    binding.namespace_labels = namespace.labels().clone();
    binding.cluster_selector = tenant.spec.cluster_selector.match_labels.clone();
    let mut record = match binding.active_move {
        Some(_) => moving_record(fleet, binding).await?,
        None => provision::ensure_tenant(fleet, binding).await?,
    };
    // A refused part of the spec must not stop the renewal of the credentials.
    let mut refusal = publish(fleet, tenant, binding, status).await?;
    if matches!(move_phase(&record), MovePhase::Fenced | MovePhase::Aborting) {
        return Err(fenced_error());
    }
    let is_moving = binding.active_move.is_some();
    if !is_moving {
        refusal = provision::configure(fleet, binding, &tenant.spec, &mut record)
            .await?
            .or(refusal);
    }
    match Box::pin(restore::advance(fleet, tenant, binding)).await? {
        Progress::Complete => status.uid.clone_from(&binding.uid),
        Progress::StartAgain => {
            provision::delete(fleet, binding).await?;
            return Err(Error::blocked("Restoring", "The restore starts again."));
        }
    }
    status.quota = record.limits.get("bytes").copied().map(format_bytes);
    let client_ca = tenant.spec.client_ca;
    let is_ca_trusted = client_ca::register(fleet, binding, &tenant.spec, &mut record).await?;
    let is_for_kamaji = tenant.spec.secret.format == SecretFormat::Kamaji;
    if is_for_kamaji && is_ca_trusted && !binding.has_data_store && !is_moving {
        kamaji::raise_revision(fleet, binding, &mut record).await?;
    }
    let renew_in = credentials::deliver(fleet, tenant, binding, is_ca_trusted).await?;
    let (due_in, data_store_error) = kamaji::converge(fleet, binding, is_for_kamaji).await?;
    let (renew_in, refusal) = (renew_in.min(due_in), data_store_error.or(refusal));
    status.client_ca_generations = match is_ca_trusted {
        true => {
            client_ca::retire(fleet, binding, client_ca, &mut record).await?;
            let retiring = binding
                .ownership
                .retiring_ca
                .iter()
                .map(|(generation, _)| *generation);
            retiring.chain([binding.ownership.ca_generation]).collect()
        }
        false => Vec::new(),
    };
    if !is_moving && fleet.owner_differs(binding, &record) {
        fleet.commit(binding).await?;
    }
    if fleet
        .cluster(&binding.cluster)?
        .metadata
        .deletion_timestamp
        .is_some()
    {
        let message = "The tenant's cluster is being deleted. Ask the platform's administrator to move the tenant.";
        return Err(Error::blocked("ClusterDeleting", message));
    }
    let (reason, message) = match (is_ca_trusted, is_moving) {
        (false, _) => (
            "OwnCA",
            "The tenant's root has replaced the operator's CA. The Secret's certificate no longer works.",
        ),
        (true, true) => (
            "Moving",
            "The tenant is served while it moves. New limits apply afterwards.",
        ),
        (true, false) if is_for_kamaji && binding.ownership.ca.parse()?.rsa_key_pem().is_none() => {
            (
                "Serving",
                "The tenant is served. Kamaji v1.0.0 cannot read its CA: for that release, raise clientCA.generation.",
            )
        }
        (true, false) => (
            "Serving",
            "The tenant is served, and its Secret is up to date.",
        ),
    };
    let ready = ReadyCondition {
        reason,
        message,
        renew_in,
    };
    question
        .or(refusal)
        .or(impairment(&record))
        .map_or(Ok(ready), Err)
}

/// Maintains the Service, and enters the addresses in the status. Returns why a type is refused.
async fn publish(
    fleet: &Fleet,
    tenant: &Tenant,
    binding: &mut Binding,
    status: &mut TenantStatus,
) -> Result<Option<Error>> {
    let (cluster, wanted) = (fleet.cluster(&binding.cluster)?, &tenant.spec.service_type);
    binding.service_type = wanted
        .clone()
        .filter(|kind| cluster.spec.service.permits(kind));
    fleet.save(binding).await?;
    status.external_address = service::external_address(service::ensure(fleet, binding).await?);
    status.cluster = Some(binding.cluster.clone());
    status.endpoint = Some(service::url(&fleet.context, binding));
    status.service_name = Some(binding.service_name());
    status.tenant_name = Some(binding.tenant_name.clone());
    let message = "The cluster does not permit this serviceType in its service.tenantTypes, or lacks service.internalAnnotations.";
    Ok((binding.service_type != *wanted).then(|| Error::blocked("ServiceTypeRefused", message)))
}

async fn moving_record(fleet: &Fleet, binding: &mut Binding) -> Result<pb::Tenant> {
    fleet.confirm(binding).await?.ok_or_else(|| {
        Error::blocked(
            "Moving",
            "The tenant has left its cluster, and its move is ending.",
        )
    })
}

fn fenced_error() -> Error {
    Error::blocked(
        "Fenced",
        "The tenant is fenced for a move. It is served again when the target cluster has opened it, or has confirmed an abort.",
    )
}

/// Why a tenant that matches its spec is still not ready.
fn impairment(record: &pb::Tenant) -> Option<Error> {
    if record.mode() != TenantMode::Active {
        return Some(Error::blocked(
            "Suspended",
            "The platform's administrator has suspended the tenant.",
        ));
    }
    // Damage is left out, because it is that of one member. The others serve the tenant.
    let causes = [
        ("importing", "an import is not finished"),
        ("rolling_back", "a rollback is replacing its keys"),
        (
            "awaiting_rollback",
            "it was reset, and needs a TenantRollback",
        ),
        ("fenced", "a migration to another store has fenced it"),
        ("disk_short", "its cluster is short of disk space"),
        ("memory_short", "its cluster is short of memory"),
    ];
    let holds = |kind: &str| record.conditions.iter().any(|it| it == kind);
    if let Some((_, cause)) = causes.iter().find(|(kind, _)| holds(kind)) {
        let message = format!("The tenant refuses requests, because {cause}.");
        return Some(Error::blocked("NotServing", message));
    }
    let alarm = record.alarms.first()?;
    Some(Error::blocked(
        "Alarm",
        format!("The tenant has the alarm {alarm}, and refuses writes."),
    ))
}
