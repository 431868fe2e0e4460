//! Streaming calls: how they are counted, and when they must end.

use super::connection::Connection;
use super::drain::DrainReason;
use holdfast_auth::{Access, Denied, Policy, RequiredAccess};
use holdfast_consensus::Failure;
use holdfast_grpc_api::status;
use holdfast_login::Identified;
use holdfast_node::admission::tenant_traffic::OpenStream;
use holdfast_proto::Rpc;
use holdfast_shares::Charge;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;
use tokio_stream::Stream;
use tonic::{Code, Status};

/// The responses of a streaming call.
pub(crate) type AnswerStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Resolves when a running stream must end.
pub(crate) type StreamEnd = Pin<Box<dyn Future<Output = Status> + Send>>;

/// Counts the end of a stream, regardless of its cause.
pub(crate) struct StreamGuard {
    /// `None` if the stream does not count for the tenant.
    pub(crate) open: Option<OpenStream>,
    /// `None` if the stream is refused.
    pub(crate) charge: Option<Arc<Charge>>,
    pub(crate) connection: Arc<Connection>,
    pub(crate) rpc: Rpc,
    pub(crate) begun: Instant,
    pub(crate) code: Code,
}

impl StreamGuard {
    /// The stream that this guard counts.
    pub(crate) fn held(&self) -> HeldStream {
        HeldStream {
            charge: self.charge.clone(),
            _open: None,
        }
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        let took = self.begun.elapsed();
        let is_of_tenant = self.open.is_some();
        self.connection
            .handled(self.rpc, self.code, took, is_of_tenant);
    }
}

/// Counts a call as a stream of its account and its tenant, until it is dropped.
pub(crate) struct HeldStream {
    pub(crate) charge: Option<Arc<Charge>>,
    pub(super) _open: Option<OpenStream>,
}

/// Resolves when streams must end: at shutdown, when this member's certificate is revoked, or
/// when there has been no leader for long and the client requires one. An explicit status is
/// needed, because some clients report a broken connection as another error.
pub(crate) fn stream_end(connection: &Connection, wants_leader: bool) -> StreamEnd {
    let node = connection.worker.node.clone();
    let mut without_leader = node.cluster.without_leader.subscribe();
    let mut stopping = node.lifecycle.shutdown.subscribe();
    // The verdict can come first. A client that requires a leader must still learn that there is none.
    let drained = connection.drain.begun(DrainReason::NoLeader);
    Box::pin(async move {
        // An error means that the node was dropped, and its streams with it.
        let is_over = |without: &bool| *without && wants_leader || node.is_revoked();
        let no_leader = async {
            if without_leader.wait_for(is_over).await.is_err() {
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

/// Like [`stream_end`], but also when the connection is drained for `least` or a more urgent reason.
pub(crate) fn stream_end_or_drain(
    connection: &Connection,
    wants_leader: bool,
    least: DrainReason,
) -> StreamEnd {
    let end = stream_end(connection, wants_leader);
    let drained = connection.drain.ends_stream(least);
    Box::pin(async move {
        tokio::select! {
            biased;
            status = end => status,
            reason = drained => reason.status(),
        }
    })
}

/// Waits until the caller of a stream has lost the access that it needs.
pub(crate) async fn revoked(
    connection: &Connection,
    who: &Identified,
    needs: &impl RequiredAccess,
) -> Denied {
    let mut changes = connection.node().state.auth_changes.clone();
    // Earlier changes are part of the state read below.
    changes.mark_unchanged();
    loop {
        let auth = connection.tenant.auth().clone();
        let permits = |access: Access<'_>| access.permits(Policy::KeyScoped, needs);
        if let Err(denied) = who.stream_access(&auth).and_then(permits) {
            return denied;
        }
        // While authentication is disabled, an expired token does not end the stream.
        let counts = auth.is_enabled();
        drop(auth);
        tokio::select! {
            changed = changes.changed() => if changed.is_err() {
                // The state machine was dropped: the node is shutting down.
                return std::future::pending().await;
            },
            () = who.ended(), if counts => {}
        }
    }
}
