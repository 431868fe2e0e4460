//! Moves tenants between clusters, on the thread `hf-move` (`docs/internals/moves.md`).
//!
//! All errors here are gRPC statuses. FAILED_PRECONDITION aborts a move; any other is retried.

mod client;
mod level;
mod listener;
mod local;
mod source;
mod target;

pub(crate) use client::check_target;
pub(crate) use source::check_movable;

use crate::security::tls::ListenerTls;
use holdfast_config::Config;
use holdfast_node::Node;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;

/// Tenants that a cluster sends at once. Each has a connection, and keeps old files of the store.
pub(crate) const MOVES_MAX: usize = 16;
/// The file descriptors of all connections between clusters.
pub(crate) const DESCRIPTORS_MAX: u64 =
    (MOVES_MAX + listener::HANDSHAKES_MAX + listener::CONNECTIONS_MAX) as u64;

/// Binds `--listen-fleet-url`, if it is given.
pub(crate) fn bind(config: &Config) -> Result<Option<TcpListener>, String> {
    let bind = |address| {
        TcpListener::bind(address)
            .map_err(|error| format!("cannot listen on {address} for --listen-fleet-url: {error}"))
    };
    config
        .fleet
        .as_ref()
        .map(|fleet| bind(fleet.listen))
        .transpose()
}

/// Starts the thread, which ends at shutdown. It also runs without a socket, to report why a move
/// that another leader has begun does not continue.
pub(crate) fn start(
    node: &Arc<Node>,
    socket: Option<TcpListener>,
    client_tls: Option<Arc<ListenerTls>>,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_name("hf-move-read")
        .build()?;
    if let Some((socket, tls)) = socket.zip(node.fleet_tls.clone()) {
        let _context = runtime.enter();
        socket.set_nonblocking(true)?;
        tracing::info!(address = %socket.local_addr()?, "listening for other clusters");
        let receiver = target::Receiver {
            node: node.clone(),
            client_tls,
        };
        runtime.spawn(listener::serve(socket.try_into()?, tls, receiver));
    }
    runtime.spawn(source::run(node.clone()));
    let mut shutdown = node.lifecycle.shutdown.subscribe();
    let run = move || {
        let _ = runtime.block_on(shutdown.wait_for(|stops| *stops));
        runtime.shutdown_background();
    };
    std::thread::Builder::new()
        .name("hf-move".to_owned())
        .spawn(run)
        .map(drop)
}
