//! Collects a tenant's revocations from all members, for its reset.
//!
//! The members of a damaged tenant have stopped at different commands, so each may lack a
//! revocation that another has. A reset takes them all: an entry that was taken back since can be
//! removed again, but a missing one lets a thief replace the tenant's CAs.

use crate::Node;
use holdfast_auth::{Revocation, RevocationTarget};
use holdfast_peer::CallError;
use holdfast_proto::peer::RevocationsResponse;
use holdfast_storage::TenantId;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// A revocation has less than 2 KiB, and a response to another member at most 4 MiB.
const PAGE_REVOCATIONS_MAX: usize = 2_000;
/// A member reads all waiting commands of the tenant for a page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

impl Node {
    /// The revocations that any member can read of a tenant, in an order in which they fit into a
    /// new list: the kind with the lowest limit first, and then the newest.
    ///
    /// # Errors
    /// The id of a member that has not reported its revocations, and the reason.
    pub async fn collect_revocations(
        self: &Arc<Self>,
        tenant: TenantId,
    ) -> Result<Vec<Revocation>, (u64, CallError)> {
        let members = Vec::from_iter(self.state.tenants.members().iter().map(|it| it.id));
        let mut all = Vec::new();
        for member in members {
            let reported = self.revocations_of(member, tenant).await;
            all.extend(reported.map_err(|error| (member, error))?);
        }
        all.sort_by_cached_key(
            |Revocation {
                 target, revoked_at, ..
             }| {
                let has_higher_limit = !matches!(target, RevocationTarget::Certificate { .. });
                (has_higher_limit, Reverse(*revoked_at), target.id())
            },
        );
        all.dedup();
        Ok(all)
    }

    async fn revocations_of(
        self: &Arc<Self>,
        member: u64,
        tenant: TenantId,
    ) -> Result<Vec<Revocation>, CallError> {
        let mut all = Vec::new();
        loop {
            let skip = u32::try_from(all.len()).unwrap_or(u32::MAX);
            let page = if member == self.identity.member {
                let page = self.revocations_page(tenant, skip).await;
                page.map_err(CallError::Status)?
            } else {
                let net = &self.cluster.net;
                net.revocations(member, tenant.0, skip, PAGE_TIMEOUT)
                    .await?
            };
            for encoded in &page.revocations {
                let revocation = Revocation::decode(encoded);
                all.push(revocation.map_err(|_| CallError::Malformed("a revocation".to_owned()))?);
            }
            if page.revocations.len() < PAGE_REVOCATIONS_MAX {
                return Ok(all);
            }
        }
    }

    /// A page of this member's revocations. In quarantine the sorted list only grows, so pages may
    /// repeat an entry, but miss none that the list had at the first page.
    pub(super) async fn revocations_page(
        self: &Arc<Self>,
        id: TenantId,
        skip: u32,
    ) -> Result<RevocationsResponse, Status> {
        // A member that has lost its store does not know the tenant.
        let Some(tenant) = self.state.tenants.get(id) else {
            return Ok(RevocationsResponse::default());
        };
        let node = self.clone();
        let read = tokio::task::spawn_blocking(move || {
            let all = node.state.tenants.readable_revocations(&tenant);
            let all = all.map_err(|error| Status::unavailable(error.to_string()))?;
            let sorted = BTreeSet::from_iter(all.iter().map(Revocation::encode));
            let page = sorted
                .into_iter()
                .skip(skip as usize)
                .take(PAGE_REVOCATIONS_MAX);
            Ok(RevocationsResponse {
                revocations: page.map(Into::into).collect(),
            })
        });
        read.await
            .map_err(|_| Status::unavailable("etcdserver: server stopped"))?
    }
}
