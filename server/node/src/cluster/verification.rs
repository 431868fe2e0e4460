//! Periodic verification: each member reads all tenants from its store, and the leader compares
//! their hashes. The leader asks for one step at a time, which limits the rate on all members.
//!
//! Without it, damage in rarely read data would stay unnoticed until no good copy is left. For each
//! batch of tenants, the leader proposes `Command::Verify`. A member that applies it takes a view
//! of its store, so all members hash the state at the same log index.

use super::corruption::CONNECT_TIMEOUT;
use super::verification_schedule::{Outcome, Schedule};
use crate::Node;
use holdfast_config::Feature;
use holdfast_peer::VerifiedTenants;
use holdfast_replica::{HashComparison, MemberHash};
use holdfast_state::{Alarm, AlarmKind, Command, Tenant};
use holdfast_storage::TenantId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::Status;

/// Together, these limit the reads of a member to 20 MiB a second.
const STEP_BYTES: u64 = 1 << 20;
const STEP_PAUSE: Duration = Duration::from_millis(50);
/// A member releases its view of the store if the leader asks for no step during this time.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Steps in addition to those that the data needs, so that a lagging member has time to reach the
/// log index.
const SPARE_STEPS: u64 = 1_000;
/// A batch ends at either limit, because members keep their view of the store until the batch is
/// read.
const BATCH_TENANTS: usize = 256;
const BATCH_BYTES: u64 = 64 << 20;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Tenants with consecutive ids, which one log entry covers.
#[derive(Debug, PartialEq, Eq)]
struct TenantBatch {
    first: TenantId,
    last: TenantId,
    tenants: usize,
    bytes: u64,
}

fn split_into_batches(sizes: BTreeMap<TenantId, u64>) -> Vec<TenantBatch> {
    let mut all: Vec<TenantBatch> = Vec::new();
    for (id, bytes) in sizes {
        match all.last_mut() {
            Some(batch) if batch.tenants < BATCH_TENANTS && batch.bytes + bytes <= BATCH_BYTES => {
                batch.last = id;
                batch.tenants += 1;
                batch.bytes += bytes;
            }
            _ => all.push(TenantBatch {
                first: id,
                last: id,
                tenants: 1,
                bytes,
            }),
        }
    }
    all
}

impl Node {
    /// The time between two verifications; `None` if they are disabled.
    pub fn verification_interval(&self) -> Option<Duration> {
        let has_gate = self.config.feature_gates.enabled(Feature::CompactHashCheck);
        let gate_interval = has_gate.then_some(self.config.compact_hash_check_time);
        gate_interval
            .into_iter()
            .chain(self.settings().corrupt_check_time)
            .min()
    }

    /// Continues the verification at a log index. Returns `None` if more steps are needed.
    pub(super) async fn verify_step(&self, index: u64) -> Result<Option<VerifiedTenants>, Status> {
        if self.raft.status.applied() < index || self.has_uncompared_snapshot() {
            return Ok(None);
        }
        let Some(verification) = self
            .state
            .tenants
            .verification()
            .filter(|v| v.index == index)
        else {
            return Err(Status::failed_precondition(
                "it has restarted, received a snapshot or lacks disk space",
            ));
        };
        self.cluster.findings.lock().verification_steps += 1;
        // The semaphore is never closed.
        let _permit = self.store.hashes.acquire().await;
        let step = tokio::task::spawn_blocking(move || verification.step(STEP_BYTES)).await;
        let step = step.map_err(|_| Status::internal("a background computation failed"))?;
        let Some(hashes) = step else {
            return Ok(None);
        };
        for (id, hash) in &hashes {
            self.cluster.findings.lock().damaged.remove(id);
            if let Err(reason) = hash {
                tracing::warn!(tenant = %id, reason, "cannot verify this member's copy of a tenant");
            }
        }
        Ok(Some(
            hashes
                .into_iter()
                .map(|(id, hash)| (id.0, hash.ok()))
                .collect(),
        ))
    }

