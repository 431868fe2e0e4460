//! The calls with which members repair a tenant. A copy has a separate connection, as a snapshot has.

use super::bounds::{HELLO_BYTES_MAX, HELLO_DEADLINE, MEMBERS_MAX, PIECE_BYTES_MAX, PIECES_AHEAD};
use super::dial::CallError;
use super::frames::{Body, Frames, answer, respond, whole};
use super::net::{PeerNet, Shared};
use super::serve::{Served, one};
use super::snapshot::{self, Ended, Pieces};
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

/// Answers these calls, and refuses unknown ones.
pub(super) async fn serve(
    served: &Served,
    method: Option<&str>,
    frames: Frames<Incoming>,
) -> Result<Response<Body>, Status> {
    let handler = served.shared.handler()?;
    match method {
        Some("Quarantines") => {
            let message: pb::QuarantinesRequest = one(frames).await?;
            served.introduced(message.hello).await?;
            let tenants = handler.quarantines();
            Ok(answer(&pb::QuarantinesResponse { tenants }))
        }
        Some("ReportDivergence") => {
            let message: pb::DivergenceRequest = one(frames).await?;
            let from = served.introduced(message.hello).await?.from;
            if !(1..=MEMBERS_MAX).contains(&message.majority.len()) {
                return Err(Status::invalid_argument("invalid number of members"));
            }
            handler.diverged(from, message.tenant, message.majority)?;
            Ok(answer(&pb::DivergenceResponse {}))
        }
        Some("CopyTenant") => {
            let message: pb::CopyTenantRequest = one(frames).await?;
            let from = served.introduced(message.hello).await?.from;
            let permit = served.shared.sending.clone().try_acquire_owned();
            let permit =
                permit.map_err(|_| Status::resource_exhausted("it is sending other snapshots"))?;
            let pieces = handler
                .copy_tenant(from, message.tenant, message.min_index)
                .await?;
            let pieces = pieces.inspect(move |_| {
                let _held_while_read = &permit;
            });
            Ok(respond(Pieces::read(None, Box::new(pieces)).boxed_unsync()))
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
    let begun = connection.requests.begin(
        "CopyTenant",
        whole(&request),
        PIECE_BYTES_MAX + HELLO_BYTES_MAX,
    );
    let mut frames = tokio::time::timeout(HELLO_DEADLINE, begun)
        .await
        .map_err(|_| CallError::Deadline)??;
    tokio::select! {
        read = snapshot::read(&mut frames, &pieces) => match read {
            Ok(()) | Err(Ended::Refused) => Ok(()),
            Err(Ended::Broken(status)) => Err(CallError::Answered(status)),
        },
        reason = connection.holder.clone().ended() => {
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
        let answer: pb::QuarantinesResponse = self
            .call(
                to,
                "Quarantines",
                &pb::QuarantinesRequest { hello },
                deadline,
            )
            .await?;
        Ok(answer.tenants)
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
