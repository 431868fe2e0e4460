//! Keeps administrators from destroying the last good copy of a tenant.
//!
//! A member's copy is *good* unless it is damaged or in quarantine. Removing a member and resetting
//! a tenant both discard copies, so they first ask the members which copies are good. A member that
//! does not respond may have one.

use crate::Node;
use futures::future::join_all;
use holdfast_storage::TenantId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Below the default timeout of `holdfastctl`, so that the administrator learns why a command is
/// refused.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

impl Node {
    /// The unusable tenants of each member that responds now. [`Node::quarantines`] would not do:
    /// it includes old reports of members that may have been repaired or damaged since.
    async fn current_quarantines(&self) -> BTreeMap<u64, BTreeSet<TenantId>> {
        let net = &self.cluster.net;
        let ask = |peer: u64| async move {
            Some((peer, self.ask_quarantines(peer, PEER_TIMEOUT).await?))
        };
        let reports = join_all(net.connected().into_iter().map(ask)).await;
        let own = (self.identity.member, self.unusable_tenants());
        reports.into_iter().flatten().chain([own]).collect()
    }

    /// The hexadecimal ids of the members that may have a good copy of a tenant.
    pub async fn members_with_possible_copy(&self, tenant: TenantId) -> Vec<String> {
        let reports = self.current_quarantines().await;
        let members = self.state.tenants.members();
        let ids = members.iter().map(|member| member.id);
        ids.filter(|id| reports.get(id).is_none_or(|ids| !ids.contains(&tenant)))
            .map(|id| format!("{id:x}"))
            .collect()
    }

    /// The name of a tenant of which `member` may have a good copy, while no other member is known
    /// to have one.
    pub async fn tenant_depending_on(&self, member: u64) -> Option<Arc<str>> {
        let members = self.state.tenants.members();
        let has_state = |id| members.get(id).is_some_and(|it| it.is_started());
        // Nothing is lost if this member stays and has all tenants, or if `member` never ran.
        let has_all_locally = member != self.identity.member && self.unusable_tenants().is_empty();
        if has_all_locally || !has_state(member) {
            return None;
        }
        let mut reports = self.current_quarantines().await;
        reports.retain(|id, _| has_state(*id));
        let unusable_on_member = reports.remove(&member).unwrap_or_default();
        let unusable_on_all_others = reports.into_values().reduce(|a, b| &a & &b)?;
        unusable_on_all_others
            .difference(&unusable_on_member)
            .find_map(|id| Some(self.state.tenants.get(*id)?.name()))
    }
}
