//! The web console of `holdfastctl console`: an HTTP server on the loopback interface that renders
//! pages from the responses of an etcd v3 cluster. `docs/operations/console.md` describes the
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
//! This crate must not know the server, flags, or passwords. Its caller logs in.

mod audit;
mod cluster;
mod diff;
mod format;
mod health;
mod html;
mod http_client;
mod json;
mod listing;
mod metrics;
mod names;
mod pages;
mod request;
mod rights;
mod sampler;
mod session;
mod sources;
mod span;
mod status;
mod value;

pub use health::{Severity, describe};
pub use http_client::http_get;
pub use status::ClusterStatus;

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::{Duration, SystemTime},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use holdfast_certs::{ClientTls, Target};
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use tokio::{
    net::TcpListener,
    sync::{Semaphore, mpsc},
};
use tonic::{Status, metadata::AsciiMetadataValue};

/// Maximum open connections. A browser uses six.
const MAX_CONNECTIONS: usize = 256;
/// A connection that sends no request for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed accept, for example without free file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The token of a login, as it is sent to the cluster.
pub type Token = AsciiMetadataValue;

/// How the console reaches the cluster, and as whom.
pub struct Settings {
    /// The endpoints that the user gave; at least one.
    pub endpoints: Vec<Target>,
    /// The CA and the user's certificate.
    pub tls: Option<ClientTls>,
    /// The user's name, if the credentials tell it. It is needed for etcd, which has no WhoAmI.
    pub user: Option<String>,
    /// The token of the first login.
    pub token: Option<Token>,
    /// The certificates in the user's own files.
    pub certificates: Vec<Certificate>,
    /// Timeout for a connection.
    pub dial_timeout: Duration,
    /// Timeout for a request.
    pub request_timeout: Duration,
}

/// A certificate whose expiry the overview shows.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// What it is, such as "your client certificate".
    pub name: String,
    /// The end of its validity.
    pub not_after: SystemTime,
}

/// The user that a JSON Web Token names. Nothing is verified: that is the server's task.
pub fn user_of_token(token: &str) -> Option<String> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: serde_json::Value = serde_json::from_slice(&claims).ok()?;
    let name = claims.get("username").or_else(|| claims.get("sub"))?;
    name.as_str().map(str::to_owned)
}

/// What all requests share.
struct App {
    session: session::Session,
    cluster: cluster::Cluster,
    rights: rights::RightsCache,
    samples: sampler::Samples,
    long_keys: names::LongKeys,
    hints: listing::Hints,
    activity: audit::ActivityCache,
    /// The server ends an audit search when the next one begins, so searches take turns.
    audit_turn: tokio::sync::Mutex<()>,
    watches: Arc<Semaphore>,
    certificates: Vec<Certificate>,
}

/// A console that listens, and serves one browser session.
pub struct Console {
    listener: TcpListener,
    address: SocketAddr,
    app: Arc<App>,
    logins: mpsc::Receiver<cluster::LoginRequest>,
}

impl Console {
    /// Listens on a random loopback address and a free port.
    ///
    /// Whoever has served an origin before can leave a service worker in the browser, which would
    /// see the token. So each run has a new origin. Ports alone are few enough to prepare them all.
    ///
    /// # Errors
    ///
    /// The address cannot be used, or there is no endpoint.
    pub async fn bind(settings: Settings) -> io::Result<Self> {
        if settings.endpoints.is_empty() {
            return Err(io::Error::other("there is no endpoint"));
        }
        let listener = TcpListener::bind((loopback_address(), 0)).await?;
        let address = listener.local_addr()?;
        let (sender, logins) = mpsc::channel(1);
        let app = Arc::new(App {
            session: session::Session::new(address),
            certificates: settings.certificates.clone(),
            cluster: cluster::Cluster::new(settings, sender),
            rights: rights::RightsCache::default(),
            samples: sampler::Samples::default(),
            long_keys: names::LongKeys::default(),
            hints: listing::Hints::default(),
            activity: audit::ActivityCache::default(),
            audit_turn: tokio::sync::Mutex::default(),
            watches: Arc::new(Semaphore::new(pages::MAX_WATCHES)),
        });
        Ok(Self {
            listener,
            address,
            app,
            logins,
        })
    }

    /// Where the console listens. A tunnel must have the same address at the browser's end.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The link with the one-time token. Whoever opens it first gets the session.
    pub fn link(&self) -> String {
        self.app.session.link()
    }

    /// An HTML document that leads to [`Console::link`]. A browser can be started with the path of
    /// such a file, so that the token is not among its arguments, which other users can read.
    pub fn launch_page(&self) -> String {
        html::forward(&self.link()).into_string()
    }

    /// Serves until the future is dropped. `log_in` is called when the cluster refuses the token,
    /// and returns a new one.
    pub async fn serve(self, log_in: impl AsyncFn() -> Result<Option<Token>, Status>) {
        let mut logins = self.logins;
        let answer_logins = async {
            while let Some(reply) = logins.recv().await {
                // The request that asked may have been cancelled.
                let _ = reply.send(log_in().await);
            }
        };
        // The first page needs the rights. If they cannot be read now, that page says why.
        let read_rights = async { drop(self.app.rights.get(&self.app.cluster).await) };
        tokio::join!(
            answer_logins,
            accept(self.listener, self.app.clone()),
            Box::pin(sampler::run(&self.app)),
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
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Ok(slot) = slots.clone().acquire_owned().await {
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
            drop(slot);
        });
    }
}
