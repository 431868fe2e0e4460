//! Keeps administrators from destroying the last good copy of a tenant.
//!
//! A member's copy is *good* unless it is damaged, wrong or incomplete. A copy that
//! `--quarantine-tenants` holds back is good. Removing a member and resetting a tenant both discard
//! copies, so they first ask the members which copies are good. A member that does not respond may
//! have one.

use crate::Node;
use futures::future::join_all;
use holdfast_config::Profile;
use holdfast_replica::Removal;
use holdfast_state::CopyState;
use holdfast_storage::TenantId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Below the default timeout of `holdfastctl`, so that the administrator learns why a command is
/// refused.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

impl Node {
    /// The closed copies of each member that responds now. [`Node::quarantines`] would not do:
    /// it includes old reports of members that may have been repaired or damaged since.
    async fn current_quarantines(&self) -> BTreeMap<u64, BTreeMap<TenantId, CopyState>> {
        let net = &self.cluster.net;
        let ask = |peer: u64| async move {
            Some((peer, self.ask_quarantines(peer, PEER_TIMEOUT).await?))
        };
        let reports = join_all(net.connected().into_iter().map(ask)).await;
        let own = (self.identity.member, self.state.tenants.closed_copies());
        reports.into_iter().flatten().chain([own]).collect()
    }

    /// The members that may have a good copy of a tenant, by their hexadecimal ids. A member that
    /// does not respond counts as serving.
    pub async fn possible_copies(&self, tenant: TenantId) -> Vec<(String, CopyState)> {
        let reports = self.current_quarantines().await;
        let state_of = |id| reports.get(&id)?.get(&tenant).copied();
        let members = self.state.tenants.members();
        let copies = members
            .iter()
            .map(|it| (format!("{:x}", it.id), state_of(it.id).unwrap_or_default()));
        copies
            .filter(|(_, state)| *state != CopyState::Unusable)
            .collect()
    }

    /// The name of a tenant of which `member` may have the only good copy.
    pub async fn tenant_depending_on(&self, member: u64) -> Option<Arc<str>> {
        let members = self.state.tenants.members();
        let started = members.iter().filter(|it| it.is_started()).map(|it| it.id);
        let (removed, others): (Vec<u64>, Vec<u64>) = started.partition(|id| *id == member);
        // A member that never ran has no copies.
        removed.first()?;
        let reports = self.current_quarantines().await;
        for tenant in self.state.tenants.all() {
            let state_of = |id| {
                Some(
                    reports
                        .get(&id)?
                        .get(&tenant.id)
                        .copied()
                        .unwrap_or_default(),
                )
            };
            let states = Vec::from_iter(others.iter().map(|id| (*id, state_of(*id))));
            let is_needed = match Removal::of(state_of(member), &states) {
                Removal::Safe => false,
                Removal::LastCopy => true,
                // etcd compares nothing here.
                Removal::SafeIfEqualTo(_) if self.identity.profile == Profile::Etcd => false,
                Removal::SafeIfEqualTo(other) => {
                    // At the revision of `other`. If `member` lacks that, its copy is not current.
                    let comparison = self.compare_patiently(&tenant, other, &[member]).await;
                    comparison.is_some_and(|it| it.differing_members().next().is_some())
                }
            };
            if is_needed {
                return Some(tenant.name());
            }
        }
        None
    }
}
