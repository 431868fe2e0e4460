//! Finds a tenant's record in the clusters, and keeps the binding and the record's owner equal.

use super::binding::Binding;
use super::encoding;
use super::fleet::{Fleet, now_unix};
use crate::error::{Error, Result};
use holdfast_proto::admin::{self as pb, MovePhase};
use kube::ResourceExt;
use tonic::Code;

impl Fleet {
    /// The record of the tenant that has this name in a cluster, whatever its UID is.
    pub(super) async fn named_record(
        &self,
        cluster: &str,
        name: &str,
    ) -> Result<Option<pb::Tenant>> {
        let request = pb::TenantListRequest {
            name: name.to_owned(),
            ..Default::default()
        };
        let client = self.context.cluster_client(cluster).await?;
        match client.tenant_list(&request).await {
            Err(error) if error.code() == Code::NotFound => Ok(None),
            response => Ok(response?.tenants.pop()),
        }
    }

    /// The tenant's record in a cluster, even if deleted. Another tenant of the same name is
    /// ignored.
    pub(crate) async fn record(
        &self,
        cluster: &str,
        binding: &Binding,
    ) -> Result<Option<pb::Tenant>> {
        let record = self.named_record(cluster, &binding.tenant_name).await?;
        Ok(record.filter(|record| match &binding.uid {
            Some(uid) => record.uid == *uid,
            None => is_unused(record) || encoding::from_record(&self.context, record).is_some(),
        }))
    }

    /// The record of the tenant, unless it is deleted. Updates the binding from it, also if the
    /// tenant is in another cluster by now.
    pub(crate) async fn locate(&self, binding: &mut Binding) -> Result<Option<pb::Tenant>> {
        if binding.awaits_all_clusters {
            self.require_all_listed().await?;
        }
        let own = match self.available_cluster(&binding.cluster) {
            Ok(_) => Ok(self.record(&binding.cluster, binding).await?),
            Err(error) => Err(error),
        };
        let is_here = matches!(&own, Ok(Some(record)) if is_present(record));
        let mut others = self.other_copies(binding, own.is_ok() && !is_here).await?;
        if others.len() + usize::from(is_here) > 1 {
            let mut names = Vec::from_iter(others.into_iter().map(|(cluster, _)| cluster));
            names.extend(is_here.then(|| binding.cluster.clone()));
            names.sort();
            let message = format!(
                "The clusters {} each have a copy of the tenant. Ask the platform's administrator to run `holdfastctl tenant delete {} --force` where it is outdated.",
                names.join(" and "),
                binding.tenant_name
            );
            return Err(Error::blocked("TenantDuplicated", message));
        }
        let followed = others.pop().filter(|(cluster, record)| {
            let sealed = encoding::from_record(&self.context, record);
            own.is_ok() || is_newer_copy(binding, cluster, record, sealed.as_ref())
        });
        let (cluster, record) = match followed {
            Some((cluster, record)) => (cluster, Some(record)),
            None => (binding.cluster.clone(), own?),
        };
        match &record {
            Some(record) if is_present(record) => {
                let sealed = encoding::from_record(&self.context, record);
                absorb(binding, &cluster, record, sealed);
            }
            Some(record) if !is_elsewhere(record) => {
                binding.purged_at_unix = Some(record.purged_at_unix)
            }
            _ if binding.uid.is_none() || binding.is_deleted() || binding.active_move.is_some() => {
            }
            _ if self.clusters().iter().all(|cluster| cluster.is_available()) => {}
            _ => {
                let message = "The tenant is not in its cluster, and may be in an unavailable one.";
                return Err(Error::blocked("ClusterUnavailable", message));
            }
        }
        binding.awaits_all_clusters = false;
        self.save(binding).await?;
        Ok(record.filter(is_present))
    }

    /// Like [`Fleet::locate`], but fails if the caller has decided from an outdated ownership.
    pub(crate) async fn confirm(&self, binding: &mut Binding) -> Result<Option<pb::Tenant>> {
        let before = binding.ownership.clone();
        let record = self.locate(binding).await?;
        if binding.ownership != before {
            let message = "The binding was outdated, and has been read from the cluster again.";
            return Err(Error::blocked("BindingOutdated", message));
        }
        Ok(record)
    }

