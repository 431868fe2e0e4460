//! gRPC channels to clusters. They connect on first use, and reconnect after failures.

use std::{
    collections::HashMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use holdfast_certs::{ClientTls, Target, TlsConnector};
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint};

use crate::{
    error::Result,
    objects::CLIENT_PORT,
    pki::{Ca, root_request},
};

/// Longer than the server's own timeout of a proposal, whose error says more.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Covers name resolution, connection and handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval and the timeout of pings. A pod that vanishes does not close its connections.
const KEEP_ALIVE: Duration = Duration::from_secs(4);
/// Bounds the cache, because pods change their addresses.
const CACHE_TIME: Duration = Duration::from_mins(10);
/// Each channel has its own certificate, which must outlast [`CACHE_TIME`].
const CERTIFICATE_LIFETIME: Duration = Duration::from_hours(24);

/// A client port.
#[derive(PartialEq, Eq, Hash)]
pub(crate) struct Destination {
    /// The name that the server's certificate must cover.
    pub(crate) host: String,
    /// The address to use instead of resolving `host`.
    pub(crate) ip: Option<IpAddr>,
}

impl Destination {
    /// Opens a channel as the user root of `client_ca`.
    pub(crate) fn open(&self, server_ca: &Ca, client_ca: &Ca) -> Result<Channel> {
        let root = client_ca.issue(&root_request(CERTIFICATE_LIFETIME))?;
        let tls = ClientTls::in_memory(server_ca.cert_pem(), &root, &self.host)?;
        let target = Target::Tcp {
            host: self
                .ip
                .map_or_else(|| self.host.clone(), |ip| ip.to_string()),
            port: CLIENT_PORT,
            tls: true,
        };
        Ok(Endpoint::from(target.dial_uri())
            .origin(target.origin())
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(CALL_TIMEOUT)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(TlsConnector::fixed(Some(tls), target)))
    }
}

/// The cached channels of the platform's root.
#[derive(Default)]
pub(crate) struct Channels(Mutex<HashMap<Destination, (Instant, Channel)>>);

impl Channels {
    pub(crate) fn get(&self, destination: &Destination) -> Option<Channel> {
        let mut cache = self.0.lock();
        cache.retain(|_, (opened, _)| opened.elapsed() < CACHE_TIME);
        cache.get(destination).map(|(_, channel)| channel.clone())
    }

    pub(crate) fn insert(&self, destination: Destination, channel: Channel) {
        self.0.lock().insert(destination, (Instant::now(), channel));
    }

    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}
