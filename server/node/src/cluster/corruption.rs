//! Decides by majority whose data is damaged, and checks a member's keys at its startup.

use crate::Node;
use holdfast_peer::{HashAt, Hashes};
use holdfast_state::Tenant;
use holdfast_storage::TenantId;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::Status;

/// How long another member may take to compute its hashes.
const ANSWER_MAX: Duration = Duration::from_secs(60);

/// How long a check of all tenants waits for connections to members that may be down.
pub(super) const CONNECT_MAX: Duration = Duration::from_secs(3);

/// How long a start waits for members that may decide whose data is damaged.
const DECISION_MAX: Duration = Duration::from_secs(30);
/// How often it asks them meanwhile.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// This member must not start: its data differs from the cluster's.
#[derive(Debug, thiserror::Error)]
pub enum Corrupt {
    #[error(
        "this member's data differs from that of most members, such as {peer:x}, at revision {revision}: its disk is damaged. Remove the member from the \
         cluster, and add it again as a new one"
    )]
    Own { peer: u64, revision: i64 },
    #[error(
        "this member's data differs from that of member {peer:x} at revision {revision}, and no majority has the same data: either disk may be damaged. Start \
         the other members first. If all run, examine both members' data, and remove the damaged member from the cluster"
    )]
    Unclear { peer: u64, revision: i64 },
}

/// One member's data at the compared revision.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hashed {
    pub(super) member: u64,
    pub(super) hash: u32,
    pub(super) is_voter: bool,
}

/// The members' data at one revision.
#[derive(Debug)]
pub(super) struct Comparison {
    pub(super) own: Hashed,
    pub(super) others: Vec<Hashed>,
    /// Number of voters, including those that did not respond.
    pub(super) voters: usize,
}

impl Comparison {
    /// The other members whose data differs from this member's.
    fn different(&self) -> impl Iterator<Item = u64> {
        let others = self.others.iter();
        others
            .filter(|other| other.hash != self.own.hash)
            .map(|other| other.member)
    }

    fn all(&self) -> impl Iterator<Item = &Hashed> {
        self.others.iter().chain([&self.own])
    }

    /// A voter with the hash that most voters have. Their data is the right one, because each
    /// committed entry is on a majority.
    fn of_majority(&self) -> Option<&Hashed> {
        let voters = || self.all().filter(|hashed| hashed.is_voter);
        voters().find(|candidate| {
            let same = voters().filter(|hashed| hashed.hash == candidate.hash);
            same.count() * 2 > self.voters
        })
    }

    /// The members with the hash that most voters have.
    pub(super) fn majority(&self) -> Option<Vec<u64>> {
        let right = self.of_majority()?.hash;
        Some(
            self.all()
                .filter(|hashed| hashed.hash == right)
                .map(|hashed| hashed.member)
                .collect(),
        )
    }

    /// Whether all voters were compared.
    fn is_complete(&self) -> bool {
        self.all().filter(|hashed| hashed.is_voter).count() == self.voters
    }

    /// The members whose data is probably damaged. Without a majority, this is the leader, which
    /// compares, if it differs from half of the members.
    pub(super) fn suspects(&self) -> Vec<u64> {
        if let Some(right) = self.of_majority() {
            let wrong = self.all().filter(|hashed| hashed.hash != right.hash);
            return wrong.map(|hashed| hashed.member).collect();
        }
        let different: Vec<u64> = self.different().collect();
        if different.len() * 2 >= self.voters {
            vec![self.own.member]
        } else {
            different
        }
    }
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
        let _turn = self.store.hashes.acquire().await;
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
    /// connected by `connect_end`, do not respond or have another compacted revision are left out.
    /// Also returns the revision. `None` if this member's data cannot be hashed.
    async fn compare(
        &self,
        tenant: &Arc<Tenant>,
        connect_end: Instant,
    ) -> Option<(i64, Comparison)> {
        let own = self.hashes_at(tenant.clone(), 0).await.ok()?;
        let at = HashAt {
            tenant: tenant.id.0,
            revision: own.hash_revision,
        };
        let members = self.state.tenants.members();
        let is_voter = |id| members.get(id).is_some_and(|member| !member.is_learner);
        let mut others = Vec::new();
        for member in members.iter().filter(|m| m.id != self.identity.member) {
            let wait = connect_end.saturating_duration_since(Instant::now());
            let theirs = match self.cluster.net.hash(member.id, at, wait, ANSWER_MAX).await {
                Ok(theirs) => theirs,
                Err(error) => {
                    let member = format!("{:x}", member.id);
                    let text = "cannot get a member's hash: its data is not compared";
                    // Each check covers this tenant, so there is one warning for all tenants.
                    match tenant.id {
                        TenantId::DEFAULT => tracing::warn!(member, %error, "{text}"),
                        _ => tracing::debug!(member, tenant = &*tenant.name(), %error, "{text}"),
                    }
                    continue;
                }
            };
            if theirs.compact_revision == own.compact_revision
                && theirs.hash_revision == own.hash_revision
            {
                others.push(Hashed {
                    member: member.id,
                    hash: theirs.hash,
                    is_voter: is_voter(member.id),
                });
            }
        }
        let compared = Comparison {
            own: Hashed {
                member: self.identity.member,
                hash: own.hash,
                is_voter: is_voter(self.identity.member),
            },
            others,
            voters: members.iter().filter(|member| !member.is_learner).count(),
        };
        Some((own.hash_revision, compared))
    }