    /// The tenant's copies outside the binding's cluster. Unless `asks_all` is set, only clusters
    /// that have listed one are asked.
    async fn other_copies(
        &self,
        binding: &Binding,
        asks_all: bool,
    ) -> Result<Vec<(String, pb::Tenant)>> {
        let mut copies = Vec::new();
        // During a TenantMove, only its controller changes the binding's cluster.
        if binding.active_move.is_some() {
            return Ok(copies);
        }
        let listed = self.listing_clusters(&binding.tenant_name);
        for cluster in self.clusters() {
            let name = cluster.name_any();
            let is_asked = listed.contains(&name) || (asks_all && binding.uid.is_some());
            if is_asked && name != binding.cluster && cluster.is_available() {
                let record = self.record(&name, binding).await?.filter(is_present);
                copies.extend(record.map(|record| (name, record)));
            }
        }
        Ok(copies)
    }

    /// Stores a binding whose ownership has changed: first in the record, if that is present.
    pub(crate) async fn commit(&self, binding: &Binding) -> Result<()> {
        let record = self.record(&binding.cluster, binding).await?;
        if let Some(record) = record.filter(is_present) {
            let stored = encoding::from_record(&self.context, &record);
            let request = pb::TenantUpdateRequest {
                owner: Some(encoding::to_owner(&self.context, binding, &record)?),
                name: record.name,
                ..Default::default()
            };
            let client = self.context.cluster_client(&binding.cluster).await?;
            client.tenant_update(&request).await?;
            if stored.is_none_or(|it| it.ownership != binding.ownership) {
                let mut times = self.owners_changed_at_unix.lock();
                times.insert(binding.cluster.clone(), now_unix());
            }
        }
        self.save(binding).await
    }

    /// Whether the record has no owner, or another one than this binding.
    pub(super) fn owner_differs(&self, binding: &Binding, record: &pb::Tenant) -> bool {
        encoding::from_record(&self.context, record) != Some(encoding::durable_part(binding))
    }
}

/// Updates a binding from the record that `cluster` has, and from the binding in its owner.
pub(super) fn absorb(
    binding: &mut Binding,
    cluster: &str,
    record: &pb::Tenant,
    sealed: Option<Binding>,
) {
    if let Some(sealed) = sealed {
        if sealed.arrived_at_unix() > binding.arrived_at_unix() {
            (binding.cluster, binding.departures) = (sealed.cluster, sealed.departures);
        }
        // A restore of the cluster undoes no order: those since its backup have still run.
        let cached = std::mem::replace(&mut binding.ownership, sealed.ownership);
        if cached.moves.starts_with(&binding.ownership.moves) {
            binding.ownership.moves = cached.moves;
        }
        for past in cached.rollbacks {
            if binding.ownership.past_rollback(&past.order).is_none() {
                binding.ownership.remember_rollback(past);
            }
        }
        let running = sealed.active_move.filter(|active| {
            use MovePhase::{Aborting, Copying, Fenced, Following};
            active.reference == move_reference(record)
                && matches!(move_phase(record), Copying | Following | Fenced | Aborting)
        });
        binding.active_move = binding.active_move.take().or(running);
    }
    binding.record_arrival(cluster, now_unix(), move_reference(record));
    binding.uid = Some(record.uid.clone());
    binding.purged_at_unix = Some(record.purged_at_unix).filter(|at| *at != 0);
    binding.is_deleted_by_policy &= binding.is_deleted();
}

/// Whether a copy outside the binding's cluster is known to be the newer one, without asking that
/// cluster. A copy that a restore has brought back is not.
fn is_newer_copy(
    binding: &Binding,
    cluster: &str,
    record: &pb::Tenant,
    sealed: Option<&Binding>,
) -> bool {
    // Only `tenant move --abort --force` aborts the move by which a tenant has left.
    let is_forced_open = binding.departures.last().is_some_and(|left| {
        left.cluster == cluster
            && !left.reference.is_empty()
            && left.reference == move_reference(record)
            && move_phase(record) == MovePhase::Aborted
    });
    is_forced_open || sealed.is_some_and(|it| it.arrived_at_unix() > binding.arrived_at_unix())
}

