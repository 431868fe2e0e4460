//! Metrics under etcd's names (docs/etcd-behaviour.md §5), so that its dashboards and alerts work,
//! and Holdfast's own under `holdfast_`.
//!
//! Only series that this member can fill with true values are exported. Counting is cheap enough
//! for every request: a series is found by its position, never by its labels. Values that other
//! parts of the server already keep are read at scrape time, through [`Gauges`].

mod accounts;
mod applies;
mod backups;
mod calls;
mod clients;
mod health;
mod process;
mod render;
mod rpc;
mod security;
mod tenants;
mod traces;

pub use accounts::AccountGauges;
pub use backups::BackupMetrics;
pub use calls::CODES;
pub use clients::is_api_version;
pub use health::ProblemGauges;
pub use process::fd_limit;
pub use render::Gauges;
pub use rpc::{Kind as RpcKind, Rpc};
pub use security::SecurityGauges;
pub use tenants::{ClientCaExpiry, OwnGauges, TenantCounts, TenantGauges, render_own};
pub use traces::TraceMetrics;

use applies::Applies;
use calls::Calls;
use clients::ClientRequests;
use holdfast_auth::Denied;
use holdfast_config::FeatureGates;
use holdfast_peer::PeerMetrics;
use holdfast_state::Outcome;
use holdfast_telemetry::{Registrar, doubling, unix_seconds};
use prometheus::{Histogram, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry};
use render::ScrapeGauges;
use security::Security;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tonic::Code;

/// etcd retries a ReadIndex after this time, and counts the read as slow.
const SLOW_READ_INDEX: Duration = Duration::from_millis(500);

/// All series of the process.
pub struct Metrics {
    registry: Registry,
    calls: Calls,
    applies: Applies,
    clients: ClientRequests,
    at_scrape: ScrapeGauges,
    security: Security,
    peers: PeerMetrics,

    wal_fsync: Histogram,
    wal_written_bytes: IntGauge,
    backend_commit: Histogram,
    backend_defrag: Histogram,
    backend_snapshot: Histogram,
    hash_kv: Histogram,
    received_bytes: IntCounter,
    sent_bytes: IntCounter,

    ranges: IntCounter,
    /// For failed and successful ranges. Resolved once, because every read updates it.
    range_duration: [Histogram; 2],
    events: IntCounter,
    leases_renewed: IntCounter,
    leases_expired: IntCounter,

    proposals_failed: IntCounter,
    read_indexes_failed: IntCounter,
    slow_read_indexes: IntCounter,
    installing: IntGauge,
    promotions: IntCounter,
    promotion_failures: IntCounterVec,
    slow_applies: IntCounter,
    health_success: IntCounter,
    health_failures: IntCounter,
    health_check: IntGaugeVec,
    health_checks: IntCounterVec,
    features: IntGaugeVec,
    stream_failures: IntCounterVec,

    connections_open: IntGauge,
    connections_refused: IntCounterVec,
    handshakes_pending: IntGauge,
    handshakes_failed: IntCounterVec,
    certificate_reloads: IntCounterVec,
    certificate_not_after: prometheus::Gauge,
    certificates_ending: IntGauge,
    revocation_lists_end: prometheus::GaugeVec,
}

