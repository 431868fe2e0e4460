//! The worker threads, and the acceptor that distributes connections to them.

use crate::listeners::draining::AwayClients;
use crate::listeners::serve::{Dealer, Listener, Shared, spawn_worker};
use crate::metrics::Metrics;
use crate::monitoring::probe::NodeProbe;
use crate::security::tenants::TenantConnections;
use holdfast_connections::listen::{
    Acceptor, AcceptorOptions, Bound, Incoming, PendingHandshakes, Purpose, Throttle,
};
use holdfast_node::Node;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

pub(super) struct Workers {
    dealers: Arc<[Dealer]>,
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
        let shared = Arc::new(Shared {
            probe: Arc::new(NodeProbe::new(node.clone(), metrics.clone())),
            metrics: metrics.clone(),
            node: node.clone(),
            listeners,
            tenants,
            away_clients: AwayClients::default(),
            handshakes: PendingHandshakes::new(node.config.max_pending_handshakes),
            refusals: Throttle::new(1),
        });
        let started =
            (0..node.raft.mailboxes.workers()).map(|index| spawn_worker(index, shared.clone()));
        let (dealers, threads): (Vec<_>, Vec<_>) =
            started.collect::<io::Result<Vec<_>>>()?.into_iter().unzip();
        Ok(Workers {
            dealers: dealers.into(),
            metrics: metrics.clone(),
            threads,
        })
    }

    /// Accepts connections on these sockets. Their listeners start at index `first_listener`.
    pub(super) fn accept(
        &self,
        node: &Node,
        sockets: Vec<(Bound, Purpose)>,
        first_listener: usize,
    ) -> io::Result<Acceptor> {
        let options = AcceptorOptions {
            workers: self.dealers.len(),
            max_connections: node.config.max_connections,
            max_per_source: node.settings().max_connections_per_source.map(usize::from),
        };
        let dealers = self.dealers.clone();
        Acceptor::start(
            sockets,
            options,
            self.metrics.connections.clone(),
            move |worker, incoming| {
                let incoming = Incoming {
                    listener: first_listener + incoming.listener,
                    ..incoming
                };
                // Workers only end at shutdown; dropping the connection then closes it.
                let _ = dealers[worker].send(incoming);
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
