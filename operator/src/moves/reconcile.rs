//! One reconciliation of a TenantMove.

use super::drain::{DRAIN_LABEL, REFUSED};
use super::{drive, step::Goal};
use crate::api::tenant_move::{Phase, TenantMove, TenantMoveStatus};
use crate::error::{Error, Result};
use crate::status::{self, COMPLETE, EventType};
use crate::tenant::binding::{self, ActiveMove, Binding, TENANT_LABEL};
use crate::tenant::fleet::{Fleet, now_unix};
use crate::{finalizer, tenant::service};
use k8s_openapi::api::core::v1::Namespace;
use kube::runtime::controller::Action;
use kube::{Api, ResourceExt};
use std::sync::Arc;
use std::time::Duration;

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
    let tenant = &cached.spec.tenant;
    let (_lock, namesakes) = fleet.lock(&tenant.namespace, &tenant.name).await;
    let mut binding = select(fleet, cached, namesakes).await?;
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
        let result = Box::pin(advance(fleet, &object, binding.as_mut(), &mut status)).await;
        report(fleet, &object, status, &result).await?;
        result?;
        let switched_at = binding.and_then(|binding| binding.active_move?.switched_at_unix);
        let is_switching = switched_at.is_some_and(|at| now_unix() - at < SWITCH_POLL_SECONDS);
        return Ok(Action::requeue(if is_switching {
            SWITCH_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        }));
    }
    // The final phase is stored, so the binding can be freed for other moves.
    if let Some(binding) = &mut binding {
        binding
            .active_move
            .take_if(|active| belongs_to(active, &object));
        fleet.save(binding).await?;
    }
    finalizer::set(&api, &mut object, false).await?;
    // The move was withdrawn before it began.
    if let (Some(binding), Some(order)) = (&mut binding, order(&object))
        && object.metadata.deletion_timestamp.is_none()
        && binding.ownership.move_target(&order).is_none()
    {
        fleet.confirm(binding).await?;
        binding
            .ownership
            .remember_move(&order, &status.target_cluster.unwrap_or_default());
        fleet.commit(binding).await?;
    }
    Ok(Action::await_change())
}

/// What identifies a TenantMove that returns from Git or from an export, with another UID. The
/// moves of a drain are not remembered, because they are valid as long as the drain is.
fn order(object: &TenantMove) -> Option<String> {
    let target = object.spec.target_cluster.as_deref().unwrap_or_default();
    let digest = binding::digest(&format!("{}/{target}", object.name_any()));
    (!object.labels().contains_key(DRAIN_LABEL)).then(|| format!("{digest:.16}"))
}

fn belongs_to(active: &ActiveMove, object: &TenantMove) -> bool {
    object.metadata.uid.as_ref() == Some(&active.reference)
}

async fn namespace(fleet: &Fleet, name: &str) -> Result<Option<Namespace>> {
    Ok(Api::all(fleet.context.client.clone()).get_opt(name).await?)
}

/// A move that has begun keeps its tenant, even if the namespace is deleted or replaced.
async fn select(
    fleet: &Fleet,
    object: &TenantMove,
    mut namesakes: Vec<Binding>,
) -> Result<Option<Binding>> {
    let is_moved = |it: &Binding| {
        it.active_move
            .iter()
            .any(|active| belongs_to(active, object))
    };
    if let Some(at) = namesakes.iter().position(is_moved) {
        return Ok(Some(namesakes.swap_remove(at)));
    }
    namesakes.retain(|it| !it.is_deleted());
    if let Some(name) = object.labels().get(TENANT_LABEL) {
        return Ok(namesakes.into_iter().find(|it| it.tenant_name == *name));
    }
    let tenant = &object.spec.tenant;
    let uid = match tenant.namespace_uid.clone() {
        None => namespace(fleet, &tenant.namespace)
            .await?
            .and_then(|namespace| namespace.uid()),
        given => given,
    };
    namesakes.retain(|it| Some(&it.ownership.namespace_uid) == uid.as_ref());
    Ok(namesakes.into_iter().max_by_key(Binding::is_current))
}

