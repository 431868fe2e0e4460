//! Begins and reports this member's quarantines, and follows those of the other members.
//!
//! A tenant is in *quarantine* on a member whose copy is damaged, or differs from the majority's.
//! That member neither serves the tenant nor applies its commands until `repair` replaces the copy.
//! Members poll each other's quarantines, to choose sources for repairs and a leader with good
//! copies.

use crate::Node;
use futures::future::join_all;
use holdfast_config::Profile;
use holdfast_proto::peer::QuarantinesResponse;
use holdfast_state::{CopyState, QuarantineCause, Tenant};
use holdfast_storage::TenantId;
use std::collections::BTreeMap;
use std::time::Duration;

const PEER_POLL_INTERVAL: Duration = Duration::from_secs(1);
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// A leader steps down for a quarantine that two checks at this interval find. Most repairs take
/// less, and a lease of 10 s survives two intervals without renewals.
const LEADER_QUARANTINE_INTERVAL: Duration = Duration::from_secs(3);
/// In a member's list of quarantines, this says that its whole store waits for a repair. No tenant
/// has this id, because it has the staging bit.
const ALL_TENANTS: u32 = u32::MAX;

impl Node {
    /// The members that do not serve their copy, for each tenant with such a member.
    pub fn quarantines(&self) -> BTreeMap<TenantId, BTreeMap<u64, CopyState>> {
        let mut by_member = self.cluster.peer_quarantines.lock().clone();
        by_member.insert(self.identity.member, self.state.tenants.closed_copies());
        let mut all = BTreeMap::<TenantId, BTreeMap<u64, CopyState>>::new();
        for member in self.state.tenants.members().iter() {
            for (id, state) in by_member.remove(&member.id).unwrap_or_default() {
                all.entry(id).or_default().insert(member.id, state);
            }
        }
        all.retain(|id, _| self.state.tenants.get(*id).is_some());
        all
    }

    /// The connected members that have last reported to serve a tenant.
    pub fn peers_with_copy(&self, id: TenantId) -> Vec<u64> {
        let (mut peers, known) = (
            self.cluster.net.connected(),
            self.cluster.peer_quarantines.lock(),
        );
        peers.retain(|peer| known.get(peer).is_some_and(|ids| !ids.contains_key(&id)));
        peers
    }

    /// The reachable members that have an intact copy of a tenant, or have not reported yet.
    pub(super) fn peers_with_intact_copy(&self, id: TenantId) -> BTreeMap<u64, CopyState> {
        let (members, mut peers) = (self.state.tenants.members(), self.cluster.net.connected());
        peers.retain(|peer| {
            members.get(*peer).is_some_and(|it| it.is_started()) && !self.is_unavailable(*peer)
        });
        let known = self.cluster.peer_quarantines.lock();
        let state_of = |peer| known.get(&peer)?.get(&id).copied();
        let states = peers
            .into_iter()
            .map(|peer| (peer, state_of(peer).unwrap_or_default()));
        states
            .filter(|(_, state)| *state != CopyState::Unusable)
            .collect()
    }

    /// This member's response to [`Node::ask_quarantines`].
    pub(super) fn quarantines_response(&self) -> QuarantinesResponse {
        let mut response = QuarantinesResponse::default();
        if self.raft.status.is_state_lost() {
            response.tenants.push(ALL_TENANTS);
            return response;
        }
        for (id, state) in self.state.tenants.closed_copies() {
            response.tenants.push(id.0);
            response
                .held
                .extend((state == CopyState::Held).then_some(id.0));
        }
        response
    }

    /// Whether this member repairs a copy whose hash differs.
    pub(super) fn repairs_divergence(&self) -> bool {
        self.config.auto_repair && self.identity.profile == Profile::Strict
    }

    /// Puts a tenant whose hash differs in quarantine. Returns `false` if this member does not
    /// repair such a copy.
    pub(super) fn quarantine_diverged(&self, tenant: &Tenant) -> bool {
        let will_repair = self.repairs_divergence();
        if will_repair {
            let cause = QuarantineCause::Diverged;
            tenant.quarantine.begin(cause, cause.describe());
        }
        will_repair
    }

    /// Makes `member` replace its copy, and returns whether it will. All involved members must run
    /// the same release: otherwise the majority may be the side with a bug.
    pub(super) async fn repair_divergence(
        &self,
        tenant: &Tenant,
        member: u64,
        majority: Vec<u64>,
    ) -> bool {
        let (net, own_id) = (&self.cluster.net, self.identity.member);
        for &other in majority.iter().chain([&member]).filter(|id| **id != own_id) {
            let described = net.describe(other, PEER_TIMEOUT).await;
            if !described.is_ok_and(|it| {
                it.release == crate::version::HOLDFAST && it.version == super::peer_version()
            }) {
                return false;
            }
        }
        match member == own_id {
            true => self.quarantine_diverged(tenant),
            false => net
                .report_divergence(member, tenant.id.0, PEER_TIMEOUT)
                .await
                .is_ok(),
        }
    }

