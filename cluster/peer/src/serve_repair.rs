//! Serves the calls with which another member repairs or resets a tenant.

use super::frames::{Body, Frames, respond, unary_response};
use super::inbound_connection::{InboundConnection, read_single_message};
use super::snapshot::SnapshotBody;
use holdfast_proto::peer as pb;
use http::Response;
use http_body_util::BodyExt;
use hyper::body::Incoming;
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
            Ok(unary_response(&handler.quarantines()))
        }
        Some("ReportDivergence") => {
            let message: pb::DivergenceRequest = read_single_message(frames).await?;
            let from = served.authenticate_hello(message.hello).await?.from;
            handler.repair_diverged(from, message.tenant)?;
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
        Some("Revocations") => {
            let message: pb::RevocationsRequest = read_single_message(frames).await?;
            served.authenticate_hello(message.hello.clone()).await?;
            Ok(unary_response(&handler.revocations(message).await?))
        }
        _ => Err(Status::unimplemented("unknown method")),
    }
}
