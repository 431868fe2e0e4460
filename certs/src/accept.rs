//! The server's side of a handshake.

use crate::key_material::unix_time;
use crate::role::HolderRole;
use std::io;
use std::time::SystemTime;

use rustls::{AlertDescription, HandshakeKind, InvalidMessage, PeerIncompatible};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;

use crate::error::{CertRejection, tls_error};
use crate::identity::CertificateIdentity;
use crate::server::ServerTls;
use crate::stream::MaybeTls;

/// An accepted TLS connection over `T`.
pub type ServerStream<T> = tokio_rustls::server::TlsStream<T>;

/// Performs the handshake on an accepted connection. Returns the stream with the identity of the
/// client, which is `None` exactly if the listener does not request certificates.
///
/// This has no deadline, and a client may never send anything (CVE-2026-73500). Wrap it in a
/// timeout; dropping the future closes the connection.
///
/// # Errors
///
/// The reason of the failure. The client has received an alert if the protocol allows one.
pub async fn accept<T>(
    tls: &ServerTls,
    io: T,
) -> Result<(ServerStream<T>, Option<CertificateIdentity>), HandshakeError>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    accept_by_host(tls, io, |_| false).await
}

/// Like [`accept`], but a client needs no certificate if `is_optional` is true for the host name to
/// which it connects. It then has no identity.
///
/// # Errors
///
/// See [`accept`].
pub async fn accept_by_host<T>(
    tls: &ServerTls,
    io: T,
    is_optional: impl FnOnce(&str) -> bool,
) -> Result<(ServerStream<T>, Option<CertificateIdentity>), HandshakeError>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), io)
        .await
        .map_err(HandshakeError::from_io)?;
    let is_optional = start.client_hello().server_name().is_some_and(is_optional);
    let loaded = tls.loaded();
    let config = if is_optional {
        &loaded.optional_config
    } else {
        &loaded.config
    };
    let stream = start
        .into_stream(config.clone())
        .await
        .map_err(HandshakeError::from_io)?;
    let connection = stream.get_ref().1;
    // Resumption is disabled. If a session were resumed anyway, the certificate below would be
    // one of an earlier session.
    if connection.handshake_kind() == Some(HandshakeKind::Resumed) {
        return Err(HandshakeError::Protocol("a session was resumed".to_owned()));
    }
    let identity = match &loaded.clients {
        None => None,
        Some(_) if is_optional && connection.peer_certificates().is_none() => None,
        Some(clients) => {
            let chain = connection
                .peer_certificates()
                .ok_or(HandshakeError::NoCertificate)?;
            // The handshake has verified the chain already, with the same trust. This call returns
            // the identity.
            let identity = clients
                .verify(chain, HolderRole::Client, unix_time(SystemTime::now()))
                .map_err(HandshakeError::Certificate)?;
            Some(identity)
        }
    };
    Ok((stream, identity))
}

impl<S> MaybeTls<ServerStream<S>, S> {
    /// The socket below TLS.
    pub fn socket(&self) -> &S {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => stream.get_ref().0,
        }
    }

    /// The host name to which the client connects, if it has sent one (SNI, RFC 6066 section 3).
    /// Clients that connect to an IP address send none.
    pub fn requested_host(&self) -> Option<&str> {
        self.tls()?.get_ref().1.server_name()
    }

    /// Whether a TLS handshake has selected HTTP/2 (ALPN).
    pub fn chose_http2(&self) -> bool {
        self.tls()
            .is_some_and(|stream| stream.get_ref().1.alpn_protocol() == Some(b"h2"))
    }
}

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeError {
    /// The client closed the connection early: a port scan, a health check, an impatient user.
    #[error("client closed the connection during the handshake")]
    Closed,
    /// The connection broke.
    #[error("connection failed during the handshake: {0}")]
    Io(#[source] io::Error),
    /// The first bytes are not TLS; most often plain HTTP sent to a TLS port.
    #[error("client does not speak TLS (http:// instead of https://?)")]
    NotTls,
    /// No common version, cipher suite, group or application protocol.
    #[error("client and server have no common TLS parameters: {0}")]
    Incompatible(String),
    /// The client presented no certificate.
    #[error("client presented no certificate")]
    NoCertificate,
    /// The client's certificate is refused.
    #[error("client certificate refused: {0}")]
    Certificate(#[source] CertRejection),
    /// The client ended the handshake, usually because it does not trust the server's certificate.
    #[error("client refused the connection with alert {0}")]
    Alert(String),
    /// The client violated the TLS protocol.
    #[error("TLS protocol error: {0}")]
    Protocol(String),
}

impl HandshakeError {
    /// A short fixed word for metric labels.
    pub fn label(&self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Io(_) => "io",
            Self::NotTls => "not_tls",
            Self::Incompatible(_) => "incompatible",
            Self::NoCertificate => "no_certificate",
            Self::Certificate(_) => "certificate",
            Self::Alert(_) => "alert",
            Self::Protocol(_) => "protocol",
        }
    }

    fn from_io(error: io::Error) -> Self {
        if let Some(tls) = tls_error(&error) {
            return Self::from_tls(tls);
        }
        match error.kind() {
            io::ErrorKind::UnexpectedEof
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionAborted
            | io::ErrorKind::BrokenPipe => Self::Closed,
            _ => Self::Io(error),
        }
    }

    fn from_tls(error: &rustls::Error) -> Self {
        use rustls::Error as E;
        match error {
            E::InvalidCertificate(reason) => Self::Certificate(CertRejection::from_rustls(reason)),
            E::NoCertificatesPresented => Self::NoCertificate,
            E::InvalidMessage(
                InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
            ) => Self::NotTls,
            E::PeerIncompatible(why) => Self::Incompatible(incompatibility(why)),
            E::NoApplicationProtocol => {
                Self::Incompatible("no common application protocol (ALPN)".to_owned())
            }
            E::AlertReceived(AlertDescription::CloseNotify) => Self::Closed,
            E::AlertReceived(alert) => Self::Alert(format!("{alert:?}")),
            other => Self::Protocol(other.to_string()),
        }
    }
}

fn incompatibility(why: &PeerIncompatible) -> String {
    match why {
        PeerIncompatible::SupportedVersionsExtensionRequired
        | PeerIncompatible::Tls13RequiredForQuic
        | PeerIncompatible::Tls12NotOffered
        | PeerIncompatible::Tls12NotOfferedOrEnabled => {
            "it offers no TLS version that is enabled here".to_owned()
        }
        PeerIncompatible::NoCipherSuitesInCommon => "no common cipher suite".to_owned(),
        other => format!("{other:?}"),
    }
}
