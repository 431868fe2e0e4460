//! Takes one step of a move. The binding and the two clusters have all of its state.

use super::routes;
use super::step::{self, Order, Side, Step};
use crate::api::tenant_move::Phase;
use crate::error::{Error, Result};
use crate::objects::{FLEET_PORT, service_host};
use crate::tenant::binding::{ActiveMove, Binding};
use crate::tenant::fleet::{Fleet, Stored, now_unix};
use crate::tenant::service;
use holdfast_proto::admin::{MoveAction, MovePhase, TenantMoveRequest};
use std::time::Duration;

/// A source that has died must not delay the question to the target for long.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(4);

/// Sets `phase`, also if the step fails, and returns a message. With a final phase, the Service and
/// the binding are up to date, and the caller ends the binding's `active_move`.
pub(super) async fn advance(
    fleet: &Fleet,
    stored: &mut Stored,
    active: &ActiveMove,
    order: Order,
    accept: &[String],
    phase: &mut Phase,
) -> Result<String> {
    let context = &fleet.context;
    let (step, detail) = decide(fleet, &stored.binding, active, order, phase).await;
    match step {
        Step::Wait => {}
        Step::Start => {
            match send(fleet, &stored.binding, active, MoveAction::Start, accept).await {
                Ok(()) => *phase = Phase::Copying,
                Err(Error::Holdfast(refusal))
                    if refusal.code() == tonic::Code::FailedPrecondition =>
                {
                    routes::remove_source(context, &stored.binding).await?;
                    *phase = Phase::Aborted;
                    return Ok(refusal.message().to_owned());
                }
                Err(error) => return Err(error),
            }
        }
        Step::Abort => send(fleet, &stored.binding, active, MoveAction::Abort, &[]).await?,
        Step::Finish | Step::RouteToBoth => {
            if !routes::add_source(context, &stored.binding, &active.source).await? {
                return Ok("The source has no ready member.".to_owned());
            }
            select(fleet, stored, active.switched_at_unix.or(Some(now_unix()))).await?;
            if step == Step::Finish {
                if !routes::is_selector_in_effect(context, &stored.binding).await? {
                    return Ok("The tenant's Service does not lead to the target yet.".to_owned());
                }
                send(fleet, &stored.binding, active, MoveAction::Finish, accept).await?;
            }
        }
        Step::EndOnTarget => {
            routes::remove_source(context, &stored.binding).await?;
            stored.binding.record_arrival(&active.target, now_unix());
            select(fleet, stored, None).await?;
            *phase = Phase::Moved;
            return Ok(format!("The cluster {} serves the tenant.", active.target));
        }
        Step::EndOnSource => {
            select(fleet, stored, None).await?;
            if !routes::is_selector_in_effect(context, &stored.binding).await? {
                return Ok(
                    "The move is aborted. The tenant's Service is switched back.".to_owned(),
                );
            }
            routes::remove_source(context, &stored.binding).await?;
            *phase = Phase::Aborted;
        }
    }
    Ok(detail)
}

async fn decide(
    fleet: &Fleet,
    binding: &Binding,
    active: &ActiveMove,
    order: Order,
    phase: &mut Phase,
) -> (Step, String) {
    if binding.cluster == active.target {
        return (Step::EndOnTarget, String::new());
    }
    let (source, mut detail) = observe(fleet, binding, &active.source, active).await;
    let mut target = Side::Unknown;
    match source {
        Side::In(MovePhase::Copying) => *phase = Phase::Copying,
        Side::In(MovePhase::Following) => *phase = Phase::Following,
        Side::In(MovePhase::Fenced) => *phase = Phase::Fenced,
        Side::In(MovePhase::Aborting) => *phase = Phase::Aborting,
        Side::In(_) => {}
        Side::Unknown | Side::Missing | Side::Unaware => {
            let target_detail;
            (target, target_detail) = observe(fleet, binding, &active.target, active).await;
            if target == Side::Unknown {
                detail = format!("{detail} {target_detail}");
            }
        }
    }
    (
        step::next(source, target, order, active.switched_at_unix.is_some()),
        detail,
    )
}

async fn observe(
    fleet: &Fleet,
    binding: &Binding,
    cluster: &str,
    active: &ActiveMove,
) -> (Side, String) {
    let Ok(Ok(record)) =
        tokio::time::timeout(OBSERVE_TIMEOUT, fleet.record(cluster, binding)).await
    else {
        return (
            Side::Unknown,
            format!("The cluster {cluster} does not answer."),
        );
    };
    match record.map(|record| (record.last_move, record.purged_at_unix)) {
        Some((Some(last), _)) if last.reference == active.reference => {
            (Side::In(last.phase()), last.message)
        }
        Some((_, 0)) => (Side::Unaware, String::new()),
        _ => (
            Side::Missing,
            format!("The cluster {cluster} does not have the tenant."),
        ),
    }
}

/// Lets the Service select the target, or with `None` the binding's cluster.
async fn select(fleet: &Fleet, stored: &mut Stored, switched_at_unix: Option<i64>) -> Result<()> {
    if let Some(active) = &mut stored.binding.active_move {
        active.switched_at_unix = switched_at_unix;
    }
    fleet.save(stored).await?;
    service::ensure(&fleet.context, &stored.binding)
        .await
        .map(drop)
}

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
    fleet
        .tenants(&active.source)
        .await?
        .tenant_move(request)
        .await?;
    Ok(())
}
