//! The web console of `holdfastctl console`: an HTTP server on the loopback interface that renders
//! pages from the responses of an etcd v3 cluster. `docs/operations/monitoring.md` describes the
//! pages.
//!
//! # Invariants
//!
//! * **One gate.** Every request passes `session::guard`, and every form is checked in
//!   `request::Context`. No handler checks a session itself.
//! * **Data is never markup.** All HTML comes from `maud` templates, which escape their arguments.
//! * **The server decides what is permitted.** `rights` only chooses what to ask for and to show.
//! * **The work for a page is bounded**, whatever the cluster contains or sends.
//!
//! This module must not know the server, flags, or passwords. Its caller logs in.

mod audit;
mod changes;
mod cluster;
mod diff;
mod html;
mod json;
mod listing;
mod names;
mod pages;
mod request;
mod rights;
mod session;
mod sources;
mod span;
mod value;

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use holdfast_client::Client;
use holdfast_client::status::{Certificate, format, health, sampler};
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use tokio::{net::TcpListener, sync::Semaphore};

/// Maximum open connections. A browser uses six.
const MAX_CONNECTIONS: usize = 256;
/// A connection that sends no request for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed accept, for example without free file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The user that a JSON Web Token names. Nothing is verified: that is the server's task.
pub fn user_of_token(token: &str) -> Option<String> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: serde_json::Value = serde_json::from_slice(&claims).ok()?;
    let name = claims.get("username").or_else(|| claims.get("sub"))?;
    name.as_str().map(str::to_owned)
}

/// The state that all HTTP requests share.
struct App {
    session: session::Session,
    cluster: cluster::Cluster,
    rights: rights::RightsCache,
    samples: sampler::Samples,
    long_keys: names::LongKeys,
    hints: listing::WindowHints,
    activity: audit::ActivityCache,
    /// The server cancels an audit search when the next one begins, so only one may run at a time.
    audit_search_lock: tokio::sync::Mutex<()>,
    /// One permit for each watch that the browser may open.
    watches: Arc<Semaphore>,
    certificates: Vec<Certificate>,
}

/// A console that listens, and serves one browser session.
pub struct Console {
    listener: TcpListener,
    address: SocketAddr,
    app: Arc<App>,
}

impl Console {
    /// Listens on a random loopback address and a free port. `client` must have logged in, `user`
    /// is its user's name if the credentials tell it, and `certificates` are those of its files.
    ///
    /// A program that has served the same origin earlier can leave a service worker in the browser,
    /// which would see the token. So each run has a new origin. A random port is not enough,
    /// because an attacker could install a worker for every port.
    ///
    /// # Errors
    ///
    /// The address cannot be used.
    pub async fn bind(
        client: &Client,
        user: Option<String>,
        certificates: Vec<Certificate>,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind((loopback_address(), 0)).await?;
        let address = listener.local_addr()?;
        let app = Arc::new(App {
            session: session::Session::new(address),
            certificates,
            cluster: cluster::Cluster::new(client, user),
            rights: rights::RightsCache::default(),
            samples: sampler::Samples::default(),
            long_keys: names::LongKeys::default(),
            hints: listing::WindowHints::default(),
            activity: audit::ActivityCache::default(),
            audit_search_lock: tokio::sync::Mutex::default(),
            watches: Arc::new(Semaphore::new(pages::MAX_WATCHES)),
        });
        Ok(Self {
            listener,
            address,
            app,
        })
    }

    /// Where the console listens. A tunnel must have the same address at the browser's end.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The link with the one-time token. The first browser that opens it gets the session.
    pub fn link(&self) -> String {
        self.app.session.link()
    }

    /// An HTML document that leads to [`Console::link`]. A browser can be started with the path of
    /// such a file, so that the token is not among its arguments, which other users can read.
    pub fn launch_page(&self) -> String {
        html::forward(&self.link()).into_string()
    }

    /// Serves until the future is dropped.
    pub async fn serve(self) {
        let app = &self.app;
        let is_operator = || app.rights.last().is_some_and(|rights| rights.is_operator());
        // The first page needs the rights. If they cannot be read now, that page says why.
        let read_rights = async { drop(self.app.rights.get(&self.app.cluster).await) };
        tokio::join!(
            accept(self.listener, self.app.clone()),
            Box::pin(sampler::run(&app.cluster.client, &app.samples, is_operator)),
            Box::pin(read_rights),
        );
    }
}

/// Only Linux has all of `127.0.0.0/8` without configuration.
fn loopback_address() -> Ipv4Addr {
    match cfg!(target_os = "linux") {
        // Other programs use 127.0.x.x, and 127.255.255.255 is the broadcast address.
        true => Ipv4Addr::from_bits(rand::random_range(0x7f01_0000..0x7fff_0000)),
        false => Ipv4Addr::LOCALHOST,
    }
}

async fn accept(listener: TcpListener, app: Arc<App>) {
    let service = TowerToHyperService::new(pages::router(app));
    let connection_permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Ok(permit) = connection_permits.clone().acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        // Without the option, the connection is only slower.
        let _ = stream.set_nodelay(true);
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIMEOUT)
            .serve_connection(TokioIo::new(stream), service.clone());
        tokio::spawn(async move {
            // Browsers close connections at any time.
            let _ = connection.await;
            drop(permit);
        });
    }
}
