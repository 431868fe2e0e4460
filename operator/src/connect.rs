//! Clients of clusters. They connect on first use, and reconnect after failures.

use std::{
    collections::HashMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use holdfast_certs::{ClientTls, Target};
use holdfast_client::{ChannelOptions, Client, Options};
use parking_lot::Mutex;

use crate::{
    error::Result,
    objects::CLIENT_PORT,
    pki::{Ca, root_request},
};

/// Covers name resolution, connection and handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval and the timeout of pings. A pod that vanishes does not close its connections.
const KEEP_ALIVE: Duration = Duration::from_secs(4);
/// Bounds the cache, because pods change their addresses.
const CACHE_LIFETIME: Duration = Duration::from_mins(10);
/// Each client has its own certificate, which must outlast [`CACHE_LIFETIME`].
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
    /// Creates a client as the user root of `client_ca`.
    pub(crate) fn open(&self, server_bundle: &str, client_ca: &Ca) -> Result<Client> {
        let root = client_ca.issue(&root_request(CERTIFICATE_LIFETIME))?;
        let tls = ClientTls::in_memory(server_bundle, &root, &self.host)?;
        let target = Target::Tcp {
            host: self
                .ip
                .map_or_else(|| self.host.clone(), |ip| ip.to_string()),
            port: CLIENT_PORT,
            tls: true,
        };
        let options = Options {
            channel: ChannelOptions {
                connect_timeout: CONNECT_TIMEOUT,
                ping_interval: Some(KEEP_ALIVE),
                ping_timeout: KEEP_ALIVE,
                pings_while_idle: true,
            },
            // A failed reconciliation is repeated as a whole, with a new observation.
            retry_timeout: Duration::ZERO,
            ..Options::default()
        };
        Ok(Client::new(vec![target], Some(tls), None, options)?)
    }
}

/// The cached clients of the platform's root.
#[derive(Default)]
pub(crate) struct RootClients(Mutex<HashMap<Destination, (Instant, Client)>>);

impl RootClients {
    pub(crate) fn get(&self, destination: &Destination) -> Option<Client> {
        let mut cache = self.0.lock();
        cache.retain(|_, (opened, _)| opened.elapsed() < CACHE_LIFETIME);
        cache.get(destination).map(|(_, client)| client.clone())
    }

    pub(crate) fn insert(&self, destination: Destination, client: Client) {
        self.0.lock().insert(destination, (Instant::now(), client));
    }

    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}
