//! Recovery when no user can log in as root: a unix socket in the data directory whose clients are
//! root. A user with access to this directory can already read and change all data.
//!
//! The socket is open only for some minutes after a request, which is a file in the directory.

use super::client_listeners::root_socket_apis;
use super::serve::Listener;
use holdfast_auth::ROOT;
use holdfast_config::{Config, ListenUrl, Scheme, UrlEndpoint};
use holdfast_connections::listen::{self, Acceptor, BoundSockets, ListenerPurpose};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};
use tokio::sync::watch;

/// Created by `holdfastctl recover root`.
const REQUEST_FILE: &str = "open-root-socket";
const SOCKET_FILE: &str = "root.sock";
const REQUEST_POLL_INTERVAL: Duration = Duration::from_secs(1);
const OPEN_DURATION: Duration = Duration::from_secs(600);
/// Older requests were created while no server was running, and are ignored.
const REQUEST_AGE_MAX: Duration = Duration::from_secs(60);

/// Opens and closes the recovery socket.
pub(crate) struct RootSocket {
    request_path: PathBuf,
    socket: PathBuf,
    /// The open socket and when to close it. Dropping it removes the socket.
    acceptor: Option<(Acceptor, Instant)>,
    /// `false` closes all connections of the socket.
    is_open: watch::Sender<bool>,
}

impl RootSocket {
    pub(crate) fn new(data_dir: &Path) -> RootSocket {
        RootSocket {
            request_path: data_dir.join(REQUEST_FILE),
            socket: data_dir.join(SOCKET_FILE),
            acceptor: None,
            is_open: watch::Sender::new(false),
        }
    }

    /// The listener settings for connections of this socket.
    pub(crate) fn listener(&self) -> Listener {
        Listener {
            tls: None,
            accepts_plaintext: true,
            apis: root_socket_apis(),
            user: Some((ROOT.into(), self.is_open.subscribe())),
        }
    }

    /// Opens the socket on request and closes it after [`OPEN_DURATION`]. `accept` starts the
    /// acceptor for its connections. Never returns; dropping the future closes the socket.
    pub(crate) async fn run(
        mut self,
        config: &Config,
        accept: impl Fn(Vec<(BoundSockets, ListenerPurpose)>) -> io::Result<Acceptor>,
    ) -> Infallible {
        loop {
            self.check_request(config, &accept);
            tokio::time::sleep(REQUEST_POLL_INTERVAL).await;
        }
    }

    /// Closes the socket if its time is over, and opens it or extends its time if there is a
    /// request file.
    fn check_request(
        &mut self,
        config: &Config,
        accept: impl Fn(Vec<(BoundSockets, ListenerPurpose)>) -> io::Result<Acceptor>,
    ) {
        if self
            .acceptor
            .take_if(|(_, closes_at)| *closes_at <= Instant::now())
            .is_some()
        {
            self.is_open.send_replace(false);
            tracing::warn!("closed the recovery socket for root");
        }
        let requested_at =
            fs::symlink_metadata(&self.request_path).and_then(|file| file.modified());
        match fs::remove_file(&self.request_path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            // If the request cannot be removed, opening the socket would repeat forever.
            Err(error) => {
                tracing::error!(%error, file = %self.request_path.display(), "cannot remove the request file for the recovery socket");
                return;
            }
        }
        let age = requested_at
            .ok()
            .and_then(|requested_at| requested_at.elapsed().ok());
        if age.is_some_and(|age| age > REQUEST_AGE_MAX) {
            tracing::warn!(file = %self.request_path.display(), "ignored and removed an expired request for the recovery socket");
            return;
        }
        let closes_at = Instant::now() + OPEN_DURATION;
        if let Some((_, until)) = &mut self.acceptor {
            *until = closes_at;
            return;
        }
        let url = ListenUrl {
            scheme: Scheme::Unix,
            endpoint: UrlEndpoint::Socket {
                path: self.socket.clone(),
            },
        };
        let opened = listen::bind(&url, config)
            .map_err(io::Error::other)
            .and_then(|bound| accept(vec![(bound, ListenerPurpose::Clients)]));
        match opened {
            Ok(acceptor) => {
                self.acceptor = Some((acceptor, closes_at));
                self.is_open.send_replace(true);
                let socket = self.socket.display();
                let seconds = OPEN_DURATION.as_secs();
                tracing::warn!(%socket, seconds, "opened the recovery socket (`holdfastctl recover root`): anyone who can open it is root");
            }
            Err(error) => tracing::error!(%error, "cannot open the recovery socket for root"),
        }
    }
}
