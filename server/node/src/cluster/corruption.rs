//! Compares the hashes of the members' data, and decides by majority which copy is damaged.
//!
//! A member compares each copy that it receives in a repair or a snapshot, so that a wrong one does
//! not spread. The check at startup (feature gate `InitialCorruptCheck`) keeps a member from
//! serving wrong data.

use crate::Node;
use futures::future::join_all;
use holdfast_peer::{HashAt, Hashes};
use holdfast_replica::{HashComparison, MemberHash};
use holdfast_state::{CopyState, QuarantineCause, QuarantineReport, Tenant};
use holdfast_storage::TenantId;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tonic::Status;

/// How long a start waits for another member's hash of a tenant.
const STARTUP_HASH_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for other comparisons. It suffices for 8 GiB on a disk that reads 15 MiB a second.
const HASH_TIMEOUT: Duration = Duration::from_secs(600);
/// How often a comparison is tried, and the pause in which a lagging member can catch up.
const COMPARISON_ATTEMPTS: usize = 5;
const COMPARISON_PAUSE: Duration = Duration::from_millis(200);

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

    /// A member's hash of a tenant at a revision.
    async fn hash_of(
        &self,
        member: u64,
        tenant: &Arc<Tenant>,
        revision: i64,
        (connect_deadline, timeout): (Instant, Duration),
    ) -> Option<Hashes> {
        if member == self.identity.member {
            return self.hashes_at(tenant.clone(), revision).await.ok();
        }
        let request = HashAt {
            tenant: tenant.id.0,
            revision,
        };
        let wait = connect_deadline.saturating_duration_since(Instant::now());
        let hashes = self.cluster.net.hash(member, request, wait, timeout).await;
        if let Err(error) = &hashes {
            let member = format!("{member:x}");
            let text = "cannot get a member's hash: its data is not compared";
            // Every check of all tenants includes `default`. Warn only for it, instead of once for
            // each tenant.
            match tenant.id {
                TenantId::DEFAULT => tracing::warn!(member, %error, "{text}"),
                _ => tracing::debug!(member, tenant = &*tenant.name(), %error, "{text}"),
            }
        }
        hashes.ok()
    }

    /// Compares the copy of the member `first` with those of `others`, at a revision; 0 is the
    /// current one of `first`. Members that are not connected by the deadline of `limits`, do not
    /// respond within its timeout or have another compacted revision are left out. Also returns the
    /// revision. `None` if the copy of `first` cannot be hashed.
    async fn compare(
        &self,
        tenant: &Arc<Tenant>,
        (first, others): (u64, &[u64]),
        revision: i64,
        limits: (Instant, Duration),
    ) -> Option<(i64, HashComparison)> {
        let own = self.hash_of(first, tenant, revision, limits).await?;
        let members = self.state.tenants.members();
        let hashed = |member, hash| MemberHash {
            member,
            hash,
            is_voter: members.get(member).is_some_and(|it| !it.is_learner),
        };
        let ask = async |member: u64| {
            let other = self.hash_of(member, tenant, own.hash_revision, limits);
            let other = other.await?;
            (other.compact_revision == own.compact_revision).then(|| hashed(member, other.hash))
        };
        let others = join_all(others.iter().copied().map(ask)).await;
        let comparison = HashComparison {
            own: hashed(first, own.hash),
            others: others.into_iter().flatten().collect(),
            voters: members.voters().len(),
        };
        if comparison.differing_members().next().is_some() {
            self.report_mismatch(tenant, &comparison);
        }
        Some((own.hash_revision, comparison))
    }

    /// Logs and counts differing hashes. They mean bad memory or a bug, so an alert fires even if
    /// the copy is repaired.
    pub(super) fn report_mismatch(&self, tenant: &Tenant, comparison: &HashComparison) {
        self.cluster.hash_mismatches.fetch_add(1, Ordering::Relaxed);
        let all = comparison.others.iter().chain([&comparison.own]);
        let hashes = Vec::from_iter(all.map(|it| format!("{:x}={}", it.member, it.hash)));
        tracing::error!(
            tenant = %tenant.name(),
            hashes = hashes.join(", "),
            "data corruption: a member's hash differs from another's"
        );
    }

    /// Reports the members that may have a wrong copy, if no repair follows. Without a majority,
    /// these are all members of the comparison.
    pub(super) fn record_damage(&self, tenant: &Tenant, comparison: &HashComparison) {
        let right = comparison.majority().unwrap_or_default();
        let all = comparison.others.iter().chain([&comparison.own]);
        let suspects = all.map(|it| it.member).filter(|id| !right.contains(id));
        let damaged = &mut self.cluster.findings.lock().damaged;
        damaged.insert(tenant.id, suspects.collect());
    }

    /// Like [`Node::compare`], but tries again if a member lags, or a compaction interferes.
    pub(super) async fn compare_patiently(
        &self,
        tenant: &Arc<Tenant>,
        first: u64,
        others: &[u64],
    ) -> Option<HashComparison> {
        let mut last: Option<(i64, HashComparison)> = None;
        for _ in 0..COMPARISON_ATTEMPTS {
            // Keep the revision, which a lagging member has reached by now.
            let revision = last.map_or(0, |(revision, _)| revision);
            let limits = (Instant::now() + COMPARISON_PAUSE, HASH_TIMEOUT);
            last = self
                .compare(tenant, (first, others), revision, limits)
                .await;
            let is_complete = |(_, it): &(_, HashComparison)| it.others.len() == others.len();
            if last.as_ref().is_some_and(is_complete) {
                break;
            }
            tokio::time::sleep(COMPARISON_PAUSE).await;
        }
        last.map(|(_, comparison)| comparison)
    }

    /// Checks that the other holders of a tenant confirm the copy of `source`.
    ///
    /// # Errors
    /// Why that copy must not be installed.
    pub(super) async fn confirm_copy(
        &self,
        tenant: &Arc<Tenant>,
        source: u64,
    ) -> Result<(), &'static str> {
        let mut holders = self.peers_with_intact_copy(tenant.id);
        holders.remove(&source);
        // A follower that needs this member's snapshot cannot catch up before this repair has
        // ended.
        for follower in self.raft.group.progress() {
            if follower.needs_snapshot {
                holders.remove(&follower.id);
            }
        }
        if holders.is_empty() {
            return Ok(());
        }
        let serving = holders.iter().filter(|(_, it)| **it == CopyState::Serving);
        let serving = Vec::from_iter(serving.map(|(member, _)| *member));
        match self.compare_patiently(tenant, source, &serving).await {
            Some(comparison) if comparison.confirms_own(holders.len()) => Ok(()),
            Some(comparison) if comparison.is_own_disputed() => {
                self.record_damage(tenant, &comparison);
                Err("its hash differs from that of another member")
            }
            _ => {
                Err("its hash cannot be compared, because another member lags or holds the tenant")
            }
        }
    }

    /// Waits a short time until all members are connected, because each may be a witness.
    pub(super) async fn wait_for_peers(&self) {
        let started_at = Instant::now();
        while self.cluster.net.connected().len() + 1 < self.state.tenants.members().len()
            && started_at.elapsed() < CONNECT_TIMEOUT
        {
            tokio::time::sleep(COMPARISON_PAUSE).await;
        }
    }

    /// Whether this member has yet to compare the copies that it has received in a snapshot.
    pub(super) fn has_uncompared_snapshot(&self) -> bool {
        self.cluster.compared_snapshots.load(Ordering::Relaxed) != self.raft.status.installed()
    }

    /// After each snapshot, quarantines the tenants whose copy another member disputes. A copy of
    /// the sender's wrong data would otherwise count as a second witness. The snapshot cannot wait
    /// for this, because the quorum may need this member. Never returns.
    pub(super) async fn compare_received_copies(&self) {
        loop {
            tokio::time::sleep(COMPARISON_PAUSE).await;
            if !self.has_uncompared_snapshot() {
                continue;
            }
            let installed = self.raft.status.installed();
            if self.repairs_divergence() {
                self.wait_for_peers().await;
                for tenant in self.state.tenants.all() {
                    self.compare_received_copy(&tenant).await;
                }
            }
            let compared = &self.cluster.compared_snapshots;
            compared.store(installed, Ordering::Relaxed);
        }
    }

    async fn compare_received_copy(&self, tenant: &Arc<Tenant>) {
        // A tenant that only the sender holds is opened here after its replay.
        let is_replaying =
            |it: QuarantineReport| it.cause == QuarantineCause::Requested && !it.is_held;
        while tenant.quarantine.report().is_some_and(is_replaying) {
            tokio::time::sleep(COMPARISON_PAUSE).await;
        }
        let mut holders = self.peers_with_intact_copy(tenant.id);
        // A single holder is the sender.
        if holders.len() < 2 || tenant.quarantine.is_active() {
            return;
        }
        holders.retain(|_, state| *state == CopyState::Serving);
        // Catch up, because only copies with the same compacted revision can be compared.
        let _ = self.linearizable(tenant).await;
        let holders = Vec::from_iter(holders.into_keys());
        let comparison = self.compare_patiently(tenant, self.identity.member, &holders);
        if let Some(mut comparison) = comparison.await {
            comparison.own.is_voter = false;
            if comparison.is_own_disputed() {
                self.quarantine_diverged(tenant);
            }
        }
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
        let (started_at, own_id) = (Instant::now(), self.identity.member);
        let members = self.state.tenants.members();
        let others = Vec::from_iter(members.iter().map(|it| it.id).filter(|id| *id != own_id));
        let limits = (connect_deadline, STARTUP_HASH_TIMEOUT);
        loop {
            let compared = self.compare(tenant, (own_id, &others), 0, limits);
            let Some((revision, comparison)) = compared.await else {
                return Ok(());
            };
            let Some(peer) = comparison.differing_members().next() else {
                return Ok(());
            };
            match comparison.majority_voter() {
                Some(correct) if correct.hash == comparison.own.hash => return Ok(()),
                Some(correct) => {
                    let majority = comparison.majority().unwrap_or_default();
                    if self
                        .repair_divergence(tenant, self.identity.member, majority)
                        .await
                    {
                        return Ok(());
                    }
                    // A member of the majority may just have missed one call.
                    if !self.repairs_divergence() || started_at.elapsed() > MAJORITY_TIMEOUT {
                        return Err(CorruptionError::DiffersFromMajority {
                            peer: correct.member,
                            revision,
                        });
                    }
                }
                None if comparison.is_complete() || started_at.elapsed() > MAJORITY_TIMEOUT => {
                    return Err(CorruptionError::NoMajority { peer, revision });
                }
                // After an outage, the members start at about the same time.
                None => {}
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
