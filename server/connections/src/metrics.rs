//! Metrics of client connections.

use holdfast_runtime::metrics::{IntCounter, IntCounterVec, IntGauge, Registry};

/// Counts connections, handshakes and their bytes.
pub struct ConnectionMetrics {
    received_bytes: IntCounter,
    sent_bytes: IntCounter,
    connections_open: IntGauge,
    connections_refused: IntCounterVec,
    connections_drained: IntCounterVec,
    handshakes_pending: IntGauge,
    handshakes_failed: IntCounterVec,
}

impl ConnectionMetrics {
    /// Registers the metrics.
    pub fn new(r: &Registry) -> ConnectionMetrics {
        ConnectionMetrics {
            received_bytes: r.counter(
                "etcd_network_client_grpc_received_bytes_total",
                "Bytes received from gRPC clients.",
            ),
            sent_bytes: r.counter(
                "etcd_network_client_grpc_sent_bytes_total",
                "Bytes sent to gRPC clients.",
            ),
            connections_open: r.gauge(
                "holdfast_connections_open",
                "Open client connections, including those in the TLS handshake.",
            ),
            connections_refused: r.counters(
                "holdfast_connections_refused_total",
                "Client connections refused or closed by the server, by reason.",
                &["reason"],
            ),
            connections_drained: r.counters(
                "holdfast_connections_drained_total",
                "Client connections whose clients were told to connect again, by reason.",
                &["reason"],
            ),
            handshakes_pending: r.gauge(
                "holdfast_handshakes_pending",
                "Client connections in the TLS handshake.",
            ),
            handshakes_failed: r.counters(
                "holdfast_handshakes_failed_total",
                "Failed TLS handshakes, by reason.",
                &["reason"],
            ),
        }
    }

    /// Counts bytes received from clients.
    pub fn count_received_bytes(&self, bytes: usize) {
        self.received_bytes.inc_by(bytes as u64);
    }

    /// Counts bytes sent to clients.
    pub fn count_sent_bytes(&self, bytes: usize) {
        self.sent_bytes.inc_by(bytes as u64);
    }

    /// Counts an accepted client connection as open.
    pub fn count_opened(&self) {
        self.connections_open.inc();
    }

    /// Counts an accepted client connection as closed.
    pub fn count_closed(&self) {
        self.connections_open.dec();
    }

    /// Counts a client connection that was refused or closed by the server.
    pub fn count_refused(&self, reason: &'static str) {
        self.connections_refused.with_label_values(&[reason]).inc();
    }

    /// Counts a client connection whose client was told to connect again.
    pub fn count_drained(&self, reason: &'static str) {
        self.connections_drained.with_label_values(&[reason]).inc();
    }

    /// Counts a TLS handshake as pending.
    pub fn count_handshake_start(&self) {
        self.handshakes_pending.inc();
    }

    /// Counts a TLS handshake as ended, whether it succeeded or not.
    pub fn count_handshake_end(&self) {
        self.handshakes_pending.dec();
    }

    /// Counts a failed TLS handshake. `reason` is one of a fixed set of words.
    pub fn count_handshake_failure(&self, reason: &'static str) {
        self.handshakes_failed.with_label_values(&[reason]).inc();
    }

    /// Metrics that are not exported, for tests.
    #[cfg(test)]
    pub(crate) fn detached() -> std::sync::Arc<ConnectionMetrics> {
        ConnectionMetrics::new(&Registry::default()).into()
    }
}
