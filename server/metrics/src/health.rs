//! The problems of a member's health report, and their series.

use crate::Metrics;
use holdfast_telemetry::Registrar;
use prometheus::Registry;
use prometheus::proto::MetricFamily;

/// One kind of problem.
#[derive(Clone, Debug, Default)]
pub struct ProblemGauges {
    /// The value of the label `kind`.
    pub kind: String,
    /// The affected tenants that the reader may see.
    pub tenants: Vec<String>,
    /// How often it occurs, including the named tenants.
    pub count: u64,
}

pub(crate) fn families(problems: &[ProblemGauges]) -> Vec<MetricFamily> {
    let registry = Registry::new();
    let r = Registrar {
        registry: &registry,
    };
    let gauges = r.gauges(
        "holdfast_health_problems",
        "Problems that holdfastctl status shows. The series without a tenant counts those that are not named.",
        &["kind", "tenant"],
    );
    for problem in problems {
        let series = |tenant: &str| gauges.with_label_values(&[problem.kind.as_str(), tenant]);
        for tenant in &problem.tenants {
            series(tenant).set(1);
        }
        series("").set(problem.count as i64 - problem.tenants.len() as i64);
    }
    registry.gather()
}

impl Metrics {
    /// The values of all series of these gauges, so that a report shows what the alerts see.
    pub fn gauge_values<const N: usize>(&self, names: [&str; N]) -> [Vec<f64>; N] {
        let all = self.registry.gather();
        names.map(|name| {
            let found = all.iter().filter(|family| family.name() == name);
            let series = found.flat_map(MetricFamily::get_metric);
            series.map(|one| one.get_gauge().get_value()).collect()
        })
    }
}
