//! TLS between members: the listener and the outgoing connections, from one set of files.

use crate::key_material::unix_time;
use crate::role::HolderRole;
use crate::sources::{ListenerSpec, PeerListenerSpec};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Instant, SystemTime};
use std::{fmt, io};

use rustls::HandshakeKind;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::client::{ClientStream, ConnectError, server_name};
use crate::error::{CertRejection, TlsError, tls_error};
use crate::identity::CertificateIdentity;
use crate::member::{self, MemberClaim, MemberRefused};
use crate::peer_settings::{PeerPolicy, PeerTlsSettings};
use crate::server::ServerTls;

/// The TLS configuration for connections between members, in both directions. It is replaced as a
/// whole when its files change.
///
/// The handshake refuses certificates that no member can have: of another CA, expired, revoked, for
/// another purpose or for clients. In profile `strict` it also refuses those that name no member.
/// [`Self::check_member`] checks later whether the member is the claimed one.
pub struct PeerTls {
    listener: Arc<ServerTls>,
    policy: PeerPolicy,
}

impl PeerTls {
    /// Reads the files and builds the configuration. `listener().report()` has the warnings.
    ///
    /// # Errors
    ///
    /// A file that cannot be used, or settings that contradict each other.
    pub fn load(settings: PeerTlsSettings) -> Result<Self, TlsError> {
        let listener = settings.listener()?;
        let separate_pair = settings.separate_pair()?;
        let members = PeerListenerSpec {
            policy: settings.policy.clone(),
            separate_pair,
        };
        let listener = ServerTls::load_spec(ListenerSpec {
            listener,
            members: Some(members),
            owned: Arc::default(),
        })?;
        Ok(Self {
            listener: Arc::new(listener),
            policy: settings.policy,
        })
    }

    /// The listener for [`crate::accept`]. Its reload, generation and report are those of both
    /// directions. `accept` returns no identity only with [`PeerPolicy::Unverified`].
    pub fn listener(&self) -> &Arc<ServerTls> {
        &self.listener
    }

    /// Performs the handshake with the member at `host` (of its URL, without port) over an existing
    /// connection. The identity is `None` only with [`PeerPolicy::Unverified`].
    ///
    /// There is no deadline here. With TLS 1.3 the other side verifies this member's certificate
    /// after this returns. A refusal is then an error of the first read.
    ///
    /// # Errors
    ///
    /// The reason of the failure; [`ConnectError::Certificate`] if the other side's certificate was
    /// refused.
    pub async fn connect<T>(
        &self,
        io: T,
        host: &str,
    ) -> Result<(ClientStream<T>, Option<CertificateIdentity>), ConnectError>
    where
        T: AsyncRead + AsyncWrite + Unpin,
    {
        let name = server_name(host)?;
        let refused = |reason| ConnectError::Certificate {
            host: host.to_owned(),
            reason,
        };
        let tls_failure = |reason: &str| ConnectError::Tls {
            host: host.to_owned(),
            reason: reason.to_owned(),
        };
        let loaded = self.listener.loaded();
        // A listener for members always has an outgoing configuration.
        let config = loaded
            .outgoing
            .clone()
            .ok_or_else(|| tls_failure("no configuration for connections to members"))?;
        let stream = tokio_rustls::TlsConnector::from(config)
            .connect(name.clone(), io)
            .await
            .map_err(|error| match tls_error(&error) {
                Some(rustls::Error::InvalidCertificate(reason)) => {
                    refused(CertRejection::from_rustls(reason))
                }
                _ => ConnectError::handshake(host, error),
            })?;
        let connection = stream.get_ref().1;
        // Resumption is disabled. If a session were resumed anyway, the certificate below
        // would be one of an earlier session.
        if connection.handshake_kind() == Some(HandshakeKind::Resumed) {
            return Err(tls_failure("a session was resumed"));
        }
        if connection.alpn_protocol() != Some(b"h2".as_slice()) {
            return Err(ConnectError::NoHttp2(host.to_owned()));
        }
        let identity = match &loaded.clients {
            None => None,
            Some(trust) => {
                let chain = connection
                    .peer_certificates()
                    .ok_or_else(|| tls_failure("the server presented no certificate"))?;
                // The handshake has verified the chain already, with the same trust. This call
                // returns the identity.
                let now = unix_time(SystemTime::now());
                Some(
                    trust
                        .verify(chain, HolderRole::Server(&name), now)
                        .map_err(refused)?,
                )
            }
        };
        Ok((stream, identity))
    }

    /// Checks whether the holder of a verified certificate is the member that it claims to be. For
    /// connections of either direction, after the claim was received.
    ///
    /// # Errors
    ///
    /// In profile `strict`: the certificate names another member, or none. Otherwise only that
    /// there is no certificate.
    pub fn check_member(
        &self,
        peer: Option<&CertificateIdentity>,
        claim: &MemberClaim<'_>,
    ) -> Result<(), MemberRefused> {
        member::check_member(&self.policy, peer, claim)
    }

    /// Compares the certificate of an accepted connection with its source address, as etcd does
    /// unless `--peer-skip-client-san-verification` is given. A certificate with addresses or host
    /// names must have that address. Wildcards are tried with `member_hosts`, the hosts of all
    /// members' URLs. In profile `strict` the name counts, not the address.
    ///
    /// At most 16 host names are passed to `look_up`, all at once, with a timeout of 5 seconds.
    ///
    /// # Errors
    ///
    /// The certificate is for other addresses.
    pub async fn check_address<F>(
        &self,
        peer: &CertificateIdentity,
        remote: IpAddr,
        member_hosts: &[String],
        look_up: impl Fn(String) -> F,
    ) -> Result<(), MemberRefused>
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        match self.policy {
            PeerPolicy::AnyOfCa {
                skip_address_check: false,
                ..
            } => member::check_address(peer, remote, member_hosts, look_up).await,
            _ => Ok(()),
        }
    }

    /// Registers the certificate of a connected member until `peer` is dropped. Files that would
    /// refuse it are not loaded, and there are warnings before it expires.
    pub fn register_connected_member(&self, name: &str, peer: &Arc<CertificateIdentity>) {
        self.listener.peer_certificates.add(name, peer);
    }

    /// Whether a connection opened at `since` must be reopened, to see whether its holder has a new
    /// certificate by now: new files would refuse the present one.
    pub fn is_outdated(&self, peer: &CertificateIdentity, since: Instant) -> bool {
        self.listener.peer_certificates.is_outdated(peer, since)
    }

    /// Checks the holder of a live connection again, whichever side opened it, with the
    /// configuration in use and for the time `now`.
    ///
    /// # Errors
    ///
    /// The reason why the connection has to be closed.
    pub fn still_valid(
        &self,
        peer: &CertificateIdentity,
        now: SystemTime,
    ) -> Result<(), CertRejection> {
        self.listener.still_valid(peer, now)
    }
}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerTls")
            .field("policy", &self.policy)
            .field("listener", &self.listener)
            .finish()
    }
}
