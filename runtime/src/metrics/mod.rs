//! The registry of metrics, and the metrics of the process.
//!
//! This module must not know what is counted: each crate registers its own metrics. They have
//! etcd's names where etcd has them, so that its dashboards and alerts work. All others begin with
//! `holdfast_`. A series that each request updates is resolved once, not by its labels each time.

mod process;
mod registry;
mod sampler;

pub use process::{ProcessMetrics, fd_limit};
pub use prometheus::{
    Gauge, GaugeVec, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec,
};
pub use registry::{MetricDescription, Registry, doubling, families_registered_by, unix_seconds};
pub use sampler::Sampler;
