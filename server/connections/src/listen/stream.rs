//! Accepted connections before and after their handshake.

use holdfast_certs::{MaybeTls, ServerStream, TcpOrUnix};

/// An accepted non-blocking socket that is not registered with a runtime yet.
#[derive(Debug)]
pub enum Socket {
    /// TCP.
    Tcp(std::net::TcpStream),
    /// A Unix socket.
    Unix(std::os::unix::net::UnixStream),
}

/// An established connection, ready for HTTP.
pub type Stream = MaybeTls<ServerStream<TcpOrUnix>>;