impl Metrics {
    /// Creates and registers all series. `extensive` adds the duration histogram of every RPC
    /// (`--metrics=extensive`).
    #[expect(clippy::too_many_lines, reason = "one series after the other")]
    pub fn new(extensive: bool) -> Arc<Metrics> {
        let registry = Registry::new();
        let r = Registrar {
            registry: &registry,
        };
        let milliseconds = || doubling(0.001, 14);
        let metrics = Metrics {
            calls: Calls::new(&r, extensive),
            applies: Applies::new(&r),
            clients: ClientRequests::new(&r),
            at_scrape: ScrapeGauges::new(&r),
            security: Security::new(&r),
            peers: PeerMetrics::new(&r),
            wal_fsync: r.histogram(
                "etcd_disk_wal_fsync_duration_seconds",
                "Time to sync the Raft log to disk.",
                milliseconds(),
            ),
            wal_written_bytes: r.gauge(
                "etcd_disk_wal_write_bytes_total",
                "Bytes appended to the raft log.",
            ),
            backend_commit: r.histogram(
                "etcd_disk_backend_commit_duration_seconds",
                "Time to write a batch of rows to the store.",
                milliseconds(),
            ),
            backend_defrag: r.histogram(
                "etcd_disk_backend_defrag_duration_seconds",
                "Duration of a defragmentation.",
                doubling(0.1, 13),
            ),
            backend_snapshot: r.histogram(
                "etcd_disk_backend_snapshot_duration_seconds",
                "Time to stream a snapshot.",
                doubling(0.01, 17),
            ),
            hash_kv: r.histogram(
                "etcd_mvcc_hash_rev_duration_seconds",
                "Time to hash the keys and values of a revision.",
                doubling(0.01, 15),
            ),
            received_bytes: r.counter(
                "etcd_network_client_grpc_received_bytes_total",
                "Bytes received from gRPC clients.",
            ),
            sent_bytes: r.counter(
                "etcd_network_client_grpc_sent_bytes_total",
                "Bytes sent to gRPC clients.",
            ),
            ranges: r.counter(
                "etcd_mvcc_range_total",
                "Ranges read by this member, including those in transactions.",
            ),
            range_duration: {
                let all = r.histograms(
                    "etcd_server_range_duration_seconds",
                    "Time to read a range.",
                    &["success"],
                    doubling(0.0001, 20),
                );
                ["false", "true"].map(|success| all.with_label_values(&[success]))
            },
            events: r.counter(
                "etcd_debugging_mvcc_events_total",
                "Events sent to watchers.",
            ),
            leases_renewed: r.counter(
                "etcd_debugging_lease_renewed_total",
                "Leases renewed by this member as leader.",
            ),
            leases_expired: r.counter(
                "etcd_debugging_server_lease_expired_total",
                "Leases that expired.",
            ),
            proposals_failed: r.counter(
                "etcd_server_proposals_failed_total",
                "Proposals that were rejected, lost or timed out.",
            ),
            read_indexes_failed: r.counter(
                "etcd_server_read_indexes_failed_total",
                "Linearizable reads that failed to get the read index from the leader.",
            ),
            slow_read_indexes: r.counter(
                "etcd_server_slow_read_indexes_total",
                "Linearizable reads that waited more than 0.5 s for the read index, including failed ones.",
            ),
            installing: r.gauge(
                "etcd_server_snapshot_apply_in_progress_total",
                "1 while a received snapshot replaces this member's state.",
            ),
            promotions: r.counter(
                "etcd_server_learner_promote_successes",
                "Learner promotions requested through this member that succeeded.",
            ),
            promotion_failures: r.counters(
                "etcd_server_learner_promote_failures",
                "Learner promotions requested through this member that failed, by reason.",
                &["Reason"],
            ),
            slow_applies: r.counter(
                "etcd_server_slow_apply_total",
                "Raft entries that took longer than --warning-apply-duration to apply.",
            ),
            health_success: r.counter(
                "etcd_server_health_success",
                "Requests to /health answered as healthy.",
            ),
            health_failures: r.counter(
                "etcd_server_health_failures",
                "Requests to /health answered as unhealthy.",
            ),
            health_check: r.gauges(
                "etcd_server_healthcheck",
                "Last result of each check of /livez and /readyz: 1 if it passed.",
                &["type", "name"],
            ),
            health_checks: r.counters(
                "etcd_server_healthchecks_total",
                "Checks of /livez and /readyz by result.",
                &["type", "name", "status"],
            ),
            features: r.gauges(
                "etcd_server_feature_enabled",
                "1 if the feature gate is enabled.",
                &["name", "stage"],
            ),
            stream_failures: r.counters(
                "etcd_network_server_stream_failures_total",
                "Streams that ended because the client's connection failed.",
                &["Type", "API"],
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
            handshakes_pending: r.gauge(
                "holdfast_handshakes_pending",
                "Client connections in the TLS handshake.",
            ),
            handshakes_failed: r.counters(
                "holdfast_handshakes_failed_total",
                "Failed TLS handshakes, by reason.",
                &["reason"],
            ),
            certificate_reloads: r.counters(
                "holdfast_certificate_reloads_total",
                "Reloads of certificates, CAs and revocation lists that changed, by result.",
                &["result"],
            ),
            certificate_not_after: r.float_gauge(
                "holdfast_certificate_not_after_seconds",
                "Expiry of the server certificate, in seconds since 1970; 0 without a certificate.",
            ),
            certificates_ending: r.gauge(
                "holdfast_certificates_ending",
                "Certificates, CAs and revocation lists that are invalid or expire soon, so that clients or members are refused. `etcdctl endpoint status -w json` lists them.",
            ),
            revocation_lists_end: r.float_gauges(
                "holdfast_revocation_list_next_update_seconds",
                "Earliest next update of the revocation lists for clients or for members, in seconds since 1970.",
                &["of"],
            ),
            registry,
        };
        Arc::new(metrics)
    }

    /// Metrics of the traffic with other members.
    pub fn peers(&self) -> &PeerMetrics {
        &self.peers
    }

    /// Counts an RPC that started.
    pub fn started(&self, rpc: Rpc) {
        self.calls.started(rpc);
    }

    /// Counts an RPC that ended, with its status code and duration.
    pub fn handled(&self, rpc: Rpc, code: Code, took: Duration) {
        self.calls.handled(rpc, code, took);
    }

    /// Counts messages received in an RPC.
    pub fn messages_received(&self, rpc: Rpc, messages: u64) {
        self.calls.received(rpc, messages);
    }

    /// Counts messages sent in an RPC.
    pub fn messages_sent(&self, rpc: Rpc, messages: u64) {
        self.calls.sent(rpc, messages);
    }

    /// Counts a request by the API version in its `client-api-version` header, if it has one.
    pub fn client_request(&self, rpc: Rpc, api_version: Option<&[u8]>) {
        self.clients.count(rpc.kind(), api_version);
    }

    /// Counts a stream (`api`: `watch` or `lease-keepalive`) that ended because the client's
    /// connection failed. `direction` is `send` or `receive`.
    pub fn stream_failed(&self, direction: &'static str, api: &'static str) {
        let labels = [direction, api];
        self.stream_failures.with_label_values(&labels).inc();
    }

    /// Counts a Raft entry that was applied with these outcomes.
    pub fn applied(&self, duration: Duration, outcomes: &[Outcome]) {
        let ranges = self.applies.count(duration, outcomes);
        if ranges > 0 {
            self.ranges.inc_by(ranges);
        }
    }

    /// Counts an entry that took longer than `--warning-apply-duration` to apply.
    pub fn slow_apply(&self) {
        self.slow_applies.inc();
    }

    /// Counts a range that was read without a Raft entry.
    pub fn ranged(&self, took: Duration, success: bool) {
        self.ranges.inc();
        self.range_duration[usize::from(success)].observe(took.as_secs_f64());
    }

    /// Counts a proposal that was lost, rejected by Raft, or timed out. A command refused by the
    /// state machine is not a failed proposal.
    pub fn proposal_failed(&self) {
        self.proposals_failed.inc();
    }

    /// Records a ReadIndex request, and whether it returned an index.
    pub fn read_index(&self, took: Duration, is_known: bool) {
        if took > SLOW_READ_INDEX {
            self.slow_read_indexes.inc();
        }
        if !is_known {
            self.read_indexes_failed.inc();
        }
    }

    /// Records that installing a received snapshot begins or has ended.
    pub fn installing(&self, begins: bool) {
        self.installing.set(i64::from(begins));
    }

    /// Counts a learner promotion requested through this member. `failure` is one of a fixed set of
    /// texts.
    pub fn promoted(&self, failure: Option<&'static str>) {
        match failure {
            None => self.promotions.inc(),
            Some(reason) => self.promotion_failures.with_label_values(&[reason]).inc(),
        }
    }

    /// Records the time to write a batch of rows to the store.
    pub fn persisted(&self, took: Duration) {
        self.backend_commit.observe(took.as_secs_f64());
    }

    /// Records the duration of a defragmentation.
    pub fn defragmented(&self, took: Duration) {
        self.backend_defrag.observe(took.as_secs_f64());
    }

    /// Records the time to stream a snapshot.
    pub fn snapshot_sent(&self, took: Duration) {
        self.backend_snapshot.observe(took.as_secs_f64());
    }

    /// Records the time to hash the keys and values of a revision.
    pub fn hashed(&self, took: Duration) {
        self.hash_kv.observe(took.as_secs_f64());
    }

    /// Counts bytes received from clients.
    pub fn received_bytes(&self, bytes: usize) {
        self.received_bytes.inc_by(bytes as u64);
    }

    /// Counts bytes sent to clients.
    pub fn sent_bytes(&self, bytes: usize) {
        self.sent_bytes.inc_by(bytes as u64);
    }

    /// Counts events sent to watchers.
    pub fn events_sent(&self, events: u64) {
        self.events.inc_by(events);
    }

    /// Counts a lease renewal.
    pub fn lease_renewed(&self) {
        self.leases_renewed.inc();
    }

    /// Counts a lease that expired.
    pub fn lease_expired(&self) {
        self.leases_expired.inc();
    }

    /// Counts an answer of `/health`.
    pub fn health(&self, healthy: bool) {
        if healthy {
            self.health_success.inc();
        } else {
            self.health_failures.inc();
        }
    }

    /// Records the result of one check of `/livez` or `/readyz`.
    pub fn health_check(&self, endpoint: &'static str, check: &'static str, good: bool) {
        self.health_check
            .with_label_values(&[endpoint, check])
            .set(i64::from(good));
        let status = if good { "success" } else { "error" };
        self.health_checks
            .with_label_values(&[endpoint, check, status])
            .inc();
    }

    /// Exports the state of the feature gates.
    pub fn features(&self, gates: &FeatureGates) {
        for (name, stage, on) in gates.iter() {
            self.features
                .with_label_values(&[name, stage.as_str()])
                .set(i64::from(on));
        }
    }

    /// Counts a request refused by authentication or authorization.
    pub fn denied(&self, denied: Denied) {
        self.security.denied(denied);
    }

    /// The histogram of the time to hash a password.
    pub fn hashing_seconds(&self) -> Histogram {
        self.security.hashing_seconds.clone()
    }

    /// The histogram of the time that a password waits in the queue for hashing.
    pub fn waiting_seconds(&self) -> Histogram {
        self.security.waiting_seconds.clone()
    }

    /// Counts an accepted client connection as open.
    pub fn connection_opened(&self) {
        self.connections_open.inc();
    }

    /// Counts an accepted client connection as closed.
    pub fn connection_closed(&self) {
        self.connections_open.dec();
    }

    /// Counts a client connection that was refused or closed by the server.
    pub fn connection_refused(&self, reason: &'static str) {
        self.connections_refused.with_label_values(&[reason]).inc();
    }

    /// Counts a TLS handshake as pending.
    pub fn handshake_began(&self) {
        self.handshakes_pending.inc();
    }

    /// Counts a TLS handshake as ended, whether it succeeded or not.
    pub fn handshake_ended(&self) {
        self.handshakes_pending.dec();
    }

    /// Counts a failed TLS handshake. `reason` is one of a fixed set of words.
    pub fn handshake_failed(&self, reason: &'static str) {
        self.handshakes_failed.with_label_values(&[reason]).inc();
    }

    /// Counts a reload of changed certificate files.
    pub fn certificates_reloaded(&self, worked: bool) {
        let result = if worked { "reloaded" } else { "failed" };
        self.certificate_reloads.with_label_values(&[result]).inc();
    }

    /// Sets how many certificates and revocation lists are invalid or expire soon.
    pub fn certificates_ending(&self, count: usize) {
        self.certificates_ending.set(count as i64);
    }

    /// Sets the expiry of the server certificate in use.
    pub fn certificate_expires(&self, at: SystemTime) {
        self.certificate_not_after.set(unix_seconds(at));
    }

    /// Sets the earliest next update of the revocation lists `of` clients or members; `None` if
    /// there are no lists.
    pub fn revocation_lists_end(&self, of: &'static str, at: Option<SystemTime>) {
        match at {
            Some(at) => self
                .revocation_lists_end
                .with_label_values(&[of])
                .set(unix_seconds(at)),
            // An error only means that the series does not exist.
            None => drop(self.revocation_lists_end.remove_label_values(&[of])),
        }
    }

    /// Renders all series in the Prometheus text format, with `gauges` as the current values.
    pub fn render(&self, gauges: &Gauges) -> String {
        self.at_scrape.render(
            gauges,
            &self.security,
            process::Process::read(),
            &self.registry,
        )
    }
}

impl holdfast_consensus::Observer for Metrics {
    fn synced(&self, duration: Duration) {
        self.wal_fsync.observe(duration.as_secs_f64());
    }

    fn appended(&self, bytes: usize) {
        self.wal_written_bytes.add(bytes as i64);
    }
}

#[cfg(test)]
mod tests;
