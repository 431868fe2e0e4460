//! Metrics of the TLS files.

use holdfast_runtime::metrics::{Gauge, GaugeVec, IntCounterVec, IntGauge, Registry, unix_seconds};
use std::time::SystemTime;

/// Reloads and expiry of certificates and revocation lists.
pub(crate) struct CertificateMetrics {
    certificate_reloads: IntCounterVec,
    certificate_not_after: Gauge,
    expiring_count: IntGauge,
    crl_next_update: GaugeVec,
}

impl CertificateMetrics {
    /// Registers the metrics.
    pub(crate) fn new(r: &Registry) -> CertificateMetrics {
        CertificateMetrics {
            certificate_reloads: r.counters(
                "holdfast_certificate_reloads_total",
                "Reloads of certificates, CAs and revocation lists that changed, by result.",
                &["result"],
            ),
            certificate_not_after: r.float_gauge(
                "holdfast_certificate_not_after_seconds",
                "Expiry of the server certificate, in seconds since 1970; 0 without a certificate.",
            ),
            expiring_count: r.gauge(
                "holdfast_certificates_ending",
                "Certificates, CAs and revocation lists that are invalid or expire soon, so that clients or members are refused. `etcdctl endpoint status -w json` lists them.",
            ),
            crl_next_update: r.float_gauges(
                "holdfast_revocation_list_next_update_seconds",
                "Earliest next update of the revocation lists for clients or for members, in seconds since 1970.",
                &["of"],
            ),
        }
    }

    /// Counts a reload of changed certificate files.
    pub(crate) fn count_reload(&self, succeeded: bool) {
        let result = if succeeded { "reloaded" } else { "failed" };
        self.certificate_reloads.with_label_values(&[result]).inc();
    }

    /// Sets how many certificates and revocation lists are invalid or expire soon.
    pub(crate) fn set_expiring_count(&self, count: usize) {
        self.expiring_count.set(count as i64);
    }

    /// Sets the expiry of the server certificate in use.
    pub(crate) fn set_certificate_expiry(&self, at: SystemTime) {
        self.certificate_not_after.set(unix_seconds(at));
    }

    /// Sets the earliest next update of the revocation lists. `scope` is `clients` or `members`,
    /// and `at` is `None` if there are no lists.
    pub(crate) fn set_crl_expiry(&self, scope: &'static str, at: Option<SystemTime>) {
        match at {
            Some(at) => self
                .crl_next_update
                .with_label_values(&[scope])
                .set(unix_seconds(at)),
            // An error only means that the series does not exist.
            None => drop(self.crl_next_update.remove_label_values(&[scope])),
        }
    }
}