    /// Quarantines the tenants in which the store has found damage, and logs and publishes new
    /// quarantines.
    pub(super) fn review_quarantines(&self) {
        let tenants = &self.state.tenants;
        if self.config.auto_repair {
            tenants.quarantine_damaged();
        }
        let has_peers = !self.cluster.peer_quarantines.lock().is_empty();
        tenants
            .store()
            .expect_repairs(self.config.auto_repair && has_peers);
        self.cluster.quarantined.send_if_modified(|known| {
            let all = tenants.quarantined();
            for tenant in all.iter().filter(|tenant| !known.contains(&tenant.id)) {
                let reason = tenant.quarantine.report().map(|it| it.reason).unwrap_or_default();
                tracing::error!(tenant = %tenant.name(), reason, "a tenant is in quarantine on this member");
                self.cluster.audit.record_repair(tenant, &format!("is in quarantine: {reason}"));
            }
            std::mem::replace(known, all.iter().map(|tenant| tenant.id).collect()) != *known
        });
    }

    /// The copies that a member does not serve, if it responds.
    pub(super) async fn ask_quarantines(
        &self,
        peer: u64,
        timeout: Duration,
    ) -> Option<BTreeMap<TenantId, CopyState>> {
        let mut response = self.cluster.net.quarantines(peer, timeout).await.ok()?;
        if response.tenants == [ALL_TENANTS] {
            response.tenants = self.state.tenants.all().iter().map(|it| it.id.0).collect();
        }
        let unusable = response.tenants.iter().map(|id| (id, CopyState::Unusable));
        let held = response.held.iter().map(|id| (id, CopyState::Held));
        let closed = unusable.chain(held);
        Some(closed.map(|(id, state)| (TenantId(*id), state)).collect())
    }

    /// How many tenants a member has last reported not to serve.
    pub(super) fn quarantine_count(&self, peer: u64) -> usize {
        self.cluster
            .peer_quarantines
            .lock()
            .get(&peer)
            .map_or(0, BTreeMap::len)
    }

    /// Transfers the leadership to a healthy member with fewer quarantines, if one of this leader's
    /// lasts. Only the leader renews a tenant's leases and backs it up, and it cannot do so in
    /// quarantine. Never returns.
    pub(super) async fn transfer_leadership_in_quarantine(&self) {
        loop {
            let before = self.cluster.quarantined.borrow().clone();
            tokio::time::sleep(LEADER_QUARANTINE_INTERVAL).await;
            let lasting_count = before
                .intersection(&self.cluster.quarantined.borrow())
                .count();
            if lasting_count > 0
                && self.raft.status.leads()
                && let Some(successor) = self.successor()
                && self.quarantine_count(successor.id) < lasting_count
                && !successor.is_disk_low
                && self
                    .cluster
                    .net
                    .health_of(successor.id)
                    .is_some_and(|it| !it.is_sick && !it.has_stalled)
                && self.raft.group.hand_over(successor.id).is_ok()
            {
                tracing::info!(
                    to = format!("{:x}", successor.id),
                    "transferring leadership because a tenant is in quarantine on this member"
                );
                // Back off: raft takes no proposals during a transfer, so failing ones must not
                // follow each other closely.
                tokio::time::sleep(LEADER_QUARANTINE_INTERVAL * 5).await;
            }
        }
    }

    /// Asks the other members for their quarantines. One that does not respond keeps its last list.
    async fn refresh_quarantines(&self) {
        let cluster = &self.cluster;
        let ask = async |peer| {
            if let Some(ids) = self.ask_quarantines(peer, PEER_TIMEOUT).await {
                cluster.peer_quarantines.lock().insert(peer, ids);
            }
        };
        join_all(cluster.net.connected().into_iter().map(ask)).await;
        let members = self.state.tenants.members();
        cluster
            .peer_quarantines
            .lock()
            .retain(|id, _| members.get(*id).is_some());
    }

    /// Polls the quarantines of the other members. Never returns.
    pub(super) async fn follow_peer_quarantines(&self) {
        loop {
            self.refresh_quarantines().await;
            tokio::time::sleep(PEER_POLL_INTERVAL).await;
        }
    }
}
