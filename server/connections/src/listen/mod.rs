//! Listeners: sockets, distribution of connections to workers, and handshakes.
//!
//! [`bind`] creates the sockets. An [`Acceptor`] thread accepts connections, enforces the
//! connection limits and distributes them to the workers. [`establish`] makes a [`Stream`] of each
//! connection on its worker's runtime. Limits apply to:
//!
//! * connections: in total, per source and per identity
//! * handshakes: their number, duration and rate
//! * log lines that unauthenticated clients cause

mod acceptor;
mod bind;
mod handshake;
mod permit;
mod slots;
mod stream;

pub use acceptor::{AcceptedConnection, Acceptor, AcceptorOptions, ListenerPurpose};
pub use bind::{BoundSockets, ListenError, bind};
pub use handshake::{PendingHandshakes, TlsMode, establish};
pub use permit::{ConnectionLimit, ConnectionPermit};
pub use slots::{Slot, Slots};
pub use stream::{Socket, Stream};

#[cfg(test)]
mod tests;
