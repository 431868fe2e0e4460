//! Grants and revokes the v3 leases that implement the TTLs of one v2 write.
//!
//! A node is attached to the lease that ends first: its own, or that of an ancestor. So the expiry
//! of a directory removes all below it in one revision, without a background task.

use crate::v2::node::{Lease, Node, now_ms, seconds_until};
use crate::v2::store::Store;
use futures::StreamExt;
use holdfast_proto::etcdserverpb as pb;
use tonic::Status;

/// Concurrent revocations share a sync of the log.
const CONCURRENT_REVOCATIONS: usize = 16;

/// The leases that the attempts of one write have granted.
#[derive(Default)]
pub(crate) struct GrantedLeases(Vec<Grant>);

struct Grant {
    lease: Lease,
    /// Whether the current attempt attaches a node to it.
    is_used: bool,
}

impl GrantedLeases {
    /// Chooses the lease for a node whose directory has the lease `inherited`, and grants one if
    /// needed. The node shares the inherited lease unless its own TTL ends earlier.
    pub(crate) async fn lease_for(
        &mut self,
        store: &impl Store,
        node: &Node,
        inherited: Lease,
    ) -> Result<Lease, Status> {
        let expires_ms = node.expires_ms;
        if expires_ms == 0 || inherited.id != 0 && inherited.expires_ms <= expires_ms {
            return Ok(inherited);
        }
        if node.own_lease().is_some() {
            return Ok(node.lease);
        }
        let fits = |grant: &&mut Grant| !grant.is_used && grant.lease.expires_ms == expires_ms;
        if let Some(grant) = self.0.iter_mut().find(fits) {
            grant.is_used = true;
            return Ok(grant.lease);
        }
        let ttl = seconds_until(expires_ms, now_ms());
        let granted = store.lease_grant(pb::LeaseGrantRequest { ttl, id: 0 });
        let lease = Lease {
            id: granted.await?.id,
            expires_ms,
            is_own: true,
        };
        self.0.push(Grant {
            lease,
            is_used: true,
        });
        Ok(lease)
    }

    /// Marks all granted leases as unused, after an attempt that has certainly changed nothing.
    pub(crate) fn mark_unused(&mut self) {
        self.0.iter_mut().for_each(|grant| grant.is_used = false);
    }

    pub(crate) fn unused(&self) -> impl Iterator<Item = i64> {
        let unused = self.0.iter().filter(|grant| !grant.is_used);
        unused.map(|grant| grant.lease.id)
    }
}

/// Revokes leases without keys. A failure is harmless, because they expire anyway.
pub(crate) async fn revoke(store: &impl Store, leases: Vec<i64>) {
    let revoke = |id| async move {
        let _ = store.lease_revoke(pb::LeaseRevokeRequest { id }).await;
    };
    let leases = futures::stream::iter(leases);
    leases
        .for_each_concurrent(CONCURRENT_REVOCATIONS, revoke)
        .await;
}
