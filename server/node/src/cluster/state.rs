//! State about other members that is not part of the replicated membership.

use super::discovered_peers::DiscoveredPeers;
use crate::audit::PeerAudit;
use crate::lifecycle::FatalError;
use holdfast_certs::PeerTls;
use holdfast_peer::health::Verdict;
use holdfast_peer::{PeerAddress, PeerNet};
use holdfast_proto::peer::SettingDigest;
use holdfast_proto::problem::ProblemKind;
use holdfast_state::{CopyState, MachineOptions, Membership};
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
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
    pub caught_up_term: AtomicU64,
    /// The members that reject this one as removed or wiped.
    pub rejected_by: Mutex<BTreeSet<u64>>,
    /// The members that reject this one's certificate as revoked.
    pub revoked_by: Mutex<BTreeSet<u64>>,
    /// Whether so many peers reject this member's certificate as revoked that it no longer receives
    /// updates.
    pub is_revoked: AtomicBool,
    /// The member that was started with `--force-new-cluster` and removed this one.
    pub force_removed_by: OnceLock<String>,
    /// Warnings about expired or soon expiring certificates.
    pub expiry_warnings: Mutex<Vec<ExpiryWarning>>,
    /// Set once the other members were asked for their extended tokens.
    pub(super) has_extended_tokens: tokio::sync::OnceCell<()>,
    /// The results of verifications and backups.
    pub findings: Mutex<HealthFindings>,
    /// The tenants in quarantine on this member. A poll updates it shortly after each change.
    pub quarantined: watch::Sender<BTreeSet<TenantId>>,
    /// The copies that each other member does not serve, as of its last response.
    pub(super) peer_quarantines: Mutex<BTreeMap<u64, BTreeMap<TenantId, CopyState>>>,
    /// The number of installed snapshots whose tenants were compared with the other members'.
    pub(super) compared_snapshots: AtomicU64,
    /// The number of comparisons in which the hashes of a tenant have differed.
    pub hash_mismatches: AtomicU64,
    /// The number of quarantines that repairs have ended.
    pub repairs: AtomicU64,
    /// The bytes that repairs have received.
    pub repair_bytes: AtomicU64,
    /// Held by the leader for each batch of a verification, because a member can take part in only
    /// one at a time.
    pub(super) verifying: tokio::sync::Semaphore,
    /// What the data directory records about format levels.
    pub(super) directory_level: Mutex<DirectoryLevel>,
    /// This member's settings that must be the same on all members.
    pub(super) setting_digests: OnceLock<Vec<SettingDigest>>,
    /// Audit log of the peer port.
    pub audit: Arc<PeerAudit>,
    /// Notifies about membership changes.
    pub member_changes: watch::Receiver<Arc<Membership>>,
    /// Whether this member is a learner, cached for fast access.
    pub is_learner: AtomicBool,
    /// Whether the leader, or enough other members, report that this member was removed.
    pub is_removal_reported: AtomicBool,
    /// When there was last no leader.
    pub last_leaderless_at: Mutex<Option<Instant>>,
    /// Whether there has been no leader for several election timeouts.
    pub is_leader_lost: watch::Sender<bool>,
    /// This member's own health: healthy, degraded or unavailable.
    pub verdict: watch::Sender<Verdict>,
    pub(super) has_hung_disk: AtomicBool,
    /// When the verdict last changed.
    pub verdict_since: Mutex<Instant>,
    /// Receives the reason when this member must stop because the others reject it.
    pub rejection_tx: tokio::sync::mpsc::UnboundedSender<FatalError>,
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
        rejection_tx: tokio::sync::mpsc::UnboundedSender<FatalError>,
    ) -> Cluster {
        Cluster {
            net,
            tls,
            machine_options,
            contacts,
            members_before_loss: OnceLock::new(),
            discovered_peers: DiscoveredPeers::default(),
            caught_up_term: AtomicU64::new(0),
            rejected_by: Mutex::default(),
            revoked_by: Mutex::default(),
            is_revoked: AtomicBool::new(false),
            force_removed_by: OnceLock::new(),
            expiry_warnings: Mutex::default(),
            has_extended_tokens: tokio::sync::OnceCell::new(),
            findings: Mutex::default(),
            quarantined: watch::Sender::default(),
            peer_quarantines: Mutex::default(),
            compared_snapshots: AtomicU64::new(0),
            hash_mismatches: AtomicU64::new(0),
            repairs: AtomicU64::new(0),
            repair_bytes: AtomicU64::new(0),
            verifying: tokio::sync::Semaphore::new(1),
            directory_level: Mutex::default(),
            setting_digests: OnceLock::new(),
            audit,
            member_changes,
            is_learner: AtomicBool::new(false),
            is_removal_reported: AtomicBool::new(false),
            last_leaderless_at: Mutex::new(None),
            is_leader_lost: watch::Sender::new(false),
            verdict: watch::Sender::default(),
            has_hung_disk: AtomicBool::new(false),
            verdict_since: Mutex::new(Instant::now()),
            rejection_tx,
        }
    }
}

/// What the data directory records about format levels.
#[derive(Clone, Copy, Default)]
pub(super) struct DirectoryLevel {
    /// A release that does not know this level refuses the directory. 0 until this process has
    /// checked it.
    pub(super) level: u32,
    /// When a release that knows a higher level first served from the directory, in Unix seconds.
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

/// The results of verifications, backups and moves, for the health report.
#[derive(Clone, Debug, Default)]
pub struct HealthFindings {
    /// When this member, as the leader, last compared all tenants on all members.
    pub verified_at: Option<Instant>,
    /// Why the last verification was incomplete.
    pub verification_failure: Option<String>,
    /// The members whose copy of a tenant may be wrong and is not repaired, until the tenant is
    /// verified again. Unlike an alarm, the tenant can neither raise nor clear this.
    pub damaged: BTreeMap<TenantId, BTreeSet<u64>>,
    /// The age of the continuous backup, if this member leads and knows a complete one.
    pub backup_age: Option<Duration>,
    /// On the leader, the end of each tenant's backup, in Unix milliseconds by UID.
    pub backup_times: Option<Arc<HashMap<String, u64>>>,
    /// The last error of the continuous backup, until all tenants have a later backup.
    pub backup_failure: Option<String>,
    /// Each tenant's backup was verified within this time.
    pub backup_verified_age: Option<Duration>,
    /// Whether a tenant's backup has waited too long for a verification.
    pub is_backup_verification_overdue: bool,
    /// Why the last verification of a tenant's backup has failed.
    pub backup_verification_failure: Option<String>,
    /// Whether the newest backup needs objects that are older than the documented bound.
    pub is_backup_renewal_overdue: bool,
    /// This member's TLS files that are about to expire, each with its end.
    pub urgent_expiries: Vec<(ProblemKind, std::time::SystemTime)>,
    /// The problems that moves have left behind, each with the time of its last confirmation.
    pub moves: BTreeMap<TenantId, (holdfast_replica::moves::MoveProblem, Instant)>,
    /// The number of verification steps that this member was asked for. Shows whether the leader
    /// still continues.
    pub(super) verification_steps: u64,
}

/// An error in etcd's status about a certificate or a revocation list.
#[derive(PartialEq, Eq)]
pub struct ExpiryWarning {
    /// The error.
    pub text: String,
    /// The problem of the health report that says the same, once the expiry is urgent.
    pub problem: Option<ProblemKind>,
}
