//! The series of the export of traces. They exist only if it is enabled.

use holdfast_runtime::metrics::{IntCounter, Registry};

/// Counts sampled calls by the result of their export.
#[derive(Clone)]
pub struct TraceMetrics {
    /// Traces that the collector has accepted.
    pub exported: IntCounter,
    /// Traces that were lost to a rate limit, a full queue or a failed export.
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
