//! Repairs the tenants in quarantine, one at a time (`docs/internals/damage.md`).
//!
//! A repair fetches another member's copy of the tenant, and installs it in place of the local one.
//! The tenant's committed commands wait meanwhile, and other tenants are served as usual. If no
//! member has a good copy, the repair tries to load the local one again.

use super::links::snapshot_pieces;
use crate::Node;
use holdfast_peer::{CallError, SnapshotPieces};
use holdfast_state::{Machine, QuarantineCause, Repair, RepairError, RepairedState, Tenant};
use holdfast_storage::TenantId;
use holdfast_storage::snapshot::{InstallError, SnapshotReader};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tonic::Status;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the sender or the receiver of a copy waits to reach the other's log position. Below the
/// 5 s in which a member must respond.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The pause after an attempt doubles within these limits, also after a success: a failing disk
/// can damage each new copy. It begins anew after [`BACK_OFF_MAX`] without an attempt.
const BACK_OFF_MIN: Duration = Duration::from_millis(250);
const BACK_OFF_MAX: Duration = Duration::from_secs(30);
/// Limit for the commands that wait between attempts, divided evenly among the tenants in
/// quarantine. During an attempt, only the disk limits them.
const WAITING_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, thiserror::Error)]
enum RepairAttemptError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Receive(#[from] InstallError),
    #[error(transparent)]
    Repair(#[from] RepairError),
    #[error("{0}")]
    Unconfirmed(&'static str),
}

/// When a tenant's next attempt is due.
#[derive(Clone, Copy)]
struct BackOff {
    retry_at: Instant,
    pause: Duration,
}

/// Puts damaged tenants in quarantine, and repairs them. Never returns.
pub async fn repair_tenants(node: &Arc<Node>) {
    tokio::join!(
        detect_damage(node),
        repair_with_back_off(node),
        node.compare_received_copies(),
        node.transfer_leadership_in_quarantine(),
        node.follow_peer_quarantines()
    );
}

/// Begins quarantines and makes them durable. This is a separate loop, because a repair can take
/// minutes.
async fn detect_damage(node: &Arc<Node>) {
    loop {
        node.review_quarantines();
        if !node.cluster.quarantined.borrow().is_empty() {
            let node = node.clone();
            // This fails only at shutdown.
            let _ = spawn_blocking(move || {
                if node.config.auto_repair && node.state.backlogs.needs_snapshot() {
                    node.raft.group.request_snapshot();
                }
                if node.with_machine(Machine::record_quarantines) {
                    node.sync_store();
                }
            })
            .await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Attempts the repair of each tenant in quarantine, with a back-off for each.
async fn repair_with_back_off(node: &Arc<Node>) {
    let mut back_offs = BTreeMap::<TenantId, BackOff>::new();
    node.wait_for_peers().await;
    loop {
        sleep(POLL_INTERVAL).await;
        let quarantined = node.state.tenants.quarantined();
        back_offs.retain(|_, back_off| back_off.retry_at.elapsed() < BACK_OFF_MAX);
        let waiting_bytes_max = WAITING_BYTES_MAX / quarantined.len().max(1);
        for tenant in quarantined {
            let (id, node, started_at) = (tenant.id, node.clone(), Instant::now());
            let last = back_offs.get(&id).copied();
            let is_due = last.is_none_or(|last| last.retry_at <= started_at);
            let attempt = spawn_blocking(move || {
                let has_tried = is_due && node.try_repair(&tenant);
                node.limit_waiting_commands(&tenant, waiting_bytes_max);
                has_tried
            });
            if attempt.await.unwrap_or(false) {
                let pause = last.map_or(BACK_OFF_MIN, |last| BACK_OFF_MAX.min(last.pause * 2));
                // A large tenant that cannot be repaired must leave the disks time for other work.
                let retry_at = Instant::now() + pause.max(started_at.elapsed() * 4);
                back_offs.insert(id, BackOff { retry_at, pause });
            }
        }
    }
}

impl Node {
    fn with_machine<T>(&self, work: impl FnOnce(&mut Machine) -> T) -> T {
        self.raft
            .group
            .with_machine(|applier| work(applier.machine()))
    }

    /// Persists and syncs the store. Errors are ignored: the persister thread meets the same ones,
    /// and handles them.
    fn sync_store(&self) {
        let store = self.state.tenants.store();
        let _ = store.persist().and_then(|_| store.checkpoint());
    }

    /// Tries the other members' copies, and then this member's own. Returns whether it has tried
    /// any.
    fn try_repair(&self, tenant: &Arc<Tenant>) -> bool {
        let (name, started_at) = (tenant.name(), Instant::now());
        self.review_quarantines();
        let (sources, mut failures) = (self.repair_sources(tenant), BTreeMap::new());
        // As a last resort, accept a copy that is behind. A member that lags may have the last good
        // copy, and cannot catch up before this repair.
        let lagging = self
            .peers_with_copy(tenant.id)
            .into_iter()
            .filter(|peer| sources.contains(peer));
        for (source, may_lag) in sources
            .iter()
            .map(|id| (*id, false))
            .chain(lagging.map(|id| (id, true)))
        {
            let Some(repair) = self.with_machine(|machine| machine.begin_repair(tenant)) else {
                return !failures.is_empty();
            };
            let min_index = if may_lag { 0 } else { repair.min_index };
            match self.repair_from(source, &repair, min_index) {
                Ok(()) => {
                    self.report_repair(tenant, source, started_at.elapsed());
                    return true;
                }
                Err(RepairAttemptError::Call(CallError::Status(status))) => {
                    failures.insert(source, status.message().to_owned())
                }
                Err(error) => failures.insert(source, error.to_string()),
            };
        }
        let failures = Vec::from_iter(
            failures
                .iter()
                .map(|(source, error)| format!("member {source:x}: {error}")),
        );
        tracing::warn!(tenant = %name, error = failures.join("; "), "cannot repair a tenant; retrying later");
        true
    }

    fn report_repair(&self, tenant: &Tenant, source: u64, took: Duration) {
        if source == self.identity.member {
            tracing::warn!(tenant = %tenant.name(), "opened a tenant again with this member's own copy");
            return self
                .cluster
                .audit
                .record_repair(tenant, "was opened again with this member's own copy");
        }
        let (source, took_ms) = (format!("{source:x}"), took.as_millis() as u64);
        self.cluster.audit.record_repair(
            tenant,
            &format!("was repaired from the copy of member {source}"),
        );
        self.cluster.repairs.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(tenant = %tenant.name(), source, took_ms, "repaired a tenant");
    }

    /// The members whose copies to try, the best first and this member last.
    fn repair_sources(&self, tenant: &Tenant) -> Vec<u64> {
        let mut sources = self.cluster.net.connected();
        let preferred = self.peers_with_copy(tenant.id);
        let cause = tenant.quarantine.report().map(|report| report.cause);
        // A copy that was only held back needs no other. A member that needs a snapshot cannot
        // reach the position of a copy.
        if !self.config.auto_repair
            || cause == Some(QuarantineCause::Requested)
            || self.state.backlogs.needs_snapshot()
        {
            sources.clear();
        }
        // Prefer followers, because load on the leader slows all tenants.
        sources.sort_by_key(|source| {
            (
                !preferred.contains(source),
                *source == self.raft.status.leader(),
            )
        });
        sources.push(self.identity.member);
        sources
    }

    /// Replaces the tenant with the copy of `source`, which may be this member, and resumes it.
    fn repair_from(
        &self,
        source: u64,
        repair: &Repair,
        min_index: u64,
    ) -> Result<(), RepairAttemptError> {
        let state = match source == self.identity.member {
            true => repair.reload(self.config.auto_repair, self.state.clock.now())?,
            false => self.fetch_copy(source, repair, min_index)?,
        };
        while repair.replay_next(&state, self.state.clock.now())? {
            // Leave room for the other tenants, whose writes wait at the limit.
            while self.state.tenants.store().staged_bytes() > self.store.staged_bytes_max / 2 {
                std::thread::sleep(CATCH_UP_POLL_INTERVAL);
            }
        }
        self.raft
            .group
            .with_machine(|applier| applier.finish_repair(repair, &state))?;
        self.cluster
            .findings
            .lock()
            .damaged
            .remove(&repair.tenant.id);
        self.state
            .observer
            .clone()
            .notify_changes(&self.state.tenants);
        self.store.compaction.request_for([repair.tenant.id]);
        self.raft.group.retry_apply();
        self.review_quarantines();
        self.sync_store();
        Ok(())
    }

    /// Receives a member's copy of the tenant as of log index `min_index` or later.
    fn fetch_copy(
        &self,
        source: u64,
        repair: &Repair,
        min_index: u64,
    ) -> Result<RepairedState, RepairAttemptError> {
        let store = self.state.tenants.store();
        let mut pieces = self
            .cluster
            .net
            .copy_tenant(source, repair.tenant.id.0, min_index);
        let mut next = pieces.next_piece()?;
        let mut installer = store.incoming_tenant(self.identity.cluster)?;
        while let Some(piece) = next {
            self.cluster
                .repair_bytes
                .fetch_add(piece.len() as u64, Ordering::Relaxed);
            installer.push(&piece)?;
            next = pieces.next_piece()?;
        }
        let copy = installer.finish()?;
        // Compare after the transfer, so that the hashes cover all that the copy has.
        let confirmed = Handle::current().block_on(self.confirm_copy(&repair.tenant, source));
        confirmed.map_err(RepairAttemptError::Unconfirmed)?;
        let received_at = Instant::now();
        // The copy may be ahead of this member, which must first reach the same log position.
        while store.staged_position().index < copy.info.position.index
            && received_at.elapsed() < CATCH_UP_TIMEOUT
        {
            std::thread::sleep(CATCH_UP_POLL_INTERVAL);
        }
        Ok(repair.install(&copy, self.state.clock.now())?)
    }

    /// Drops a tenant's waiting commands if they exceed `bytes_max` and another member has a good
    /// copy. Without such a copy they are kept, as they may be the last trace of acknowledged
    /// writes. They cannot grow then, because no member accepts further ones.
    fn limit_waiting_commands(&self, tenant: &Tenant, bytes_max: usize) {
        if tenant.quarantine.waiting_bytes() > bytes_max
            && !self.peers_with_copy(tenant.id).is_empty()
            && let commands @ 1.. = self.with_machine(|it| it.drop_waiting_commands(tenant))
        {
            tracing::warn!(tenant = %tenant.name(), commands, "dropped the commands that wait for a repair, which other members apply");
        }
    }

    /// This member's copy of a tenant, for the repair of another member.
    pub(super) async fn copy_for(
        &self,
        member: u64,
        tenant: &Tenant,
        min_index: u64,
    ) -> Result<SnapshotPieces, Status> {
        let (started_at, id, cluster) = (Instant::now(), tenant.id, self.identity.cluster);
        loop {
            if self.state.tenants.closed_copies().contains_key(&id) {
                return Err(Status::failed_precondition(
                    "it does not serve the tenant either",
                ));
            }
            if let Some(view) = self.state.tenants.view_for_repair(tenant, min_index) {
                self.cluster
                    .audit
                    .record_repair(tenant, &format!("is copied to member {member:x}"));
                return Ok(snapshot_pieces(move || {
                    SnapshotReader::of_tenant(view, cluster, id)
                }));
            }
            if started_at.elapsed() > CATCH_UP_TIMEOUT {
                return Err(Status::unavailable("its copy is behind"));
            }
            sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    }
}
