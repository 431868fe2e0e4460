//! One reconciliation of a Tenant.

use super::binding::{self, Binding};
use super::fleet::{CA_ENTRY, Fleet, StoredBinding, move_phase};
use super::restore::Progress;
use super::{credentials, limits, provision, rebind, restore, service};
use crate::api::tenant::{DeletionPolicy, Tenant, TenantStatus};
use crate::error::{Error, Result};
use crate::status::{self, EventType, READY};
use crate::{finalizer, pki};
use holdfast_proto::admin::{self as pb, MovePhase, TenantMode};
use k8s_openapi::api::core::v1::{Namespace, Secret};
use kube::runtime::controller::Action;
use kube::{Api, ResourceExt};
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
    let namespace = cached.namespace().unwrap_or_default();
    let api = Api::<Tenant>::namespaced(client.clone(), &namespace);
    let namespace = Api::<Namespace>::all(client.clone())
        .get(&namespace)
        .await?;
    let key = binding::key(&namespace.uid().unwrap_or_default(), &name);
    let locked = fleet.lock(&key).await;
    // Read the Tenant again. If its UID is unchanged, the namespace was not replaced in between.
    let Some(mut tenant) = api
        .get_opt(&name)
        .await?
        .filter(|live| live.uid() == cached.uid())
    else {
        return Ok(Action::await_change());
    };
    let mut status = tenant.status.clone().unwrap_or_default();
    let result = match locked {
        Err(error) => Err(error),
        Ok((_lock, stored)) if tenant.metadata.deletion_timestamp.is_some() => {
            let Err(error) = Box::pin(release(fleet, &tenant, stored)).await else {
                finalizer::set(&api, &mut tenant, false).await?;
                return Ok(Action::await_change());
            };
            Err(error)
        }
        Ok((_lock, stored)) => {
            finalizer::set(&api, &mut tenant, true).await?;
            Box::pin(serve(fleet, &tenant, &namespace, stored, &mut status)).await
        }
    };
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
        Err(Error::Blocked { reason, message }) => (EventType::Warning, *reason, message.clone()),
        // Other texts can name objects of other namespaces.
        Err(error) => (
            EventType::Warning,
            error.reason(),
            "A step failed and is retried. The operator's log has the cause.".to_owned(),
        ),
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

/// Applies the deletion policy.
async fn release(fleet: &Fleet, tenant: &Tenant, stored: Option<StoredBinding>) -> Result<()> {
    let Some(mut stored) = stored.filter(|_| finalizer::is_set(tenant)) else {
        return Ok(());
    };
    stored.binding.is_released = true;
    fleet.save(&mut stored).await?;
    credentials::delete_data_store(fleet, &mut stored).await?;
    let binding = &stored.binding;
    // A tenant that no client could use yet is not retained, whatever the policy is.
    let is_discarded =
        !binding.is_provisioned() && fleet.available_cluster(&binding.cluster).is_ok();
    if is_discarded || tenant.spec.deletion_policy == DeletionPolicy::Delete {
        provision::delete(fleet, &mut stored).await?;
    }
    Ok(())
}

/// Places a new tenant, and stores its binding.
async fn bind(fleet: &Fleet, tenant: &Tenant, namespace: &Namespace) -> Result<StoredBinding> {
    // A UID in the status means that the binding was lost. The status is not trusted, but forging
    // it can only cause this refusal.
    if tenant.status.iter().any(|status| status.uid.is_some()) {
        let message = "The operator has no binding for the tenant in this status. Ask the platform's administrator to restore it, or create the Tenant again for an empty one.";
        return Err(Error::blocked("BindingMissing", message));
    }
    let mut binding = Binding {
        namespace: namespace.name_any(),
        namespace_uid: namespace.uid().unwrap_or_default(),
        name: tenant.name_any(),
        tenant_name: binding::tenant_name(
            &namespace.name_any(),
            &tenant.name_any(),
            rand::random(),
        ),
        reserved: limits::requested(&tenant.spec).map_err(|why| Error::blocked("Invalid", why))?,
        namespace_labels: namespace.labels().clone(),
        cluster_selector: tenant.spec.cluster_selector.match_labels.clone(),
        service_type: tenant.spec.service_type.clone(),
        ..Binding::default()
    };
    if let Some(from) = &tenant.spec.restore_from {
        binding.restore = Some(restore::source(
            fleet,
            tenant,
            &binding.namespace_uid,
            from,
        )?);
    }
    fleet.place(&mut binding, None, |binding, cluster| {
        binding.cluster = cluster
    })?;
    let mut secret = Secret::default();
    // The key is short enough for a common name, which has at most 64 characters (RFC 5280).
    pki::write_ca(&mut secret, CA_ENTRY, &pki::new_tenant_ca(&binding.key())?);
    let mut stored = StoredBinding { binding, secret };
    fleet.save(&mut stored).await?;
    Ok(stored)
}

