//! Measures this member's health, and acts on the result (docs/internals/health.md).
//!
//! A member with a slow disk or network still answers heartbeats, so Raft does not replace it. In
//! each *round*, this module samples the latency of disks, reads and peer connections.
//! `holdfast_peer::health` turns the samples into a *verdict*: healthy, degraded or unavailable.
//! The last two are called *sick*. A sick member transfers its leadership and drains its clients.

mod probes;

use crate::Node;
use holdfast_config::Profile;
use holdfast_peer::health::{
    HealthEvaluator, Peer, Round, Stopwatch, TransferPolicy, TransferReason, Verdict,
};
use parking_lot::Mutex;
use probes::{probe_disk, probe_reads};
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// A round takes half an election timeout, but at least this long.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Delays up to the heartbeat interval, but at least up to this, never make a member sick.
const TOLERATED_DELAY_MIN: Duration = Duration::from_millis(100);

impl Node {
    /// This member's verdict about itself.
    pub fn verdict(&self) -> Verdict {
        *self.cluster.verdict.borrow()
    }

    /// The verdict that decides whether clients are drained. In profile `etcd` it is always
    /// healthy: etcd keeps its clients, and some of them never resume a watch.
    pub fn verdict_for_clients(&self) -> Verdict {
        match self.identity.profile {
            Profile::Strict => self.verdict(),
            Profile::Etcd => Verdict::Healthy,
        }
    }

    /// Whether this member is too sick for new connections of clients.
    pub fn refuses_clients(&self) -> bool {
        let verdict = self.verdict_for_clients();
        verdict.is_unavailable() || (verdict.is_sick() && self.config.refuse_clients_when_degraded)
    }

    /// Whether a disk sync hangs. The verdict does not show this if the other members have no
    /// quorum without this one.
    pub fn has_hung_disk(&self) -> bool {
        self.cluster.has_hung_disk.load(Ordering::Relaxed)
    }

    /// Whether another member reports that it cannot serve, although it may answer heartbeats.
    pub(super) fn is_unavailable(&self, member: u64) -> bool {
        self.cluster
            .net
            .health_of(member)
            .is_some_and(|it| it.is_sick && it.has_stalled)
    }

    fn set_verdict(&self, verdict: Verdict) {
        if verdict == self.verdict() {
            return;
        }
        *self.cluster.verdict_since.lock() = Instant::now();
        self.cluster.verdict.send_replace(verdict);
        match verdict.cause() {
            Some(cause) => tracing::warn!(
                cause = cause.name(),
                refuses_clients = self.refuses_clients(),
                "this member is {verdict}"
            ),
            None => tracing::info!("this member is no longer degraded or unavailable"),
        }
    }
}

/// Monitors this member's health, beginning when the cluster has a second member.
///
/// # Errors
/// A thread cannot be started. Otherwise this runs until it is dropped.
pub async fn watch_health(node: &Arc<Node>) -> io::Result<()> {
    let mut members = node.cluster.member_changes.clone();
    // This cannot fail, because the node holds the sender.
    let _ = members.wait_for(|members| members.len() > 1).await;
    let interval = ROUND_INTERVAL_MIN.max(node.config.election_timeout / 2);
    let monitor = Arc::new(HealthMonitor {
        node: node.clone(),
        log_disk: probe_disk("hf-probe-log", &node.store.disks.log, interval)?,
        store_disk: probe_disk("hf-probe-store", &node.store.disks.store, interval)?,
        read: Stopwatch::default(),
        leadership: Mutex::new(TransferPolicy::new(node.config.leader_priority)),
        voters: watch::Sender::default(),
    });
    let judge = HealthEvaluator::new(TOLERATED_DELAY_MIN.max(node.config.heartbeat_interval));
    let shared = Arc::downgrade(&monitor);
    std::thread::Builder::new()
        .name("hf-health".to_owned())
        .spawn(move || run_rounds(&shared, judge, interval))?;
    tokio::join!(
        probe_reads(node, &monitor.read, interval),
        monitor.transfer_when_due()
    );
    Ok(())
}

