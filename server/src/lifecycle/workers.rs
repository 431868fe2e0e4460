//! The worker threads, and the acceptor that distributes connections to them.

use crate::listeners::draining::AwayClients;
use crate::listeners::serve::{ConnectionSender, Listener, WorkerContext, spawn_worker};
use crate::metrics::Metrics;
use crate::monitoring::probe::NodeProbe;
use crate::security::tenants::TenantConnections;
use holdfast_connections::listen::{
    AcceptedConnection, Acceptor, AcceptorOptions, BoundSockets, ListenerPurpose,
    PendingHandshakes, Slots,
};
use holdfast_node::Node;
use holdfast_runtime::diagnostics::LogLimiter;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

pub(super) struct Workers {
    senders: Arc<[ConnectionSender]>,
    metrics: Arc<Metrics>,
    threads: Vec<JoinHandle<()>>,
}

impl Workers {
    pub(super) fn start(
        node: &Arc<Node>,
        metrics: &Arc<Metrics>,
        tenants: Arc<TenantConnections>,
        listeners: Vec<Listener>,
    ) -> io::Result<Workers> {
        let context = Arc::new(WorkerContext {
            probe: Arc::new(NodeProbe::new(node.clone(), metrics.clone())),
            metrics: metrics.clone(),
            node: node.clone(),
            listeners,
            tenants,
            away_clients: AwayClients::default(),
            handshakes: PendingHandshakes::new(node.config.max_pending_handshakes),
            // The accounts of authenticated clients share the other seven eighths.
            awaiting_login: Slots::new(node.config.max_connections / 8),
            refusals: LogLimiter::per_second(1),
        });
        let started =
            (0..node.raft.mailboxes.workers()).map(|index| spawn_worker(index, context.clone()));
        let (senders, threads): (Vec<_>, Vec<_>) =
            started.collect::<io::Result<Vec<_>>>()?.into_iter().unzip();
        Ok(Workers {
            senders: senders.into(),
            metrics: metrics.clone(),
            threads,
        })
    }

    /// Accepts connections on these sockets. Their listeners start at index `first_listener`.
    pub(super) fn accept(
        &self,
        node: &Node,
        sockets: Vec<(BoundSockets, ListenerPurpose)>,
        first_listener: usize,
    ) -> io::Result<Acceptor> {
        let options = AcceptorOptions {
            workers: self.senders.len(),
            max_connections: node.config.max_connections,
            max_per_source: node.settings().max_connections_per_source.map(usize::from),
        };
        let senders = self.senders.clone();
        Acceptor::start(
            sockets,
            options,
            self.metrics.connections.clone(),
            move |worker, incoming| {
                let incoming = AcceptedConnection {
                    listener: first_listener + incoming.listener,
                    ..incoming
                };
                // Workers only end at shutdown; dropping the connection then closes it.
                let _ = senders[worker].send(incoming);
            },
        )
    }

    /// Waits until the workers have closed their connections.
    pub(super) fn join(self) {
        for thread in self.threads {
            // A panic on a worker thread has already aborted the process.
            let _ = thread.join();
        }
    }
}