/// Begins the move or takes its next step. Returns a message for the condition.
async fn advance(
    fleet: &Fleet,
    object: &TenantMove,
    binding: Option<&mut Binding>,
    status: &mut TenantMoveStatus,
) -> Result<String> {
    let goal = if object.spec.abort || object.metadata.deletion_timestamp.is_some() {
        Goal::Abort
    } else if object.spec.hold {
        Goal::Hold
    } else {
        Goal::Finish
    };
    let own = binding
        .as_ref()
        .and_then(|binding| binding.active_move.clone())
        .filter(|active| belongs_to(active, object));
    // A drain's move is obsolete if the tenant has left the cluster, or the drain was turned off.
    let is_obsolete = object.labels().get(DRAIN_LABEL).is_some_and(|drained| {
        binding
            .as_ref()
            .is_none_or(|binding| binding.cluster != *drained)
            || !fleet
                .cluster(drained)
                .is_ok_and(|cluster| cluster.spec.drain)
    });
    if own.is_none() && (goal == Goal::Abort || is_obsolete) {
        status.phase = Phase::Aborted;
        return Ok("The move was withdrawn before it began.".to_owned());
    }
    let message = "There is no such present or retained Tenant, or it is still being created.";
    let binding = binding.filter(|binding| binding.is_provisioned());
    let binding = binding.ok_or_else(|| Error::blocked("TenantNotFound", message))?;
    let active = match own {
        Some(active) => active,
        None => {
            require_idle(fleet, binding).await?;
            if let Some(target) = earlier_target(fleet, object) {
                status.phase = if target == binding.cluster {
                    Phase::Moved
                } else {
                    Phase::Aborted
                };
                return Ok("This TenantMove has run before, and is not repeated. For a new move, choose another name.".to_owned());
            }
            begin(fleet, object, binding).await?
        }
    };
    // The record gets the move before it starts, and carries it to the target.
    if object
        .status
        .iter()
        .all(|status| status.source_cluster.is_none())
        && goal != Goal::Abort
    {
        if let Some(order) = order(object) {
            binding.ownership.remember_move(&order, &active.target);
        }
        fleet.commit(binding).await?;
    }
    status.source_cluster = Some(active.source.clone());
    status.target_cluster = Some(active.target.clone());
    drive::advance(
        fleet,
        binding,
        &active,
        goal,
        &object.spec.accept,
        &mut status.phase,
    )
    .await
}

/// The target that this TenantMove had when it ran before, also for a predecessor of the tenant.
fn earlier_target(fleet: &Fleet, object: &TenantMove) -> Option<String> {
    let (order, tenant) = (order(object)?, &object.spec.tenant);
    let namesakes = fleet.namesakes(&tenant.namespace, &tenant.name);
    namesakes
        .iter()
        .find_map(|it| it.ownership.move_target(&order).map(str::to_owned))
}

/// Brings the binding up to date, and fails if no move can begin now.
async fn require_idle(fleet: &Fleet, binding: &mut Binding) -> Result<()> {
    if fleet.is_address_contested(binding) {
        return Err(Error::blocked(
            "PredecessorFound",
            "The Tenant must first choose among the tenants of its name.",
        ));
    }
    let bound_cluster = binding.cluster.clone();
    fleet.confirm(binding).await?;
    if let Some(other) = &binding.active_move {
        return Err(Error::blocked(
            "AnotherMove",
            format!("The TenantMove {} must end first.", other.object),
        ));
    }
    service::ensure(fleet, binding).await?;
    if binding.cluster != bound_cluster {
        return Err(Error::blocked(
            "AnotherMove",
            "An administrator has moved the tenant.",
        ));
    }
    Ok(())
}

/// Chooses the target, and enters the move in the binding.
async fn begin(fleet: &Fleet, object: &TenantMove, binding: &mut Binding) -> Result<ActiveMove> {
    // The choice of the target depends on the namespace's current labels.
    let namespace = namespace(fleet, &binding.namespace).await?;
    if let Some(namespace) =
        namespace.filter(|live| live.uid().as_ref() == Some(&binding.ownership.namespace_uid))
    {
        binding.namespace_labels = namespace.labels().clone();
        fleet.save(binding).await?;
    }
    let mut active = ActiveMove {
        object: object.name_any(),
        reference: object.uid().unwrap_or_default(),
        source: binding.cluster.clone(),
        target: binding.cluster.clone(),
        switched_at_unix: None,
    };
    let named = object.spec.target_cluster.as_deref();
    // A move to the present cluster is complete. If it waited, it would undo a later move.
    if named != Some(&active.source) {
        fleet.place(binding, named, |binding, target| {
            active.target = target;
            binding.active_move = Some(active.clone());
        })?;
        fleet.save(binding).await?;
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
    let is_refused = (object.phase(), phase) == (Phase::Pending, Phase::Aborted)
        && new.source_cluster.is_some()
        && !object.spec.abort;
    let (reason, detail) = match result {
        Ok(detail) if is_refused => (REFUSED, detail.clone()),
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

/// Ends the moves whose objects were deleted without their finalizers, or have ended while the
/// binding was missing.
pub(super) async fn abort_abandoned(fleet: &Fleet, cached: &[Arc<TenantMove>]) -> Result<()> {
    let with_move = |it: &Binding| Some((it.active_move.clone()?, it.clone()));
    let moving = Vec::from_iter(fleet.bindings.lock().values().filter_map(with_move));
    for (active, seen) in moving {
        let drives = |it: &TenantMove| {
            belongs_to(&active, it) && (finalizer::is_set(it) || !it.phase().is_final())
        };
        if cached.iter().any(|object| drives(object)) {
            continue;
        }
        let (_lock, binding) = fleet.lock_tenant(&seen).await;
        let live = fleet.context.api().get_opt(&active.object).await?;
        if let Some(mut binding) = binding
            && binding.active_move.as_ref() == Some(&active)
            && !live.is_some_and(|object| drives(&object))
        {
            let mut phase = Phase::Pending;
            drive::advance(fleet, &mut binding, &active, Goal::Abort, &[], &mut phase).await?;
            binding.active_move.take_if(|_| phase.is_final());
            fleet.save(&binding).await?;
        }
    }
    Ok(())
}
