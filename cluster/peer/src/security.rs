//! Plaintext and TLS connections between members, and the validity of their certificates.

use super::bounds::CHECK_INTERVAL;
use super::call_error::CallError;
use super::hello::KnownMember;
use super::resolve::{Origin, Resolver};
use holdfast_certs::{
    AlertStream, CertificateIdentity, ChannelBinding, MemberClaim, PeerTls, Revoked, Target, accept,
};
use holdfast_runtime::streams::Coalesce;
use hyper_util::rt::TokioIo;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Instant, SystemTime};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};

/// Security settings for connections between members.
#[derive(Clone, Debug)]
pub struct Security {
    /// TLS settings, for `https` URLs and TLS listeners.
    pub tls: Option<Arc<PeerTls>>,
    /// Whether plaintext is permitted. It is not if certificates must identify members.
    pub plaintext: bool,
    /// Resolves the host names of URLs and certificates.
    pub resolver: Resolver,
    /// Source address for outgoing connections; `None` if the system chooses it.
    pub dials_from: Option<IpAddr>,
}

/// A plaintext or TLS stream.
pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection after its handshake.
pub(super) struct SecuredStream {
    pub(super) io: TokioIo<Box<dyn Io>>,
    pub(super) peer_identity: ConnectionIdentity,
}

