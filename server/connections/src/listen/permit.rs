//! Connection limits: in total and per source. Also the connection count of each worker.

use crate::metrics::ConnectionMetrics;
use holdfast_streams::Source;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

/// Which limit a connection would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// `--max-connections`, for all clients together.
    InAll,
    /// `--max-connections-per-source`.
    FromSource,
    /// `--max-connections`, for one account: its share.
    OfIdentity,
}

impl Refusal {
    /// Value of the metric's label.
    pub fn reason(self) -> &'static str {
        match self {
            Self::InAll => "too_many",
            Self::FromSource => "too_many_from_source",
            Self::OfIdentity => "too_many_of_identity",
        }
    }

    /// The flag that raises the limit.
    pub fn setting(self) -> &'static str {
        match self {
            Self::InAll | Self::OfIdentity => "--max-connections",
            Self::FromSource => "--max-connections-per-source",
        }
    }

    /// Counts a refused connection.
    pub fn count(self, metrics: &ConnectionMetrics) {
        metrics.connection_refused(self.reason());
    }
}

/// Counts connections and enforces their limits.
pub(super) struct Connections {
    most: usize,
    most_per_source: Option<usize>,
    metrics: Arc<ConnectionMetrics>,
    open: Mutex<Open>,
}

struct Open {
    total: usize,
    by_source: HashMap<Source, usize>,
    by_worker: Vec<usize>,
    /// The worker that is preferred among equals (round robin).
    next: usize,
}

impl Connections {
    pub(super) fn new(
        workers: usize,
        most: usize,
        most_per_source: Option<usize>,
        metrics: Arc<ConnectionMetrics>,
    ) -> Arc<Connections> {
        Arc::new(Connections {
            most,
            most_per_source,
            metrics,
            open: Mutex::new(Open {
                total: 0,
                by_source: HashMap::new(),

                by_worker: vec![0; workers.max(1)],
                next: 0,
            }),
        })
    }

    /// Admits a connection and chooses its worker: the one with the fewest connections, round robin
    /// among equals.
    ///
    /// # Errors
    ///
    /// The limit that the connection would exceed.
    pub(super) fn admit(self: &Arc<Self>, peer: Option<IpAddr>) -> Result<Permit, Refusal> {
        let mut open = self.open.lock();
        if open.total >= self.most {
            return Err(Refusal::InAll);
        }
        // Unix sockets have no address; their file mode restricts who may connect.
        let source = match (self.most_per_source, peer) {
            (Some(most), Some(ip)) => {
                let source = Source::of(ip);
                let count = open.by_source.entry(source).or_default();
                if *count >= most {
                    return Err(Refusal::FromSource);
                }
                *count += 1;
                Some(source)
            }
            _ => None,
        };
        open.total += 1;
        let workers = open.by_worker.len();
        let worker = (open.next..open.next + workers)
            .map(|turn| turn % workers)
            .min_by_key(|worker| open.by_worker[*worker])
            .unwrap_or_default();
        open.by_worker[worker] += 1;
        open.next = (worker + 1) % workers;
        drop(open);
        self.metrics.connection_opened();
        Ok(Permit {
            connections: self.clone(),
            source,

            worker,
        })
    }
}

impl Open {
    fn leave_source(&mut self, source: Source) {
        if let Some(count) = self.by_source.get_mut(&source) {
            *count -= 1;
            if *count == 0 {
                self.by_source.remove(&source);
            }
        }
    }
}

/// The slot of an admitted connection, released on drop.
pub struct Permit {
    connections: Arc<Connections>,
    source: Option<Source>,
    worker: usize,
}

impl Permit {
    /// The worker chosen for the connection.
    pub(super) fn worker(&self) -> usize {
        self.worker
    }

    /// Whether the connection counts for the limit of its address.
    pub fn counts_for_source(&self) -> bool {
        self.source.is_some()
    }

    /// Records that the client is authenticated. The connection then counts for its account
    /// instead of its address: a Kubernetes API server needs thousands. Returns whether connections
    /// are limited by source.
    pub fn leave_source(&mut self) -> bool {
        let Some(source) = self.source.take() else {
            return false;
        };
        self.connections.open.lock().leave_source(source);
        true
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut open = self.connections.open.lock();
        open.total -= 1;
        open.by_worker[self.worker] -= 1;
        if let Some(source) = self.source {
            open.leave_source(source);
        }
        drop(open);
        self.connections.metrics.connection_closed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_go_where_the_fewest_are() {
        let connections = Connections::new(3, 100, None, ConnectionMetrics::detached());
        let mut permits: Vec<_> = (0..6)
            .map(|_| connections.admit(None).expect("room"))
            .collect();
        let workers: Vec<_> = permits.iter().map(Permit::worker).collect();
        assert_eq!(workers, [0, 1, 2, 0, 1, 2]);
        // The connections of worker 1 end; new ones go there.
        permits.retain(|permit| permit.worker != 1);
        let next: Vec<_> = (0..3)
            .map(|_| {
                let permit = connections.admit(None).expect("room");
                let worker = permit.worker();
                permits.push(permit);
                worker
            })
            .collect();
        assert_eq!(next, [1, 1, 2]);
    }

    #[test]
    fn caps_hold_and_are_given_back() {
        let connections = Connections::new(1, 3, Some(2), ConnectionMetrics::detached());
        let ip = |text: &str| Some(text.parse().expect("address"));
        let one = connections.admit(ip("2001:db8::1")).expect("room");
        let _two = connections.admit(ip("2001:db8::2")).expect("room");
        assert_eq!(
            connections.admit(ip("2001:db8::3")).err(),
            Some(Refusal::FromSource)
        );
        let _three = connections.admit(ip("10.0.0.1")).expect("room");
        assert_eq!(
            connections.admit(ip("10.0.0.2")).err(),
            Some(Refusal::InAll)
        );
        drop(one);
        let _four = connections.admit(ip("2001:db8::3")).expect("room");
        assert_eq!(connections.open.lock().by_source.len(), 2);
    }

    #[test]
    fn who_has_a_certificate_counts_for_itself() {
        let connections = Connections::new(1, 8, Some(2), ConnectionMetrics::detached());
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
    fn a_mapped_address_is_the_same_source() {
        let mapped: IpAddr = "::ffff:10.0.0.1".parse().expect("address");
        let plain: IpAddr = "10.0.0.1".parse().expect("address");
        assert_eq!(Source::of(mapped), Source::of(plain));
    }
}
