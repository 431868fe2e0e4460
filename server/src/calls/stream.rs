//! Streaming calls: how they are counted, and when they must end.

use super::connection::Connection;
use super::drain::DrainReason;
use holdfast_api::grpc::status;
use holdfast_auth::{Access, Denied, Policy, RequiredAccess};
use holdfast_consensus::Failure;
use holdfast_login::Identified;
use holdfast_node::admission::tenant_traffic::OpenStream;
use holdfast_proto::Rpc;
use holdfast_runtime::shares::Charge;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;
use tokio_stream::Stream;
use tonic::{Code, Status};

/// The responses of a streaming call.
pub(crate) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Resolves when a running stream must end.
pub(crate) type StreamEnd = Pin<Box<dyn Future<Output = Status> + Send>>;

/// Counts a stream as open. When dropped for any cause, it records the stream's end with `code`.
pub(crate) struct StreamGuard {
    /// `None` if the stream does not count for the tenant.
    pub(crate) open: Option<OpenStream>,
    /// `None` if the stream is refused.
    pub(crate) charge: Option<Arc<Charge>>,
    pub(crate) connection: Arc<Connection>,
    pub(crate) rpc: Rpc,
    pub(crate) started_at: Instant,
    pub(crate) code: Code,
}

impl StreamGuard {
    /// Ends the stream with the error of `opened`, if it has one.
    pub(super) fn unless_failed<T>(
        mut self,
        opened: Result<T, Status>,
    ) -> Result<(T, Self), Status> {
        let opened = opened.inspect_err(|status| self.code = status.code())?;
        Ok((opened, self))
    }

    /// Shares the account's charge for the stream, so that the charge can outlive this guard.
    pub(crate) fn slot(&self) -> StreamSlot {
        StreamSlot {
            charge: self.charge.clone(),
            _open: None,
        }
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        let took = self.started_at.elapsed();
        let is_of_tenant = self.open.is_some();
        // A move is planned, and clients resume their streams on the target. Alerts on failed
        // requests, also those written for etcd, count UNAVAILABLE but not CANCELLED.
        let code = match self.code {
            Code::Unavailable if self.connection.drain.is_for_move() => Code::Cancelled,
            code => code,
        };
        self.connection
            .count_handled(self.rpc, code, took, is_of_tenant);
    }
}

/// Counts a call as a stream of its account and its tenant, until it is dropped.
pub(crate) struct StreamSlot {
    pub(crate) charge: Option<Arc<Charge>>,
    pub(super) _open: Option<OpenStream>,
}

/// Resolves when streams must end: at shutdown, when this member's certificate is revoked, or
/// when there has been no leader for long and the client requires one. An explicit status is
/// needed, because some clients report a broken connection as another error.
pub(crate) fn stream_end(connection: &Connection, wants_leader: bool) -> StreamEnd {
    let node = connection.worker.node.clone();
    let mut is_leader_lost = node.cluster.is_leader_lost.subscribe();
    let mut stopping = node.lifecycle.shutdown.subscribe();
    // The connection may be drained before `is_leader_lost` is set. A client that requires a leader
    // must still get `no leader`.
    let drained = connection.drain.wait_for(DrainReason::NoLeader);
    Box::pin(async move {
        // An error means that the node was dropped, and its streams with it.
        let must_end = |is_lost: &bool| *is_lost && wants_leader || node.is_revoked();
        let no_leader = async {
            if is_leader_lost.wait_for(must_end).await.is_err() {
                std::future::pending().await
            }
        };
        let stops = async {
            if stopping.wait_for(|stopping| *stopping).await.is_err() {
                std::future::pending().await
            }
        };
        tokio::select! {
            () = no_leader => match node.is_revoked() {
                true => status::revoked(),
                false => status::failed(Failure::NoLeader),
            },
            DrainReason::NoLeader = drained, if wants_leader => status::failed(Failure::NoLeader),
            () = stops => status::failed(Failure::Stopped),
        }
    })
}

/// Like [`stream_end`], but also when the connection is drained for `min_reason` or a more urgent
/// reason.
pub(crate) fn stream_end_or_drain(
    connection: &Connection,
    wants_leader: bool,
    min_reason: DrainReason,
) -> StreamEnd {
    let end = stream_end(connection, wants_leader);
    let drained = connection.drain.wait_for_stream_end(min_reason);
    Box::pin(async move {
        tokio::select! {
            biased;
            status = end => status,
            Some(status) = drained => status,
        }
    })
}

/// Waits until the caller of a stream has lost the access that it needs.
pub(crate) async fn wait_for_lost_access(
    connection: &Connection,
    identity: &Identified,
    needs: &impl RequiredAccess,
) -> Denied {
    let mut changes = connection.node().state.auth_changes.clone();
    // Earlier changes are part of the state read below.
    changes.mark_unchanged();
    loop {
        let auth = connection.tenant.auth().clone();
        let permits = |access: Access<'_>| access.permits(Policy::KeyScoped, needs);
        if let Err(denied) = identity.stream_access(&auth).and_then(permits) {
            return denied;
        }
        // While authentication is disabled, an expired token does not end the stream.
        let is_auth_enabled = auth.is_enabled();
        drop(auth);
        tokio::select! {
            changed = changes.changed() => if changed.is_err() {
                // The state machine was dropped: the node is shutting down.
                return std::future::pending().await;
            },
            () = identity.ended(), if is_auth_enabled => {}
        }
    }
}
