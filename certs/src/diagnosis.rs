//! Diagnoses why a client cannot talk to a server, by opening separate test connections.
//!
//! The error of a failed request seldom shows the cause: in TLS 1.3 the server refuses a
//! certificate after the client's handshake has ended, and a server that expects another protocol
//! only closes the connection.

use crate::error::{CertRejection, tls_error};
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::{
    AlertDescription as Alert, CertificateError, Error,
    version::{TLS12, TLS13},
};
use rustls_pki_types::UnixTime;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::alerts::AlertStream;
use crate::client::{ClientTls, any_server, client_config, server_name};
use crate::connector::open_socket;
use crate::provider::provider;
use crate::stream::TcpOrUnix;
use crate::target::Target;
use crate::webpki_limits::WebpkiLimit;

/// The client's preface of HTTP/2 with an empty SETTINGS frame (RFC 9113 section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The type of the frame that begins the server's preface.
const SETTINGS: u8 = 4;
/// The maximum number of a certificate's names that are reported.
const NAMES_MAX: usize = 16;

/// What keeps a client from talking to a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// The client uses plaintext, and the server TLS.
    SpeaksTls,
    /// The client uses TLS, and the server plaintext.
    SpeaksPlaintext,
    /// The server does not speak HTTP/2, and so not gRPC.
    NoHttp2,
    /// The two have no TLS version in common.
    TlsVersion,
    /// No CA that the client trusts has signed the server's certificate.
    ServerCaUnknown,
    /// The server's certificate is only for these names. Control characters are escaped.
    ServerNames(Vec<String>),
    /// The server's certificate expired at this time.
    ServerExpired(SystemTime),
    /// The server's certificate is valid from this time.
    ServerNotYetValid(SystemTime),
    /// The server's certificate has a feature that the client cannot evaluate.
    ServerUnsupported(WebpkiLimit),
    /// The server requires a certificate, and the client has none.
    CertificateRequired,
    /// The server does not trust the CA of the client's certificate.
    ClientCaUnknown,
    /// By the server's clock, the client's certificate has expired or is not valid yet.
    ClientOutOfDate,
    /// The client's certificate is revoked.
    ClientRevoked,
    /// The client's certificate lacks the extended key usage clientAuth.
    ClientWrongPurpose,
    /// The server refuses the client's certificate without saying why.
    ClientRefused,
}

/// Connects to `target` as a gRPC client would, but sends no request. `None` if that works, or if
/// the reason is unknown. This has no deadline: wrap it in a timeout.
pub async fn diagnose(tls: Option<&ClientTls>, target: &Target) -> Option<Obstacle> {
    match tls.filter(|_| target.is_tls()) {
        Some(tls) => diagnose_tls(tls, target).await,
        None => diagnose_plaintext(target).await,
    }
}

/// Whether the TLS server at `target` refuses HTTP/1.1. Listeners for members do, and listeners for
/// clients do not. This has no deadline: wrap it in a timeout.
pub async fn refuses_http1(target: &Target) -> bool {
    let refusal = Error::AlertReceived(Alert::NoApplicationProtocol);
    let outcome = unverified_handshake(target, "http/1.1").await;
    matches!(outcome, Some(Err(error)) if tls_error(&error) == Some(&refusal))
}

async fn diagnose_plaintext(target: &Target) -> Option<Obstacle> {
    let response = exchange_prefaces(open(target).await?).await;
    // The fourth byte of a frame is its type. With SETTINGS, plaintext HTTP/2 works.
    if matches!(response, Ok([_, _, _, SETTINGS, _])) {
        return None;
    }
    // Try TLS instead. Even an alert shows that the server speaks TLS.
    match unverified_handshake(target, "h2").await? {
        Ok(()) => Some(Obstacle::SpeaksTls),
        Err(error) if matches!(tls_error(&error), Some(Error::AlertReceived(_))) => {
            Some(Obstacle::SpeaksTls)
        }
        Err(_) => response.is_ok().then_some(Obstacle::NoHttp2),
    }
}

