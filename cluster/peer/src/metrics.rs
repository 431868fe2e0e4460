//! Metrics of the traffic between members, with etcd's names where they exist. As in etcd, labels
//! have member IDs in hexadecimal.

use holdfast_runtime::metrics::{
    GaugeVec, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry,
    doubling, unix_seconds,
};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Metrics of the traffic with other members. Clones share the same metrics.
#[derive(Clone)]
pub struct PeerMetrics {
    all: Arc<MetricFamilies>,
}

struct MetricFamilies {
    sent_bytes: IntCounterVec,
    sent_failures: IntCounterVec,
    received_bytes: IntCounterVec,
    received_failures: IntCounterVec,
    round_trip: HistogramVec,
    known: IntGaugeVec,
    active: IntGaugeVec,
    disconnected: IntCounterVec,
    snapshots_sent: IntCounterVec,
    snapshot_send_failures: IntCounterVec,
    snapshots_sending: IntGaugeVec,
    snapshot_sending: HistogramVec,
    snapshots_received: IntCounterVec,
    snapshot_receive_failures: IntCounterVec,
    snapshots_receiving: IntGaugeVec,
    snapshot_receiving: HistogramVec,
    dropped: IntCounterVec,
    refused: IntCounterVec,
    connections: IntGauge,
    certificate_not_after: GaugeVec,
    /// The label of this member, once its ID is known.
    local: Mutex<String>,
}

/// The label of a member.
fn label(member: u64) -> String {
    format!("{member:x}")
}

impl PeerMetrics {
    /// Registers the metrics.
    #[expect(clippy::too_many_lines, reason = "one series after the other")]
    pub fn new(r: &Registry) -> PeerMetrics {
        let to = &["To"];
        let from = &["From"];
        let both = &["Local", "Remote"];
        let snapshot = || doubling(0.1, 10);
        let all = MetricFamilies {
            sent_bytes: r.counters(
                "etcd_network_peer_sent_bytes_total",
                "Bytes of messages sent to another member.",
                to,
            ),
            sent_failures: r.counters(
                "etcd_network_peer_sent_failures_total",
                "Failures to send to another member: broken streams and dropped messages.",
                to,
            ),
            received_bytes: r.counters(
                "etcd_network_peer_received_bytes_total",
                "Bytes of messages received from another member.",
                from,
            ),
            received_failures: r.counters(
                "etcd_network_peer_received_failures_total",
                "Broken streams from another member.",
                from,
            ),
            round_trip: r.histograms(
                "etcd_network_peer_round_trip_time_seconds",
                "Round-trip time to another member.",
                to,
                doubling(0.0001, 16),
            ),
            known: r.gauges(
                "etcd_network_known_peers",
                "1 for each other member in the membership.",
                both,
            ),
            active: r.gauges(
                "etcd_network_active_peers",
                "1 if this member has a stream to the other member.",
                both,
            ),
            disconnected: r.counters(
                "etcd_network_disconnected_peers_total",
                "Closed streams to another member.",
                both,
            ),
            snapshots_sent: r.counters(
                "etcd_network_snapshot_send_success",
                "Snapshots sent to and accepted by another member.",
                to,
            ),
            snapshot_send_failures: r.counters(
                "etcd_network_snapshot_send_failures",
                "Snapshots that failed to be sent to another member.",
                to,
            ),
            snapshots_sending: r.gauges(
                "etcd_network_snapshot_send_inflights_total",
                "Snapshots that are being sent.",
                to,
            ),
            snapshot_sending: r.histograms(
                "etcd_network_snapshot_send_total_duration_seconds",
                "Time to send a snapshot.",
                to,
                snapshot(),
            ),
            snapshots_received: r.counters(
                "etcd_network_snapshot_receive_success",
                "Snapshots received completely from another member.",
                from,
            ),
            snapshot_receive_failures: r.counters(
                "etcd_network_snapshot_receive_failures",
                "Snapshots that were received incompletely or were invalid.",
                from,
            ),
            snapshots_receiving: r.gauges(
                "etcd_network_snapshot_receive_inflights_total",
                "Snapshots that are being received.",
                from,
            ),
            snapshot_receiving: r.histograms(
                "etcd_network_snapshot_receive_total_duration_seconds",
                "Time to receive a snapshot.",
                from,
                snapshot(),
            ),
            dropped: r.counters(
                "holdfast_peer_dropped_messages_total",
                "Messages to another member dropped because the queue was full or there was no stream.",
                to,
            ),
            refused: r.counters(
                "holdfast_peer_refused_total",
                "Connections and calls between members refused by either side, by reason.",
                &["reason"],
            ),
            connections: r.gauge(
                "holdfast_peer_connections_open",
                "Open connections on the peer listeners, including those in the TLS handshake.",
            ),
            certificate_not_after: r.float_gauges(
                "holdfast_peer_certificate_not_after_seconds",
                "Expiry of the peer certificates in seconds since 1970: `server`, `client`, and `ca` for the CA that expires first.",
                &["certificate"],
            ),
            local: Mutex::default(),
        };
        PeerMetrics { all: Arc::new(all) }
    }

    /// Metrics that are not exported, for tests.
    #[cfg(test)]
    pub(crate) fn detached() -> PeerMetrics {
        PeerMetrics::new(&Registry::default())
    }

    /// Sets the ID of this member.
    pub(crate) fn set_local(&self, member: u64) {
        *self.all.local.lock() = label(member);
    }

