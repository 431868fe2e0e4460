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
use holdfast_health::Stopwatch;
use holdfast_replica::Applier;
use holdfast_state::{Answer, Command, Tenants};
use holdfast_storage::TenantId;
use holdfast_storage::disk::RealDisk;
use holdfast_traces::Activity;
use mailbox::{Expected, Mailbox, Mailboxes};
use metrics::RaftMetrics;
use observer::LogObserver;
use propose::{ProposeError, applied, readable};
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
    /// What commands wait for in the log.
    pub activity: Arc<Activity>,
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

    /// Waits until a read of the platform's state is linearizable. For tasks outside of workers.
    pub async fn linearizable(&self) -> Result<(), ProposeError> {
        if self.status.leads_alone() {
            return Ok(());
        }
        let begun = Instant::now();
        let result = self.read_index().await;
        self.metrics.read_index(begun.elapsed(), result.is_ok());
        result
    }

    /// Like [`Raft::linearizable`], but not counted as a request.
    pub(crate) async fn read_index(&self) -> Result<(), ProposeError> {
        let (ticket, expected) = self.mailbox.register(Instant::now());
        self.group.read(&[ticket]).map_err(ProposeError::Failure)?;
        readable(expected.await)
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

    /// Like [`Raft::propose`], but only if this member still leads in `term`. Use it for decisions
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

    /// Like [`Raft::propose_in_term`], for several commands in one entry. Returns their results,
    /// which may be [`ProposeError::Queued`].
    pub async fn propose_all_in_term(
        &self,
        term: u64,
        commands: &[(TenantId, Command)],
    ) -> Result<Vec<Result<Answer, ProposeError>>, ProposeError> {
        self.propose_entry(commands, |entry| self.group.submit_in_term(term, entry))
            .await
    }

    /// Like [`Raft::propose_all_in_term`], on any member.
    pub(crate) async fn propose_all(
        &self,
        commands: &[(TenantId, Command)],
    ) -> Result<Vec<Result<Answer, ProposeError>>, ProposeError> {
        self.propose_entry(commands, |entry| self.group.submit(entry))
            .await
    }

    async fn propose_entry(
        &self,
        commands: &[(TenantId, Command)],
        submit: impl FnOnce(Submission) -> Result<(), Failure>,
    ) -> Result<Vec<Result<Answer, ProposeError>>, ProposeError> {
        let mut entry = Submission::default();
        let mut pending = Vec::with_capacity(commands.len());
        for (tenant, command) in commands {
            let (submission, expected) = self.internal(*tenant, command)?;
            entry.data.extend(submission.data);
            entry.tickets.extend(submission.tickets);
            pending.push(expected);
        }
        submit(entry).map_err(ProposeError::Failure)?;
        let mut results = Vec::with_capacity(pending.len());
        for expected in pending {
            results.push(applied(expected.or_queued().await));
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
