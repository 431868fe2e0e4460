//! Metrics of `/health`, `/livez` and `/readyz`.

use holdfast_runtime::metrics::{IntCounter, IntCounterVec, IntGaugeVec, Registry};

/// Counts the results of health checks.
pub(crate) struct HealthCheckMetrics {
    health_success: IntCounter,
    health_failures: IntCounter,
    health_check: IntGaugeVec,
    health_checks: IntCounterVec,
}

impl HealthCheckMetrics {
    /// Registers the metrics.
    pub(crate) fn new(r: &Registry) -> HealthCheckMetrics {
        HealthCheckMetrics {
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
        }
    }

    /// Counts an answer of `/health`.
    pub(crate) fn count_health(&self, healthy: bool) {
        if healthy {
            self.health_success.inc();
        } else {
            self.health_failures.inc();
        }
    }

    /// Records the result of one check of `/livez` or `/readyz`.
    pub(crate) fn record_check(&self, endpoint: &'static str, check: &'static str, passed: bool) {
        self.health_check
            .with_label_values(&[endpoint, check])
            .set(i64::from(passed));
        let status = if passed { "success" } else { "error" };
        self.health_checks
            .with_label_values(&[endpoint, check, status])
            .inc();
    }
}
