//! One member: the state that its request handlers share, the batches of its commands, and its part
//! in the cluster. It runs no listener and serves no RPC.

pub mod admission;
pub mod audit;
pub mod cluster;
pub mod lifecycle;
pub mod raft;
pub mod state;
pub mod store;
pub mod version;

use admission::accounts::Accounts;
use admission::log_window::LogWindow;
use admission::tenant_traffic::AllTraffic;
use bytes::Bytes;
use cluster::state::Cluster;
use holdfast_audit::{Auditor, NodeKey};
use holdfast_auth::Caller;
use holdfast_bootstrap::Identity;
use holdfast_config::{Config, ProfileSettings};
use holdfast_connections::long_answers::LongAnswers;
use holdfast_consensus::{Condition, Group, Status, Submission};
use holdfast_login::Tokens;
use holdfast_login::login::Logins;
use holdfast_metrics::Metrics;
use holdfast_replica::Applier;
use holdfast_state::{Answer, Command, Tenant, Tenants};
use holdfast_storage::TenantId;
use holdfast_storage::disk::RealDisk;
use holdfast_traces::{Activity, Exporter};
use lifecycle::Readiness;
use parking_lot::Mutex;
use raft::mailbox::{Expected, Mailbox, Mailboxes};
use raft::propose::{ProposeError, applied, readable};
use state::clock::Clock;
use state::lease_expiry::LeaseExpiry;
use state::observer::StateObserver;
use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use store::compaction::Compaction;
use store::condition::StoreCondition;
use store::disk_space::Disks;
use tokio::sync::Semaphore;

/// The raft group of this process.
pub type NodeGroup = Group<Applier<StateObserver>, RealDisk>;

/// State shared by all handlers.
pub struct Node {
    /// The IDs of member and cluster.
    pub identity: Identity,
    /// The configuration.
    pub config: Arc<Config>,
    /// The raft group.
    pub group: Arc<NodeGroup>,
    /// The raft group's state, for readers without a lock.
    pub status: Arc<Status>,
    /// The replicated state.
    pub tenants: Arc<Tenants>,
    /// The tenant of callers that belong to no other.
    pub default_tenant: Arc<Tenant>,
    /// The clock for leases.
    pub clock: Clock,
    /// The metrics.
    pub metrics: Arc<Metrics>,
    /// What commands wait for in the log.
    pub activity: Arc<Activity>,
    /// The export of traces, if it is enabled.
    pub traces: Option<Exporter>,
    /// The mailboxes of all workers.
    pub mailboxes: Arc<Mailboxes>,
    /// For work outside of workers; served by the main thread.
    pub mailbox: Arc<Mailbox>,
    /// The deletion of compacted rows.
    pub compaction: Arc<Compaction>,
    /// Notifications between requests that wait for lease expiry and the task that revokes leases.
    pub lease_expiry: LeaseExpiry,
    /// State about the other members.
    pub cluster: Cluster,
    /// Notifies streams about changed users and roles.
    pub auth_changes: tokio::sync::watch::Receiver<u64>,
    /// What the clients of each tenant do.
    pub traffic: AllTraffic,
    /// Notifies about changed tenants: [`holdfast_state::Registry::changes`].
    pub tenant_changes: tokio::sync::watch::Receiver<u64>,
    /// The changes of tenants that this member's listeners know. Until then, they refuse
    /// certificates of a new CA.
    pub tenants_known: tokio::sync::watch::Sender<u64>,
    /// Keys that sign and verify tokens.
    pub tokens: Tokens,
    /// Users with a password change in progress.
    pub changing_passwords: Mutex<HashSet<(TenantId, Option<Bytes>, String)>>,
    /// The check of passwords.
    pub logins: Arc<Logins>,
    /// The audit log.
    pub auditor: Auditor,
    /// Signs the audit log's checkpoints.
    pub audit_key: NodeKey,
    /// Limits concurrent hash computations for the members, each of which reads the whole store on a
    /// blocking thread.
    pub hashes: Semaphore,
    /// The folder for snapshots that are being sent to clients.
    pub snap_dir: PathBuf,
    /// The state of the store.
    pub store_condition: StoreCondition,
    /// The free space on the disks.
    pub disks: Disks,
    /// The accounts of tenants and users.
    pub accounts: Arc<Accounts>,
    /// Large responses that clients have not read yet.
    pub long_answers: Arc<LongAnswers>,
    /// The queue of clients' commands before the log.
    pub log_window: Arc<LogWindow>,
    /// Whether clients are served.
    pub readiness: Readiness,
    /// Set to `true` when the process stops.
    pub shutdown: tokio::sync::watch::Sender<bool>,
}

/// A password change in progress. Other changes of the same user are rejected until it is dropped.
pub struct PasswordChange<'a> {
    node: &'a Node,
    /// The tenant, who changes the password, and of which user.
    change: (TenantId, Option<Bytes>, String),
}

impl Drop for PasswordChange<'_> {
    fn drop(&mut self) {
        self.node.changing_passwords.lock().remove(&self.change);
    }
}

impl Node {
    /// Waits until this member's listeners accept the clients of all tenants that it has applied.
    pub async fn until_tenants_known(&self) {
        let changes = self.tenants.registry().changes();
        let mut known = self.tenants_known.subscribe();
        // The node has the sender, so this cannot fail.
        let _ = known.wait_for(|known| *known >= changes).await;
    }

