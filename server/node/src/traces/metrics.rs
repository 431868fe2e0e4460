//! The series of the export of traces. They exist only if it is enabled.

use holdfast_metrics::{IntCounter, Registry};

/// What has become of the sampled calls.
#[derive(Clone)]
pub struct TraceMetrics {
    /// The collector has accepted them.
    pub exported: IntCounter,
    /// They are lost.
    pub dropped: IntCounter,
}

impl TraceMetrics {
    /// Registers the metrics.
    pub fn new(r: &Registry) -> TraceMetrics {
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
