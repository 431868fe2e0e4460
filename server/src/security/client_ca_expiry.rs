//! Reports when the client CAs of tenants expire, which locks out their clients.

use crate::metrics::tenants::ClientCaExpiry;
use holdfast_certs::utc;
use holdfast_login::unix_now;
use holdfast_node::Node;
use holdfast_storage::TenantId;
use std::time::{Duration, UNIX_EPOCH};

/// How long before a CA's expiry the warnings begin.
pub(crate) const NOTICE_SECS: u64 = 30 * 86_400;
/// Maximum tenants that are named in the metrics, and in the log each hour.
pub(crate) const NAMED_MAX: usize = 100;

/// The expiries of the `max_named` tenants whose CAs expire first, and then the earliest among all
/// other tenants, without a name.
pub(crate) fn earliest(node: &Node, max_named: usize) -> Vec<ClientCaExpiry> {
    let registry = node.state.tenants.registry();
    let live = registry.iter().filter(|(_, record)| !record.is_deleted());
    let mut all: Vec<_> = live
        .filter_map(|(_, record)| Some((record.first_ca_expiry()?, &record.name)))
        .collect();
    if all.len() > max_named {
        all.select_nth_unstable(max_named);
    }
    let first = all.into_iter().zip(0..=max_named);
    first
        .map(|((not_after, name), rank)| ClientCaExpiry {
            tenant: (rank < max_named).then(|| name.clone()),
            not_after,
        })
        .collect()
}

/// The first expiry among the CAs of one tenant.
pub(crate) fn of_tenant(node: &Node, id: TenantId) -> Option<ClientCaExpiry> {
    let registry = node.state.tenants.registry();
    let record = registry.get(id)?;
    Some(ClientCaExpiry {
        tenant: Some(record.name.clone()),
        not_after: record.first_ca_expiry()?,
    })
}

/// Logs the tenants with a CA that has expired or soon will.
pub(crate) fn warn(node: &Node) {
    let soon = unix_now().saturating_add(NOTICE_SECS);
    for expiry in earliest(node, NAMED_MAX)
        .iter()
        .filter(|expiry| expiry.not_after < soon)
    {
        tracing::warn!(
            tenant = expiry.label(),
            not_after = %utc(UNIX_EPOCH + Duration::from_secs(expiry.not_after)),
            "a client CA of a tenant expires soon or has expired: renew or remove it, see docs/operations/certificates.md"
        );
    }
}
