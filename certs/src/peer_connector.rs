//! A connector for an HTTP client that connects to one other member.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::SystemTime,
};

use http::Uri;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tower_service::Service;

use crate::{
    alerts::AlertStream,
    client::ConnectError,
    connector::{ClientIo, open_socket, tls_for},
    error::CertRejection,
    identity::CertificateIdentity,
    peer_tls::PeerTls,
    target::Target,
};

/// Opens connections to one member, and keeps the identity of the latest one. Clones share this.
///
/// There is no deadline here: the HTTP client's connect timeout covers name resolution, connection
/// and handshake.
#[derive(Debug, Clone)]
pub struct PeerConnector(Arc<ConnectorState>);

#[derive(Debug)]
struct ConnectorState {
    tls: Option<Arc<PeerTls>>,
    target: Target,
    last_identity: Mutex<Option<CertificateIdentity>>,
}

impl PeerConnector {
    /// Connects to `target`, whatever the URI of a request is (see [`Target::dial_uri`]). `https`
    /// needs `tls`.
    pub fn new(tls: Option<Arc<PeerTls>>, target: Target) -> Self {
        Self(Arc::new(ConnectorState {
            tls,
            target,
            last_identity: Mutex::default(),
        }))
    }

    /// The identity at the other end of the latest connection, for [`PeerTls::check_member`].
    /// `None` before the first connection, without TLS, and if members are not verified.
    pub fn identity(&self) -> Option<CertificateIdentity> {
        self.0.last_identity.lock().clone()
    }

    /// Checks the latest connection again, like [`PeerTls::still_valid`]; `Ok` if there is nothing
    /// to check.
    ///
    /// # Errors
    ///
    /// The reason why the connection has to be closed.
    pub fn still_valid(&self, now: SystemTime) -> Result<(), CertRejection> {
        match (&self.0.tls, self.identity()) {
            (Some(tls), Some(peer)) => tls.still_valid(&peer, now),
            _ => Ok(()),
        }
    }

    async fn connect(&self) -> Result<ClientIo, ConnectError> {
        let target = &self.0.target;
        let tls = tls_for(target, self.0.tls.as_ref())?;
        let socket = open_socket(target).await?;
        let (io, identity) = match tls {
            None => (ClientIo::Plain(socket), None),
            Some(tls) => {
                let (stream, identity) = tls.connect(socket, target.tls_host()).await?;
                (ClientIo::Tls(Box::new(AlertStream::new(stream))), identity)
            }
        };
        *self.0.last_identity.lock() = identity;
        Ok(io)
    }
}

impl Service<Uri> for PeerConnector {
    type Response = TokioIo<ClientIo>;
    type Error = ConnectError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.connect().await.map(TokioIo::new) })
    }
}
