//! Binding the sockets of a listener's URL.

use holdfast_config::{Config, Host, ListenUrl, UrlEndpoint};
use socket2::{Domain, SockAddr, Type};
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

/// Connections that may wait to be accepted. The kernel reduces it to `net.core.somaxconn`, which
/// is 4096 on current systems.
const BACKLOG: i32 = 4096;
/// With port 0 and `localhost`: how many ports are tried until the port chosen for IPv4 is also
/// free for IPv6.
const PORT_ATTEMPTS: usize = 16;
/// Only the server's user may connect: connecting to a unix socket needs write permission.
const SOCKET_MODE: u32 = 0o600;

/// Why a URL cannot be listened on.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The operating system refused to bind or to listen.
    #[error("cannot listen on {url}: {source}")]
    Bind {
        /// The URL.
        url: ListenUrl,
        /// The cause.
        source: io::Error,
    },
    /// Another process listens on the unix socket.
    #[error("cannot listen on {url}: another process listens on it")]
    InUse {
        /// The URL.
        url: ListenUrl,
    },
    /// The path exists and is not a socket.
    #[error("cannot listen on {url}: {} exists and is not a socket", path.display())]
    NotASocket {
        /// The URL.
        url: ListenUrl,
        /// The file.
        path: PathBuf,
    },
    /// The host is a name, which may belong to another machine.
    #[error("cannot listen on {url}: the host must be an IP address or localhost")]
    HostName {
        /// The URL.
        url: ListenUrl,
    },
}

/// The listening sockets of one URL. The kernel queues connections from now on.
#[derive(Debug)]
pub struct BoundSockets {
    pub(super) listeners: Vec<Listener>,
}

#[derive(Debug)]
pub(super) enum Listener {
    Tcp(std::net::TcpListener),
    Unix(std::os::unix::net::UnixListener, SocketFile),
}

impl BoundSockets {
    /// The TCP sockets, for callers that accept without an [`Acceptor`](super::Acceptor). A unix
    /// socket is closed.
    pub fn into_tcp(self) -> Vec<std::net::TcpListener> {
        self.listeners
            .into_iter()
            .filter_map(|listener| match listener {
                Listener::Tcp(listener) => Some(listener),
                Listener::Unix(..) => None,
            })
            .collect()
    }
}

impl BoundSockets {
    /// Replaces port 0 in the URL with the port that the kernel chose.
    pub fn fill_in_port(&self, url: &mut ListenUrl) {
        if let UrlEndpoint::Tcp { port, .. } = &mut url.endpoint
            && let Some(address) = self.local_addrs().first()
        {
            *port = address.port();
        }
    }

    /// The TCP addresses, with the port that the kernel chose for port 0. Empty for a unix socket.
    pub(super) fn local_addrs(&self) -> Vec<SocketAddr> {
        self.listeners
            .iter()
            .filter_map(|listener| match listener {
                Listener::Tcp(listener) => listener.local_addr().ok(),
                Listener::Unix(..) => None,
            })
            .collect()
    }
}

