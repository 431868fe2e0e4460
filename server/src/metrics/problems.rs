//! The problems of a member's health report, and their series.

use holdfast_runtime::metrics::Registry;

/// One kind of problem.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProblemGauges {
    /// The value of the label `kind`.
    pub(crate) kind: String,
    /// The affected tenants that the reader may see.
    pub(crate) tenants: Vec<String>,
    /// How often it occurs, including the named tenants.
    pub(crate) count: u64,
}

/// Adds the series to the registry of one scrape.
pub(super) fn export(r: &Registry, problems: &[ProblemGauges]) {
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
}