/// The certificate state of a connection.
#[derive(Clone)]
pub(super) struct ConnectionIdentity {
    /// `None` for a plaintext connection.
    tls: Option<Arc<PeerTls>>,
    /// `None` for a plaintext connection, or if certificates are not verified.
    identity: Option<Arc<CertificateIdentity>>,
    /// Generation of the TLS files with which the certificate was verified.
    generation: u64,
    channel: ChannelBinding,
    /// Set if the other end of an outgoing connection reports that this member's certificate is
    /// revoked.
    revoked: Revoked,
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum SecureError {
    #[error("{0}")]
    Url(#[from] holdfast_certs::TargetError),
    #[error("{0} is a unix socket: members are reached by TCP")]
    UnixSocket(String),
    #[error("{0} is plaintext, and members must use TLS here (https://)")]
    Plaintext(String),
    #[error("{0} needs TLS, which is not configured for members")]
    NoTls(String),
    #[error("cannot connect to {target}: {source}")]
    Io { target: String, source: io::Error },
    #[error(transparent)]
    Connect(#[from] holdfast_certs::ConnectError),
    #[error(transparent)]
    Accept(#[from] holdfast_certs::HandshakeError),
    #[error("the TLS session has no channel binding")]
    NoBinding,
    #[error("certificate of the other end: {0}")]
    Address(#[from] holdfast_certs::MemberRefused),
}

fn boxed(stream: impl Io + 'static) -> TokioIo<Box<dyn Io>> {
    TokioIo::new(Box::new(Coalesce::new(stream)))
}

impl Security {
    async fn connect(&self, addresses: &[SocketAddr]) -> io::Result<TcpStream> {
        let Some(from) = self.dials_from else {
            return TcpStream::connect(addresses).await;
        };
        let mut failed = io::Error::new(
            io::ErrorKind::AddrNotAvailable,
            format!("it has no address that can be reached from {from}"),
        );
        let reachable = addresses
            .iter()
            .filter(|address| address.is_ipv4() == from.is_ipv4());
        for address in reachable {
            let socket = match address {
                SocketAddr::V4(_) => TcpSocket::new_v4()?,
                SocketAddr::V6(_) => TcpSocket::new_v6()?,
            };
            socket.bind(SocketAddr::new(from, 0))?;
            match socket.connect(*address).await {
                Ok(connected) => return Ok(connected),
                Err(error) => failed = error,
            }
        }
        Err(failed)
    }

    /// Connects to a member's URL. Has no timeout.
    pub(super) async fn dial(&self, url: &str) -> Result<SecuredStream, SecureError> {
        let target = Target::parse(url, false)?;
        let tls = match (target.is_tls(), &self.tls, self.plaintext) {
            (true, Some(tls), _) => Some(tls.clone()),
            (true, None, _) => return Err(SecureError::NoTls(url.to_owned())),
            (false, _, true) => None,
            (false, _, false) => return Err(SecureError::Plaintext(url.to_owned())),
        };
        let Target::Tcp { host, port, .. } = &target else {
            return Err(SecureError::UnixSocket(url.to_owned()));
        };
        let failed = |source| SecureError::Io {
            target: target.to_string(),
            source,
        };
        let found = self.resolver.resolve(host, Origin::Url).await;
        let mut addresses = found.map_err(failed)?;
        for address in &mut addresses {
            address.set_port(*port);
        }
        let tcp = self.connect(&addresses).await.map_err(failed)?;
        // Messages are small and urgent.
        tcp.set_nodelay(true).map_err(failed)?;
        let Some(tls) = tls else {
            return Ok(SecuredStream::plain(tcp));
        };
        let generation = tls.listener().generation();
        let (stream, identity) = tls.connect(tcp, host).await?;
        let channel = ChannelBinding::of_client(&stream).ok_or(SecureError::NoBinding)?;
        let stream = AlertStream::new(stream);
        let revoked = stream.revoked();
        Ok(SecuredStream {
            io: boxed(stream),
            peer_identity: ConnectionIdentity {
                tls: Some(tls),
                identity: identity.map(Arc::new),
                generation,
                channel,
                revoked,
            },
        })
    }

    /// Performs the handshake of an incoming connection. Has no timeout.
    ///
    /// `hosts` are the host names in the URLs of all members.
    pub(super) async fn accept(
        &self,
        tcp: TcpStream,
        remote: SocketAddr,
        is_tls: bool,
        hosts: &[String],
    ) -> Result<SecuredStream, SecureError> {
        let tls = match (is_tls, &self.tls) {
            (true, Some(tls)) => tls.clone(),
            (true, None) => return Err(SecureError::NoTls(remote.to_string())),
            (false, _) if self.plaintext => return Ok(SecuredStream::plain(tcp)),
            (false, _) => return Err(SecureError::Plaintext(remote.to_string())),
        };
        let generation = tls.listener().generation();
        let (stream, identity) = accept(tls.listener(), tcp).await?;
        let channel = ChannelBinding::of_server(&stream).ok_or(SecureError::NoBinding)?;
        if let Some(identity) = &identity {
            let address = remote.ip().to_canonical();
            let look_up = |host: String| {
                let resolver = self.resolver.clone();
                let origin = if hosts.contains(&host) {
                    Origin::Url
                } else {
                    Origin::Certificate
                };
                async move { resolver.resolve(&host, origin).await }
            };
            tls.check_address(identity, address, hosts, look_up).await?;
        }
        Ok(SecuredStream {
            io: boxed(stream),
            peer_identity: ConnectionIdentity {
                tls: Some(tls),
                identity: identity.map(Arc::new),
                generation,
                channel,
                revoked: Revoked::default(),
            },
        })
    }
}

impl SecuredStream {
    fn plain(tcp: TcpStream) -> SecuredStream {
        SecuredStream {
            io: boxed(tcp),
            peer_identity: ConnectionIdentity {
                tls: None,
                identity: None,
                generation: 0,
                channel: ChannelBinding::PLAINTEXT,
                revoked: Revoked::default(),
            },
        }
    }
}

impl ConnectionIdentity {
    /// The channel binding that both ends sign.
    pub(super) fn channel(&self) -> ChannelBinding {
        self.channel
    }

    /// The name in the certificate, for display; `None` for a plaintext connection.
    pub(super) fn certificate_name(&self) -> Option<&str> {
        let identity = self.identity.as_ref()?;
        let uri = identity.uri_sans.first().map(String::as_str);
        uri.or(identity.common_name.as_deref())
    }

    /// Checks that the certificate belongs to the member with this name.
    ///
    /// # Errors
    /// The reason why it does not.
    pub(super) fn check_member_name(&self, name: &str, known: &KnownMember) -> Result<(), String> {
        let Some(tls) = &self.tls else {
            return Ok(());
        };
        let claim = MemberClaim {
            name,
            known: known.name.as_deref(),
            named_elsewhere: known.named_elsewhere,
        };
        tls.check_member(self.identity.as_deref(), &claim)
            .map_err(|refused| refused.to_string())
    }

    /// Records that the member called `name` uses this certificate and has proven its key. Reloaded
    /// TLS files that would refuse the certificate are then not applied.
    pub(super) fn record_member_name(&self, name: &str) {
        if let (Some(tls), Some(identity)) = (&self.tls, &self.identity) {
            tls.register_connected_member(name, identity);
        }
    }

    /// Determines why an outgoing connection failed: the other end may have reported a revoked
    /// certificate.
    pub(super) fn explain_error(&self, error: CallError) -> CallError {
        if self.revoked.is_set() {
            CallError::Revoked
        } else {
            error
        }
    }

    /// Waits until the certificate expires, or is refused by reloaded TLS files. Never completes
    /// for a connection without a certificate.
    pub(super) async fn wait_until_invalid(mut self) -> String {
        let (Some(tls), Some(identity)) = (self.tls.take(), self.identity.take()) else {
            return std::future::pending().await;
        };
        let since = Instant::now();
        let mut next_change = tls.listener().next_change(SystemTime::now());
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if tls.is_outdated(&identity, since) {
                return "the reloaded TLS files no longer accept it".to_owned();
            }
            let now = SystemTime::now();
            let generation = tls.listener().generation();
            // Verify again only after a reload, or when a time has passed at which validity can
            // change.
            let is_as_before =
                generation == self.generation && next_change.is_none_or(|change| now < change);
            if is_as_before && now < identity.not_after {
                continue;
            }
            next_change = tls.listener().next_change(now);
            if let Err(invalid) = tls.still_valid(&identity, now) {
                return invalid.to_string();
            }
            if now >= identity.not_after {
                return "it has expired".to_owned();
            }
            self.generation = generation;
        }
    }
}

impl fmt::Debug for ConnectionIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Holder")
            .field("tls", &self.tls.is_some())
            .field("verified", &self.identity.is_some())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn members_are_dialled_from_the_address_that_is_asked_for() {
        let from = Ipv4Addr::new(127, 0, 0, 2);
        let security = Security {
            tls: None,
            plaintext: true,
            resolver: Resolver::default(),
            dials_from: Some(from.into()),
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let other_family = SocketAddr::from(([0, 0, 0, 0, 0, 0, 0, 1], address.port()));
        let _connected = security.connect(&[other_family, address]).await;
        let (_, remote) = listener.accept().await.expect("a connection");
        assert_eq!(remote.ip(), from);
        assert!(security.connect(&[other_family]).await.is_err());
    }
}
