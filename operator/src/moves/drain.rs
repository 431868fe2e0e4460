//! Empties the clusters that have `drain`, with a few TenantMoves at a time.

use crate::api::tenant_move::{Phase, TenantMove, TenantMoveSpec, TenantReference};
use crate::error::Result;
use crate::objects;
use crate::tenant::binding::{Binding, TENANT_LABEL};
use crate::tenant::fleet::{Fleet, now_unix};
use crate::tenant::placement;
use kube::ResourceExt;
use kube::api::{DeleteParams, Preconditions};
use rand::seq::SliceRandom;
use std::collections::HashMap;
use std::sync::Arc;

/// Names the cluster whose drain has created a TenantMove.
pub(super) const DRAIN_LABEL: &str = "holdfast.io/drain";
/// Concurrent moves from one cluster, whose leader copies them all.
const MOVES_MAX: usize = 2;
/// How long a finished TenantMove stays. Its name is taken meanwhile, so this is also the back-off.
const FINISHED_RETENTION_SECONDS: i64 = 300;
/// The reason of a move that the source has refused to start.
pub(super) const REFUSED: &str = "Refused";
/// A refused move has copied nothing, and its cause is often a rolling restart.
const REFUSED_RETENTION_SECONDS: i64 = 15;

/// Deletes the expired TenantMoves of drains, and creates the next ones.
pub(super) async fn advance(fleet: &Fleet, moves: &[Arc<TenantMove>]) -> Result<()> {
    let api = fleet.context.api::<TenantMove>();
    for object in moves.iter().filter(|object| is_expired(object)) {
        let same_object = Preconditions {
            uid: object.uid(),
            resource_version: None,
        };
        api.delete(
            &object.name_any(),
            &DeleteParams::default().preconditions(same_object),
        )
        .await?;
    }
    let phases = moves
        .iter()
        .map(|object| (object.name_any(), object.phase()))
        .collect();
    let clusters = fleet.clusters();
    for cluster in clusters.iter().filter(|cluster| cluster.spec.drain) {
        let (name, bindings) = (cluster.name_any(), fleet.bindings.lock().clone());
        let mut tenants: Vec<_> = bindings
            .values()
            .filter(|binding| {
                binding.cluster == name && binding.is_provisioned() && !binding.is_deleted()
            })
            .collect();
        // In a fixed order, tenants that are refused again and again would starve the others.
        tenants.shuffle(&mut rand::rng());
        let fits =
            |binding: &Binding| placement::choose(&clusters, &bindings, binding, None).is_ok();
        for binding in next_tenants(&tenants, &phases, fits) {
            objects::create_once(&api, &new_move(binding)).await?;
        }
    }
    Ok(())
}

fn is_expired(object: &TenantMove) -> bool {
    let mut conditions = object.status.iter().flat_map(|status| &status.conditions);
    object.labels().contains_key(DRAIN_LABEL)
        && object.phase().is_final()
        && conditions.all(|ended| {
            let retention = if ended.reason == REFUSED {
                REFUSED_RETENTION_SECONDS
            } else {
                FINISHED_RETENTION_SECONDS
            };
            now_unix() - ended.last_transition_time.0.as_second() > retention
        })
}

/// `fits` tells whether another cluster can take a tenant. The tenants that get a TenantMove now.
/// `phases` has the existing ones by name.
fn next_tenants<'a>(
    tenants: &[&'a Binding],
    phases: &HashMap<String, Phase>,
    fits: impl Fn(&Binding) -> bool,
) -> Vec<&'a Binding> {
    let (mut running, mut is_any_waiting, mut idle) = (0, false, Vec::new());
    for &tenant in tenants {
        match phases.get(&move_name(tenant)) {
            _ if tenant.active_move.is_some() => running += 1,
            None => idle.push(tenant),
            // A move that has not begun counts as running only if a cluster can take its tenant.
            Some(phase) if phase.is_final() => {}
            Some(_) if fits(tenant) => running += 1,
            Some(_) => is_any_waiting = true,
        }
    }
    let fitting = idle.iter().copied().filter(|tenant| fits(tenant));
    let mut next: Vec<_> = fitting.take(MOVES_MAX.saturating_sub(running)).collect();
    // The condition of one waiting move tells the administrator why the drain has stopped.
    if next.is_empty() && running == 0 && !is_any_waiting {
        next.extend(idle.first());
    }
    next
}

/// The name is fixed until the tenant has moved, so an outdated cache causes no second move.
fn move_name(binding: &Binding) -> String {
    let arrived = binding.arrived_at_unix();
    format!("drain-{}-{arrived}", binding.tenant_name)
}

fn new_move(binding: &Binding) -> TenantMove {
    let tenant = TenantReference {
        namespace: binding.namespace.clone(),
        name: binding.name.clone(),
        namespace_uid: Some(binding.ownership.namespace_uid.clone()),
    };
    TenantMove {
        metadata: objects::metadata(
            &move_name(binding),
            &[
                (DRAIN_LABEL, &binding.cluster),
                (TENANT_LABEL, &binding.tenant_name),
            ],
        ),
        spec: TenantMoveSpec {
            tenant,
            ..TenantMoveSpec::default()
        },
        status: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Which of the tenants a to d get a move, if a's move is in `phase` and only the tenants in
    /// `fitting` fit into another cluster.
    fn next(phase: Option<Phase>, fitting: &str) -> String {
        let tenants = ["a", "b", "c", "d"].map(|name| Binding {
            tenant_name: name.to_owned(),
            ..Binding::default()
        });
        let phases = phase
            .map(|phase| (move_name(&tenants[0]), phase))
            .into_iter()
            .collect();
        let next = next_tenants(&tenants.each_ref(), &phases, |tenant| {
            fitting.contains(&tenant.tenant_name)
        });
        next.iter().map(|tenant| &*tenant.tenant_name).collect()
    }

    #[test]
    fn two_tenants_move_at_a_time_and_an_aborted_move_is_not_repeated_at_once() {
        assert_eq!(next(None, "abcd"), "ab");
        assert_eq!(next(Some(Phase::Pending), "abcd"), "b");
        assert_eq!(next(Some(Phase::Aborted), "abcd"), "bc");
    }

    #[test]
    fn a_refused_move_is_repeated_sooner_than_an_aborted_one() {
        for (reason, expected) in [(REFUSED, true), ("Aborted", false)] {
            let mut object = new_move(&Binding::default());
            let status = object.status.insert(Default::default());
            status.phase = Phase::Aborted;
            crate::status::set_condition(&mut status.conditions, None, "", false, reason, "");
            status.conditions[0].last_transition_time.0 -= std::time::Duration::from_secs(20);
            assert_eq!(is_expired(&object), expected);
        }
    }

    #[test]
    fn each_move_of_a_tenant_has_another_name() {
        let mut binding = Binding::default();
        for unix in 1..100 {
            let before = move_name(&binding);
            binding.record_arrival(&unix.to_string(), unix, "");
            assert_ne!(move_name(&binding), before);
        }
    }

    #[test]
    fn one_tenant_that_fits_nowhere_is_reported_and_delays_no_other() {
        assert_eq!(next(None, ""), "a");
        assert_eq!(next(Some(Phase::Pending), ""), "");
        assert_eq!(next(Some(Phase::Pending), "cd"), "cd");
    }
}
