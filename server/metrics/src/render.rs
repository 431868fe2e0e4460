//! Gauges that are read at scrape time, and the text format.

use super::process::Process;
use super::security::{Security, SecurityGauges};
use super::tenants::{ClientCaExpiry, OtherTenants, TenantGauges, expiry_families};
use holdfast_telemetry::Registrar;
use parking_lot::Mutex;
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Gauge, IntCounter, IntGauge, IntGaugeVec, Registry, TextEncoder};

/// Current values kept by other parts of the server.
#[derive(Clone, Debug, Default)]
pub struct Gauges {
    /// The etcd version that this server is compatible with, such as `3.7.1`.
    pub server_version: String,
    /// The cluster version, such as `3.7`, once it is known.
    pub cluster_version: Option<String>,
    /// The id of this member.
    pub member_id: u64,
    /// Whether this member knows a leader.
    pub has_leader: bool,
    /// Whether this member is the leader.
    pub is_leader: bool,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// How many leader changes this member has seen.
    pub leader_changes: u64,
    /// Index of the last committed entry.
    pub proposals_committed: u64,
    /// Index of the last applied entry.
    pub proposals_applied: u64,
    /// Proposals that are not applied yet.
    pub proposals_pending: u64,
    /// The quota; `None` without one.
    pub quota_bytes: Option<u64>,
    /// Logical size of all tenants, including what compaction has marked for removal.
    pub db_size_bytes: u64,
    /// The same without what compaction has marked for removal.
    pub db_size_in_use_bytes: u64,
    /// Number of keys.
    pub keys: u64,
    /// The current revision.
    pub current_revision: i64,
    /// The revision of the last compaction.
    pub compact_revision: i64,
    /// Open watch streams.
    pub watch_streams: u64,
    /// Open watches.
    pub watchers: u64,
    /// Watches that are behind the current revision.
    pub slow_watchers: u64,
    /// Events waiting to be sent.
    pub pending_events: u64,
    /// Raised alarms: the member's id, and etcd's name of the alarm type.
    pub alarms: Vec<(u64, &'static str)>,
    /// Whether a defragmentation is running.
    pub defragmenting: bool,
    /// Bytes applied but not yet written to the store.
    pub staged_bytes: u64,
    /// Estimated memory of all loaded indexes.
    pub index_bytes: u64,
    /// Tenants whose index is loaded.
    pub loaded_tenants: u64,
    /// How often an unloaded index was loaded.
    pub index_loads: u64,
    /// Disk space used by the Raft log.
    pub log_bytes: u64,
    /// Whether puts and new leases are refused because a disk is nearly full.
    pub disk_low: bool,
    /// Write batches delayed so that a follower can catch up.
    pub writes_slowed: u64,
    /// Invalid Raft messages from other members.
    pub messages_refused: u64,
    /// ReadIndex requests; one serves all waiting reads.
    pub read_rounds: u64,
    /// Snapshots from the leader that this member installed.
    pub snapshots_installed: u64,
    /// The tenants that had a client; empty if the reader may not see them.
    pub tenants: Vec<TenantGauges>,
    /// The client CAs of tenants that expire first.
    pub client_cas: Vec<ClientCaExpiry>,
    /// The problems of the health report.
    pub problems: Vec<crate::ProblemGauges>,
    /// Users, logins and the audit log.
    pub security: SecurityGauges,
    /// What the accounts of clients hold and do.
    pub accounts: crate::AccountGauges,
}

pub(super) struct ScrapeGauges {
    /// Serialises scrapes: two at once must not mix their values or make a counter decrease.
    scraping: Mutex<()>,
    other_tenants: OtherTenants,
    server_version: IntGaugeVec,
    cluster_version: IntGaugeVec,
    member_id: IntGaugeVec,
    has_leader: IntGauge,
    is_leader: IntGauge,
    is_learner: IntGauge,
    leader_changes: IntCounter,
    proposals_committed: IntGauge,
    proposals_applied: IntGauge,
    proposals_pending: IntGauge,
    quota_bytes: IntGauge,
    db_size: IntGauge,
    db_size_in_use: IntGauge,
    keys: IntGauge,
    current_revision: IntGauge,
    compact_revision: IntGauge,
    watch_streams: IntGauge,
    watchers: IntGauge,
    slow_watchers: IntGauge,
    pending_events: IntGauge,
    alarms: IntGaugeVec,
    defragmenting: IntGauge,
    staged_bytes: IntGauge,
    index_bytes: IntGauge,
    loaded_tenants: IntGauge,
    index_loads: IntCounter,
    log_bytes: IntGauge,
    disk_low: IntGauge,
    writes_slowed: IntCounter,
    messages_refused: IntCounter,
    read_rounds: IntCounter,
    snapshots_installed: IntCounter,
    build: IntGaugeVec,
    resident_bytes: Gauge,
    virtual_bytes: Gauge,
    cpu_seconds: Counter,
    open_fds: Gauge,
    max_fds: Gauge,
    start_time: Gauge,
    os_fd_used: Gauge,
    os_fd_limit: Gauge,
}

impl ScrapeGauges {
    #[expect(clippy::too_many_lines, reason = "one series after the other")]
    pub(super) fn new(r: &Registrar<'_>) -> ScrapeGauges {
        ScrapeGauges {
            scraping: Mutex::new(()),
            other_tenants: OtherTenants::default(),
            server_version: r.gauges(
                "etcd_server_version",
                "The version of etcd that this server is compatible with.",
                &["server_version"],
            ),
            cluster_version: r.gauges(
                "etcd_cluster_version",
                "The version of etcd that the cluster is compatible with.",
                &["cluster_version"],
            ),
            member_id: r.gauges("etcd_server_id", "The id of this member.", &["server_id"]),
            has_leader: r.gauge("etcd_server_has_leader", "1 if this member knows a leader."),
            is_leader: r.gauge("etcd_server_is_leader", "1 if this member is the leader."),
            is_learner: r.gauge(
                "etcd_server_is_learner",
                "1 if this member is a learner.",
            ),
            leader_changes: r.counter(
                "etcd_server_leader_changes_seen_total",
                "Leader changes seen by this member.",
            ),
            proposals_committed: r.gauge(
                "etcd_server_proposals_committed_total",
                "Index of the last committed Raft entry.",
            ),
            proposals_applied: r.gauge(
                "etcd_server_proposals_applied_total",
                "Index of the last applied Raft entry.",
            ),
            proposals_pending: r.gauge(
                "etcd_server_proposals_pending",
                "Proposals that are not applied yet.",
            ),
            quota_bytes: r.gauge(
                "etcd_server_quota_backend_bytes",
                "Quota for the logical size of the data, in bytes; 0 without a quota.",
            ),
            db_size: r.gauge(
                "etcd_mvcc_db_total_size_in_bytes",
                "Logical size of the data in bytes, including old revisions.",
            ),
            db_size_in_use: r.gauge(
                "etcd_mvcc_db_total_size_in_use_in_bytes",
                "Logical size of the data in bytes, without what compaction has marked for removal.",
            ),
            keys: r.gauge("etcd_debugging_mvcc_keys_total", "Number of keys."),
            current_revision: r.gauge(
                "etcd_debugging_mvcc_current_revision",
                "The current revision.",
            ),
            compact_revision: r.gauge(
                "etcd_debugging_mvcc_compact_revision",
                "The revision of the last compaction.",
            ),
            watch_streams: r.gauge(
                "etcd_debugging_mvcc_watch_stream_total",
                "Open watch streams.",
            ),
            watchers: r.gauge(
                "etcd_debugging_mvcc_watcher_total",
                "Open watches.",
            ),
            slow_watchers: r.gauge(
                "etcd_debugging_mvcc_slow_watcher_total",
                "Watches that are behind the current revision.",
            ),
            pending_events: r.gauge(
                "etcd_debugging_mvcc_pending_events_total",
                "Watch events waiting to be sent.",
            ),
            alarms: r.gauges(
                "etcd_debugging_server_alarms",
                "1 for each alarm that is raised.",
                &["server_id", "alarm_type"],
            ),
            defragmenting: r.gauge(
                "etcd_disk_defrag_inflight",
                "1 while a defragmentation is running.",
            ),
            staged_bytes: r.gauge(
                "holdfast_staged_bytes",
                "Bytes applied and durable in the Raft log, but not yet written to the store.",
            ),
            index_bytes: r.gauge(
                "holdfast_index_bytes",
                "Estimated memory of the loaded indexes of all tenants.",
            ),
            loaded_tenants: r.gauge(
                "holdfast_index_loaded_tenants",
                "Tenants whose index is in memory.",
            ),
            index_loads: r.counter(
                "holdfast_index_loads_total",
                "Indexes of idle tenants that were rebuilt from the store.",
            ),
            log_bytes: r.gauge(
                "holdfast_raft_log_bytes",
                "Disk space used by the Raft log in bytes, without preallocated segments.",
            ),
            disk_low: r.gauge(
                "holdfast_disk_low",
                "1 while a disk is nearly full; puts and new leases are refused then.",
            ),
            writes_slowed: r.counter(
                "holdfast_writes_slowed_total",
                "Write batches delayed so that a follower can catch up after a snapshot.",
            ),
            messages_refused: r.counter(
                "holdfast_raft_messages_refused_total",
                "Invalid Raft messages from other members, which were dropped.",
            ),
            read_rounds: r.counter(
                "holdfast_raft_read_rounds_total",
                "ReadIndex requests sent to the leader; one request serves all waiting reads.",
            ),
            snapshots_installed: r.counter(
                "holdfast_raft_snapshots_installed_total",
                "Snapshots from the leader installed by this member.",
            ),
            build: r.gauges(
                "holdfast_build_info",
                "The version of Holdfast.",
                &["version"],
            ),
            resident_bytes: r.float_gauge(
                "process_resident_memory_bytes",
                "Resident memory of the process in bytes.",
            ),
            virtual_bytes: r.float_gauge(
                "process_virtual_memory_bytes",
                "Virtual memory of the process in bytes.",
            ),
            cpu_seconds: r.float_counter(
                "process_cpu_seconds_total",
                "User and system CPU time of the process in seconds.",
            ),
            open_fds: r.float_gauge("process_open_fds", "Number of open file descriptors."),
            max_fds: r.float_gauge("process_max_fds", "Maximum number of open file descriptors."),
            start_time: r.float_gauge(
                "process_start_time_seconds",
                "Start time of the process, in seconds since 1970.",
            ),
            os_fd_used: r.float_gauge("os_fd_used", "Number of open file descriptors."),
            os_fd_limit: r.float_gauge("os_fd_limit", "Maximum number of open file descriptors."),
        }
    }

