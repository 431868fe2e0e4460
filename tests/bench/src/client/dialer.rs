//! Connects to a server over TCP or TLS.

use anyhow::{Context, Result, bail};
use holdfast_certs::{ClientTls, ClientTlsSettings};
use holdfast_runtime::streams::Coalesce;
use http::Uri;
use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpSocket, TcpStream},
    time::timeout,
};

/// Timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A TCP or TLS stream.
pub(crate) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// Opens connections to one server.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(super) uri: Uri,
    host: String,
    port: u16,
    tls: Option<ClientTls>,
    source: Option<Ipv4Addr>,
}

impl Dialer {
    pub(crate) fn new(endpoint: &str, tls: &ClientTlsSettings) -> Result<Self> {
        let uri: Uri = endpoint.parse().unwrap_or_default();
        let (Some(scheme @ ("http" | "https")), Some(host), Some(port), "/") =
            (uri.scheme_str(), uri.host(), uri.port_u16(), uri.path())
        else {
            bail!("invalid endpoint `{endpoint}`: expected http://HOST:PORT or https://HOST:PORT");
        };
        Ok(Self {
            host: host.trim_matches(['[', ']']).to_owned(),
            port,
            tls: (scheme == "https")
                .then(|| ClientTls::load(tls))
                .transpose()?,
            source: None,
            uri,
        })
    }

    /// A dialer whose connections come from `source`. The endpoint must be an IPv4 address.
    pub(crate) fn with_source(&self, source: Ipv4Addr) -> Self {
        Self {
            source: Some(source),
            ..self.clone()
        }
    }

    pub(crate) async fn dial(&self) -> Result<Box<dyn Transport>> {
        // Futures with a TLS handshake are large.
        let stream = timeout(CONNECT_TIMEOUT, Box::pin(self.connect())).await;
        let stream = stream.unwrap_or_else(|elapsed| Err(elapsed.into()));
        stream.with_context(|| format!("cannot connect to {}", self.uri))
    }

    /// Connects without a TLS handshake.
    pub(crate) async fn dial_tcp(&self) -> Result<TcpStream> {
        let stream = match self.source {
            Some(source) => {
                let socket = TcpSocket::new_v4()?;
                // Bound ports in the state TIME_WAIT would be unavailable to all other clients.
                socket.set_zero_linger()?;
                socket.bind((source, 0).into())?;
                let server = SocketAddr::new(self.host.parse()?, self.port);
                socket.connect(server).await?
            }
            None => TcpStream::connect((self.host.as_str(), self.port)).await?,
        };
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    async fn connect(&self) -> Result<Box<dyn Transport>> {
        let stream = self.dial_tcp().await?;
        let Some(tls) = &self.tls else {
            return Ok(Box::new(Coalesce::new(stream)));
        };
        let stream = holdfast_certs::connect(tls, stream, &self.host).await?;
        Ok(Box::new(Coalesce::new(stream)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_has_a_scheme_a_host_and_a_port() {
        let parse = |endpoint| Dialer::new(endpoint, &ClientTlsSettings::default());
        assert_eq!(parse("http://h:1/").unwrap().port, 1);
        assert_eq!(parse("http://[::1]:2379").unwrap().host, "::1");
        for wrong in ["", "h", "http://h", "h:x", "http://h:1/path"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
