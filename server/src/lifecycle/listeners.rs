//! Binds the sockets for clients and other members.

use super::AnyError;
use crate::listeners::client_listeners::{ClientListener, client_listeners};
use crate::listeners::serve::Listener;
use crate::security::tls::{ListenerTls, TlsSetupError};
use holdfast_config::{Config, ListenUrl};
use holdfast_connections::listen::{self, BoundSockets, ListenError, ListenerPurpose};
use holdfast_node::Node;
use holdfast_peer::PeerListener;
use holdfast_storage::datadir::DataDir;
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

/// Binds the ports for other members.
pub(super) fn bind_peer_ports(node: &Node) -> Result<Vec<PeerListener>, AnyError> {
    let mut listeners = Vec::new();
    for url in &node.settings().listen_peer_urls {
        let bound = listen::bind(url, &node.config)
            .map_err(|error| explain_address_in_use(error, "--listen-peer-urls"))?;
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

/// If the address is taken, says what to do.
fn explain_address_in_use(error: ListenError, flag: &str) -> AnyError {
    let (url, what) = match &error {
        ListenError::Bind { url, source } if source.kind() == ErrorKind::AddrInUse => (url, "port"),
        ListenError::InUse { url } => (url, "path"),
        _ => return error.into(),
    };
    format!(
        "cannot listen on {url}: Address already in use. Stop the process that has it \
         (`sudo ss -anp` shows it), or choose another {what} with {flag}"
    )
    .into()
}
