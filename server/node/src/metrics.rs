//! Metrics that are read from the node's state at each scrape. Counters of events are in the
//! `metrics.rs` of each component.

use crate::{Node, version};
use holdfast_runtime::metrics::{Registry, Sampler};
use std::sync::atomic::Ordering;

/// Registers the metrics that are read from the node at each scrape.
pub fn sampler(registry: &Registry) -> Sampler<Node> {
    let mut sampler = Sampler::new(registry);
    add_identity(&mut sampler);
    add_raft(&mut sampler);
    add_default_tenant(&mut sampler);
    add_watches(&mut sampler);
    add_store(&mut sampler);
    sampler
}

fn add_identity(sampler: &mut Sampler<Node>) {
    sampler.info(
        "etcd_server_version",
        "The version of etcd that this server is compatible with.",
        "server_version",
        |_| Some(version::COMPATIBLE.to_owned()),
    );
    sampler.info(
        "etcd_cluster_version",
        "The version of etcd that the cluster is compatible with.",
        "cluster_version",
        |node| {
            let (major, minor) = version::cluster_version(&node.state.tenants)?;
            Some(format!("{major}.{minor}"))
        },
    );
    sampler.info(
        "etcd_server_id",
        "The id of this member.",
        "server_id",
        |node| Some(format!("{:x}", node.identity.member)),
    );
    sampler.info(
        "holdfast_build_info",
        "The version of Holdfast.",
        "version",
        |_| Some(env!("CARGO_PKG_VERSION").to_owned()),
    );
    sampler.gauges(
        "holdfast_member_health",
        "1 for this member's verdict: healthy, degraded or unavailable. The last two have a cause.",
        ["verdict", "cause"],
        |node| {
            let verdict = node.verdict();
            let cause = verdict
                .cause()
                .map_or("", holdfast_peer::health::Cause::name);
            vec![([verdict.name().to_owned(), cause.to_owned()], 1)]
        },
    );
    sampler.gauge(
        "holdfast_format_level",
        "The cluster's format level. It rises when an upgrade is finalized.",
        |node| u64::from(node.state.tenants.members().level()),
    );
    sampler.gauge(
        "holdfast_encryption_enabled",
        "1 if this member's data directory is encrypted.",
        |node| node.encryption.is_some(),
    );
}

fn add_raft(sampler: &mut Sampler<Node>) {
    sampler.gauge(
        "etcd_server_has_leader",
        "1 if this member knows a leader.",
        |node| node.raft.status.leader() != 0,
    );
    sampler.gauge(
        "etcd_server_is_leader",
        "1 if this member is the leader.",
        |node| node.raft.status.leader() == node.identity.member,
    );
    sampler.gauge("holdfast_oidc_issuers_failing", "OpenID Connect issuers of tenants from which this member got no usable key at its last attempt.", |node| node.security.tokens.oidc.failing());
    sampler.gauge(
        "etcd_server_is_learner",
        "1 if this member is a learner.",
        |node| node.is_learner(),
    );
    sampler.counter(
        "etcd_server_leader_changes_seen_total",
        "Leader changes seen by this member.",
        |node| node.raft.status.leader_changes(),
    );
    sampler.gauge(
        "etcd_server_proposals_committed_total",
        "Index of the last committed Raft entry.",
        |node| node.raft.status.committed(),
    );
    sampler.gauge(
        "etcd_server_proposals_applied_total",
        "Index of the last applied Raft entry.",
        |node| node.raft.status.applied(),
    );
    sampler.gauge(
        "etcd_server_proposals_pending",
        "Proposals that are not applied yet.",
        |node| node.raft.group.pending(),
    );
    sampler.gauge(
        "holdfast_raft_log_bytes",
        "Disk space used by the Raft log in bytes, without preallocated segments.",
        |node| node.raft.status.log_bytes(),
    );
    sampler.counter(
        "holdfast_raft_messages_refused_total",
        "Invalid Raft messages from other members, which were dropped.",
        |node| node.raft.status.refused_messages(),
    );
    sampler.counter(
        "holdfast_raft_read_rounds_total",
        "ReadIndex requests sent to the leader; one request serves all waiting reads.",
        |node| node.raft.status.read_rounds(),
    );
    sampler.counter(
        "holdfast_raft_snapshots_installed_total",
        "Snapshots from the leader installed by this member.",
        |node| node.raft.status.installed(),
    );
}

fn add_default_tenant(sampler: &mut Sampler<Node>) {
    sampler.gauge(
        "holdfast_default_tenant_quota_bytes",
        "Quota of the tenant default in bytes; 0 without a quota.",
        |node| node.state.default_tenant.quota_bytes().unwrap_or(0),
    );
    add_disk_space(sampler);
    sampler.gauge(
        "holdfast_default_tenant_size_bytes",
        "Logical size of the tenant default in bytes, including old revisions.",
        |node| node.state.default_tenant.quota_used_bytes(),
    );
    sampler.gauge(
        "etcd_debugging_mvcc_keys_total",
        "Number of keys.",
        |node| node.state.default_tenant.keys(),
    );
    sampler.gauge(
        "etcd_debugging_mvcc_current_revision",
        "The current revision.",
        |node| node.state.default_tenant.revision(),
    );
    sampler.gauge(
        "etcd_debugging_mvcc_compact_revision",
        "The revision of the last compaction.",
        |node| node.state.default_tenant.compacted(),
    );
    sampler.gauge(
        "etcd_debugging_mvcc_watch_stream_total",
        "Open watch streams.",
        |node| node.state.default_tenant.watches.stream_count(),
    );
    sampler.gauges(
        "etcd_debugging_server_alarms",
        "1 for each alarm that is raised.",
        ["server_id", "alarm_type"],
        |node| {
            let alarms = node.state.default_tenant.alarms.list().into_iter();
            let labels =
                alarms.map(|alarm| [format!("{:x}", alarm.member), alarm.kind.name().to_owned()]);
            labels.map(|labels| (labels, 1)).collect()
        },
    );
    sampler.gauge(
        "etcd_debugging_auth_revision",
        "The revision of users, roles and permissions.",
        |node| node.state.default_tenant.auth().revision(),
    );
    sampler.gauge(
        "holdfast_auth_enabled",
        "1 if authentication is enabled.",
        |node| node.state.default_tenant.auth().is_enabled(),
    );
}

