//! This member's raft group: proposals and linearizable reads, and the delivery of their results.

pub mod errors;
pub mod mailbox;
pub mod metrics;
pub mod observer;
pub mod propose;
pub mod worker;

use crate::state::observer::StateObserver;
use holdfast_auth::Caller;
use holdfast_consensus::{Failure, Group, Status, Submission};
use holdfast_peer::health::Stopwatch;
use holdfast_replica::Applier;
use holdfast_runtime::traces::MemberActivity;
use holdfast_state::{Command, CommandResponse, Tenants};
use holdfast_storage::TenantId;
use holdfast_storage::disk::RealDisk;
use mailbox::{Mailbox, Mailboxes, PendingResult};
use metrics::RaftMetrics;
use observer::LogObserver;
use propose::{ProposeError, command_result, read_result};
use std::sync::Arc;
use std::time::Instant;

/// The raft group of this process.
pub type NodeGroup = Group<Applier<StateObserver>, RealDisk>;

/// The raft group, and the mailboxes in which its results arrive.
pub struct Raft {
    /// The raft group.
    pub group: Arc<NodeGroup>,
    /// The raft group's state, for readers without a lock.
    pub status: Arc<Status>,
    /// The mailboxes of all workers.
    pub mailboxes: Arc<Mailboxes>,
    /// For work outside of workers; served by the main thread.
    pub mailbox: Arc<Mailbox>,
    /// The time spent syncing the log and applying, which shows what a slow call has waited for.
    pub activity: Arc<MemberActivity>,
    /// Counts proposals and reads.
    pub metrics: Arc<RaftMetrics>,
    pub(crate) log_writes: Arc<Stopwatch>,
    tenants: Arc<Tenants>,
}

impl Raft {
    /// Wraps a group that applies its commands to `tenants`, and completes them in `mailboxes`.
    pub fn new(
        group: NodeGroup,
        mailboxes: Arc<Mailboxes>,
        tenants: Arc<Tenants>,
        observer: &LogObserver,
    ) -> Raft {
        Raft {
            status: group.status().clone(),
            group: Arc::new(group),
            mailbox: mailboxes.of_main_thread().clone(),
            mailboxes,
            activity: observer.activity.clone(),
            metrics: observer.metrics.clone(),
            log_writes: observer.log_writes.clone(),
            tenants,
        }
    }

    /// Waits until a read of the membership or of the registry of tenants is linearizable. It waits
    /// for no tenant's backlog. For tasks outside of workers.
    pub async fn linearizable(&self) -> Result<(), ProposeError> {
        if self.status.leads_alone() {
            return Ok(());
        }
        let started_at = Instant::now();
        let result = self.read_index().await;
        self.metrics
            .record_read_index(started_at.elapsed(), result.is_ok());
        result
    }

    /// Like [`Raft::linearizable`], but not counted in the metrics, and without the shortcut for a
    /// single member.
    pub(crate) async fn read_index(&self) -> Result<(), ProposeError> {
        let (ticket, pending_result) = self.mailbox.register(Instant::now());
        self.group.read(&[ticket]).map_err(ProposeError::Failure)?;
        read_result(pending_result.await)
    }

    /// Proposes a command of the server itself. For tasks outside of workers.
    pub async fn propose(
        &self,
        tenant: TenantId,
        command: &Command,
    ) -> Result<CommandResponse, ProposeError> {
        let (submission, pending_result) = self.prepare_submission(tenant, command)?;
        let result = match self.group.submit(submission) {
            Ok(()) => command_result(pending_result.await),
            Err(failure) => Err(ProposeError::Failure(failure)),
        };
        self.count_failed(&result);
        result
    }

    /// Like [`Raft::propose`], but only if this member still leads in `term`. Use it for decisions
    /// based on state that only that leader has.
    pub async fn propose_in_term(
        &self,
        term: u64,
        tenant: TenantId,
        command: &Command,
    ) -> Result<CommandResponse, ProposeError> {
        let (submission, pending_result) = self.prepare_submission(tenant, command)?;
        self.group
            .submit_in_term(term, submission)
            .map_err(ProposeError::Failure)?;
        command_result(pending_result.await)
    }

    /// Like [`Raft::propose_in_term`], for several commands in one entry. Returns their results,
    /// which may be [`ProposeError::Queued`].
    pub async fn propose_all_in_term(
        &self,
        term: u64,
        commands: &[(TenantId, Command)],
    ) -> Result<Vec<Result<CommandResponse, ProposeError>>, ProposeError> {
        self.propose_entry(commands, |entry| self.group.submit_in_term(term, entry))
            .await
    }

    /// Like [`Raft::propose_all_in_term`], on any member.
    pub(crate) async fn propose_all(
        &self,
        commands: &[(TenantId, Command)],
    ) -> Result<Vec<Result<CommandResponse, ProposeError>>, ProposeError> {
        self.propose_entry(commands, |entry| self.group.submit(entry))
            .await
    }

    async fn propose_entry(
        &self,
        commands: &[(TenantId, Command)],
        submit: impl FnOnce(Submission) -> Result<(), Failure>,
    ) -> Result<Vec<Result<CommandResponse, ProposeError>>, ProposeError> {
        let mut entry = Submission::default();
        let mut pending = Vec::with_capacity(commands.len());
        for (tenant, command) in commands {
            let (submission, pending_result) = self.prepare_submission(*tenant, command)?;
            entry.data.extend(submission.data);
            entry.tickets.extend(submission.tickets);
            pending.push(pending_result);
        }
        submit(entry).map_err(ProposeError::Failure)?;
        let mut results = Vec::with_capacity(pending.len());
        for pending_result in pending {
            results.push(command_result(pending_result.or_queued().await));
        }
        Ok(results)
    }

    /// Counts a failed proposal.
    pub fn count_failed<T>(&self, result: &Result<T, ProposeError>) {
        if result.as_ref().is_err_and(ProposeError::is_failure) {
            self.metrics.count_failed_proposal();
        }
    }

    /// Encodes a command of the server itself, and registers for its result.
    fn prepare_submission(
        &self,
        tenant: TenantId,
        command: &Command,
    ) -> Result<(Submission, PendingResult), ProposeError> {
        self.tenants.check_readable(command)?;
        let mut submission = Submission::default();
        command.encode(tenant, &Caller::Server, &mut submission.data);
        let (ticket, pending_result) = self.mailbox.register(Instant::now());
        submission.tickets.push(ticket);
        Ok((submission, pending_result))
    }
}
