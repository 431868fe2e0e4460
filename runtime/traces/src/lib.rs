//! Where the time of a request goes, and its export as OpenTelemetry traces.
//!
//! Each unary call runs with a [`Timeline`], in which the code that waits or works for it notes the
//! current [`Phase`]. The server logs the result if the call was slow, and hands it to the
//! [`Exporter`] if it was sampled.

mod activity;
mod context;
mod exporter;
mod rate_limit;
mod spans;
mod timeline;

pub use activity::{Activity, BusyClock};
pub use context::TraceContext;
pub use exporter::{Exporter, ExporterError};
pub use rate_limit::RateLimit;
pub use spans::Trace;
pub use timeline::{Counts, Phase, Timeline, Timings, count, during, enter, enter_log, leave_log};
