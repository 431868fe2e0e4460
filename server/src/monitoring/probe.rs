//! Connects the HTTP endpoints to the node.

use super::pages::{Probe, RaftState, Versions};
use crate::lifecycle::startup::waits_for;
use crate::security::client_ca_expiry::{self, NAMED_MAX};
use futures::future::BoxFuture;
use holdfast_auth::KeyRange;
use holdfast_config::Profile;
use holdfast_metrics::{Gauges, Metrics, OwnGauges, SecurityGauges, TenantGauges, render_own};
use holdfast_node::Node;
use holdfast_node::admission::tenant_traffic::TenantTraffic;
use holdfast_node::raft::errors::unanswered;
use holdfast_node::version;
use holdfast_state::request::{Order, Range, RevisionFilter};
use holdfast_state::{AlarmKind, Tenant};
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How often a persistent check failure is logged again.
const TELL_AGAIN: Duration = Duration::from_secs(600);

/// What the pages show to the clients of one tenant.
pub(crate) struct TenantProbe {
    pub(crate) probe: Arc<NodeProbe>,
    pub(crate) tenant: Arc<Tenant>,
    /// Whether the client may see all tenants.
    pub(crate) sees_tenants: bool,
}

/// The last logged error of a check, and when it was logged.
type Told = (String, Instant);

/// What all connections share.
pub(crate) struct NodeProbe {
    node: Arc<Node>,
    /// Failing checks, with the last logged error and its time. Without it, frequent probes would
    /// flood the log.
    told: Mutex<BTreeMap<(TenantId, &'static str), Told>>,
}

impl NodeProbe {
    pub(crate) fn new(node: Arc<Node>) -> NodeProbe {
        NodeProbe {
            node,
            told: Mutex::default(),
        }
    }
}

impl TenantProbe {
    /// The metrics for another tenant than `default`.
    fn own_metrics_text(&self) -> String {
        let node = &self.probe.node;
        let traffic = node.admission.traffic.of(self.tenant.id);
        render_own(&OwnGauges {
            tenant: gauges_of(&self.tenant, &traffic),
            has_leader: node.raft.status.leader() != 0,
            revision: self.tenant.revision(),
            compacted: self.tenant.compacted(),
            client_ca: client_ca_expiry::of_tenant(node, self.tenant.id),
        })
    }

    /// Reads the key `health`, as etcd does.
    fn read(&self) -> Result<(), String> {
        if !self.tenant.is_index_loaded() {
            // A probe must not load the index of an idle tenant.
            return Ok(());
        }
        let range = Range {
            keys: KeyRange::Point("health".into()),
            limit: 0,
            revision: 0,
            order: Order::Natural,
            keys_only: true,
            count_only: false,
            filter: RevisionFilter::default(),
        };
        self.probe
            .node
            .state
            .tenants
            .range(&self.tenant, &range)
            .map(drop)
            .map_err(|refusal| refusal.to_string())
    }
}

/// The lowest version of all members, as major and minor. `None` until a member has published its
/// version.
pub(crate) fn cluster_version(node: &Node) -> Option<(u64, u64)> {
    version::minor(&node.state.tenants.members().version()?.text)
}

/// The current values of all tenants that had a client since this process started.
fn tenant_gauges(node: &Node) -> Vec<TenantGauges> {
    let all = node.admission.traffic.all().into_iter();
    all.filter_map(|(id, traffic)| match node.state.tenants.get(id) {
        Some(tenant) => Some(gauges_of(&tenant, &traffic)),
        None => {
            // A late connection may have counted after the tenant's removal.
            node.admission.traffic.remove(id);
            None
        }
    })
    .collect()
}

fn gauges_of(tenant: &Tenant, traffic: &TenantTraffic) -> TenantGauges {
    TenantGauges {
        id: tenant.id.0,
        name: tenant.name(),
        counts: traffic.counts(),
        connections: traffic.connections(),
        watch_streams: tenant.watch_stream_count() as u64,
        keys: tenant.keys() as u64,
        leases: tenant.lease_count() as u64,
        db_size_bytes: tenant.size_bytes(),
        quota_bytes: tenant.quota_bytes(),
        has_no_space: tenant.is_alarmed(AlarmKind::NoSpace),
    }
}

impl Probe for TenantProbe {
    fn alarms(&self) -> Vec<AlarmKind> {
        let alarms = self.tenant.alarms();
        alarms.into_iter().map(|alarm| alarm.kind).collect()
    }

    fn has_leader(&self) -> bool {
        self.probe.node.raft.status.leader() != 0
    }

    fn is_learner(&self) -> bool {
        self.probe.node.is_learner()
    }