/// Brings the binding, the tenant, its Service, its limits and its credentials in line with the
/// spec.
async fn serve(
    fleet: &Fleet,
    tenant: &Tenant,
    namespace: &Namespace,
    stored: Option<StoredBinding>,
    status: &mut TenantStatus,
) -> Result<ReadyCondition> {
    let stored = &mut match rebind::resolve(fleet, namespace, &tenant.name_any(), stored).await? {
        Some(stored) => stored,
        None => bind(fleet, tenant, namespace).await?,
    };
    stored.binding.is_released = false;
    stored.binding.namespace_labels = namespace.labels().clone();
    stored.binding.cluster_selector = tenant.spec.cluster_selector.match_labels.clone();
    let mut record = match stored.binding.active_move {
        Some(_) => moving_record(fleet, &stored.binding).await?,
        None => provision::ensure_tenant(fleet, stored).await?,
    };
    // A refused part of the spec must not stop the renewal of the credentials.
    let mut refusal = publish(fleet, tenant, stored, status).await?;
    if matches!(move_phase(&record), MovePhase::Fenced | MovePhase::Aborting) {
        return Err(fenced_error());
    }
    let is_moving = stored.binding.active_move.is_some();
    if !is_moving {
        refusal = provision::configure(fleet, stored, &tenant.spec, &mut record)
            .await?
            .or(refusal);
    }
    match Box::pin(restore::advance(fleet, tenant, stored)).await? {
        Progress::Complete => status.uid.clone_from(&stored.binding.uid),
        Progress::StartAgain => {
            provision::delete(fleet, stored).await?;
            return Err(Error::blocked("Restoring", "The restore starts again."));
        }
    }
    let ready = match provision::registered_ca(fleet, stored, &record).await? {
        Some(ca) => {
            let (reason, message) = match is_moving {
                true => (
                    "Moving",
                    "The tenant is served while it moves. New limits apply afterwards.",
                ),
                false => (
                    "Serving",
                    "The tenant is served, and its Secret is up to date.",
                ),
            };
            ReadyCondition {
                reason,
                message,
                renew_in: credentials::deliver(fleet, tenant, stored, &ca).await?,
            }
        }
        None => ReadyCondition {
            reason: "OwnCA",
            message: "The tenant's root has replaced the operator's CA. The Secret no longer works, and is not renewed.",
            renew_in: Duration::MAX,
        },
    };
    refusal.or(impairment(&record)).map_or(Ok(ready), Err)
}

/// Maintains the Service, and enters the addresses in the status. Returns why a type is refused.
async fn publish(
    fleet: &Fleet,
    tenant: &Tenant,
    stored: &mut StoredBinding,
    status: &mut TenantStatus,
) -> Result<Option<Error>> {
    let (cluster, wanted) = (
        fleet.cluster(&stored.binding.cluster)?,
        &tenant.spec.service_type,
    );
    stored.binding.service_type = wanted
        .clone()
        .filter(|kind| cluster.spec.service.tenant_types.contains(kind));
    fleet.save(stored).await?;
    let binding = &stored.binding;
    status.external_address =
        service::external_address(service::ensure(&fleet.context, binding).await?);
    status.cluster = Some(binding.cluster.clone());
    status.endpoint = Some(service::url(&fleet.context, binding));
    status.tenant_name = Some(binding.tenant_name.clone());
    let message = "The cluster does not permit this serviceType in its service.tenantTypes.";
    Ok((binding.service_type != *wanted).then(|| Error::blocked("ServiceTypeRefused", message)))
}

/// The record of a moving tenant, without a search in other clusters. During a TenantMove, only its
/// controller changes the binding's cluster.
async fn moving_record(fleet: &Fleet, binding: &Binding) -> Result<pb::Tenant> {
    fleet.available_cluster(&binding.cluster)?;
    let record = fleet.record(&binding.cluster, binding).await?;
    let record = record.filter(|record| move_phase(record) != MovePhase::Moved);
    record.ok_or_else(|| {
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

/// Why a tenant that matches its spec is still not ready: a suspension or an alarm.
fn impairment(record: &pb::Tenant) -> Option<Error> {
    if record.mode() != TenantMode::Active {
        return Some(Error::blocked(
            "Suspended",
            "The platform's administrator has suspended the tenant.",
        ));
    }
    let alarm = record.alarms.first()?;
    Some(Error::blocked(
        "Alarm",
        format!("The tenant has the alarm {alarm}, and refuses writes."),
    ))
}