fn add_watches(sampler: &mut Sampler<Node>) {
    sampler.gauge(
        "etcd_debugging_mvcc_watcher_total",
        "Open watches.",
        |node| node.state.tenants.inbox().load().watches,
    );
    sampler.gauge(
        "etcd_debugging_mvcc_slow_watcher_total",
        "Watches that are behind the current revision.",
        |node| node.state.tenants.inbox().load().behind,
    );
    sampler.gauge(
        "etcd_debugging_mvcc_pending_events_total",
        "Watch events waiting to be sent.",
        |node| node.state.tenants.inbox().load().transactions,
    );
}

fn add_store(sampler: &mut Sampler<Node>) {
    sampler.gauge(
        "etcd_disk_defrag_inflight",
        "1 while a defragmentation is running.",
        |node| node.store.defragmentations.is_running(),
    );
    sampler.gauge(
        "holdfast_staged_bytes",
        "Bytes applied and durable in the Raft log, but not yet written to the store.",
        |node| node.state.tenants.store().staged_bytes(),
    );
    sampler.gauge(
        "holdfast_apply_backlog_bytes",
        "Memory of committed commands that wait for earlier work of their tenant.",
        |node| node.state.backlogs.bytes(),
    );
    sampler.gauge(
        "holdfast_apply_backlog_tenants",
        "Tenants that are applying long commands or loading their index.",
        |node| node.state.backlogs.tenant_count(),
    );
    sampler.gauge(
        "holdfast_quarantined_tenants",
        "Tenants that this member does not serve, because its copy cannot be used.",
        |node| node.state.tenants.quarantined().len(),
    );
    sampler.counter(
        "holdfast_repairs_total",
        "Tenants that this member has repaired with another member's copy.",
        |node| node.cluster.repairs.load(Ordering::Relaxed),
    );
    sampler.counter(
        "holdfast_hash_mismatches_total",
        "Comparisons by this member in which the members' hashes of a tenant have differed.",
        |node| node.cluster.hash_mismatches.load(Ordering::Relaxed),
    );
    sampler.counter(
        "holdfast_repair_received_bytes_total",
        "Bytes that repairs have received from other members.",
        |node| node.cluster.repair_bytes.load(Ordering::Relaxed),
    );
    sampler.gauge(
        "holdfast_state_memory_bytes",
        "Estimated memory of the keys, revisions, leases and users of all tenants.",
        |node| node.memory_use().bytes,
    );
    sampler.gauge(
        "holdfast_state_memory_max_bytes",
        "How much of that fits into the memory limit of the smallest voter.",
        |node| node.memory_use().bytes_max,
    );
    sampler.gauge(
        "holdfast_index_bytes",
        "Estimated memory of the loaded indexes of all tenants.",
        |node| node.state.tenants.index_bytes(),
    );
    sampler.gauge(
        "holdfast_index_loaded_tenants",
        "Tenants whose index is in memory.",
        |node| node.state.tenants.loaded_indexes(),
    );
    sampler.counter(
        "holdfast_index_loads_total",
        "Indexes of idle tenants that were rebuilt from the store.",
        |node| node.state.tenants.index_loads(),
    );
    sampler.gauge(
        "holdfast_disk_low",
        "1 while a disk is nearly full; puts and new leases are refused then.",
        |node| node.store.disks.is_low(),
    );
    sampler.counter(
        "holdfast_writes_slowed_total",
        "Write batches delayed so that a follower can catch up after a snapshot.",
        |node| node.store.condition.writes_slowed.load(Ordering::Relaxed),
    );
}

fn add_disk_space(sampler: &mut Sampler<Node>) {
    sampler.gauge(
        "holdfast_store_live_bytes",
        "Disk space of the rows and state records of all tenants.",
        |node| node.state.tenants.store().space().live_bytes,
    );
    sampler.gauge(
        "holdfast_store_reclaimable_bytes",
        "Disk space of compacted rows and removed tenants that the store has not freed yet.",
        |node| node.state.tenants.store().space().reclaimable_bytes,
    );
    sampler.gauge(
        "holdfast_store_free_bytes",
        "Free space on the store's disk; 0 if it cannot be measured.",
        |node| node.store.disks.store_space().map_or(0, |space| space.free),
    );
    sampler.gauge(
        "holdfast_store_pending_erasures",
        "Removed tenants whose data may still be in files of this member's store.",
        |node| node.state.tenants.pending_erasures(),
    );
}
