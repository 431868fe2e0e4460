//! Recovery when no user can log in as root: a unix socket in the data directory whose clients are
//! root. A user with access to this directory can already read and change all data.
//!
//! The socket is open only for some minutes after a request, which is a file in the directory.

use super::client_listeners::root_surfaces;
use super::serve::Listener;
use holdfast_auth::ROOT;
use holdfast_config::{Config, ListenUrl, Place, Scheme};
use holdfast_connections::listen::{self, Acceptor, Bound, Purpose};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};
use tokio::sync::watch;

/// Created by `holdfastctl recover root`.
const REQUEST_FILE: &str = "open-root-socket";
const SOCKET_FILE: &str = "root.sock";
const REQUEST_POLL_INTERVAL: Duration = Duration::from_secs(1);
const OPEN_FOR: Duration = Duration::from_secs(600);
/// Older requests were created while no server was running, and are ignored.
const REQUEST_AGE_MAX: Duration = Duration::from_secs(60);

/// Opens and closes the recovery socket.
pub(crate) struct RootSocket {
    request: PathBuf,
    socket: PathBuf,
    /// The open socket and when to close it. Dropping it removes the socket.
    acceptor: Option<(Acceptor, Instant)>,
    /// `false` closes all connections of the socket.
    is_open: watch::Sender<bool>,
}

impl RootSocket {
    pub(crate) fn new(data_dir: &Path) -> RootSocket {
        RootSocket {
            request: data_dir.join(REQUEST_FILE),
            socket: data_dir.join(SOCKET_FILE),
            acceptor: None,
            is_open: watch::Sender::new(false),
        }
    }

    /// The listener settings for connections of this socket.
    pub(crate) fn listener(&self) -> Listener {
        Listener {
            tls: None,
            speaks_plaintext: true,
            surfaces: root_surfaces(),
            user: Some((ROOT.into(), self.is_open.subscribe())),
        }
    }

    /// Opens the socket on request and closes it after [`OPEN_FOR`]. `accept` starts the acceptor
    /// for its connections. Never returns; dropping the future closes the socket.
    pub(crate) async fn run(
        mut self,
        config: &Config,
        accept: impl Fn(Vec<(Bound, Purpose)>) -> io::Result<Acceptor>,
    ) -> Infallible {
        loop {
            self.look(config, &accept);
            tokio::time::sleep(REQUEST_POLL_INTERVAL).await;
        }
    }

    fn look(
        &mut self,
        config: &Config,
        accept: impl Fn(Vec<(Bound, Purpose)>) -> io::Result<Acceptor>,
    ) {
        if self
            .acceptor
            .take_if(|(_, end)| *end <= Instant::now())
            .is_some()
        {
            self.is_open.send_replace(false);
            tracing::warn!("closed the recovery socket for root");
        }
        let made = fs::symlink_metadata(&self.request).and_then(|file| file.modified());
        match fs::remove_file(&self.request) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            // If the request cannot be removed, opening the socket would repeat forever.
            Err(error) => {
                tracing::error!(%error, file = %self.request.display(), "cannot remove the request file for the recovery socket");
                return;
            }
        }
        let age = made.ok().and_then(|made| made.elapsed().ok());
        if age.is_some_and(|age| age > REQUEST_AGE_MAX) {
            tracing::warn!(file = %self.request.display(), "ignored and removed an expired request for the recovery socket");
            return;
        }
        let end = Instant::now() + OPEN_FOR;
        if let Some((_, until)) = &mut self.acceptor {
            *until = end;
            return;
        }
        let url = ListenUrl {
            scheme: Scheme::Unix,
            place: Place::Socket {
                path: self.socket.clone(),
            },
        };
        let opened = listen::bind(&url, config)
            .map_err(io::Error::other)
            .and_then(|bound| accept(vec![(bound, Purpose::Clients)]));
        match opened {
            Ok(acceptor) => {
                self.acceptor = Some((acceptor, end));
                self.is_open.send_replace(true);
                let socket = self.socket.display();
                let seconds = OPEN_FOR.as_secs();
                tracing::warn!(%socket, seconds, "opened the recovery socket (`holdfastctl recover root`): anyone who can open it is root");
            }
            Err(error) => tracing::error!(%error, "cannot open the recovery socket for root"),
        }
    }
}
