//! The HTTP client for a member's pages, such as `/metrics`.

use std::error::Error;

use bytes::Bytes;
use holdfast_certs::{ClientIo, Target};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::{
    Request, StatusCode,
    client::conn::{http1, http2},
    header,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::task::JoinSet;

/// Gets a page over a new connection to `target`, and closes the connection. Has no timeout.
///
/// # Errors
///
/// The exchange fails, or the page is longer than `max_bytes`.
pub async fn http_get(
    stream: ClientIo,
    target: &Target,
    path: &str,
    token: Option<&[u8]>,
    max_bytes: usize,
) -> Result<(StatusCode, String), Box<dyn Error + Send + Sync>> {
    let origin = target.origin();
    let authority = origin.authority().map_or("localhost", |a| a.as_str());
    let mut request = Request::builder();
    if let Some(token) = token {
        request = request.header(header::AUTHORIZATION, token);
    }
    let body = Empty::<Bytes>::new();
    // Dropping the set closes the connection.
    let mut connection = JoinSet::new();
    // Without TLS it must be HTTP/1.1, because etcd then takes all HTTP/2 for gRPC.
    let response = if stream.chose_http2() {
        let request = request.uri(format!("https://{authority}{path}"));
        let (mut sender, io) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        connection.spawn(io);
        sender.send_request(request.body(body)?).await?
    } else {
        let request = request.uri(path).header(header::HOST, authority);
        let (mut sender, io) = http1::handshake(TokioIo::new(stream)).await?;
        connection.spawn(io);
        sender.send_request(request.body(body)?).await?
    };
    let (head, page) = response.into_parts();
    let page = Limited::new(page, max_bytes).collect().await?.to_bytes();
    Ok((head.status, String::from_utf8_lossy(&page).into_owned()))
}
