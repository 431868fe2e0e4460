//! Moves tenants between clusters, on the thread `hf-move` (`docs/internals/moves.md`).
//!
//! `holdfast_replica::moves` has the logic. This module gives it threads, connections and
//! settings. The *source* is the cluster that a tenant leaves, the *target* the one that receives
//! it, and the *fleet* all clusters that trust each other for moves.

mod admission;
mod leader;
mod listener;
pub(crate) mod problems;
mod protections;
mod tasks;

pub(crate) use protections::departure;

use crate::security::tls::ListenerTls;
use holdfast_backup::continuous::Uploader;
use holdfast_config::Config;
use holdfast_node::Node;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Tenants that a cluster sends at once. Each has a connection, and keeps old files of the store.
pub(crate) const MOVES_MAX: usize = 16;
/// Histories that are copied at once. Each can keep a core busy on both sides.
const COPIES_MAX: usize = 2;

/// The file descriptors of all connections between clusters. The additional one is for inquiries
/// about ended moves.
pub(crate) const DESCRIPTORS_MAX: u64 =
    (MOVES_MAX + 1 + listener::HANDSHAKES_MAX + listener::CONNECTIONS_MAX) as u64;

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
    uploader: Option<Arc<Uploader>>,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_name("hf-move-task")
        .build()?;
    let context = Arc::new(leader::MoveContext {
        node: node.clone(),
        client_tls,
        uploader,
        copy_permits: Arc::new(Semaphore::new(COPIES_MAX)),
    });
    if let Some((socket, tls)) = socket.zip(node.fleet_tls.clone()) {
        let _context = runtime.enter();
        socket.set_nonblocking(true)?;
        tracing::info!(address = %socket.local_addr()?, "listening for other clusters");

        runtime.spawn(listener::serve(socket.try_into()?, tls, context.clone()));
    }
    runtime.spawn(tasks::send_all(context.clone()));
    runtime.spawn(tasks::follow_up_all(context));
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
