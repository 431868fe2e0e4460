//! The HTTP client for a member's pages, such as `/metrics`.

use std::time::SystemTime;

use bytes::Bytes;
use holdfast_certs::{ClientTls, Target, TlsConnector};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::{
    Request, StatusCode,
    client::conn::{http1, http2},
    header,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::task::JoinSet;

use crate::{client::Client, error::BoxError, login::Token};

/// A page with the series of ten thousand tenants has about 8 MiB.
const MAX_METRICS_BYTES: usize = 32 << 20;

/// The response to a GET request.
pub struct Page {
    /// The HTTP status.
    pub status: StatusCode,
    /// The body. Bytes that are not UTF-8 are replaced.
    pub text: String,
    /// When the server's certificate expires; `None` without TLS.
    pub server_not_after: Option<SystemTime>,
}

impl Page {
    /// The body, or an error if the status is not a success.
    pub fn into_text(self) -> Result<String, BoxError> {
        match self.status.is_success() {
            true => Ok(self.text),
            false => Err(format!("HTTP {}: {}", self.status, self.text).into()),
        }
    }
}

impl Client {
    /// Gets a member's `/metrics` with the client's certificate and token. Has no timeout.
    pub async fn get_metrics(&self, target: &Target) -> Result<Page, BoxError> {
        let (tls, token) = (self.tls().cloned(), self.token());
        Box::pin(get(tls, target, "/metrics", token, MAX_METRICS_BYTES)).await
    }
}

/// Gets a page over a new connection to `target`, and closes the connection. Has no timeout.
///
/// # Errors
///
/// The exchange fails, or the page is longer than `max_bytes`.
pub async fn get(
    tls: Option<ClientTls>,
    target: &Target,
    path: &str,
    token: Option<Token>,
    max_bytes: usize,
) -> Result<Page, BoxError> {
    let stream = TlsConnector::new(tls).connect(target).await?;
    let server_not_after = stream.server_not_after();
    let origin = target.origin();
    let authority = origin.authority().map_or("localhost", |a| a.as_str());
    let mut request = Request::builder();
    if let Some(token) = token {
        request = request.header(header::AUTHORIZATION, token.as_encoded_bytes());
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
    Ok(Page {
        status: head.status,
        text: String::from_utf8_lossy(&page).into_owned(),
        server_not_after,
    })
}

/// One line of `/metrics`.
pub struct Series<'a> {
    /// The name of the metric.
    pub name: &'a str,
    /// Always finite.
    pub value: f64,
    labels: &'a str,
}

impl<'a> Series<'a> {
    /// The value of a label, which must not contain a comma or an escape.
    pub fn label(&self, name: &str) -> Option<&'a str> {
        let mut pairs = self.labels.split(',').filter_map(|it| it.split_once('='));
        let (_, value) = pairs.find(|(found, _)| *found == name)?;
        Some(value.trim_end_matches('}').trim_matches('"'))
    }
}

/// The series in Prometheus's text format. Lines that are not understood are skipped.
pub fn parse_metrics(text: &str) -> impl Iterator<Item = Series<'_>> {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| {
        let (series, value) = line.rsplit_once(' ')?;
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let value = value.parse().ok().filter(|value: &f64| value.is_finite())?;
        Some(Series {
            name,
            value,
            labels,
        })
    })
}
