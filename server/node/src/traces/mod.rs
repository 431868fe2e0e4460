//! Exports sampled calls to a collector, as OpenTelemetry traces.

mod exporter;
mod metrics;
mod spans;

pub use exporter::{Exporter, ExporterError};
pub use metrics::TraceMetrics;
pub use spans::Trace;