/// Binds all sockets of a URL and listens on them. `localhost` means 127.0.0.1, and also ::1 if the
/// system has IPv6, because clients may try either first.
///
/// A unix socket without a listening process is replaced. The new one has mode 0600 before the
/// first client can connect, and is removed at shutdown.
///
/// # Errors
///
/// The URL cannot be listened on.
pub fn bind(url: &ListenUrl, config: &Config) -> Result<BoundSockets, ListenError> {
    let options = SocketOptions {
        reuse_port: config.socket_reuse_port,
    };
    bind_with(url, options)
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SocketOptions {
    /// SO_REUSEADDR is not an option but always set, as Go's runtime does for etcd regardless of
    /// `--socket-reuse-address`. Without it a restart fails while connections of the previous
    /// process are in TIME_WAIT.
    pub(super) reuse_port: bool,
}

pub(super) fn bind_with(
    url: &ListenUrl,
    options: SocketOptions,
) -> Result<BoundSockets, ListenError> {
    let bind_error = |source| ListenError::Bind {
        url: url.clone(),
        source,
    };
    let listeners = match &url.endpoint {
        UrlEndpoint::Socket { path } => vec![bind_unix(url, path)?],
        UrlEndpoint::Tcp {
            host: Host::Ip(ip),
            port,
        } => {
            let listener = bind_tcp(SocketAddr::new(*ip, *port), options).map_err(bind_error)?;
            vec![Listener::Tcp(listener)]
        }
        UrlEndpoint::Tcp {
            host: Host::Name(name),
            port,
        } if name.eq_ignore_ascii_case("localhost") => {
            let listeners = bind_localhost(*port, options).map_err(bind_error)?;
            listeners.into_iter().map(Listener::Tcp).collect()
        }
        UrlEndpoint::Tcp { .. } => return Err(ListenError::HostName { url: url.clone() }),
    };
    Ok(BoundSockets { listeners })
}

fn bind_tcp(address: SocketAddr, options: SocketOptions) -> io::Result<std::net::TcpListener> {
    let socket = socket2::Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    if options.reuse_port {
        socket.set_reuse_port(true)?;
    }
    if let IpAddr::V6(ip) = address.ip() {
        // [::] listens on all interfaces for both IPv4 and IPv6, as in Go; any other address only
        // for IPv6.
        socket.set_only_v6(!ip.is_unspecified())?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

fn bind_localhost(port: u16, options: SocketOptions) -> io::Result<Vec<std::net::TcpListener>> {
    let mut attempts = if port == 0 { PORT_ATTEMPTS } else { 1 };
    loop {
        attempts -= 1;
        let v4 = bind_tcp((Ipv4Addr::LOCALHOST, port).into(), options)?;
        let chosen = v4.local_addr()?.port();
        match bind_tcp((Ipv6Addr::LOCALHOST, chosen).into(), options) {
            Ok(v6) => return Ok(vec![v4, v6]),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                // Without this error, clients that try IPv6 first would reach another process.
                if attempts == 0 {
                    return Err(io::Error::new(
                        error.kind(),
                        format!("[::1]:{chosen} is in use by another process"),
                    ));
                }
            }
            // No IPv6 on this machine, or not on its loopback interface.
            Err(_) => return Ok(vec![v4]),
        }
    }
}

fn bind_unix(url: &ListenUrl, path: &Path) -> Result<Listener, ListenError> {
    let bind_error = |source| ListenError::Bind {
        url: url.clone(),
        source,
    };
    remove_stale_socket(url, path)?;
    let bind = || -> io::Result<Listener> {
        let socket = socket2::Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&SockAddr::unix(path)?)?;
        let file = SocketFile::new(path)?;
        // Clients cannot connect before `listen`, so the mode applies to all of them.
        fs::set_permissions(path, fs::Permissions::from_mode(SOCKET_MODE))?;
        socket.listen(BACKLOG)?;
        socket.set_nonblocking(true)?;
        Ok(Listener::Unix(socket.into(), file))
    };
    bind().map_err(bind_error)
}

/// Removes the socket file of a process that no longer runs.
fn remove_stale_socket(url: &ListenUrl, path: &Path) -> Result<(), ListenError> {
    let bind_error = |source| ListenError::Bind {
        url: url.clone(),
        source,
    };
    let metadata = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(bind_error(error)),
    };
    if !metadata.file_type().is_socket() {
        return Err(ListenError::NotASocket {
            url: url.clone(),
            path: path.to_owned(),
        });
    }
    match UnixStream::connect(path) {
        Ok(_) => Err(ListenError::InUse { url: url.clone() }),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            fs::remove_file(path).map_err(bind_error)
        }
        // A full backlog, another socket type or no permission: a process may still listen.
        Err(error) => Err(bind_error(error)),
    }
}

/// The file of a unix socket, removed on drop unless another process has replaced it.
#[derive(Debug)]
pub(super) struct SocketFile {
    path: PathBuf,
    device: u64,
    inode: u64,
}

impl SocketFile {
    fn new(path: &Path) -> io::Result<SocketFile> {
        let metadata = fs::symlink_metadata(path)?;
        Ok(SocketFile {
            path: std::path::absolute(path)?,
            device: metadata.dev(),
            inode: metadata.ino(),
        })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let is_same_file = fs::symlink_metadata(&self.path)
            .is_ok_and(|current| (current.dev(), current.ino()) == (self.device, self.inode));
        if is_same_file && let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove the unix socket");
        }
    }
}
