//! Client listeners: URLs grouped by socket, and the APIs served on each.

use super::router::Surfaces;
use holdfast_config::{Config, ListenUrl, Place};
use holdfast_connections::listen::Purpose;

/// A listening socket for clients.
pub(crate) struct ClientListener {
    /// One URL, or `http://` and `https://` URLs of the same socket. The first byte of a client
    /// shows whether it uses TLS.
    pub(crate) urls: Vec<ListenUrl>,
    pub(crate) surfaces: Surfaces,
}

impl ClientListener {
    pub(crate) fn speaks_tls(&self) -> bool {
        self.urls.iter().any(ListenUrl::is_tls)
    }

    pub(crate) fn speaks_plaintext(&self) -> bool {
        self.urls.iter().any(|url| !url.is_tls())
    }

    fn takes(&self, url: &ListenUrl, surfaces: Surfaces) -> bool {
        let is_same_place = matches!(url.place, Place::Tcp { port: 1.., .. })
            && self.urls.iter().all(|own| own.place == url.place);
        let is_other_scheme = self.urls.iter().all(|own| own.is_tls() != url.is_tls());
        is_same_place && is_other_scheme && self.surfaces == surfaces
    }
}

/// APIs of the unix socket in the data directory.
pub(crate) fn root_surfaces() -> Surfaces {
    Surfaces {
        grpc: true,
        http: false,
        purpose: Purpose::Clients,
    }
}

/// All client listeners. With `--listen-client-http-urls`, the client URLs serve only gRPC.
pub(crate) fn client_listeners(config: &Config) -> Vec<ClientListener> {
    let split = !config.listen_client_http_urls.is_empty();
    let surfaces = |grpc, http, purpose| Surfaces {
        grpc,
        http,
        purpose,
    };
    let lists = [
        (
            &config.listen_client_urls,
            surfaces(true, !split, Purpose::Clients),
        ),
        (
            &config.listen_client_http_urls,
            surfaces(false, true, Purpose::Clients),
        ),
        (
            &config.listen_metrics_urls,
            surfaces(false, true, Purpose::Metrics),
        ),
    ];
    let mut listeners: Vec<ClientListener> = Vec::new();
    for (urls, surfaces) in lists {
        for url in urls {
            match listeners
                .iter_mut()
                .find(|listener| listener.takes(url, surfaces))
            {
                Some(listener) => listener.urls.push(url.clone()),
                None => listeners.push(ClientListener {
                    urls: vec![url.clone()],
                    surfaces,
                }),
            }
        }
    }
    listeners
}