async fn diagnose_tls(tls: &ClientTls, target: &Target) -> Option<Obstacle> {
    let config = tls.config();
    let has_certificate = config.client_auth_cert_resolver.has_certs();
    let name = server_name(target.tls_host()).ok()?;
    let handshake = tokio_rustls::TlsConnector::from(config).connect(name, open(target).await?);
    let error = match handshake.await {
        Ok(stream) => {
            let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2".as_slice());
            match exchange_prefaces(AlertStream::new(stream)).await {
                Err(error) if tls_error(&error).is_some() => error,
                _ => return (!is_http2).then_some(Obstacle::NoHttp2),
            }
        }
        Err(error) => error,
    };
    match tls_error(&error) {
        Some(Error::InvalidCertificate(reason)) => obstacle_from_certificate_error(reason),
        Some(Error::AlertReceived(alert)) => obstacle_from_alert(*alert, has_certificate),
        Some(Error::PeerIncompatible(_)) => Some(Obstacle::TlsVersion),
        // The response was no TLS, or the connection was closed: try plaintext instead.
        Some(Error::InvalidMessage(_)) | None => {
            let response = exchange_prefaces(open(target).await?).await.ok()?;
            (response[3] == SETTINGS || &response == b"HTTP/").then_some(Obstacle::SpeaksPlaintext)
        }
        Some(_) => None,
    }
}

fn obstacle_from_certificate_error(reason: &CertificateError) -> Option<Obstacle> {
    let time =
        |at: &UnixTime| SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(at.as_secs()));
    Some(match reason {
        // The signature is bad if a new CA has the name of the trusted one.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            Obstacle::ServerCaUnknown
        }
        CertificateError::ExpiredContext { not_after, .. } => {
            Obstacle::ServerExpired(time(not_after)?)
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            Obstacle::ServerNotYetValid(time(not_before)?)
        }
        CertificateError::NotValidForNameContext { presented, .. } => {
            let names = presented.iter().filter_map(|name| host_in(name));
            Obstacle::ServerNames(names.take(NAMES_MAX).collect())
        }
        other => match CertRejection::from_rustls(other) {
            CertRejection::Unsupported(limit) => Obstacle::ServerUnsupported(limit),
            _ => return None,
        },
    })
}

/// The TLS library lists names as `DnsName("a.example")` and `IpAddress(::1)`.
fn host_in(listed: &str) -> Option<String> {
    let (kind, rest) = listed.split_once('(')?;
    let host = rest.strip_suffix(')')?.trim_matches('"');
    matches!(kind, "DnsName" | "IpAddress").then(|| host.escape_debug().to_string())
}

fn obstacle_from_alert(alert: Alert, has_certificate: bool) -> Option<Obstacle> {
    Some(match alert {
        Alert::ProtocolVersion => Obstacle::TlsVersion,
        Alert::NoApplicationProtocol => Obstacle::NoHttp2,
        Alert::CertificateRequired => Obstacle::CertificateRequired,
        // Older releases of Go, and so of etcd, send this alert for every problem.
        Alert::BadCertificate if !has_certificate => Obstacle::CertificateRequired,
        Alert::UnknownCA => Obstacle::ClientCaUnknown,
        Alert::CertificateExpired => Obstacle::ClientOutOfDate,
        Alert::CertificateRevoked => Obstacle::ClientRevoked,
        Alert::UnsupportedCertificate => Obstacle::ClientWrongPurpose,
        Alert::BadCertificate
        | Alert::CertificateUnknown
        | Alert::AccessDenied
        | Alert::DecryptError => Obstacle::ClientRefused,
        _ => return None,
    })
}

async fn open(target: &Target) -> Option<TcpOrUnix> {
    open_socket(target).await.ok()
}

/// Sends the HTTP/2 preface, and returns the first bytes of the server's response.
async fn exchange_prefaces(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<[u8; 5]> {
    stream.write_all(PREFACE).await?;
    stream.flush().await?;
    let mut first_bytes = [0; 5];
    stream.read_exact(&mut first_bytes).await?;
    Ok(first_bytes)
}

/// A handshake that accepts every server. It shows no certificate, and nothing is sent after it.
async fn unverified_handshake(target: &Target, alpn: &str) -> Option<io::Result<()>> {
    let (versions, alpn) = ([&TLS13, &TLS12], [alpn.to_owned()]);
    let config = client_config(provider(), &versions, any_server(), None, &alpn).ok()?;
    let name = server_name(target.tls_host()).ok()?;
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    Some(connector.connect(name, open(target).await?).await.map(drop))
}
