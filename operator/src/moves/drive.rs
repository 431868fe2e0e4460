//! Takes one step of a move. The binding and the two clusters have all of its state.

use super::routes;
use super::step::{self, Goal, ObservedMove, Step};
use crate::api::tenant_move::Phase;
use crate::error::{Error, Result};
use crate::objects::{FLEET_PORT, service_host};
use crate::tenant::binding::{ActiveMove, Binding};
use crate::tenant::fleet::{Fleet, now_unix};
use crate::tenant::service;
use holdfast_proto::admin::{MoveAction, MovePhase, TenantMoveRequest};
use std::time::Duration;

/// A source that is down must not delay the request to the target for long.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(4);

/// Sets `phase`, also if the step fails, and returns a message. With a final phase, the Service and
/// the binding are up to date, and the caller ends the binding's `active_move`.
pub(super) async fn advance(
    fleet: &Fleet,
    binding: &mut Binding,
    active: &ActiveMove,
    goal: Goal,
    accept: &[String],
    phase: &mut Phase,
) -> Result<String> {
    let context = &fleet.context;
    let (step, detail) = decide(fleet, binding, active, goal, phase).await;
    match step {
        Step::Wait => {}
        Step::Start => match send(fleet, binding, active, MoveAction::Start, accept).await {
            Ok(()) => *phase = Phase::Copying,
            Err(Error::Holdfast(refusal)) if refusal.code() == tonic::Code::FailedPrecondition => {
                routes::remove_source(context, binding).await?;
                *phase = Phase::Aborted;
                return Ok(refusal.to_string());
            }
            Err(error) => return Err(error),
        },
        Step::Abort => send(fleet, binding, active, MoveAction::Abort, &[]).await?,
        Step::Finish | Step::RouteToBoth => {
            // Before the source is fenced, the Service must lead to both clusters: to the source by
            // an extra EndpointSlice, and to the target by its selector.
            if !routes::add_source(fleet, binding, &active.source).await? {
                return Ok("The source has no ready member.".to_owned());
            }
            select(fleet, binding, active.switched_at_unix.or(Some(now_unix()))).await?;
            if step == Step::Finish {
                if !routes::is_selector_in_effect(context, binding).await? {
                    return Ok("The tenant's Service does not lead to the target yet.".to_owned());
                }
                send(fleet, binding, active, MoveAction::Finish, accept).await?;
            }
        }
        Step::EndOnTarget => {
            routes::remove_source(context, binding).await?;
            binding.record_arrival(&active.target, now_unix(), &active.reference);
            select(fleet, binding, None).await?;
            *phase = Phase::Moved;
            return Ok(format!("The cluster {} serves the tenant.", active.target));
        }
        Step::EndOnSource => {
            // The extra route to the source stays until the selector leads there again.
            select(fleet, binding, None).await?;
            if !routes::is_selector_in_effect(context, binding).await? {
                return Ok(
                    "The move is aborted. The tenant's Service is switched back.".to_owned(),
                );
            }
            routes::remove_source(context, binding).await?;
            *phase = Phase::Aborted;
        }
    }
    Ok(detail)
}

/// Returns the next step and a message, and updates `phase`. The target is asked only if the source
/// does not report the move.
async fn decide(
    fleet: &Fleet,
    binding: &Binding,
    active: &ActiveMove,
    goal: Goal,
    phase: &mut Phase,
) -> (Step, String) {
    if binding.cluster == active.target {
        return (Step::EndOnTarget, String::new());
    }
    let (source, mut detail) = observe(fleet, binding, &active.source, active).await;
    let mut target = ObservedMove::Unknown;
    match source {
        ObservedMove::In(MovePhase::Copying) => *phase = Phase::Copying,
        ObservedMove::In(MovePhase::Following) => *phase = Phase::Following,
        ObservedMove::In(MovePhase::Fenced) => *phase = Phase::Fenced,
        ObservedMove::In(MovePhase::Aborting) => *phase = Phase::Aborting,
        ObservedMove::In(_) => {}
        ObservedMove::Unknown | ObservedMove::Missing | ObservedMove::NotInMove => {
            let target_detail;
            (target, target_detail) = observe(fleet, binding, &active.target, active).await;
            if target == ObservedMove::Unknown {
                detail = format!("{detail} {target_detail}");
            }
        }
    }
    (
        step::next(source, target, goal, active.switched_at_unix.is_some()),
        detail,
    )
}

/// The state of the move in one cluster, and a message for the condition.
async fn observe(
    fleet: &Fleet,
    binding: &Binding,
    cluster: &str,
    active: &ActiveMove,
) -> (ObservedMove, String) {
    let Ok(Ok(record)) =
        tokio::time::timeout(OBSERVE_TIMEOUT, fleet.record(cluster, binding)).await
    else {
        return (
            ObservedMove::Unknown,
            format!("The cluster {cluster} does not answer."),
        );
    };
    match record.map(|record| (record.last_move, record.purged_at_unix)) {
        Some((Some(last), _)) if last.reference == active.reference => {
            (ObservedMove::In(last.phase()), last.message)
        }
        Some((_, 0)) => (ObservedMove::NotInMove, String::new()),
        _ => (
            ObservedMove::Missing,
            format!("The cluster {cluster} does not have the tenant."),
        ),
    }
}

/// Points the tenant's Service at the target, or with `None` at the binding's cluster.
async fn select(fleet: &Fleet, binding: &mut Binding, switched_at_unix: Option<i64>) -> Result<()> {
    if let Some(active) = &mut binding.active_move {
        active.switched_at_unix = switched_at_unix;
    }
    fleet.save(binding).await?;
    service::ensure(fleet, binding).await.map(drop)
}

/// Sends `action` to the source. A move starts on hold, so that the Service can be switched first.
async fn send(
    fleet: &Fleet,
    binding: &Binding,
    active: &ActiveMove,
    action: MoveAction,
    accept: &[String],
) -> Result<()> {
    let mut request = TenantMoveRequest {
        name: binding.tenant_name.clone(),
        action: action.into(),
        accept: accept.to_vec(),
        reference: active.reference.clone(),
        ..Default::default()
    };
    if action == MoveAction::Start {
        let host = service_host(&active.target, &fleet.context.settings.namespace);
        request.target_urls = vec![format!("https://{host}:{FLEET_PORT}")];
        request.hold = true;
    }
    let source = fleet.context.cluster_client(&active.source).await?;
    source.tenant_move(&request).await?;
    Ok(())
}
