//! The metrics of this crate, and the page `/metrics`, which has those of all crates.

pub(crate) mod calls;
pub(crate) mod certificates;
mod clients;
pub(crate) mod health_checks;
pub(crate) mod problems;
mod request_durations;
pub(crate) mod tenants;

use calls::CallMetrics;
use certificates::CertificateMetrics;
use health_checks::HealthCheckMetrics;
use holdfast_config::FeatureGates;
use holdfast_connections::metrics::ConnectionMetrics;
use holdfast_login::metrics::{HashingMetrics, LoginStats};
use holdfast_node::Node;
use holdfast_node::raft::metrics::RaftMetrics;
use holdfast_node::state::metrics::StateMetrics;
use holdfast_node::store::metrics::StoreMetrics;
use holdfast_peer::PeerMetrics;
use holdfast_runtime::metrics::{ProcessMetrics, Registry, Sampler};
use parking_lot::Mutex;
use problems::ProblemGauges;
use request_durations::RequestDurations;
use std::sync::Arc;
use tenants::{ClientCaExpiry, OtherTenants, QuotaUse, TenantGauges};

/// The registry of the process, and each group of metrics in it. Backups and traces register
/// theirs when they start, because they exist only with a setting.
pub(crate) struct Metrics {
    pub(crate) registry: Registry,
    pub(crate) calls: CallMetrics,
    pub(crate) request_durations: RequestDurations,
    pub(crate) certificates: CertificateMetrics,
    pub(crate) health_checks: HealthCheckMetrics,
    pub(crate) connections: Arc<ConnectionMetrics>,
    pub(crate) hashing: HashingMetrics,
    pub(crate) peers: PeerMetrics,
    pub(crate) raft: Arc<RaftMetrics>,
    pub(crate) state: Arc<StateMetrics>,
    pub(crate) store: Arc<StoreMetrics>,
    /// Serialises scrapes: two at once must not mix their values or make a counter decrease.
    samplers: Mutex<Samplers>,
}

/// The metrics that are read at each scrape.
struct Samplers {
    node: Sampler<Node>,
    logins: Sampler<LoginStats>,
    audit: Sampler<holdfast_audit::Stats>,
    process: ProcessMetrics,
    other_tenants: OtherTenants,
}

/// The per-tenant values that the client of one scrape may see.
pub(crate) struct VisibleTenants {
    /// The tenants that had a client; empty if the reader may not see them.
    pub(crate) tenants: Vec<TenantGauges>,
    /// The tenant that has used the largest part of its quota.
    pub(crate) fullest: QuotaUse,
    /// The client CAs of tenants that expire first.
    pub(crate) client_cas: Vec<ClientCaExpiry>,
    /// The problems of the health report.
    pub(crate) problems: Vec<ProblemGauges>,
}

impl Metrics {
    /// Registers all groups. `extensive` adds the duration of every RPC (`--metrics=extensive`).
    pub(crate) fn new(extensive: bool) -> Arc<Metrics> {
        let registry = Registry::default();
        Arc::new(Metrics {
            calls: CallMetrics::new(&registry, extensive),
            request_durations: RequestDurations::new(&registry),
            certificates: CertificateMetrics::new(&registry),
            health_checks: HealthCheckMetrics::new(&registry),
            connections: Arc::new(ConnectionMetrics::new(&registry)),
            hashing: HashingMetrics::new(&registry),
            peers: PeerMetrics::new(&registry),
            raft: Arc::new(RaftMetrics::new(&registry)),
            state: Arc::new(StateMetrics::new(&registry)),
            store: Arc::new(StoreMetrics::new(&registry)),
            samplers: Mutex::new(Samplers {
                node: holdfast_node::metrics::sampler(&registry),
                logins: holdfast_login::metrics::sampler(&registry),
                audit: holdfast_audit::metrics::sampler(&registry),
                process: ProcessMetrics::new(&registry),
                other_tenants: OtherTenants::default(),
            }),
            registry,
        })
    }

    /// Exports the state of the feature gates. Call this at most once.
    pub(crate) fn export_feature_gates(&self, gates: &FeatureGates) {
        let features = self.registry.gauges(
            "etcd_server_feature_enabled",
            "1 if the feature gate is enabled.",
            &["name", "stage"],
        );
        for (name, stage, on) in gates.iter() {
            features
                .with_label_values(&[name, stage.as_str()])
                .set(i64::from(on));
        }
    }

    /// All series with their current values, in the text format of Prometheus.
    pub(crate) fn render(&self, node: &Node, visible: VisibleTenants) -> String {
        let mut samplers = self.samplers.lock();
        samplers.node.sample(node);
        samplers.logins.sample(&node.security.logins.stats());
        samplers.audit.sample(&node.security.auditor.stats());
        samplers.process.sample();
        // Use a registry for this scrape only, so that the next client cannot see these names of
        // tenants.
        let scrape = Registry::default();
        node.admission.accounts.gauges().export(&scrape);
        visible.fullest.export(&scrape);
        tenants::export_expiries(&scrape, &visible.client_cas);
        problems::export(&scrape, &visible.problems);
        if !visible.tenants.is_empty() {
            samplers.other_tenants.export(&scrape, visible.tenants);
        }
        self.registry.text() + &scrape.text()
    }
}

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
