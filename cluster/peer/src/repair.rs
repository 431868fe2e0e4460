//! The calls with which members repair a tenant. A copy has a separate connection, as a snapshot
//! has.

use super::bounds::{HELLO_BYTES_MAX, HELLO_DEADLINE, MEMBERS_MAX, PIECE_BYTES_MAX, PIECES_AHEAD};
use super::dial::CallError;
use super::frames::{Body, Frames, respond, unary_body, unary_response};
use super::net::{PeerNet, Shared};
use super::serve::{InboundConnection, read_single_message};
use super::snapshot::{self, ReadEnd, SnapshotBody};
use bytes::Bytes;
use holdfast_proto::peer as pb;
use http::Response;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tonic::Status;

/// Serves the calls for repairs, and refuses unknown methods.
pub(super) async fn serve(
    served: &InboundConnection,
    method: Option<&str>,
    frames: Frames<Incoming>,
) -> Result<Response<Body>, Status> {
    let handler = served.shared.handler()?;
    match method {
        Some("Quarantines") => {
            let message: pb::QuarantinesRequest = read_single_message(frames).await?;
            served.authenticate_hello(message.hello).await?;
            let tenants = handler.quarantines();
            Ok(unary_response(&pb::QuarantinesResponse { tenants }))
        }
        Some("ReportDivergence") => {
            let message: pb::DivergenceRequest = read_single_message(frames).await?;
            let from = served.authenticate_hello(message.hello).await?.from;
            if !(1..=MEMBERS_MAX).contains(&message.majority.len()) {
                return Err(Status::invalid_argument("invalid number of members"));
            }
            handler.repair_diverged(from, message.tenant, message.majority)?;
            Ok(unary_response(&pb::DivergenceResponse {}))
        }
        Some("CopyTenant") => {
            let message: pb::CopyTenantRequest = read_single_message(frames).await?;
            let from = served.authenticate_hello(message.hello).await?.from;
            let permit = served.shared.sending.clone().try_acquire_owned();
            let permit =
                permit.map_err(|_| Status::resource_exhausted("it is sending other snapshots"))?;
            served.transfer_began.notify_one();
            let pieces = handler
                .copy_tenant(from, message.tenant, message.min_index)
                .await?;
            // The closure owns the permit, so that it is released only when the transfer ends.
            let pieces = pieces.inspect(move |_| {
                let _held_while_read = &permit;
            });
            Ok(respond(
                SnapshotBody::read(None, Box::new(pieces)).boxed_unsync(),
            ))
        }
        _ => Err(Status::unimplemented("unknown method")),
    }
}

/// The snapshot of one tenant while it arrives. Dropping it ends the transfer.
pub struct TenantCopy {
    /// `None` marks the end.
    pieces: mpsc::Receiver<Option<Bytes>>,
    transfer: Option<JoinHandle<Result<(), CallError>>>,
    runtime: Handle,
}

impl TenantCopy {
    /// Blocks until the next piece has arrived; `None` after the last.
    ///
    /// # Errors
    /// The member has refused the call, or the transfer has failed or stalled.
    pub fn next_piece(&mut self) -> Result<Option<Bytes>, CallError> {
        self.pieces.blocking_recv().ok_or_else(|| {
            match self.transfer.take().map(|task| self.runtime.block_on(task)) {
                Some(Ok(Err(error))) => error,
                _ => CallError::Unreachable("the transfer has ended".to_owned()),
            }
        })
    }
}

async fn fetch(
    shared: Arc<Shared>,
    from: u64,
    request: pb::CopyTenantRequest,
    pieces: mpsc::Sender<Option<Bytes>>,
) -> Result<(), CallError> {
    let (Some(link), Ok(handler)) = (shared.link(from), shared.handler()) else {
        return Err(CallError::Unreachable(
            "it is not a member of the cluster".to_owned(),
        ));
    };
    let mut connection = snapshot::connect_proven(&shared, &**handler, &link).await?;
    let call = connection.requests.begin(
        "CopyTenant",
        unary_body(&request),
        PIECE_BYTES_MAX + HELLO_BYTES_MAX,
    );
    let mut frames = tokio::time::timeout(HELLO_DEADLINE, call)
        .await
        .map_err(|_| CallError::Deadline)??;
    tokio::select! {
        read = snapshot::read(&mut frames, &pieces) => match read {
            Ok(()) | Err(ReadEnd::Refused) => Ok(()),
            Err(ReadEnd::Broken(status)) => Err(CallError::Status(status)),
        },
        reason = connection.peer_identity.clone().wait_until_invalid() => {
            Err(CallError::Unreachable(format!("certificate: {reason}")))
        }
    }
}

impl PeerNet {
    /// Asks a member for the tenants that it has no usable copy of.
    ///
    /// # Errors
    /// No response within `deadline`, or an error response, as from 0.1.0.
    pub async fn quarantines(&self, to: u64, deadline: Duration) -> Result<Vec<u32>, CallError> {
        let hello = Some(self.shared.me.hello(to));
        let response: pb::QuarantinesResponse = self
            .call(
                to,
                "Quarantines",
                &pb::QuarantinesRequest { hello },
                deadline,
            )
            .await?;
        Ok(response.tenants)
    }

    /// Tells a member to repair a tenant from one of the members in `majority`.
    ///
    /// # Errors
    /// No response within `deadline`, or the member will not repair it.
    pub async fn report_divergence(
        &self,
        to: u64,
        tenant: u32,
        majority: Vec<u64>,
        deadline: Duration,
    ) -> Result<(), CallError> {
        let hello = Some(self.shared.me.hello(to));
        let message = pb::DivergenceRequest {
            hello,
            tenant,
            majority,
        };
        let pb::DivergenceResponse {} = self
            .call(to, "ReportDivergence", &message, deadline)
            .await?;
        Ok(())
    }

    /// Begins to fetch a member's copy of a tenant: see [`crate::PeerHandler::copy_tenant`].
    pub fn copy_tenant(&self, from: u64, tenant: u32, min_index: u64) -> TenantCopy {
        let hello = Some(self.shared.me.hello(from));
        let request = pb::CopyTenantRequest {
            hello,
            tenant,
            min_index,
        };
        let (sender, pieces) = mpsc::channel(PIECES_AHEAD);
        TenantCopy {
            pieces,
            transfer: Some(
                self.runtime
                    .spawn(fetch(self.shared.clone(), from, request, sender)),
            ),
            runtime: self.runtime.clone(),
        }
    }
}
