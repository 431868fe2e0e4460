//! The one place that configures gRPC channels to Holdfast.

use std::{
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use holdfast_certs::{ClientIo, ConnectError, Target, TlsConnector};
use hyper::Uri;
use hyper_util::rt::TokioIo;
use tonic::{codegen::Service, transport::Endpoint};

/// The timeouts of a connection.
#[derive(Debug, Clone, Copy)]
pub struct ChannelOptions {
    /// Covers name resolution, the TCP connection and the TLS handshake.
    pub connect_timeout: Duration,
    /// The interval of HTTP/2 pings, which detect a member that has vanished. `None` sends none.
    pub ping_interval: Option<Duration>,
    /// The connection is closed if a ping gets no response within this time.
    pub ping_timeout: Duration,
    /// Whether pings are also sent while no request is open. etcd closes such a connection.
    pub pings_while_idle: bool,
}

impl ChannelOptions {
    /// tonic's builder for a channel to `target`. It needs a connector of `holdfast-certs`.
    pub fn endpoint(&self, target: &Target) -> Endpoint {
        let endpoint = Endpoint::from(target.dial_uri())
            .origin(target.origin())
            .connect_timeout(self.connect_timeout)
            .keep_alive_timeout(self.ping_timeout)
            .keep_alive_while_idle(self.pings_while_idle);
        match self.ping_interval {
            Some(interval) => endpoint.http2_keep_alive_interval(interval),
            None => endpoint,
        }
    }
}

pub(crate) type ConnectObserver = Arc<dyn Fn(SocketAddr) + Send + Sync>;

/// Opens the connections of a channel, and reports the local address of each.
pub(crate) struct Connector {
    pub(crate) inner: TlsConnector,
    pub(crate) on_connect: Option<ConnectObserver>,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<ClientIo>;
    type Error = ConnectError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (connecting, on_connect) = (self.inner.call(uri), self.on_connect.clone());
        Box::pin(async move {
            let stream = connecting.await?;
            if let Some((on_connect, address)) = on_connect.zip(stream.inner().local_address()) {
                on_connect(address);
            }
            Ok(stream)
        })
    }
}
