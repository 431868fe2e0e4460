//! What tenants use on this member.

use crate::Node;
use holdfast_proto::admin::TenantUsage;
use holdfast_proto::peer::{MemberUsage, UsageResponse};
use holdfast_state::Tenant;
use holdfast_storage::TenantId;
use prost::Message;

/// Maximum tenants in one list, and so in one request of another member.
pub const LISTED_TENANTS_MAX: usize = 1_000;

/// The traffic and the data of a tenant. `None` while it is loading or in quarantine here, because
/// it would look empty.
pub fn local_usage(node: &Node, tenant: &Tenant) -> Option<TenantUsage> {
    let has_data = !tenant.index.is_loading() && !tenant.quarantine.is_active();
    has_data.then(|| {
        let traffic = traffic(node, tenant);
        TenantUsage {
            keys: tenant.keys() as i64,
            bytes: tenant.size_bytes() as i64,
            revision: tenant.revision(),
            leases: tenant.leases.count() as i64,
            users: tenant.auth().users().len() as i64,
            ..traffic
        }
    })
}

fn traffic(node: &Node, tenant: &Tenant) -> TenantUsage {
    let traffic = node.admission.traffic.find(tenant.id);
    let (connections, counts) = traffic
        .map(|traffic| (traffic.connections(), traffic.counts()))
        .unwrap_or_default();
    TenantUsage {
        watch_streams: tenant.watches.stream_count() as i64,
        connections: connections as i64,
        requests: counts.all_requests() as i64,
        received_bytes: counts.received_bytes as i64,
        sent_bytes: counts.sent_bytes as i64,
        units: node.admission.accounts.units_of(tenant.id) as i64,
        ..TenantUsage::default()
    }
}

/// This member's part of the cluster's usage. A tenant that it does not know yet has used nothing.
pub fn usage_report(node: &Node, tenants: &[u32]) -> UsageResponse {
    let backup_times = node.cluster.findings.lock().backup_times.clone();
    let report = |id: &u32| {
        let Some(tenant) = node.state.tenants.get(TenantId(*id)) else {
            return MemberUsage::default();
        };
        let (usage, rates) = (
            local_usage(node, &tenant),
            node.admission.accounts.rates_of(tenant.id),
        );
        // The backup lacks the keys of an unfinished import.
        let times = backup_times
            .as_ref()
            .filter(|_| !tenant.serving.has_unfinished_import());
        let backup_ms = times.and_then(|times| times.get(&tenant.uid.to_string()));
        MemberUsage {
            counts: usage
                .unwrap_or_else(|| traffic(node, &tenant))
                .encode_to_vec()
                .into(),
            has_data: usage.is_some(),
            is_quarantined: tenant.quarantine.is_active(),
            requests_per_second: rates.requests,
            units_per_second: rates.units,
            last_backup_at_unix: backup_ms.map_or(0, |ms| (ms / 1_000) as i64),
        }
    };
    UsageResponse {
        tenants: tenants
            .iter()
            .take(LISTED_TENANTS_MAX)
            .map(report)
            .collect(),
    }
}
