//! The usage of tenants in the whole cluster.
//!
//! Each member counts only its own clients, and a client behind a load balancer cannot reach every
//! member. So the member that gets the request asks the others, and adds up their traffic. The data
//! is replicated, so its size is taken from the newest sound copy.

use super::audit::failure_reason;
use crate::calls::connection::Connection;
use crate::calls::errors::background_failed;
use futures::future::join_all;
use holdfast_node::Node;
use holdfast_node::cluster::usage::usage_report;
use holdfast_proto::admin as pb;
use holdfast_proto::peer::UsageResponse;
use holdfast_storage::TenantId;
use prost::Message;
use tonic::Status;

struct MemberReport {
    id: u64,
    name: String,
    /// The error is a reason for the user.
    response: Result<UsageResponse, String>,
}

/// Replaces this member's usage in `tenants` by that of the cluster.
pub(super) async fn collect(
    connection: &Connection,
    tenants: &mut [pb::Tenant],
) -> Result<(), Status> {
    let guard = connection
        .traffic
        .usage_collection
        .clone()
        .lock_owned()
        .await;
    let node = connection.worker.node.clone();
    let ids = Vec::from_iter(tenants.iter().map(|tenant| tenant.id));
    // A client must not be able to cancel the calls: many resets would close the connections
    // between the members.
    let task = tokio::spawn(async move { (ask_members(&node, &ids).await, guard) });
    let (reports, _guard) = task.await.map_err(|_| background_failed())?;
    for (position, tenant) in tenants.iter_mut().enumerate() {
        let (usage, mut cluster) = merge(&reports, position);
        let local = connection.node().state.tenants.get(TenantId(tenant.id));
        cluster.quota_bytes = local.and_then(|local| local.quota_bytes());
        (tenant.usage, tenant.cluster_usage) = (usage, Some(cluster));
    }
    Ok(())
}

async fn ask_members(node: &Node, tenants: &[u32]) -> Vec<MemberReport> {
    let members = node.state.tenants.members();
    let members = Vec::from_iter(
        members
            .iter()
            .map(|member| (member.id, member.name.clone())),
    );
    let ask = |(id, name): (u64, String)| async move {
        let response = match id == node.identity.member {
            true => Ok(usage_report(node, tenants)),
            false => node.cluster.net.usage(id, tenants.to_vec()).await,
        };
        let response = response.map_err(|error| failure_reason(&error).to_owned());
        MemberReport { id, name, response }
    };
    join_all(members.into_iter().map(ask)).await
}

/// Combines what the members report about the tenant at `position` of the request.
fn merge(reports: &[MemberReport], position: usize) -> (Option<pb::TenantUsage>, pb::ClusterUsage) {
    let (mut cluster, mut parts) = (pb::ClusterUsage::default(), Vec::new());
    for MemberReport { id, name, response } in reports {
        let part = response
            .as_ref()
            .ok()
            .and_then(|all| all.tenants.get(position));
        let counts = part.and_then(|part| pb::TenantUsage::decode(&part.counts[..]).ok());
        let Some((part, counts)) = part.zip(counts) else {
            let reason = response
                .as_ref()
                .err()
                .map_or("it sent an invalid response", String::as_str);
            cluster.missing_members.push(pb::UnansweredMember {
                member_id: *id,
                name: name.clone(),
                reason: reason.to_owned(),
            });
            continue;
        };
        cluster.requests_per_second = cluster
            .requests_per_second
            .saturating_add(part.requests_per_second);
        cluster.units_per_second = cluster
            .units_per_second
            .saturating_add(part.units_per_second);
        cluster.last_backup_at_unix = cluster.last_backup_at_unix.max(part.last_backup_at_unix);
        cluster
            .quarantined_on
            .extend(part.is_quarantined.then(|| name.clone()));
        parts.push((part.has_data, counts));
    }
    let sum = |field: fn(&pb::TenantUsage) -> i64| {
        parts
            .iter()
            .map(|(_, counts)| field(counts))
            .fold(0, i64::saturating_add)
    };
    let copies = parts
        .iter()
        .filter_map(|(has_data, counts)| has_data.then_some(counts));
    let usage = copies
        .max_by_key(|counts| counts.revision)
        .map(|newest| pb::TenantUsage {
            watch_streams: sum(|counts| counts.watch_streams),
            connections: sum(|counts| counts.connections),
            requests: sum(|counts| counts.requests),
            received_bytes: sum(|counts| counts.received_bytes),
            sent_bytes: sum(|counts| counts.sent_bytes),
            units: sum(|counts| counts.units),
            ..*newest
        });
    (usage, cluster)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::peer::MemberUsage;

    /// A member with one connection. Without a revision, it holds the tenant in quarantine.
    fn report(name: &str, revision: Option<i64>) -> MemberReport {
        let counts = pb::TenantUsage {
            revision: revision.unwrap_or(0),
            connections: 1,
            ..Default::default()
        };
        let tenants = vec![MemberUsage {
            counts: counts.encode_to_vec().into(),
            has_data: revision.is_some(),
            is_quarantined: revision.is_none(),
            requests_per_second: 10,
            ..Default::default()
        }];
        MemberReport {
            id: 1,
            name: name.to_owned(),
            response: Ok(UsageResponse { tenants }),
        }
    }

    #[test]
    fn traffic_is_added_up_and_data_comes_from_the_newest_copy_outside_of_quarantine() {
        let reports = [
            report("a", None),
            report("b", Some(9)),
            report("c", Some(7)),
        ];
        let (usage, cluster) = merge(&reports, 0);
        assert_eq!(
            usage.map(|usage| (usage.revision, usage.connections)),
            Some((9, 3))
        );
        assert_eq!(cluster.requests_per_second, 30);
        assert_eq!(cluster.quarantined_on, ["a"]);
        assert_eq!(merge(&reports[..1], 0).0, None);
        assert_eq!(merge(&reports, 1).1.missing_members.len(), 3);
    }
}
