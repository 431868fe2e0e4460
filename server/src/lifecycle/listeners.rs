//! Binds the sockets for clients and other members.

use super::AnyError;
use super::port_owner::{self, PortOwner};
use crate::listeners::client_listeners::{ClientListener, client_listeners};
use crate::listeners::serve::Listener;
use crate::security::tls::{ListenerTls, TlsSetupError};
use holdfast_config::{Config, ListenUrl};
use holdfast_connections::listen::{self, BoundSockets, ListenError, ListenerPurpose};
use holdfast_node::Node;
use holdfast_peer::PeerListener;
use holdfast_storage::datadir::DataDir;
use std::collections::HashMap;
use std::io::ErrorKind;
use std::sync::Arc;

/// Bound sockets for clients, with their configuration.
pub(super) struct ClientSockets {
    pub(super) endpoints: Vec<ClientListener>,
    pub(super) sockets: Vec<(BoundSockets, ListenerPurpose)>,
}

impl ClientSockets {
    pub(super) fn bind(config: &Config) -> Result<ClientSockets, AnyError> {
        let mut endpoints = client_listeners(config);
        let mut sockets = Vec::new();
        for endpoint in &mut endpoints {
            for url in endpoint.urls.iter_mut().take(1) {
                let socket = listen::bind(url, config).or_else(|error| {
                    // If another process uses this data directory, report that instead: it probably
                    // uses the port, too.
                    DataDir::check_free(&config.data_dir)?;
                    Err(explain_address_in_use(error, flag_of(url, config)))
                })?;
                // Replace port 0, so that the log shows the real port.
                socket.fill_in_port(url);
                sockets.push((socket, endpoint.apis.purpose));
            }
        }
        Ok(ClientSockets { endpoints, sockets })
    }

    /// The TLS settings and APIs of each socket.
    pub(super) fn listeners(
        &self,
        tls: Option<&Arc<ListenerTls>>,
    ) -> Result<Vec<Listener>, TlsSetupError> {
        let listener = |endpoint: &ClientListener| {
            let tls = match (endpoint.accepts_tls(), tls) {
                (false, _) => None,
                (true, Some(tls)) => Some(tls.clone()),
                (true, None) => return Err(TlsSetupError::MissingCertificate),
            };
            Ok(Listener {
                tls,
                accepts_plaintext: endpoint.accepts_plaintext(),
                apis: endpoint.apis,
                user: None,
            })
        };
        self.endpoints.iter().map(listener).collect()
    }
}

/// Binds the ports for other members. That happens inside the sandbox, which hides the sockets of
/// other processes. So [`PeerPorts::probe`] tries the ports earlier, and prepares errors that name
/// their owners.
pub(super) struct PeerPorts {
    errors: HashMap<ListenUrl, AnyError>,
}

impl PeerPorts {
    const FLAG: &str = "--listen-peer-urls";

    pub(super) fn probe(config: &Config) -> PeerPorts {
        let mut errors = HashMap::new();
        for url in &config.for_profile(config.profile).listen_peer_urls {
            if let Err(error) = listen::bind(url, config) {
                errors.insert(url.clone(), explain_address_in_use(error, Self::FLAG));
            }
        }
        PeerPorts { errors }
    }

    pub(super) fn bind(mut self, node: &Node) -> Result<Vec<PeerListener>, AnyError> {
        let mut listeners = Vec::new();
        for url in &node.settings().listen_peer_urls {
            let bound = listen::bind(url, &node.config).map_err(|error| {
                let prepared = self.errors.remove(url);
                prepared.unwrap_or_else(|| explain_address_in_use(error, Self::FLAG))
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
fn explain_address_in_use(error: ListenError, flag: &str) -> AnyError {
    let (url, what) = match &error {
        ListenError::Bind { url, source } if source.kind() == ErrorKind::AddrInUse => (url, "port"),
        ListenError::InUse { url } => (url, "path"),
        _ => return error.into(),
    };
    let owner = match port_owner::find(&url.endpoint) {
        Some(PortOwner { pid, .. }) if pid == std::process::id() => {
            "another listener of this server. Choose".to_owned()
        }
        Some(PortOwner { pid, name }) => format!("{name} (pid {pid}). Stop that process, or choose"),
        None => "a process that this user cannot see (`sudo ss -anp` shows it). Stop that process, or choose"
            .to_owned(),
    };
    format!("cannot listen on {url}: Address already in use by {owner} another {what} with {flag}")
        .into()
}