/// Computes a verdict in each round, until the monitor is dropped. This thread uses neither a disk
/// nor raft's core, so that it cannot hang with them.
fn run_rounds(monitor: &Weak<HealthMonitor>, mut judge: HealthEvaluator, interval: Duration) {
    loop {
        std::thread::sleep(interval);
        let Some(monitor) = monitor.upgrade() else {
            return;
        };
        let (node, round) = (&monitor.node, monitor.measure());
        let (verdict, mut report) = judge.evaluate(&round);
        monitor
            .leadership
            .lock()
            .count_round(round.leader == node.identity.member, &mut report);
        node.cluster.net.report_health(report);
        node.set_verdict(verdict);
        let hangs = round.has_hung_disk();
        if !node.cluster.has_hung_disk.swap(hangs, Ordering::Relaxed) && hangs {
            tracing::warn!("a sync on a disk of this member hangs");
        }
        monitor.voters.send_replace(round.voters);
    }
}

struct HealthMonitor {
    node: Arc<Node>,
    log_disk: Arc<Stopwatch>,
    store_disk: Arc<Stopwatch>,
    read: Stopwatch,
    leadership: Mutex<TransferPolicy>,
    /// The other voters in the last round.
    voters: watch::Sender<Vec<Peer>>,
}

impl HealthMonitor {
    fn measure(&self) -> Round {
        let node = &self.node;
        let ids = node.cluster.member_changes.borrow().voters();
        let (mut voters, scheduling) = node.cluster.net.sample_links();
        voters.retain(|peer| ids.contains(&peer.id));
        Round {
            log_disk: self.log_disk.sample().worst(node.raft.log_writes.sample()),
            is_log_full: node.raft.status.disk_full(),
            store_disk: self.store_disk.sample(),
            read: self.read.sample(),
            applied: node.raft.status.applied(),
            scheduling,
            voters,
            is_voter: ids.contains(&node.identity.member),
            has_started: node.lifecycle.is_ready(),
            leader: node.raft.status.leader(),
        }
    }

    /// After each round, transfers the leadership if health or priorities call for it. Never
    /// returns.
    async fn transfer_when_due(&self) {
        let mut rounds = self.voters.subscribe();
        while rounds.changed().await.is_ok() {
            let voters = rounds.borrow().clone();
            if let Some((successor, reason)) = self.due_transfer(&voters)
                && self.node.raft.group.hand_over(successor).is_ok()
            {
                self.leadership.lock().record_attempt(reason);
                let why = match reason {
                    TransferReason::Health => format!("this member is {}", self.node.verdict()),
                    TransferReason::Priority => "another member has a higher priority".to_owned(),
                };
                tracing::info!(
                    to = format!("{successor:x}"),
                    "transferring leadership because {why}"
                );
            }
        }
    }

    /// The member that should take over the leadership now, and the reason.
    fn due_transfer(&self, voters: &[Peer]) -> Option<(u64, TransferReason)> {
        let reason = |successor: &Peer| {
            self.leadership
                .lock()
                .reason(self.node.verdict(), voters, successor.report?)
        };
        // Choosing the successor waits for raft's core, so first check whether any voter would
        // justify a transfer.
        voters.iter().find_map(reason)?;
        let successor = self.node.successor()?;
        let reason = reason(voters.iter().find(|peer| peer.id == successor.id)?)?;
        // A sick leader hands over in any case. For a mere priority, the successor needs disk
        // space, and no more quarantines than this member.
        let is_fit = !successor.is_disk_low
            && self.node.quarantine_count(successor.id)
                <= self.node.cluster.quarantined.borrow().len();
        (reason == TransferReason::Health || is_fit).then_some((successor.id, reason))
    }
}