    pub(super) fn render(
        &self,
        now: &Gauges,
        security: &Security,
        process: Process,
        registry: &Registry,
    ) -> String {
        let _scraping = self.scraping.lock();
        self.set(now);
        security.set(&now.security);
        self.set_process(process);
        let mut families = registry.gather();
        families.extend(now.accounts.families());
        families.extend(expiry_families(&now.client_cas));
        families.extend(crate::health::families(&now.problems));
        if !now.tenants.is_empty() {
            families.extend(self.other_tenants.families(now.tenants.clone()));
        }
        text(families)
    }

    fn set(&self, now: &Gauges) {
        only(&self.server_version, &now.server_version);
        match &now.cluster_version {
            Some(version) => only(&self.cluster_version, version),
            None => self.cluster_version.reset(),
        }
        only(&self.member_id, &format!("{:x}", now.member_id));
        only(&self.build, env!("CARGO_PKG_VERSION"));
        for (counter, value) in [
            (&self.leader_changes, now.leader_changes),
            (&self.messages_refused, now.messages_refused),
            (&self.writes_slowed, now.writes_slowed),
            (&self.read_rounds, now.read_rounds),
            (&self.index_loads, now.index_loads),
            (&self.snapshots_installed, now.snapshots_installed),
        ] {
            counter.inc_by(value.saturating_sub(counter.get()));
        }
        for (gauge, value) in [
            (&self.has_leader, u64::from(now.has_leader)),
            (&self.is_leader, u64::from(now.is_leader)),
            (&self.is_learner, u64::from(now.is_learner)),
            (&self.proposals_committed, now.proposals_committed),
            (&self.proposals_applied, now.proposals_applied),
            (&self.proposals_pending, now.proposals_pending),
            (&self.quota_bytes, now.quota_bytes.unwrap_or(0)),
            (&self.db_size, now.db_size_bytes),
            (&self.db_size_in_use, now.db_size_in_use_bytes),
            (&self.keys, now.keys),
            (&self.watch_streams, now.watch_streams),
            (&self.watchers, now.watchers),
            (&self.slow_watchers, now.slow_watchers),
            (&self.pending_events, now.pending_events),
            (&self.defragmenting, u64::from(now.defragmenting)),
            (&self.staged_bytes, now.staged_bytes),
            (&self.index_bytes, now.index_bytes),
            (&self.loaded_tenants, now.loaded_tenants),
            (&self.log_bytes, now.log_bytes),
            (&self.disk_low, u64::from(now.disk_low)),
        ] {
            gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        }
        self.current_revision.set(now.current_revision);
        self.compact_revision.set(now.compact_revision);
        self.alarms.reset();
        for (member, kind) in &now.alarms {
            let member = format!("{member:x}");
            self.alarms
                .with_label_values(&[member.as_str(), kind])
                .set(1);
        }
    }

