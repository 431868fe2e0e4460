//! Metrics of the TLS files.

use holdfast_metrics::{Gauge, GaugeVec, IntCounterVec, IntGauge, Registry, unix_seconds};
use std::time::SystemTime;

/// Reloads and expiry of certificates and revocation lists.
pub(crate) struct CertificateMetrics {
    certificate_reloads: IntCounterVec,
    certificate_not_after: Gauge,
    certificates_ending: IntGauge,
    revocation_lists_end: GaugeVec,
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
            certificates_ending: r.gauge(
                "holdfast_certificates_ending",
                "Certificates, CAs and revocation lists that are invalid or expire soon, so that clients or members are refused. `etcdctl endpoint status -w json` lists them.",
            ),
            revocation_lists_end: r.float_gauges(
                "holdfast_revocation_list_next_update_seconds",
                "Earliest next update of the revocation lists for clients or for members, in seconds since 1970.",
                &["of"],
            ),
        }
    }

    /// Counts a reload of changed certificate files.
    pub(crate) fn certificates_reloaded(&self, worked: bool) {
        let result = if worked { "reloaded" } else { "failed" };
        self.certificate_reloads.with_label_values(&[result]).inc();
    }

    /// Sets how many certificates and revocation lists are invalid or expire soon.
    pub(crate) fn certificates_ending(&self, count: usize) {
        self.certificates_ending.set(count as i64);
    }

    /// Sets the expiry of the server certificate in use.
    pub(crate) fn certificate_expires(&self, at: SystemTime) {
        self.certificate_not_after.set(unix_seconds(at));
    }

    /// Sets the earliest next update of the revocation lists `of` clients or members; `None` if
    /// there are no lists.
    pub(crate) fn revocation_lists_end(&self, of: &'static str, at: Option<SystemTime>) {
        match at {
            Some(at) => self
                .revocation_lists_end
                .with_label_values(&[of])
                .set(unix_seconds(at)),
            // An error only means that the series does not exist.
            None => drop(self.revocation_lists_end.remove_label_values(&[of])),
        }
    }
}
