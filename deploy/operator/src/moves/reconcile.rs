//! One reconciliation of a TenantMove.

use super::drain::DRAIN_LABEL;
use super::{drive, step::Goal};
use crate::api::tenant_move::{Phase, TenantMove, TenantMoveStatus};
use crate::error::{Error, Result};
use crate::status::{self, EventType};
use crate::tenant::binding::{self, ActiveMove};
use crate::tenant::fleet::{Fleet, StoredBinding, now_unix};
use crate::{finalizer, tenant::service};
use k8s_openapi::api::core::v1::Namespace;
use kube::runtime::controller::Action;
use kube::{Api, ResourceExt};
use std::sync::Arc;
use std::time::Duration;

pub(super) const COMPLETE: &str = "Complete";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The *switch* makes the tenant's Service lead to both clusters. After the switch, half of the new
/// connections reach the wrong cluster until the end is noticed.
const SWITCH_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A switch that takes longer waits for a cluster that is down.
const SWITCH_POLL_SECONDS: i64 = 15;

pub(super) async fn reconcile(fleet: &Fleet, cached: &TenantMove) -> Result<Action> {
    let (context, api) = (&fleet.context, fleet.context.api::<TenantMove>());
    if cached.namespace().as_ref() != Some(&context.settings.namespace) {
        let error = Error::blocked(
            "WrongNamespace",
            "A TenantMove counts only in the operator's namespace.",
        );
        status::write_failure(&context.client, cached, COMPLETE, &error).await?;
        return Ok(Action::await_change());
    }
    if cached.phase().is_final() && !finalizer::is_set(cached) {
        return Ok(Action::await_change());
    }
    let (_lock, mut stored) = fleet.lock(&binding_key(fleet, cached).await?).await?;
    // An outdated phase would start a finished move again.
    let live = api.get_opt(&cached.name_any()).await?;
    let Some(mut object) = live.filter(|live| live.uid() == cached.uid()) else {
        return Ok(Action::await_change());
    };
    let mut status = object.status.clone().unwrap_or_default();
    if !status.phase.is_final() {
        if object.metadata.deletion_timestamp.is_none() {
            finalizer::set(&api, &mut object, true).await?;
        }
        let result = Box::pin(advance(fleet, &object, stored.as_mut(), &mut status)).await;
        report(fleet, &object, status, &result).await?;
        result?;
        let switched_at = stored.and_then(|stored| stored.binding.active_move?.switched_at_unix);
        let is_switching = switched_at.is_some_and(|at| now_unix() - at < SWITCH_POLL_SECONDS);
        return Ok(Action::requeue(if is_switching {
            SWITCH_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        }));
    }
    // The final phase is stored, so the binding can be freed for other moves.
    if let Some(stored) = &mut stored {
        stored
            .binding
            .active_move
            .take_if(|active| belongs_to(active, &object));
        fleet.save(stored).await?;
    }
    finalizer::set(&api, &mut object, false).await?;
    Ok(Action::await_change())
}

fn belongs_to(active: &ActiveMove, object: &TenantMove) -> bool {
    object.metadata.uid.as_ref() == Some(&active.reference)
}

/// The keys of the bindings that move, and their moves.
fn active_moves(fleet: &Fleet) -> Vec<(String, ActiveMove)> {
    let bindings = fleet.bindings.lock();
    bindings
        .iter()
        .filter_map(|(key, binding)| {
            binding
                .active_move
                .clone()
                .map(|active| (key.clone(), active))
        })
        .collect()
}

async fn namespace(fleet: &Fleet, name: &str) -> Result<Option<Namespace>> {
    Ok(Api::all(fleet.context.client.clone()).get_opt(name).await?)
}

/// A move that has begun keeps its tenant, even if the namespace is deleted or replaced.
async fn binding_key(fleet: &Fleet, object: &TenantMove) -> Result<String> {
    if let Some((key, _)) = active_moves(fleet)
        .into_iter()
        .find(|(_, active)| belongs_to(active, object))
    {
        return Ok(key);
    }
    let tenant = &object.spec.tenant;
    let uid = match tenant.namespace_uid.clone() {
        None => namespace(fleet, &tenant.namespace)
            .await?
            .and_then(|namespace| namespace.uid()),
        given => given,
    };
    Ok(binding::key(&uid.unwrap_or_default(), &tenant.name))
}