    /// Asks a member for steps until it has read the batch.
    async fn hashes_of(
        &self,
        member: u64,
        index: u64,
        bytes: u64,
    ) -> Result<VerifiedTenants, String> {
        // A step covers less than its size if rows are small, or not pruned yet.
        for _ in 0..SPARE_STEPS + 8 * bytes / STEP_BYTES {
            tokio::time::sleep(STEP_PAUSE).await;
            let step = if member == self.identity.member {
                self.verify_step(index)
                    .await
                    .map_err(|status| status.message().to_owned())
            } else {
                let step = self
                    .cluster
                    .net
                    .verify(member, index, CONNECT_TIMEOUT, STEP_TIMEOUT);
                step.await.map_err(|error| error.to_string())
            };
            if let Some(hashes) = step? {
                return Ok(hashes);
            }
        }
        Err("it is too far behind".to_owned())
    }

    /// As the leader: whether all members have the same, readable data of a tenant.
    ///
    /// # Errors
    /// Why a member has not answered.
    pub async fn verify_tenant(&self, id: TenantId) -> Result<bool, String> {
        self.verify(Vec::from_iter(self.state.tenants.get(id)))
            .await
    }

    /// Returns whether the tenants are intact and equal. A member that fails is left out from then
    /// on, and named in the error.
    async fn verify(&self, tenants: Vec<Arc<Tenant>>) -> Result<bool, String> {
        let term = self.raft.status.term();
        let mut members: Vec<u64> = self.state.tenants.members().iter().map(|m| m.id).collect();
        let mut outcome = Ok(true);
        let sizes = tenants
            .into_iter()
            .map(|t| (t.id, t.size_bytes()))
            .collect();
        for batch in split_into_batches(sizes) {
            // The semaphore is never closed.
            let _exclusive = self.cluster.verifying.acquire().await;
            let ids = batch.first..=batch.last;
            // The tenants may have grown while earlier batches were read.
            let tenants = self
                .state
                .tenants
                .all()
                .into_iter()
                .filter(|t| ids.contains(&t.id));
            let bytes: u64 = tenants.map(|tenant| tenant.size_bytes()).sum();
            let command = Command::Verify(ids);
            let proposed = self.raft.propose_in_term(term, TenantId::DEFAULT, &command);
            proposed.await.map_err(|error| error.to_string())?;
            let index = self
                .state
                .tenants
                .verification()
                .ok_or("the leader lacks disk space")?
                .index;
            let requests = members.iter().map(|id| self.hashes_of(*id, index, bytes));
            let responses = futures::future::join_all(requests).await;
            let mut hashes = BTreeMap::new();
            for (member, response) in members.into_iter().zip(responses) {
                match response {
                    Ok(response) => drop(hashes.insert(member, response)),
                    Err(reason) => outcome = Err(format!("member {member:x}: {reason}")),
                }
            }
            let Some(own) = hashes.get(&self.identity.member) else {
                return outcome;
            };
            for id in own.keys() {
                let is_intact = self.compare_copies(term, TenantId(*id), &hashes).await;
                outcome = outcome.map(|were_intact| were_intact && is_intact);
            }
            members = hashes.into_keys().collect();
        }
        outcome
    }

