//! A connector for HTTP clients (tonic's `Endpoint::connect_with_connector`): TLS, plain TCP or a
//! Unix socket.

use std::{
    future::Future,
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
    time::SystemTime,
};

use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpStream, UnixStream};
use tower_service::Service;

use crate::{
    alerts::AlertStream,
    client::{ClientStream, ClientTls, ConnectError, connect},
    key_material::{parse, system_time},
    stream::{MaybeTls, TcpOrUnix},
    target::Target,
};

/// Makes connections for an HTTP client. Cheap to clone.
///
/// There is no deadline here: the HTTP client's connect timeout covers name resolution, connection
/// and handshake.
#[derive(Debug, Clone)]
pub struct TlsConnector {
    tls: Option<ClientTls>,
    target: Option<Target>,
}

impl TlsConnector {
    /// Connects to the address in each request's URI; `https` needs `tls`.
    pub fn new(tls: Option<ClientTls>) -> Self {
        Self { tls, target: None }
    }

    /// Connects to `target`, whatever the URI is. This is needed for Unix sockets, and for TLS with
    /// a client that must not see `https` (see [`Target::dial_uri`]).
    pub fn fixed(tls: Option<ClientTls>, target: Target) -> Self {
        Self {
            tls,
            target: Some(target),
        }
    }

    /// Opens one connection.
    ///
    /// # Errors
    ///
    /// The reason of the failure.
    pub async fn connect(&self, target: &Target) -> Result<ClientIo, ConnectError> {
        let tls = tls_for(target, self.tls.as_ref())?;
        let socket = open_socket(target).await?;
        let Some(tls) = tls else {
            return Ok(ClientIo::Plain(socket));
        };
        let stream = connect(tls, socket, target.tls_host()).await?;
        Ok(ClientIo::Tls(Box::new(AlertStream::new(stream))))
    }
}

/// The configuration for a connection to `target`: `None` for plaintext, and an error if `target`
/// needs TLS although there is no configuration.
pub(crate) fn tls_for<T>(target: &Target, tls: Option<T>) -> Result<Option<T>, ConnectError> {
    match (target.is_tls(), tls) {
        (false, _) => Ok(None),
        (true, Some(tls)) => Ok(Some(tls)),
        (true, None) => Err(ConnectError::NoTls(target.to_string())),
    }
}

/// Connects without a TLS handshake.
pub(crate) async fn open_socket(target: &Target) -> Result<TcpOrUnix, ConnectError> {
    let opened = match target {
        Target::Tcp { host, port, .. } => {
            match TcpStream::connect((host.as_str(), *port)).await {
                // Requests are small, and clients wait for the responses.
                Ok(tcp) => tcp.set_nodelay(true).map(|()| TcpOrUnix::Left(tcp)),
                Err(error) => Err(error),
            }
        }
        Target::Unix { path, .. } => UnixStream::connect(path).await.map(TcpOrUnix::Right),
    };
    opened.map_err(|source| ConnectError::Io {
        target: target.to_string(),
        source,
    })
}

impl Service<Uri> for TlsConnector {
    type Response = TokioIo<ClientIo>;
    type Error = ConnectError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move {
            let target = match &connector.target {
                Some(target) => target.clone(),
                None => Target::try_from(&uri)?,
            };
            connector.connect(&target).await.map(TokioIo::new)
        })
    }
}

/// A connection made by [`TlsConnector`].
pub type ClientIo = MaybeTls<AlertStream<ClientStream<TcpOrUnix>>>;

impl ClientIo {
    /// The address of this end; `None` for a Unix socket.
    pub fn local_address(&self) -> Option<SocketAddr> {
        let socket = match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => stream.inner().get_ref().0,
        };
        match socket {
            TcpOrUnix::Left(tcp) => tcp.local_addr().ok(),
            TcpOrUnix::Right(_) => None,
        }
    }

    /// Whether a TLS handshake has selected HTTP/2 (ALPN).
    pub fn chose_http2(&self) -> bool {
        self.tls()
            .is_some_and(|stream| stream.inner().get_ref().1.alpn_protocol() == Some(b"h2"))
    }

    /// When the server's certificate expires; `None` without TLS.
    pub fn server_not_after(&self) -> Option<SystemTime> {
        let (_, connection) = self.tls()?.inner().get_ref();
        let leaf = parse(connection.peer_certificates()?.first()?).ok()?;
        Some(system_time(leaf.validity().not_after))
    }
}