/// Begins the move or takes its next step. Returns a message for the condition.
async fn advance(
    fleet: &Fleet,
    object: &TenantMove,
    stored: Option<&mut StoredBinding>,
    status: &mut TenantMoveStatus,
) -> Result<String> {
    let goal = if object.spec.abort || object.metadata.deletion_timestamp.is_some() {
        Goal::Abort
    } else if object.spec.hold {
        Goal::Hold
    } else {
        Goal::Finish
    };
    let binding = stored.as_ref().map(|stored| &stored.binding);
    let own = binding
        .and_then(|binding| binding.active_move.clone())
        .filter(|active| belongs_to(active, object));
    // A drain's move is obsolete if the tenant has left the cluster, or the drain was turned off.
    let is_obsolete = object.labels().get(DRAIN_LABEL).is_some_and(|drained| {
        binding.is_none_or(|binding| binding.cluster != *drained)
            || !fleet
                .cluster(drained)
                .is_ok_and(|cluster| cluster.spec.drain)
    });
    if own.is_none() && (goal == Goal::Abort || is_obsolete) {
        status.phase = Phase::Aborted;
        return Ok("The move was withdrawn before it began.".to_owned());
    }
    let message = "There is no such present or retained Tenant, or it is still being created.";
    let stored = stored.filter(|stored| stored.binding.is_provisioned());
    let stored = stored.ok_or_else(|| Error::blocked("TenantNotFound", message))?;
    let active = match own {
        Some(active) => active,
        None => begin(fleet, object, stored).await?,
    };
    status.source_cluster = Some(active.source.clone());
    status.target_cluster = Some(active.target.clone());
    drive::advance(
        fleet,
        stored,
        &active,
        goal,
        &object.spec.accept,
        &mut status.phase,
    )
    .await
}

/// Chooses the target, and enters the move in the binding.
async fn begin(
    fleet: &Fleet,
    object: &TenantMove,
    stored: &mut StoredBinding,
) -> Result<ActiveMove> {
    if let Some(other) = &stored.binding.active_move {
        return Err(Error::blocked(
            "AnotherMove",
            format!("The TenantMove {} must end first.", other.object),
        ));
    }
    // The choice of the target depends on the namespace's current labels.
    let namespace = namespace(fleet, &stored.binding.namespace).await?;
    if let Some(namespace) =
        namespace.filter(|live| live.uid().as_ref() == Some(&stored.binding.namespace_uid))
    {
        stored.binding.namespace_labels = namespace.labels().clone();
        fleet.save(stored).await?;
    }
    let bound_cluster = stored.binding.cluster.clone();
    fleet.locate(stored).await?;
    service::ensure(&fleet.context, &stored.binding).await?;
    if stored.binding.cluster != bound_cluster {
        return Err(Error::blocked(
            "AnotherMove",
            "An administrator has moved the tenant.",
        ));
    }
    let mut active = ActiveMove {
        object: object.name_any(),
        reference: object.uid().unwrap_or_default(),
        source: bound_cluster.clone(),
        target: bound_cluster,
        switched_at_unix: None,
    };
    let named = object.spec.target_cluster.as_deref();
    // A move to the present cluster is complete. If it waited, it would undo a later move.
    if named != Some(&active.source) {
        fleet.place(&mut stored.binding, named, |binding, target| {
            active.target = target;
            binding.active_move = Some(active.clone());
        })?;
        fleet.save(stored).await?;
    }
    Ok(active)
}

/// Writes the status, and publishes an event if the condition has changed.
async fn report(
    fleet: &Fleet,
    object: &TenantMove,
    mut new: TenantMoveStatus,
    result: &Result<String>,
) -> Result<()> {
    let (phase, generation) = (new.phase, object.metadata.generation);
    let (reason, detail) = match result {
        Ok(detail) => (phase.name(), detail.clone()),
        Err(error) => (error.reason(), error.to_string()),
    };
    let summary = match phase {
        Phase::Pending | Phase::Moved => "",
        Phase::Copying | Phase::Following => "The source serves the tenant.",
        Phase::Fenced => "The tenant is fenced until the target opens.",
        Phase::Aborting => "The tenant is fenced until the target confirms the abort.",
        Phase::Aborted => "The tenant has not moved.",
    };
    let message = format!("{summary} {}", detail.trim());
    if phase.is_final() {
        // The time of the condition is then that of the end, also after an abort.
        new.conditions.clear();
    }
    new.observed_generation = generation;
    let changed = status::set_condition(
        &mut new.conditions,
        generation,
        COMPLETE,
        phase == Phase::Moved,
        reason,
        message.trim(),
    );
    status::write(&fleet.context.client, object, &new).await?;
    if changed {
        let kind = if result.is_err() || phase == Phase::Aborted {
            EventType::Warning
        } else {
            EventType::Normal
        };
        status::event(&fleet.context, object, kind, reason, message.trim()).await;
    }
    Ok(())
}

/// Ends the moves whose objects were deleted without their finalizers.
pub(super) async fn abort_abandoned(fleet: &Fleet, cached: &[Arc<TenantMove>]) -> Result<()> {
    for (key, active) in active_moves(fleet) {
        if cached.iter().any(|object| belongs_to(&active, object)) {
            continue;
        }
        let (_lock, stored) = fleet.lock(&key).await?;
        let live = fleet.context.api().get_opt(&active.object).await?;
        if let Some(mut stored) = stored
            && stored.binding.active_move.as_ref() == Some(&active)
            && !live.is_some_and(|object| belongs_to(&active, &object))
        {
            let mut phase = Phase::Pending;
            drive::advance(fleet, &mut stored, &active, Goal::Abort, &[], &mut phase).await?;
            stored.binding.active_move.take_if(|_| phase.is_final());
            fleet.save(&mut stored).await?;
        }
    }
    Ok(())
}