    fn set_process(&self, process: Process) {
        let set = |gauge: &Gauge, value: Option<f64>| gauge.set(value.unwrap_or(f64::NAN));
        set(
            &self.resident_bytes,
            process.resident_bytes.map(|n| n as f64),
        );
        set(&self.virtual_bytes, process.virtual_bytes.map(|n| n as f64));
        set(&self.start_time, process.start_time_seconds);
        for gauge in [&self.open_fds, &self.os_fd_used] {
            set(gauge, process.open_fds.map(|n| n as f64));
        }
        for gauge in [&self.max_fds, &self.os_fd_limit] {
            set(gauge, process.max_fds.map(|n| n as f64));
        }
        if let Some(seconds) = process.cpu_seconds {
            let more = seconds - self.cpu_seconds.get();
            self.cpu_seconds.inc_by(more.max(0.0));
        }
    }
}

/// These series in the Prometheus text format.
pub(super) fn text(mut families: Vec<MetricFamily>) -> String {
    // The text encoder rejects a metric family without series.
    families.retain(|family| !family.get_metric().is_empty());
    TextEncoder::new()
        .encode_to_string(&families)
        .unwrap_or_else(|error| {
            tracing::error!(%error, "metrics cannot be written");
            String::new()
        })
}

/// Replaces all series of `vector` by a single one with this label.
fn only(vector: &IntGaugeVec, label: &str) {
    vector.reset();
    vector.with_label_values(&[label]).set(1);
}
