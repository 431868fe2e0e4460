//! Connects the HTTP endpoints to the node.

use super::pages::{Probe, RaftState, Versions};
use crate::metrics::tenants::{OwnGauges, QuotaUse, TenantGauges, render_own};
use crate::metrics::{Metrics, VisibleTenants};
use crate::security::client_ca_expiry::{self, NAMED_MAX};
use futures::future::BoxFuture;
use holdfast_auth::KeyRange;
use holdfast_config::Profile;
use holdfast_node::admission::tenant_traffic::TenantTraffic;
use holdfast_node::cluster::not_ready_reason;
use holdfast_node::raft::errors::propose_error_status;
use holdfast_node::{Node, version};
use holdfast_peer::health::Verdict;
use holdfast_state::request::{Order, Range, RevisionFilter};
use holdfast_state::{AlarmKind, Tenant};
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often a persistent check failure is logged again.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(600);

/// What the pages show to the clients of one tenant.
pub(crate) struct TenantProbe {
    pub(crate) probe: Arc<NodeProbe>,
    pub(crate) tenant: Arc<Tenant>,
    /// Whether the client may see all tenants.
    pub(crate) may_see_tenants: bool,
}

/// The last logged error of a check, and when it was logged.
type LoggedFailure = (String, Instant);

/// The state of the HTTP pages that all connections share.
pub(crate) struct NodeProbe {
    node: Arc<Node>,
    metrics: Arc<Metrics>,
    /// Failing checks, with the last logged error and its time. Without it, frequent probes would
    /// flood the log.
    logged_failures: Mutex<BTreeMap<(TenantId, &'static str), LoggedFailure>>,
}

impl NodeProbe {
    pub(crate) fn new(node: Arc<Node>, metrics: Arc<Metrics>) -> NodeProbe {
        NodeProbe {
            node,
            metrics,
            logged_failures: Mutex::default(),
        }
    }
}

impl TenantProbe {
    /// Whether the checks stand for a member that serves other tenants, too. Load balancers and the
    /// kubelet connect as clients of `default`, whose alarms or quarantine must not take all
    /// members out of service.
    fn is_for_all_tenants(&self) -> bool {
        self.tenant.id == TenantId::DEFAULT && self.probe.node.state.tenants.all().len() > 1
    }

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
            problems: super::health_report::own_gauges(node, &self.tenant),
        })
    }

    /// The fullest of the tenants that the client may see. Deleted ones take no puts anyway.
    fn fullest_tenant(&self) -> QuotaUse {
        let tenants = &self.probe.node.state.tenants;
        let mut visible = vec![self.tenant.clone()];
        if self.may_see_tenants {
            visible = tenants.all();
            let registry = tenants.registry();
            visible.retain(|it| {
                registry
                    .get(it.id)
                    .is_some_and(|record| !record.is_deleted())
            });
        }
        QuotaUse::fullest(visible.iter().map(|tenant| QuotaUse {
            size_bytes: tenant.quota_used_bytes(),
            quota_bytes: tenant.quota_bytes(),
        }))
    }

    /// Reads the key `health`, as etcd does.
    fn read(&self) -> Result<(), String> {
        if !self.tenant.index.is_loaded() || self.tenant.quarantine.is_active() {
            // Succeed without a read. A probe must not load the index of an idle tenant, nor get a
            // member restarted during a repair.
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

/// The current values of all tenants that are loaded.
fn tenant_gauges(node: &Node) -> Vec<TenantGauges> {
    let (traffic, tenants) = (&node.admission.traffic, &node.state.tenants);
    for (id, _) in traffic.all() {
        if tenants.get(id).is_none() {
            // A late connection may have counted after the tenant's removal.
            traffic.remove(id);
        }
    }
    let (all, idle) = (tenants.all(), TenantTraffic::default());
    let loaded = all.iter().filter(|tenant| !tenant.index.is_loading());
    loaded
        .map(|tenant| gauges_of(tenant, traffic.find(tenant.id).as_deref().unwrap_or(&idle)))
        .collect()
}

fn gauges_of(tenant: &Tenant, traffic: &TenantTraffic) -> TenantGauges {
    TenantGauges {
        id: tenant.id.0,
        name: tenant.name(),
        counts: traffic.counts(),
        connections: traffic.connections(),
        watch_streams: tenant.watches.stream_count() as u64,
        keys: tenant.keys() as u64,
        leases: tenant.leases.count() as u64,
        db_size_bytes: tenant.quota_used_bytes(),
        quota_bytes: tenant.quota_bytes(),
        has_no_space: tenant.alarms.has(AlarmKind::NoSpace),
    }
}

impl Probe for TenantProbe {
    fn alarms(&self) -> Vec<AlarmKind> {
        let alarms = self.tenant.alarms.list();
        if !alarms.is_empty() && self.is_for_all_tenants() {
            return Vec::new();
        }
        alarms.into_iter().map(|alarm| alarm.kind).collect()
    }

    fn has_leader(&self) -> bool {
        self.probe.node.raft.status.leader() != 0
    }

    fn verdict(&self) -> Verdict {
        self.probe.node.verdict_for_clients()
    }

    fn is_learner(&self) -> bool {
        self.probe.node.is_learner()
    }

    fn linearizable_read(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async {
            if !self.probe.node.lifecycle.is_ready() {
                return Err(not_ready_reason(&self.probe.node));
            }
            // Fail at once: the read would time out only after the prober has given up.
            if let verdict @ Verdict::Unavailable(_) = self.verdict() {
                return Err(format!("this member is {verdict}"));
            }
            if let Err(refusal) = self.tenant.quarantine.check()
                && !self.is_for_all_tenants()
            {
                return Err(refusal.to_string());
            }
            match self.probe.node.raft.linearizable().await {
                Ok(()) => self.read(),
                Err(error) => Err(propose_error_status(&self.probe.node, error)
                    .message()
                    .to_owned()),
            }
        })
    }

    fn serializable_read(&self) -> Result<(), String> {
        self.read()
    }

    fn versions(&self) -> Versions {
        Versions {
            server: version::COMPATIBLE.to_owned(),
            cluster: version::cluster_version(&self.probe.node.state.tenants)
                .map(version::cluster_version_text),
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
        let max_named = if self.may_see_tenants { NAMED_MAX } else { 0 };
        let visible = VisibleTenants {
            tenants: match self.may_see_tenants {
                true => tenant_gauges(node),
                false => Vec::new(),
            },
            fullest: self.fullest_tenant(),
            client_cas: client_ca_expiry::earliest(node, max_named),
            problems: crate::monitoring::health_report::gauges(node, self.may_see_tenants),
        };
        self.probe.metrics.render(node, visible)
    }

    fn metrics(&self) -> Option<&Metrics> {
        (self.tenant.id == TenantId::DEFAULT).then_some(&*self.probe.metrics)
    }

    fn should_log(&self, check: &'static str, failure: Option<&str>) -> bool {
        let mut logged_failures = self.probe.logged_failures.lock();
        let check = (self.tenant.id, check);
        let Some(failure) = failure else {
            return logged_failures.remove(&check).is_some();
        };
        let is_known = logged_failures
            .get(&check)
            .is_some_and(|(text, at)| text == failure && at.elapsed() < LOG_REPEAT_INTERVAL);
        if !is_known {
            logged_failures.insert(check, (failure.to_owned(), Instant::now()));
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