    /// Compares the members' hashes of one tenant, and starts repairs. Returns whether all copies
    /// are intact and equal.
    ///
    /// Only a difference that cannot be repaired raises CORRUPT. An unreadable copy does not,
    /// because it gives clients no wrong data.
    async fn compare_copies(
        &self,
        term: u64,
        id: TenantId,
        hashes: &BTreeMap<u64, VerifiedTenants>,
    ) -> bool {
        let mut are_readable = true;
        let members = self.state.tenants.members();
        let mut others = Vec::new();
        for member in members.iter() {
            match hashes
                .get(&member.id)
                .map(|all| all.get(&id.0).copied().flatten())
            {
                Some(Some(hash)) => others.push(MemberHash {
                    member: member.id,
                    hash,
                    is_voter: !member.is_learner,
                }),
                // The member reports its own damage, and its repair, in its list of quarantines.
                Some(None) => are_readable = false,
                // That member did not respond.
                None => {}
            }
        }
        // Sort this member's hash to the end, from where it is taken as `own`.
        others.sort_by_key(|hashed| hashed.member == self.identity.member);
        let (Some(own), Some(tenant)) = (others.pop(), self.state.tenants.get(id)) else {
            return are_readable;
        };
        let voters = members.iter().filter(|member| !member.is_learner).count();
        let comparison = HashComparison {
            own,
            others,
            voters,
        };
        let suspects = comparison.suspects();
        if !suspects.is_empty() {
            self.report_mismatch(&tenant, &comparison);
        }
        // A copy that differs from a majority is repaired if possible. Otherwise raise the alarm.
        for &member in &suspects {
            if let Some(majority) = comparison.majority()
                && self.repair_divergence(&tenant, member, majority).await
            {
                continue;
            }
            self.record_damage(&tenant, &comparison);
            let command = Command::RaiseAlarm(Alarm {
                member,
                kind: AlarmKind::Corrupt,
            });
            if let Err(error) = self.raft.propose_in_term(term, id, &command).await {
                tracing::warn!(%error, "cannot raise the alarm CORRUPT");
            }
        }
        are_readable && suspects.is_empty()
    }
}

/// Verifies all members periodically while this one leads. Never returns.
pub async fn watch_for_corruption(node: &Node) {
    tokio::join!(verify_when_due(node), release_unused_views(node));
}

async fn verify_when_due(node: &Node) {
    let Some(interval) = node.verification_interval() else {
        return;
    };
    let are_all_connected =
        || node.cluster.net.connected().len() + 1 >= node.state.tenants.members().iter().count();
    let mut schedule = Schedule::new(interval, Instant::now());
    loop {
        tokio::time::sleep(interval.min(POLL_INTERVAL)).await;
        if !node.raft.status.leads() {
            // Only the leader knows of differing hashes, so an earlier result may be outdated.
            let mut findings = node.cluster.findings.lock();
            (findings.verified_at, findings.verification_failure) = (None, None);
            schedule.follow();
            continue;
        }
        let was_complete = are_all_connected();
        if schedule.has_member_returned(was_complete) {
            node.cluster.findings.lock().verification_failure = None;
        } else if !schedule.is_due(Instant::now(), was_complete) {
            continue;
        }
        let failure = node.verify(node.state.tenants.all()).await.err();
        let outcome = match failure {
            None => Outcome::Verified,
            Some(_) if was_complete && are_all_connected() => Outcome::Failed,
            Some(_) => Outcome::MemberMissing,
        };
        let last_run_at = Instant::now();
        schedule.record(outcome, last_run_at);
        let mut findings = node.cluster.findings.lock();
        if let Some(reason) = &failure {
            tracing::warn!(reason, "cannot verify the data of all members");
        } else {
            tracing::info!("compared all tenants on all members");
            findings.verified_at = Some(last_run_at);
        }
        findings.verification_failure = failure;
    }
}

/// Ends a verification that the leader has abandoned, or if disk space is low. Its view of the
/// store keeps replaced files on the disk.
async fn release_unused_views(node: &Node) {
    let (mut last_progress, mut progressed_at) = ((0, 0), Instant::now());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(verification) = node.state.tenants.verification() else {
            continue;
        };
        let progress = (
            verification.index,
            node.cluster.findings.lock().verification_steps,
        );
        if progress != last_progress {
            (last_progress, progressed_at) = (progress, Instant::now());
        }
        if node.store.disks.is_low() || progressed_at.elapsed() > STEP_TIMEOUT {
            node.state.tenants.end_verification(verification.index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_tenants_share_log_entries_and_a_large_one_has_its_own() {
        let size = |id| (TenantId(id), if id == 2 { BATCH_BYTES } else { 100 });
        let all = split_into_batches((1..=10_000).map(size).collect());
        assert_eq!((all.len(), all[1].first.0, all[1].last.0), (42, 2, 2));
        assert!(
            all.windows(2)
                .all(|two| two[0].last.0 + 1 == two[1].first.0)
        );
        assert_eq!((all[0].first.0, all[41].last.0), (1, 10_000));
    }
}
