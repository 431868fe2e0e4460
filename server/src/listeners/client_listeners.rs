//! Client listeners: URLs grouped by socket, and the APIs served on each.

use super::router::ServedApis;
use holdfast_config::{Config, ListenUrl, UrlEndpoint};
use holdfast_connections::listen::ListenerPurpose;

/// A listening socket for clients.
pub(crate) struct ClientListener {
    /// One URL, or `http://` and `https://` URLs of the same socket. The first byte of a client
    /// shows whether it uses TLS.
    pub(crate) urls: Vec<ListenUrl>,
    pub(crate) apis: ServedApis,
}

impl ClientListener {
    pub(crate) fn accepts_tls(&self) -> bool {
        self.urls.iter().any(ListenUrl::is_tls)
    }

    pub(crate) fn accepts_plaintext(&self) -> bool {
        self.urls.iter().any(|url| !url.is_tls())
    }

    /// Whether `url` differs from this listener's URL only in its scheme, so that both can use one
    /// socket.
    fn can_share_socket(&self, url: &ListenUrl, apis: ServedApis) -> bool {
        let is_same_address = matches!(url.endpoint, UrlEndpoint::Tcp { port: 1.., .. })
            && self.urls.iter().all(|own| own.endpoint == url.endpoint);
        let is_other_scheme = self.urls.iter().all(|own| own.is_tls() != url.is_tls());
        is_same_address && is_other_scheme && self.apis == apis
    }
}

/// APIs of the unix socket in the data directory.
pub(crate) fn root_socket_apis() -> ServedApis {
    ServedApis {
        grpc: true,
        http: false,
        purpose: ListenerPurpose::Clients,
    }
}

/// All client listeners. With `--listen-client-http-urls`, the client URLs serve only gRPC.
pub(crate) fn client_listeners(config: &Config) -> Vec<ClientListener> {
    let has_http_urls = !config.listen_client_http_urls.is_empty();
    let apis = |grpc, http, purpose| ServedApis {
        grpc,
        http,
        purpose,
    };
    let lists = [
        (
            &config.listen_client_urls,
            apis(true, !has_http_urls, ListenerPurpose::Clients),
        ),
        (
            &config.listen_client_http_urls,
            apis(false, true, ListenerPurpose::Clients),
        ),
        (
            &config.listen_metrics_urls,
            apis(false, true, ListenerPurpose::Metrics),
        ),
    ];
    let mut listeners: Vec<ClientListener> = Vec::new();
    for (urls, apis) in lists {
        for url in urls {
            match listeners
                .iter_mut()
                .find(|listener| listener.can_share_socket(url, apis))
            {
                Some(listener) => listener.urls.push(url.clone()),
                None => listeners.push(ClientListener {
                    urls: vec![url.clone()],
                    apis,
                }),
            }
        }
    }
    listeners
}
