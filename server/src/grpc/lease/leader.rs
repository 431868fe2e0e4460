//! Requests about leases to the leader, which alone knows their remaining TTL.

use crate::calls::connection::Connection;
use crate::calls::errors::background_failed;
use holdfast_api::grpc::status;
use holdfast_connections::connection_memory::ConnectionMemory;
use holdfast_consensus::Failure;
use holdfast_node::Node;
use holdfast_node::admission::detached::start_when_granted;
use holdfast_node::raft::errors;
use holdfast_node::raft::worker::Worker;
use holdfast_peer::CallError;
use holdfast_runtime::shares::{Charge, Resource};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::{Code, Status};

/// Delay before the next leader is asked.
pub(crate) const LEADER_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The member is not the leader, or cannot be reached.
pub(crate) fn not_leader() -> Status {
    status::failed(Failure::NotLeader)
}

/// Returns the leader. Without one, lease calls fail with `no leader` and not with a timeout like
/// writes, as in etcd.
pub(crate) async fn current_leader(node: &Node) -> Result<u64, Status> {
    let leader = node.leader().await;
    leader.map_err(|_| status::failed(Failure::NoLeader))
}

/// Calls the leader on behalf of a connection's account.
pub(crate) struct LeaderCalls<'a> {
    memory: &'a Arc<ConnectionMemory>,
    worker: &'a Arc<Worker>,
    node: &'a Node,
}

impl<'a> LeaderCalls<'a> {
    pub(crate) fn new(connection: &'a Connection) -> Self {
        LeaderCalls {
            memory: &connection.memory,
            worker: &connection.worker,
            node: connection.node(),
        }
    }

    /// Waits for one unit of `resource`, at most until `deadline`, and runs `work` with it in a
    /// task of its own. Cancelling the call then does not stop the work.
    pub(crate) async fn run_with<T: Send + 'static>(
        &self,
        resource: Resource,
        deadline: Instant,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Status> {
        let account = self.memory.account();
        let start = move |charge: Charge| {
            // Check the deadline here, too: a handler that is delayed does not notice its timeout.
            (Instant::now() < deadline).then(|| {
                tokio::spawn(async move {
                    let _charge = charge;
                    work.await
                })
            })
        };
        let started = tokio::time::timeout_at(
            deadline.into(),
            start_when_granted(&account, resource, start),
        );
        match started.await {
            Ok(Some(Some(work))) => work.await.map_err(|_| background_failed()),
            Ok(Some(None)) | Err(_) => Err(errors::timed_out(self.node.timeout_cause())),
            Ok(None) => Err(background_failed()),
        }
    }

    /// Calls the leader, within the account's share of such calls. `call` gets the time that is
    /// left.
    pub(crate) async fn call_leader<T: Send + 'static, F>(
        &self,
        leader: u64,
        deadline: Instant,
        call: impl FnOnce(Arc<Node>, Duration) -> F + Send + 'static,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<T, CallError>> + Send + 'static,
    {
        let node = self.worker.node.clone();
        // A client must not be able to cancel the request: many stream resets would close the
        // connection between the members.
        let pending = self.run_with(Resource::LeaderCalls, deadline, async move {
            let response = call(
                node.clone(),
                deadline.saturating_duration_since(Instant::now()),
            );
            tokio::select! {
                response = response => Some(response),
                () = node.wait_for_other_leader(leader) => None,
            }
        });
        let response = pending.await?.ok_or_else(not_leader)?;
        response.map_err(|error| self.call_error_status(error))
    }

    /// Converts the error of a request to the leader.
    fn call_error_status(&self, error: CallError) -> Status {
        match error {
            // For lease requests, the leader uses this code only for `not leader`.
            CallError::Status(status) if status.code() == Code::FailedPrecondition => not_leader(),
            CallError::Status(status) => status,
            CallError::Deadline => errors::timed_out(self.node.timeout_cause()),
            CallError::Refused(_)
            | CallError::Revoked
            | CallError::ConnectionRefused(_)
            | CallError::Unreachable(_)
            | CallError::Malformed(_) => not_leader(),
        }
    }
}
