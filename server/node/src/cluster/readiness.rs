//! Why a member does not serve clients yet.

use crate::Node;

/// What a member waits for before it serves clients.
pub fn not_ready_reason(node: &Node) -> String {
    if let Some(remover) = node.cluster.force_removed_by.get() {
        return format!(
            "removed from the cluster: member {remover} was started with --force-new-cluster"
        );
    }
    if node.is_revoked() {
        return "the other members reject this member because its certificate is revoked"
            .to_owned();
    }
    if node.raft.status.is_state_lost() {
        return "the store was damaged: waiting for a snapshot from another member. Start all members. If none has a sound store, restore a backup".to_owned();
    }
    let (members, me) = (node.state.tenants.members(), node.identity.member);
    let connected = node.cluster.net.connected();
    if members.is_empty() {
        return match connected.is_empty() {
            true => "waiting for the other members: cannot reach any of them".to_owned(),
            false => "waiting for the cluster's data from the leader".to_owned(),
        };
    }
    if (node.state.default_tenant.quarantine).has_outdated_platform_users() {
        return "waiting for the repair of the tenant default, which has the platform's users"
            .to_owned();
    }
    if lacks_space_for_promotion(node) {
        return "waiting for disk space: as a voter, this member would stop all puts".to_owned();
    }
    if node.raft.status.leader() != 0 && awaits_promotion(node) {
        return "waiting to be promoted to a voter, which happens when this member has caught up with the leader".to_owned();
    }
    if node.raft.status.leader() != 0 {
        return "waiting to catch up with the entries that the leader has committed".to_owned();
    }
    let voters = members.voters();
    let mut missing: Vec<&str> = members
        .iter()
        .filter(|member| voters.contains(&member.id) && member.id != me)
        .filter(|member| !connected.contains(&member.id))
        .map(|member| match &*member.name {
            "" => member.peer_urls.first().map_or("", String::as_str),
            name => name,
        })
        .collect();
    missing.sort_unstable();
    let reachable = voters.len() - missing.len();
    if reachable > voters.len() / 2 {
        return "waiting for the election of a leader".to_owned();
    }
    format!(
        "waiting for a majority: {reachable} of {} members, cannot reach {}",
        voters.len(),
        missing.join(", ")
    )
}

/// Whether this member is a learner only until it has caught up.
pub fn awaits_promotion(node: &Node) -> bool {
    let members = node.state.tenants.members();
    let own = members.get(node.identity.member);
    own.is_some_and(|member| member.wants_vote)
}

/// Whether this member must not publish itself, because the leader would then promote it. Puts need
/// a quorum with free space, and both of two voters are needed for one.
pub(super) fn lacks_space_for_promotion(node: &Node) -> bool {
    awaits_promotion(node) && node.store.disks.is_low()
}