/// Whether no client has ever had access. The challenge for the next registration of CAs ends with
/// the number of earlier registrations.
pub(super) fn is_unused(record: &pb::Tenant) -> bool {
    record.client_ca_pem.is_empty()
        && !record.accepts_platform_ca
        && record.challenge.ends_with("/0")
}

/// Whether the record is that of a copy that a move has left, or has not opened yet.
pub(super) fn is_elsewhere(record: &pb::Tenant) -> bool {
    matches!(move_phase(record), MovePhase::Moved | MovePhase::Receiving)
}

pub(super) fn is_present(record: &pb::Tenant) -> bool {
    record.purged_at_unix == 0 && !is_elsewhere(record)
}

pub(super) fn move_phase(record: &pb::Tenant) -> MovePhase {
    record
        .last_move
        .as_ref()
        .map(pb::Move::phase)
        .unwrap_or_default()
}

fn move_reference(record: &pb::Tenant) -> &str {
    record.last_move.as_ref().map_or("", |last| &last.reference)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenant::binding::{ActiveMove, PastRollback};

    fn record(phase: MovePhase, reference: &str) -> pb::Tenant {
        let last_move = pb::Move {
            phase: phase.into(),
            reference: reference.to_owned(),
            ..Default::default()
        };
        pb::Tenant {
            last_move: Some(last_move),
            ..Default::default()
        }
    }

    /// A binding before and after the move `m` from the cluster a to b.
    fn before_and_after() -> (Binding, Binding) {
        let before = Binding {
            cluster: "a".to_owned(),
            ..Binding::default()
        };
        let mut after = before.clone();
        after.record_arrival("b", 10, "m");
        after.ownership.remember_move("order", "b");
        (before, after)
    }

    #[test]
    fn the_record_overrides_an_outdated_binding() {
        let (mut cached, mut sealed) = before_and_after();
        sealed.ownership.namespace_uid = "new".to_owned();
        absorb(
            &mut cached,
            "b",
            &record(MovePhase::Received, "m"),
            Some(sealed.clone()),
        );
        assert!(cached.ownership == sealed.ownership);
        assert_eq!(cached.departures, sealed.departures);
    }

    #[test]
    fn a_restored_record_does_not_make_an_order_run_again() {
        let (sealed, mut cached) = before_and_after();
        cached.ownership.remember_rollback(PastRollback {
            order: "undo".to_owned(),
            at_unix: 5,
            is_complete: true,
        });
        absorb(&mut cached, "a", &pb::Tenant::default(), Some(sealed));
        assert_eq!(cached.ownership.move_target("order"), Some("b"));
        assert!(cached.ownership.past_rollback("undo").is_some());
    }

    #[test]
    fn a_move_returns_from_the_record_only_while_it_runs() {
        for (phase, returns) in [(MovePhase::Following, true), (MovePhase::Aborted, false)] {
            let (mut cached, mut sealed) = (Binding::default(), Binding::default());
            sealed.active_move = Some(ActiveMove::default());
            absorb(&mut cached, "", &record(phase, ""), Some(sealed));
            assert_eq!(cached.active_move.is_some(), returns);
        }
    }

    #[test]
    fn a_forced_opening_is_followed_but_a_restored_source_is_not() {
        let (before, after) = before_and_after();
        let follows = |record| is_newer_copy(&after, "a", &record, Some(&before));
        assert!(follows(record(MovePhase::Aborted, "m")));
        assert!(!follows(record(MovePhase::Aborted, "earlier")));
        assert!(!follows(record(MovePhase::Aborting, "m")));
        assert!(!follows(pb::Tenant::default()));
        assert!(is_newer_copy(
            &before,
            "b",
            &pb::Tenant::default(),
            Some(&after)
        ));
    }
}