    /// Starts a password change, unless the same caller is changing this user's password already.
    /// This limits the CPU time for password hashing. Users cannot prevent an administrator from
    /// resetting their password.
    pub fn password_change(
        &self,
        tenant: TenantId,
        caller: &Caller,
        user: &str,
    ) -> Option<PasswordChange<'_>> {
        let change = (tenant, caller.owner(), user.to_owned());
        let is_first = self.changing_passwords.lock().insert(change.clone());
        is_first.then(|| PasswordChange { node: self, change })
    }

    /// Whether the store's disk is full and the limit of rows waiting in memory is reached.
    pub fn store_takes_no_more(&self) -> bool {
        self.store_condition.is_full.load(Ordering::Relaxed)
            && self.tenants.store().staged_bytes() > STAGED_BYTES_MAX
    }

    /// Checks the free disk space. Cheap enough to be called for each batch of commands.
    pub fn measure_disks(&self) {
        let staged = self.tenants.store().staged_bytes() as u64;
        if self.disks.measure_if_due(staged) {
            // Deleted rows may still use disk space.
            self.compaction.requested();
        }
    }

    /// Reports this member's condition to the leader.
    pub fn report_condition(&self) {
        self.status.set_condition(Condition {
            is_disk_low: self.disks.is_low(),
            write_rate: self.catch_up_rate(),
        });
    }

    /// Whether writes that add data are rejected because of low disk space. This depends on all
    /// members: each write uses space on all disks, and the group needs a quorum.
    pub fn takes_no_growth(&self) -> bool {
        // A single member uses its own current state, not the one reported at the last tick.
        self.status.is_group_low() || (self.status.leads_alone() && self.disks.is_low())
    }

    /// Whether the store lags too far behind the applied or logged entries. Writes then wait for
    /// it.
    pub fn is_store_behind(&self) -> bool {
        let is_long =
            self.status.log_bytes() > self.store_condition.log_bytes_max.load(Ordering::Relaxed);
        let is_staged = self.tenants.store().staged_bytes() > STAGED_BYTES_MAX;
        (is_long || is_staged) && !self.store_condition.is_full.load(Ordering::Relaxed)
    }

    /// The settings of the cluster's profile.
    pub fn settings(&self) -> &ProfileSettings {
        self.config.for_profile(self.identity.profile)
    }

    /// Waits until a read of the applied state is linearizable. For tasks outside of workers.
    pub async fn linearizable(&self) -> Result<(), ProposeError> {
        if self.status.leads_alone() {
            return Ok(());
        }
        let begun = Instant::now();
        let (ticket, expected) = self.mailbox.register(begun);
        let result = match self.group.read(&[ticket]) {
            Ok(()) => readable(expected.await),
            Err(failure) => Err(ProposeError::Failure(failure)),
        };
        self.metrics.read_index(begun.elapsed(), result.is_ok());
        result
    }

    /// Proposes a command of the server itself. For tasks outside of workers.
    pub async fn propose(
        &self,
        tenant: TenantId,
        command: &Command,
    ) -> Result<Answer, ProposeError> {
        let (submission, expected) = self.internal(tenant, command)?;
        let result = match self.group.submit(submission) {
            Ok(()) => applied(expected.await),
            Err(failure) => Err(ProposeError::Failure(failure)),
        };
        self.count_failed(&result);
        result
    }

    /// Like [`Node::propose`], but only if this member still leads in `term`. Use it for decisions
    /// based on state that only that leader has.
    pub async fn propose_in_term(
        &self,
        term: u64,
        tenant: TenantId,
        command: &Command,
    ) -> Result<Answer, ProposeError> {
        let (submission, expected) = self.internal(tenant, command)?;
        self.group
            .submit_in_term(term, submission)
            .map_err(ProposeError::Failure)?;
        applied(expected.await)
    }

    /// Like [`Node::propose_in_term`], for several commands in one entry. Returns their results.
    pub async fn propose_all_in_term(
        &self,
        term: u64,
        commands: &[(TenantId, Command)],
    ) -> Result<Vec<Result<Answer, ProposeError>>, ProposeError> {
        let mut entry = Submission::default();
        let mut pending = Vec::with_capacity(commands.len());
        for (tenant, command) in commands {
            let (submission, expected) = self.internal(*tenant, command)?;
            entry.data.extend(submission.data);
            entry.tickets.extend(submission.tickets);
            pending.push(expected);
        }
        self.group
            .submit_in_term(term, entry)
            .map_err(ProposeError::Failure)?;
        let mut results = Vec::with_capacity(pending.len());
        for expected in pending {
            results.push(applied(expected.await));
        }
        Ok(results)
    }

    /// Counts a failed proposal.
    pub fn count_failed<T>(&self, result: &Result<T, ProposeError>) {
        if result.as_ref().is_err_and(ProposeError::is_failure) {
            self.metrics.proposal_failed();
        }
    }

    fn internal(
        &self,
        tenant: TenantId,
        command: &Command,
    ) -> Result<(Submission, Expected), ProposeError> {
        self.tenants.check_readable(command)?;
        let mut submission = Submission::default();
        command.encode(tenant, &Caller::Server, &mut submission.data);
        let (ticket, expected) = self.mailbox.register(Instant::now());
        submission.tickets.push(ticket);
        Ok((submission, expected))
    }
}

/// Limit for applied rows that wait in memory for the store, in bytes. Beyond it, writes of this
/// member's clients wait. This limits memory and the replay after a crash. Messages of other
/// members wait only at twice this limit.
pub const STAGED_BYTES_MAX: usize = 96 << 20;

/// Timeout of a request: five seconds plus two election timeouts (docs/etcd-behaviour.md §3.9).
pub fn request_timeout(config: &Config) -> Duration {
    Duration::from_secs(5) + 2 * config.election_timeout
}
