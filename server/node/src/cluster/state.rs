//! State about other members that is not part of the replicated membership.

use super::discovered_peers::DiscoveredPeers;
use crate::audit::PeerAudit;
use holdfast_certs::PeerTls;
use holdfast_health::Verdict;
use holdfast_peer::{PeerAddress, PeerNet};
use holdfast_state::{MachineOptions, Membership};
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// State about the other members.
pub struct Cluster {
    /// The connections to the other members.
    pub net: PeerNet,
    /// The TLS configuration of these connections; `None` for plaintext.
    pub tls: Option<Arc<PeerTls>>,
    /// Options to load a received snapshot.
    pub machine_options: MachineOptions,
    /// Peers to connect to while the membership is unknown.
    pub contacts: Vec<PeerAddress>,
    /// The members from before the loss of the store, if this process has started without one.
    pub members_before_loss: OnceLock<Arc<Membership>>,
    /// Members that are missing in the local membership.
    pub discovered_peers: DiscoveredPeers,
    /// The last term in which this member applied everything that the leader had committed.
    pub in_step: AtomicU64,
    /// The members that reject this one as removed or wiped.
    pub refusals: Mutex<BTreeSet<u64>>,
    /// The members that reject this one's certificate as revoked.
    pub revoked_by: Mutex<BTreeSet<u64>>,
    /// Whether so many members do that this one cannot receive updates any more.
    pub revoked: AtomicBool,
    /// The member that was started with `--force-new-cluster` and removed this one.
    pub given_up_by: OnceLock<String>,
    /// Warnings about expired or soon expiring certificates.
    pub certificate_endings: Mutex<Vec<String>>,
    /// The results of verifications and backups.
    pub findings: Mutex<Findings>,
    /// The tenants in quarantine on this member, a moment after each change.
    pub quarantined: watch::Sender<BTreeSet<TenantId>>,
    /// The tenants that each other member has no usable copy of, as of its last response.
    pub(super) peer_quarantines: Mutex<BTreeMap<u64, BTreeSet<TenantId>>>,
    /// For each tenant whose hash differs here, the members with the majority's hash.
    pub(super) repair_sources: Mutex<BTreeMap<TenantId, Vec<u64>>>,
    /// The number of quarantines that repairs have ended.
    pub repairs: AtomicU64,
    /// The bytes that repairs have received.
    pub repair_bytes: AtomicU64,
    /// Members keep one verification at a time.
    pub(super) verifying: tokio::sync::Semaphore,
    /// What the data directory records about format levels.
    pub(super) directory_level: Mutex<DirectoryLevel>,
    /// Audit log of the peer port.
    pub audit: Arc<PeerAudit>,
    /// Notifies about membership changes.
    pub member_changes: watch::Receiver<Arc<Membership>>,
    /// Whether this member is a learner, cached for fast access.
    pub learner: AtomicBool,
    /// Whether the leader, or enough other members, report that this member was removed.
    pub removed: AtomicBool,
    /// When there was last no leader.
    pub leaderless: Mutex<Option<Instant>>,
    /// Whether there has been no leader for long.
    pub without_leader: watch::Sender<bool>,
    /// This member's verdict about itself.
    pub verdict: watch::Sender<Verdict>,
    pub(super) has_hung_disk: AtomicBool,
    /// When the verdict last changed.
    pub verdict_since: Mutex<Instant>,
    /// Receives the reason when this member must stop because the others reject it.
    pub removed_tx: tokio::sync::mpsc::UnboundedSender<String>,
}

impl Cluster {
    /// The state at startup, before any other member is connected.
    pub fn new(
        net: PeerNet,
        tls: Option<Arc<PeerTls>>,
        machine_options: MachineOptions,
        contacts: Vec<PeerAddress>,
        audit: Arc<PeerAudit>,
        member_changes: watch::Receiver<Arc<Membership>>,
        removed_tx: tokio::sync::mpsc::UnboundedSender<String>,
    ) -> Cluster {
        Cluster {
            net,
            tls,
            machine_options,
            contacts,
            members_before_loss: OnceLock::new(),
            discovered_peers: DiscoveredPeers::default(),
            in_step: AtomicU64::new(0),
            refusals: Mutex::default(),
            revoked_by: Mutex::default(),
            revoked: AtomicBool::new(false),
            given_up_by: OnceLock::new(),
            certificate_endings: Mutex::default(),
            findings: Mutex::default(),
            quarantined: watch::Sender::default(),
            peer_quarantines: Mutex::default(),
            repair_sources: Mutex::default(),
            repairs: AtomicU64::new(0),
            repair_bytes: AtomicU64::new(0),
            verifying: tokio::sync::Semaphore::new(1),
            directory_level: Mutex::default(),
            audit,
            member_changes,
            learner: AtomicBool::new(false),
            removed: AtomicBool::new(false),
            leaderless: Mutex::new(None),
            without_leader: watch::Sender::new(false),
            verdict: watch::Sender::default(),
            has_hung_disk: AtomicBool::new(false),
            verdict_since: Mutex::new(Instant::now()),
            removed_tx,
        }
    }
}

/// What the data directory records about format levels.
#[derive(Clone, Copy, Default)]
pub(super) struct DirectoryLevel {
    /// Programs below it refuse the directory. 0 until this process has checked it.
    pub(super) level: u32,
    /// When a program with a higher level first served here, in Unix seconds.
    pub(super) upgrade_started_at: Option<u64>,
}

/// The likely cause of a request timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutCause {
    /// Nothing is known.
    None,
    /// There is no leader, or was none lately.
    LeaderLost,
    /// This member is not connected to the leader.
    ConnectionLost,
}

/// What this member knows from verifications, backups and moves.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// When it last compared all tenants on all members, as the leader.
    pub completed_at: Option<Instant>,
    /// Why its last attempt was incomplete.
    pub failure: Option<String>,
    /// The members whose copy of a tenant differs or cannot be read, without a quarantine, until
    /// the tenant is verified again. Unlike an alarm, the tenant can neither raise nor clear this.
    pub damaged: BTreeMap<TenantId, BTreeSet<u64>>,
    /// The age of the continuous backup, if it leads and knows a complete one.
    pub backup_age: Option<Duration>,
    /// The last error of the continuous backup, until all tenants have a later backup.
    pub backup_failure: Option<String>,
    /// What it knows of ended moves, with the time of the last confirmation.
    pub moves: BTreeMap<TenantId, (holdfast_moves::MoveProblem, Instant)>,
    /// The number of steps that it was asked for.
    pub(super) steps: u64,
}