    /// Metrics for the traffic to a member. They are looked up once. [`Self::forget`] removes them.
    pub(crate) fn to(&self, member: u64) -> PeerSeries {
        let to = label(member);
        let to = &[to.as_str()];
        let local = self.all.local.lock().clone();
        let both = &[local.as_str(), to[0]];
        let all = &self.all;
        let known = all.known.with_label_values(both);
        known.set(1);
        PeerSeries {
            sent_bytes: all.sent_bytes.with_label_values(to),
            failures: all.sent_failures.with_label_values(to),
            dropped: all.dropped.with_label_values(to),
            round_trip: all.round_trip.with_label_values(to),
            active: all.active.with_label_values(both),
            disconnected: all.disconnected.with_label_values(both),
        }
    }

    /// Metrics for the traffic from a member: received bytes and broken streams.
    pub(crate) fn from(&self, member: u64) -> (IntCounter, IntCounter) {
        let from = label(member);
        let from = &[from.as_str()];
        (
            self.all.received_bytes.with_label_values(from),
            self.all.received_failures.with_label_values(from),
        )
    }

    /// Removes the metrics of a removed member. Later updates have no effect.
    pub(crate) fn forget(&self, member: u64) {
        let label = label(member);
        let one = &[label.as_str()];
        let local = self.all.local.lock().clone();
        let both = &[local.as_str(), one[0]];
        let all = &self.all;
        // Removing a metric that does not exist fails, which can be ignored.
        for series in [
            &all.sent_bytes,
            &all.sent_failures,
            &all.received_bytes,
            &all.received_failures,
            &all.snapshots_sent,
            &all.snapshot_send_failures,
            &all.snapshots_received,
            &all.snapshot_receive_failures,
            &all.dropped,
        ] {
            let _ = series.remove_label_values(one);
        }
        for series in [
            &all.round_trip,
            &all.snapshot_sending,
            &all.snapshot_receiving,
        ] {
            let _ = series.remove_label_values(one);
        }
        for series in [&all.snapshots_sending, &all.snapshots_receiving] {
            let _ = series.remove_label_values(one);
        }
        let _ = all.known.remove_label_values(both);
        let _ = all.active.remove_label_values(both);
        let _ = all.disconnected.remove_label_values(both);
    }

    /// Counts a refused Hello or connection, on either side. `reason` is one of a fixed set of
    /// words.
    pub(crate) fn refused(&self, reason: &'static str) {
        self.all.refused.with_label_values(&[reason]).inc();
    }

    /// Number of refusals for this reason.
    #[cfg(test)]
    pub(crate) fn refusals(&self, reason: &'static str) -> u64 {
        self.all.refused.with_label_values(&[reason]).get()
    }

    /// Counts an accepted connection on a peer listener.
    pub(crate) fn connection_opened(&self) {
        self.all.connections.inc();
    }

    /// Counts the end of an accepted connection.
    pub(crate) fn connection_closed(&self) {
        self.all.connections.dec();
    }

    /// Sets the expiry times of the certificates in use: for incoming connections, for outgoing
    /// ones, and of the CA that expires first. Missing certificates have no metric.
    pub fn certificates_expire(
        &self,
        server: SystemTime,
        client: Option<SystemTime>,
        ca: Option<SystemTime>,
    ) {
        for (label, at) in [("server", Some(server)), ("client", client), ("ca", ca)] {
            if let Some(at) = at {
                let series = self.all.certificate_not_after.with_label_values(&[label]);
                series.set(unix_seconds(at));
            }
        }
    }

    /// Counts the start of an outgoing snapshot.
    pub(crate) fn snapshot_send_began(&self, to: u64) {
        let to = label(to);
        self.all.snapshots_sending.with_label_values(&[&to]).inc();
    }

    /// Counts the end of an outgoing snapshot.
    pub(crate) fn snapshot_send_ended(&self, to: u64, took: Duration, ok: bool) {
        let to = label(to);
        let to = &[to.as_str()];
        let all = &self.all;
        all.snapshots_sending.with_label_values(to).dec();
        if ok {
            all.snapshots_sent.with_label_values(to).inc();
            let seconds = all.snapshot_sending.with_label_values(to);
            seconds.observe(took.as_secs_f64());
        } else {
            all.snapshot_send_failures.with_label_values(to).inc();
        }
    }

    /// Counts the start of an incoming snapshot.
    pub(crate) fn snapshot_receive_began(&self, from: u64) {
        let from = label(from);
        let receiving = self.all.snapshots_receiving.with_label_values(&[&from]);
        receiving.inc();
    }

    /// Counts the end of an incoming snapshot.
    pub(crate) fn snapshot_receive_ended(&self, from: u64, took: Duration, ok: bool) {
        let from = label(from);
        let from = &[from.as_str()];
        let all = &self.all;
        all.snapshots_receiving.with_label_values(from).dec();
        if ok {
            all.snapshots_received.with_label_values(from).inc();
            let seconds = all.snapshot_receiving.with_label_values(from);
            seconds.observe(took.as_secs_f64());
        } else {
            all.snapshot_receive_failures.with_label_values(from).inc();
        }
    }
}

/// Metrics for the traffic to one member.
#[derive(Clone)]
pub(crate) struct PeerSeries {
    pub(crate) sent_bytes: IntCounter,
    /// Broken streams, and times at which the queue overflowed.
    pub(crate) failures: IntCounter,
    /// Dropped messages.
    pub(crate) dropped: IntCounter,
    /// Round-trip times in seconds.
    pub(crate) round_trip: Histogram,
    /// 1 while the stream is up.
    pub(crate) active: IntGauge,
    pub(crate) disconnected: IntCounter,
}
