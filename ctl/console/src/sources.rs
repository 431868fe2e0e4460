//! The local addresses of the console's connections, by which it recognises its audit records.
//!
//! A header would not do, because any client could send it. The server takes a record's source from
//! the socket. Behind a proxy or NAT the addresses differ, and no record is recognised.

use std::{
    collections::VecDeque,
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use holdfast_certs::{ClientIo, ConnectError, TlsConnector};
use hyper::Uri;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tonic::codegen::Service;

use crate::format;

/// Two connections for each member of a large cluster. The oldest are forgotten.
const MAX_SOURCES: usize = 64;

/// Each address, with the time of its connection. Earlier, another program may have had the port.
#[derive(Clone, Default)]
pub(crate) struct Sources(Arc<Mutex<VecDeque<(SocketAddr, String)>>>);

impl Sources {
    pub(crate) fn add(&self, address: SocketAddr) {
        let mut all = self.0.lock();
        all.push_front((address, format::timestamp(format::now())));
        all.truncate(MAX_SOURCES);
    }

    /// Whether the source and the time of an audit record belong to one of the connections.
    pub(crate) fn contains(&self, source: &str, time: &str) -> bool {
        let Ok(mut source) = source.parse::<SocketAddr>() else {
            return false;
        };
        // An IPv6 listener sees IPv4 clients at mapped addresses.
        source.set_ip(source.ip().to_canonical());
        let all = self.0.lock();
        all.iter()
            .any(|(address, since)| *address == source && since.as_str() <= time)
    }
}

/// Adds the address of each new connection to `sources`.
pub(crate) struct RecordingConnector {
    pub(crate) inner: TlsConnector,
    pub(crate) sources: Sources,
}

impl Service<Uri> for RecordingConnector {
    type Response = TokioIo<ClientIo>;
    type Error = ConnectError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (connecting, sources) = (self.inner.call(uri), self.sources.clone());
        Box::pin(async move {
            let stream = connecting.await?;
            if let Some(address) = stream.inner().local_address() {
                sources.add(address);
            }
            Ok(stream)
        })
    }
}
