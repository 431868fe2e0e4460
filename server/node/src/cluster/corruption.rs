//! Compares the hashes of the members' data, and decides by majority which copy is damaged.
//!
//! The periodic verification uses the comparison, and so does the check at startup (feature gate
//! `InitialCorruptCheck`), which keeps a member from serving wrong data.

use crate::Node;
use holdfast_peer::{HashAt, Hashes};
use holdfast_replica::{HashComparison, MemberHash};
use holdfast_state::Tenant;
use holdfast_storage::TenantId;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::Status;

/// How long another member may take to compute its hashes.
const HASH_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a check of all tenants waits for connections to members that may be down.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a start waits for members that may decide whose data is damaged.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the hashes are compared again during [`MAJORITY_TIMEOUT`].
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// This member must not start: its data differs from the cluster's.
#[derive(Debug, thiserror::Error)]
pub enum CorruptionError {
    /// The majority has other data.
    #[error(
        "this member's data differs from that of most members, such as {peer:x}, at revision {revision}: its disk is damaged. Remove the member from the \
         cluster, and add it again as a new one"
    )]
    DiffersFromMajority {
        /// A member of the majority.
        peer: u64,
        /// The compared revision.
        revision: i64,
    },
    /// No majority has the same data.
    #[error(
        "this member's data differs from that of member {peer:x} at revision {revision}, and no majority has the same data: either disk may be damaged. Start \
         the other members first. If all run, examine both members' data, and remove the damaged member from the cluster"
    )]
    NoMajority {
        /// A member with other data.
        peer: u64,
        /// The compared revision.
        revision: i64,
    },
}

impl Node {
    /// The hashes of a tenant's data at a revision; 0 is the current one. Computed on blocking
    /// threads, at most a few at a time.
    pub(super) async fn hashes_at(
        &self,
        tenant: Arc<Tenant>,
        revision: i64,
    ) -> Result<Hashes, Status> {
        // The semaphore is never closed.
        let _permit = self.store.hashes.acquire().await;
        let tenants = self.state.tenants.clone();
        let applied_index = self.raft.status.applied();
        let hashed = tokio::task::spawn_blocking(move || {
            let hash = tenants.hash_kv(&tenant, revision);
            hash.map(|hash| (hash, tenant.auth_hash()))
        })
        .await
        .map_err(|_| Status::internal("a background computation failed"))?;
        let (hash, auth_hash) =
            hashed.map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
        Ok(Hashes {
            hash: hash.hash,
            hash_revision: hash.hash_revision,
            compact_revision: hash.compact_revision,
            auth_hash: u64::from(auth_hash),
            applied_index,
        })
    }

    /// Compares this member's data of a tenant with that of all others. Members that are not
    /// connected by `connect_deadline`, do not respond or have another compacted revision are left
    /// out. Also returns the revision. `None` if this member's data cannot be hashed.
    async fn compare(
        &self,
        tenant: &Arc<Tenant>,
        connect_deadline: Instant,
    ) -> Option<(i64, HashComparison)> {
        let own = self.hashes_at(tenant.clone(), 0).await.ok()?;
        let request = HashAt {
            tenant: tenant.id.0,
            revision: own.hash_revision,
        };
        let members = self.state.tenants.members();
        let is_voter = |id| members.get(id).is_some_and(|member| !member.is_learner);
        let mut others = Vec::new();
        for member in members.iter().filter(|m| m.id != self.identity.member) {
            let wait = connect_deadline.saturating_duration_since(Instant::now());
            let peer_hashes = match self
                .cluster
                .net
                .hash(member.id, request, wait, HASH_TIMEOUT)
                .await
            {
                Ok(peer_hashes) => peer_hashes,
                Err(error) => {
                    let member = format!("{:x}", member.id);
                    let text = "cannot get a member's hash: its data is not compared";
                    // Every check includes `default`. Warn only for it, instead of once for each
                    // tenant.
                    match tenant.id {
                        TenantId::DEFAULT => tracing::warn!(member, %error, "{text}"),
                        _ => tracing::debug!(member, tenant = &*tenant.name(), %error, "{text}"),
                    }
                    continue;
                }
            };
            if peer_hashes.compact_revision == own.compact_revision
                && peer_hashes.hash_revision == own.hash_revision
            {
                others.push(MemberHash {
                    member: member.id,
                    hash: peer_hashes.hash,
                    is_voter: is_voter(member.id),
                });
            }
        }
        let comparison = HashComparison {
            own: MemberHash {
                member: self.identity.member,
                hash: own.hash,
                is_voter: is_voter(self.identity.member),
            },
            others,
            voters: members.iter().filter(|member| !member.is_learner).count(),
        };
        Some((own.hash_revision, comparison))
    }

    /// Checks this member's data at startup, before it serves clients.
    ///
    /// # Errors
    /// [`CorruptionError`].
    pub async fn check_own_data(&self) -> Result<(), CorruptionError> {
        let connect_deadline = Instant::now() + CONNECT_TIMEOUT;
        for tenant in self.state.tenants.all() {
            self.check_own_data_of(&tenant, connect_deadline).await?;
        }
        Ok(())
    }

    async fn check_own_data_of(
        &self,
        tenant: &Arc<Tenant>,
        connect_deadline: Instant,
    ) -> Result<(), CorruptionError> {
        let started_at = Instant::now();
        loop {
            let Some((revision, comparison)) = self.compare(tenant, connect_deadline).await else {
                return Ok(());
            };
            let Some(peer) = comparison.differing_members().next() else {
                return Ok(());
            };
            match comparison.majority_voter() {
                Some(correct) if correct.hash == comparison.own.hash => {
                    log_suspects(tenant, revision, &comparison);
                    return Ok(());
                }
                Some(correct) => {
                    let majority = comparison.majority().unwrap_or_default();
                    if self
                        .repair_divergence(tenant, self.identity.member, majority)
                        .await
                    {
                        return Ok(());
                    }
                    return Err(CorruptionError::DiffersFromMajority {
                        peer: correct.member,
                        revision,
                    });
                }
                None if comparison.is_complete() || started_at.elapsed() > MAJORITY_TIMEOUT => {
                    return Err(CorruptionError::NoMajority { peer, revision });
                }
                // After an outage, the members start at about the same time.
                None => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }
}

fn log_suspects(tenant: &Tenant, revision: i64, comparison: &HashComparison) {
    for member in comparison.suspects() {
        tracing::error!(
            tenant = %tenant.name(),
            member = format!("{member:x}"),
            revision,
            "data corruption: a member's hash differs from the other members"
        );
    }
}