    /// Checks this member's data at startup, before it serves clients.
    ///
    /// # Errors
    /// [`Corrupt`].
    pub async fn check_own_data(&self) -> Result<(), Corrupt> {
        let connect_end = Instant::now() + CONNECT_MAX;
        for tenant in self.state.tenants.all() {
            self.check_own_data_of(&tenant, connect_end).await?;
        }
        Ok(())
    }

    async fn check_own_data_of(
        &self,
        tenant: &Arc<Tenant>,
        connect_end: Instant,
    ) -> Result<(), Corrupt> {
        let begun = Instant::now();
        loop {
            let Some((revision, compared)) = self.compare(tenant, connect_end).await else {
                return Ok(());
            };
            let Some(peer) = compared.different().next() else {
                return Ok(());
            };
            match compared.of_majority() {
                Some(right) if right.hash == compared.own.hash => {
                    log_suspects(tenant, revision, &compared);
                    return Ok(());
                }
                Some(right) => {
                    let majority = compared.majority().unwrap_or_default();
                    if self
                        .repair_divergence(tenant, self.identity.member, majority)
                        .await
                    {
                        return Ok(());
                    }
                    return Err(Corrupt::Own {
                        peer: right.member,
                        revision,
                    });
                }
                None if compared.is_complete() || begun.elapsed() > DECISION_MAX => {
                    return Err(Corrupt::Unclear { peer, revision });
                }
                // After an outage, the members start at about the same time.
                None => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }
}

fn log_suspects(tenant: &Tenant, revision: i64, compared: &Comparison) {
    for member in compared.suspects() {
        tracing::error!(
            tenant = %tenant.name(),
            member = format!("{member:x}"),
            revision,
            "data corruption: a member's hash differs from the other members"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first hash is that of this member; 0 is a member that does not respond.
    fn compared(hashes: &[u32]) -> Comparison {
        let hashed = |(place, hash): (usize, &u32)| Hashed {
            member: place as u64,
            hash: *hash,
            is_voter: true,
        };
        let mut all = hashes.iter().enumerate().map(hashed);
        let own = all.next().unwrap();
        Comparison {
            own,
            others: all.filter(|hashed| hashed.hash != 0).collect(),
            voters: hashes.len(),
        }
    }

    fn majority_hash(compared: &Comparison) -> Option<u32> {
        compared.of_majority().map(|hashed| hashed.hash)
    }

    #[test]
    fn the_data_of_a_majority_is_right() {
        let cases: [(&[u32], _, &[u64]); 7] = [
            (&[7, 7, 8], Some(7), &[2]),
            (&[8, 7, 7], Some(7), &[0]),
            (&[7, 8, 0], None, &[1]),
            (&[7, 8], None, &[0]),
            (&[7, 8, 9], None, &[0]),
            (&[8, 7, 7, 7, 0], Some(7), &[0]),
            (&[7, 7, 7, 8, 0], Some(7), &[3]),
        ];
        for (hashes, right, suspects) in cases {
            let compared = compared(hashes);
            assert_eq!(majority_hash(&compared), right, "{hashes:?}");
            assert_eq!(compared.suspects(), suspects, "{hashes:?}");
            assert_eq!(compared.is_complete(), !hashes.contains(&0), "{hashes:?}");
        }
    }

    #[test]
    fn learners_decide_nothing() {
        let mut compared = compared(&[7, 8, 8]);
        compared.voters = 1;
        for other in &mut compared.others {
            other.is_voter = false;
        }
        assert_eq!(majority_hash(&compared), Some(7));
        assert_eq!(compared.suspects(), [1, 2]);
    }
}
