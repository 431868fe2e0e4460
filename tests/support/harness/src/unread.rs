//! Responses that the client does not read.

use crate::{PATIENCE, Raw};
use prost::Message;
use std::time::Duration;
use tonic::{
    Request, Status, Streaming, client::Grpc, codegen::http::uri::PathAndQuery, transport::Endpoint,
};
use tonic_prost::ProstCodec;

/// Sends a request on a new connection and reads only the response headers, which must arrive
/// within `limit`. The server keeps the rest until the returned value is dropped or the connection
/// is closed.
///
/// # Errors
/// The error from the server, or a timeout without headers.
pub async fn unread_response<Q, A>(
    endpoint: &str,
    token: Option<&str>,
    path: &'static str,
    request: Q,
    limit: Duration,
) -> Result<Streaming<A>, Status>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    let endpoint = Endpoint::from_shared(endpoint.to_owned())
        .expect("an endpoint")
        .connect_timeout(PATIENCE)
        .initial_stream_window_size(65_535)
        .initial_connection_window_size(65_535);
    let mut raw = Raw::over(endpoint.connect().await.expect("a connection"));
    if let Some(token) = token {
        raw = raw.with_token(token);
    }
    let mut grpc = Grpc::new(raw.carrier).max_decoding_message_size(usize::MAX);
    grpc.ready().await.expect("an open connection");
    let path = PathAndQuery::from_static(path);
    let codec = ProstCodec::<Q, A>::default();
    let response = grpc.server_streaming(Request::new(request), path, codec);
    tokio::time::timeout(limit, response)
        .await
        .map_err(|_| Status::deadline_exceeded("no answer began in time"))?
        .map(tonic::Response::into_inner)
}
