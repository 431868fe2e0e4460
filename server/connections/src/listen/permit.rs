//! Connection limits: in total and per source. Also the connection count of each worker.

use crate::metrics::ConnectionMetrics;
use holdfast_runtime::streams::SourceNetwork;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

/// Which limit a connection would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionLimit {
    /// `--max-connections`, for all clients together.
    Total,
    /// `--max-connections-per-source`.
    PerSource,
    /// One account's share of `--max-connections`.
    PerAccount,
}

impl ConnectionLimit {
    /// Value of the metric's label.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Total => "too_many",
            Self::PerSource => "too_many_from_source",
            Self::PerAccount => "too_many_of_identity",
        }
    }

    /// The flag that raises the limit.
    pub fn setting(self) -> &'static str {
        match self {
            Self::Total | Self::PerAccount => "--max-connections",
            Self::PerSource => "--max-connections-per-source",
        }
    }

    /// Counts a refused connection.
    pub fn count(self, metrics: &ConnectionMetrics) {
        metrics.count_refused(self.reason());
    }
}

/// Counts connections and enforces their limits.
pub(super) struct ConnectionLimiter {
    max_connections: usize,
    max_per_source: Option<usize>,
    metrics: Arc<ConnectionMetrics>,
    open: Mutex<OpenCounts>,
}

struct OpenCounts {
    total: usize,
    by_source: HashMap<SourceNetwork, usize>,
    by_worker: Vec<usize>,
    /// The worker that is preferred among equals (round robin).
    next_worker: usize,
}

impl ConnectionLimiter {
    pub(super) fn new(
        workers: usize,
        max_connections: usize,
        max_per_source: Option<usize>,
        metrics: Arc<ConnectionMetrics>,
    ) -> Arc<ConnectionLimiter> {
        Arc::new(ConnectionLimiter {
            max_connections,
            max_per_source,
            metrics,
            open: Mutex::new(OpenCounts {
                total: 0,
                by_source: HashMap::new(),

                by_worker: vec![0; workers.max(1)],
                next_worker: 0,
            }),
        })
    }

    /// Admits a connection and chooses its worker: the one with the fewest connections, round robin
    /// among equals.
    ///
    /// # Errors
    ///
    /// The limit that the connection would exceed.
    pub(super) fn admit(
        self: &Arc<Self>,
        peer: Option<IpAddr>,
    ) -> Result<ConnectionPermit, ConnectionLimit> {
        let mut open = self.open.lock();
        if open.total >= self.max_connections {
            return Err(ConnectionLimit::Total);
        }
        // Unix sockets have no address; their file mode restricts who may connect.
        let source = match (self.max_per_source, peer) {
            (Some(max_connections), Some(ip)) => {
                let source = SourceNetwork::of(ip);
                let count = open.by_source.entry(source).or_default();
                if *count >= max_connections {
                    return Err(ConnectionLimit::PerSource);
                }
                *count += 1;
                Some(source)
            }
            _ => None,
        };
        open.total += 1;
        let workers = open.by_worker.len();
        let worker = (open.next_worker..open.next_worker + workers)
            .map(|index| index % workers)
            .min_by_key(|worker| open.by_worker[*worker])
            .unwrap_or_default();
        open.by_worker[worker] += 1;
        open.next_worker = (worker + 1) % workers;
        drop(open);
        self.metrics.count_opened();
        Ok(ConnectionPermit {
            connections: self.clone(),
            source,

            worker,
        })
    }
}

impl OpenCounts {
    fn leave_source(&mut self, source: SourceNetwork) {
        if let Some(count) = self.by_source.get_mut(&source) {
            *count -= 1;
            if *count == 0 {
                self.by_source.remove(&source);
            }
        }
    }
}

/// The slot of an admitted connection, released on drop.
pub struct ConnectionPermit {
    connections: Arc<ConnectionLimiter>,
    source: Option<SourceNetwork>,
    worker: usize,
}

impl ConnectionPermit {
    /// The worker chosen for the connection.
    pub(super) fn worker(&self) -> usize {
        self.worker
    }

    /// Whether the connection counts for the limit of its address.
    pub fn counts_for_source(&self) -> bool {
        self.source.is_some()
    }

    /// Records that the client is authenticated. The connection then counts for its account instead
    /// of its address, because a Kubernetes API server needs thousands. Returns whether it has
    /// counted for its address until now.
    pub fn leave_source(&mut self) -> bool {
        let Some(source) = self.source.take() else {
            return false;
        };
        self.connections.open.lock().leave_source(source);
        true
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut open = self.connections.open.lock();
        open.total -= 1;
        open.by_worker[self.worker] -= 1;
        if let Some(source) = self.source {
            open.leave_source(source);
        }
        drop(open);
        self.connections.metrics.count_closed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_connection_goes_to_the_worker_with_the_fewest() {
        let connections = ConnectionLimiter::new(3, 100, None, ConnectionMetrics::detached());
        let mut permits: Vec<_> = (0..6)
            .map(|_| connections.admit(None).expect("room"))
            .collect();
        let workers: Vec<_> = permits.iter().map(ConnectionPermit::worker).collect();
        assert_eq!(workers, [0, 1, 2, 0, 1, 2]);
        // The connections of worker 1 end; new ones go there.
        permits.retain(|permit| permit.worker != 1);
        let next_worker: Vec<_> = (0..3)
            .map(|_| {
                let permit = connections.admit(None).expect("room");
                let worker = permit.worker();
                permits.push(permit);
                worker
            })
            .collect();
        assert_eq!(next_worker, [1, 1, 2]);
    }

    #[test]
    fn limits_refuse_connections_until_a_permit_is_dropped() {
        let connections = ConnectionLimiter::new(1, 3, Some(2), ConnectionMetrics::detached());
        let ip = |text: &str| Some(text.parse().expect("address"));
        let one = connections.admit(ip("2001:db8::1")).expect("room");
        let _two = connections.admit(ip("2001:db8::2")).expect("room");
        assert_eq!(
            connections.admit(ip("2001:db8::3")).err(),
            Some(ConnectionLimit::PerSource)
        );
        let _three = connections.admit(ip("10.0.0.1")).expect("room");
        assert_eq!(
            connections.admit(ip("10.0.0.2")).err(),
            Some(ConnectionLimit::Total)
        );
        drop(one);
        let _four = connections.admit(ip("2001:db8::3")).expect("room");
        assert_eq!(connections.open.lock().by_source.len(), 2);
    }

    #[test]
    fn an_authenticated_connection_no_longer_counts_for_its_source() {
        let connections = ConnectionLimiter::new(1, 8, Some(2), ConnectionMetrics::detached());
        let ip = Some("10.0.0.1".parse().expect("address"));
        let mut permits: Vec<_> = (0..6)
            .map(|_| {
                let mut permit = connections.admit(ip).expect("room");
                assert!(permit.leave_source());
                permit
            })
            .collect();
        permits.clear();
        assert!(connections.open.lock().by_source.is_empty());
    }

    #[test]
    fn an_ipv4_mapped_address_is_the_same_source_as_its_ipv4_address() {
        let mapped: IpAddr = "::ffff:10.0.0.1".parse().expect("address");
        let plain: IpAddr = "10.0.0.1".parse().expect("address");
        assert_eq!(SourceNetwork::of(mapped), SourceNetwork::of(plain));
    }
}