    fn linearizable_read(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async {
            if !self.probe.node.lifecycle.is_ready() {
                return Err(waits_for(&self.probe.node));
            }
            match self.probe.node.raft.linearizable().await {
                Ok(()) => self.read(),
                Err(error) => Err(unanswered(&self.probe.node, error).message().to_owned()),
            }
        })
    }

    fn serializable_read(&self) -> Result<(), String> {
        self.read()
    }

    fn versions(&self) -> Versions {
        Versions {
            server: version::COMPATIBLE.to_owned(),
            cluster: cluster_version(&self.probe.node).map(version::of_cluster),
            storage: Some(version::STORAGE.to_owned()),
            holdfast: version::HOLDFAST.to_owned(),
            profile: match self.probe.node.identity.profile {
                Profile::Strict => "strict",
                Profile::Etcd => "etcd",
            },
        }
    }

    fn metrics_text(&self) -> String {
        let node = &self.probe.node;
        if self.tenant.id != TenantId::DEFAULT {
            return self.own_metrics_text();
        }
        let tenant = &node.state.default_tenant;
        let watches = node.state.tenants.inbox().load();
        let named = if self.sees_tenants { NAMED_MAX } else { 0 };
        self.probe.node.metrics.render(&Gauges {
            server_version: version::COMPATIBLE.to_owned(),
            cluster_version: cluster_version(&self.probe.node)
                .map(|(major, minor)| format!("{major}.{minor}")),
            member_id: node.identity.member,
            has_leader: node.raft.status.leader() != 0,
            is_leader: node.raft.status.leader() == node.identity.member,
            is_learner: node.is_learner(),
            leader_changes: node.raft.status.leader_changes(),
            proposals_committed: node.raft.status.committed(),
            proposals_applied: node.raft.status.applied(),
            proposals_pending: node.raft.group.pending() as u64,
            quota_bytes: tenant.quota_bytes(),
            db_size_bytes: tenant.size_bytes(),
            db_size_in_use_bytes: tenant.size_bytes(),
            keys: tenant.keys() as u64,
            current_revision: tenant.revision(),
            compact_revision: tenant.compacted(),
            watch_streams: tenant.watch_stream_count() as u64,
            watchers: watches.watches as u64,
            slow_watchers: watches.behind as u64,
            pending_events: watches.transactions as u64,
            alarms: tenant
                .alarms()
                .into_iter()
                .map(|alarm| (alarm.member, alarm.kind.name()))
                .collect(),
            defragmenting: false,
            staged_bytes: node.state.tenants.store().staged_bytes() as u64,
            index_bytes: node.state.tenants.index_bytes(),
            loaded_tenants: node.state.tenants.loaded_indexes(),
            index_loads: node.state.tenants.index_loads(),
            log_bytes: node.raft.status.log_bytes(),
            disk_low: node.store.disks.is_low(),
            writes_slowed: node.store.condition.writes_slowed.load(Ordering::Relaxed),
            messages_refused: node.raft.status.refused_messages(),
            read_rounds: node.raft.status.read_rounds(),
            snapshots_installed: node.raft.status.installed(),
            tenants: match self.sees_tenants {
                true => tenant_gauges(node),
                false => Vec::new(),
            },
            client_cas: client_ca_expiry::earliest(node, named),
            problems: crate::monitoring::health_report::gauges(node, self.sees_tenants),
            accounts: node.admission.accounts.gauges(),
            security: SecurityGauges {
                auth_revision: tenant.auth().revision(),
                auth_enabled: tenant.auth().is_enabled(),
                logins: node.security.logins.stats(),
                audit: node.security.auditor.stats(),
            },
        })
    }

    fn metrics(&self) -> Option<&Metrics> {
        Some(&*self.probe.node.metrics).filter(|_| self.tenant.id == TenantId::DEFAULT)
    }

    fn is_news(&self, check: &'static str, failure: Option<&str>) -> bool {
        let mut told = self.probe.told.lock();
        let check = (self.tenant.id, check);
        let Some(failure) = failure else {
            return told.remove(&check).is_some();
        };
        let is_known = told
            .get(&check)
            .is_some_and(|(text, at)| text == failure && at.elapsed() < TELL_AGAIN);
        if !is_known {
            told.insert(check, (failure.to_owned(), Instant::now()));
        }
        !is_known
    }

    fn raft(&self) -> RaftState {
        RaftState {
            member: self.probe.node.identity.member,
            term: self.probe.node.raft.status.term(),
            leader: self.probe.node.raft.status.leader(),
            committed: self.probe.node.raft.status.committed(),
            applied: self.probe.node.raft.status.applied(),
        }
    }
}
