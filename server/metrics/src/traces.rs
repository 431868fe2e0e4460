//! The series of the export of traces. They exist only if it is enabled.

use crate::Metrics;
use holdfast_telemetry::Registrar;
use prometheus::IntCounter;

/// What has become of the sampled calls.
#[derive(Clone)]
pub struct TraceMetrics {
    /// The collector has accepted them.
    pub exported: IntCounter,
    /// They are lost.
    pub dropped: IntCounter,
}

impl Metrics {
    /// Registers the series of the export of traces. Call this at most once.
    pub fn register_traces(&self) -> TraceMetrics {
        let r = Registrar {
            registry: &self.registry,
        };
        TraceMetrics {
            exported: r.counter(
                "holdfast_traces_exported_total",
                "Sampled requests whose spans the collector has accepted.",
            ),
            dropped: r.counter(
                "holdfast_traces_dropped_total",
                "Sampled requests that were not exported, because of a rate limit or the collector.",
            ),
        }
    }
}
