//! Binds the sockets for clients and other members.

use super::AnyError;
use super::port_owner::{self, Owner};
use crate::listeners::client_listeners::{ClientListener, client_listeners};
use crate::listeners::serve::Listener;
use crate::security::tls::{ListenerTls, TlsSetupError};
use holdfast_config::{Config, ListenUrl};
use holdfast_connections::listen::{self, Bound, ListenError, Purpose};
use holdfast_node::Node;
use holdfast_peer::PeerListener;
use holdfast_storage::datadir::DataDir;
use std::collections::HashMap;
use std::io::ErrorKind;
use std::sync::Arc;

/// Bound sockets for clients, with their configuration.
pub(super) struct ClientSockets {
    pub(super) places: Vec<ClientListener>,
    pub(super) sockets: Vec<(Bound, Purpose)>,
}

impl ClientSockets {
    pub(super) fn bind(config: &Config) -> Result<ClientSockets, AnyError> {
        let mut places = client_listeners(config);
        let mut sockets = Vec::new();
        for place in &mut places {
            for url in place.urls.iter_mut().take(1) {
                let socket = listen::bind(url, config).or_else(|error| {
                    // If another process uses this data directory, report that instead: it probably
                    // uses the port, too.
                    DataDir::check_free(&config.data_dir)?;
                    Err(with_owner(error, flag_of(url, config)))
                })?;
                // Replace port 0, so that the log shows the real port.
                socket.complete(url);
                sockets.push((socket, place.surfaces.purpose));
            }
        }
        Ok(ClientSockets { places, sockets })
    }

    /// The TLS settings and APIs of each socket.
    pub(super) fn listeners(
        &self,
        tls: Option<&Arc<ListenerTls>>,
    ) -> Result<Vec<Listener>, TlsSetupError> {
        let listener = |place: &ClientListener| {
            let tls = match (place.speaks_tls(), tls) {
                (false, _) => None,
                (true, Some(tls)) => Some(tls.clone()),
                (true, None) => return Err(TlsSetupError::MissingCertificate),
            };
            Ok(Listener {
                tls,
                speaks_plaintext: place.speaks_plaintext(),
                surfaces: place.surfaces,
                user: None,
            })
        };
        self.places.iter().map(listener).collect()
    }
}

/// The ports for other members. They are bound in the sandbox, which hides the sockets of other
/// processes. So the errors that name a port's owner are prepared before.
pub(super) struct PeerPorts {
    errors: HashMap<ListenUrl, AnyError>,
}

impl PeerPorts {
    const FLAG: &str = "--listen-peer-urls";

    pub(super) fn probe(config: &Config) -> PeerPorts {
        let mut errors = HashMap::new();
        for url in &config.for_profile(config.profile).listen_peer_urls {
            if let Err(error) = listen::bind(url, config) {
                errors.insert(url.clone(), with_owner(error, Self::FLAG));
            }
        }
        PeerPorts { errors }
    }

    pub(super) fn bind(mut self, node: &Node) -> Result<Vec<PeerListener>, AnyError> {
        let mut listeners = Vec::new();
        for url in &node.settings().listen_peer_urls {
            let bound = listen::bind(url, &node.config).map_err(|error| {
                let prepared = self.errors.remove(url);
                prepared.unwrap_or_else(|| with_owner(error, Self::FLAG))
            })?;
            for socket in bound.into_tcp() {
                listeners.push(PeerListener {
                    socket,
                    tls: url.is_tls(),
                });
            }
            tracing::info!(address = %url, "listening for peer connections");
        }
        Ok(listeners)
    }
}

/// The flag that changes this URL of a client listener.
fn flag_of(url: &ListenUrl, config: &Config) -> &'static str {
    if config.quick_start {
        "--port"
    } else if config.listen_metrics_urls.contains(url) {
        "--listen-metrics-urls"
    } else if config.listen_client_http_urls.contains(url) {
        "--listen-client-http-urls"
    } else {
        "--listen-client-urls"
    }
}

/// If the address is taken, says by which process, and what to do.
fn with_owner(error: ListenError, flag: &str) -> AnyError {
    let (url, what) = match &error {
        ListenError::Bind { url, source } if source.kind() == ErrorKind::AddrInUse => (url, "port"),
        ListenError::InUse { url } => (url, "path"),
        _ => return error.into(),
    };
    let owner = match port_owner::find(&url.place) {
        Some(Owner { pid, .. }) if pid == std::process::id() => {
            "another listener of this server. Choose".to_owned()
        }
        Some(Owner { pid, name }) => format!("{name} (pid {pid}). Stop that process, or choose"),
        None => "a process that this user cannot see (`sudo ss -anp` shows it). Stop that process, or choose"
            .to_owned(),
    };
    format!("cannot listen on {url}: Address already in use by {owner} another {what} with {flag}")
        .into()
}
