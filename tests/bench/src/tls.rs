//! Connects to a server over plain TCP, or over TLS with holdfast-certs.

use holdfast_certs::{ClientTls, ClientTlsSettings, TlsError};
use holdfast_streams::Coalesce;
use std::{io, net::Ipv4Addr, path::PathBuf, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpSocket, TcpStream},
};

/// Timeout for connecting, including the TLS handshake.
const DEADLINE: Duration = Duration::from_secs(10);

/// The reason why connecting failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error("invalid endpoint `{0}`: expected http://HOST:PORT or https://HOST:PORT")]
    Endpoint(String),
    #[error("cannot set up client TLS: {0}")]
    Settings(#[from] TlsError),
    #[error("cannot connect to {address}: {source}")]
    Tcp { address: String, source: io::Error },
    #[error(transparent)]
    Tls(#[from] holdfast_certs::ConnectError),
    #[error("cannot connect to {0}: timed out")]
    Deadline(String),
}

/// A TCP or TLS stream.
pub(crate) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// Files of a TLS client. All are optional.
#[derive(Clone, Debug, Default)]
pub(crate) struct TlsFiles {
    pub(crate) ca: Option<PathBuf>,
    pub(crate) cert: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
    pub(crate) skip_verify: bool,
    pub(crate) server_name: Option<String>,
}

/// Opens connections to one server.
#[derive(Clone)]
pub(crate) struct Dialer {
    authority: String,
    tls: Option<ClientTls>,
    source: Option<Ipv4Addr>,
}

impl Dialer {
    /// `endpoint` is `http://host:port`, `https://host:port` or `host:port`.
    pub(crate) fn new(endpoint: &str, files: &TlsFiles) -> Result<Self, ConnectError> {
        let (tls, authority) = if let Some(authority) = endpoint.strip_prefix("https://") {
            (true, authority)
        } else {
            (false, endpoint.strip_prefix("http://").unwrap_or(endpoint))
        };
        let authority = authority.trim_end_matches('/');
        let port = authority.rsplit_once(':').map(|(_, port)| port);
        if port.is_none_or(|port| port.parse::<u16>().is_err()) {
            return Err(ConnectError::Endpoint(endpoint.to_owned()));
        }
        let tls = if tls {
            Some(ClientTls::load(&ClientTlsSettings {
                ca_file: files.ca.clone(),
                cert_file: files.cert.clone(),
                key_file: files.key.clone(),
                insecure_skip_verify: files.skip_verify,
                server_name: files.server_name.clone(),
                ..ClientTlsSettings::default()
            })?)
        } else {
            None
        };
        Ok(Self {
            authority: authority.to_owned(),
            tls,
            source: None,
        })
    }

    /// A dialer whose connections come from `source`. The endpoint must be an IPv4 address.
    pub(crate) fn with_source(&self, source: Ipv4Addr) -> Self {
        Self {
            source: Some(source),
            ..self.clone()
        }
    }

    pub(crate) fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// The URL without a path.
    pub(crate) fn base(&self) -> String {
        let scheme = if self.is_tls() { "https" } else { "http" };
        format!("{scheme}://{}", self.authority)
    }

    pub(crate) async fn dial(&self) -> Result<Box<dyn Transport>, ConnectError> {
        tokio::time::timeout(DEADLINE, self.connect())
            .await
            .map_err(|_| ConnectError::Deadline(self.authority.clone()))?
    }

    /// Connects without a TLS handshake.
    pub(crate) async fn dial_tcp(&self) -> Result<TcpStream, ConnectError> {
        let failed = |source| ConnectError::Tcp {
            address: self.authority.clone(),
            source,
        };
        let stream = match self.source {
            Some(source) => self.connect_from(source).await,
            None => TcpStream::connect(&self.authority).await,
        };
        let stream = stream.map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        Ok(stream)
    }

    async fn connect_from(&self, source: Ipv4Addr) -> io::Result<TcpStream> {
        let server = self.authority.parse().map_err(io::Error::other)?;
        let socket = TcpSocket::new_v4()?;
        // Bound ports in the state TIME_WAIT would be unavailable to all other clients.
        socket.set_zero_linger()?;
        socket.bind((source, 0).into())?;
        socket.connect(server).await
    }

    async fn connect(&self) -> Result<Box<dyn Transport>, ConnectError> {
        let stream = self.dial_tcp().await?;
        let Some(tls) = &self.tls else {
            return Ok(Box::new(Coalesce::new(stream)));
        };
        let host = self
            .authority
            .rsplit_once(':')
            .map_or("", |(host, _)| host)
            .trim_start_matches('[')
            .trim_end_matches(']');
        let stream = holdfast_certs::connect(tls, stream, host).await?;
        Ok(Box::new(Coalesce::new(stream)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints() {
        let base = |endpoint| {
            Dialer::new(endpoint, &TlsFiles::default())
                .map(|dialer| dialer.base())
                .ok()
        };
        assert_eq!(base("http://h:1/").as_deref(), Some("http://h:1"));
        assert_eq!(base("[::1]:2379").as_deref(), Some("http://[::1]:2379"));
        for wrong in ["", "h", "http://h", "h:x", "http://h:1/path"] {
            assert_eq!(base(wrong), None, "{wrong}");
        }
    }
}
