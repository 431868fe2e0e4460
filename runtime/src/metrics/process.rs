//! CPU time, memory and file descriptors of this process.
//!
//! The `prometheus` crate's collector reads `/proc`. It is not registered itself, because it counts
//! CPU time in whole seconds, lacks etcd's `os_fd_*`, and would also run for each health report.

use crate::metrics::registry::Registry;
use prometheus::{Counter, Gauge, core::Collector};
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

const RESIDENT: &str = "process_resident_memory_bytes";
const VIRTUAL: &str = "process_virtual_memory_bytes";
const START_TIME: &str = "process_start_time_seconds";
const OPEN_FDS: &str = "process_open_fds";
const MAX_FDS: &str = "process_max_fds";

/// The names and the help of each gauge. The first name is the one that the collector uses.
const GAUGES: [(&[&str], &str); 5] = [
    (&[RESIDENT], "Resident memory of the process in bytes."),
    (&[VIRTUAL], "Virtual memory of the process in bytes."),
    (
        &[START_TIME],
        "Start time of the process, in seconds since 1970.",
    ),
    (
        &[OPEN_FDS, "os_fd_used"],
        "Number of open file descriptors.",
    ),
    (
        &[MAX_FDS, "os_fd_limit"],
        "Maximum number of open file descriptors.",
    ),
];

/// The soft limit on open file descriptors, if there is one.
pub fn fd_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// CPU time, memory and file descriptors of this process.
pub struct ProcessMetrics {
    /// `None` on systems other than Linux.
    collector: Option<Box<dyn Collector>>,
    /// Each gauge, with the name of its value in the collector.
    gauges: Vec<(&'static str, Gauge)>,
    cpu_seconds: Counter,
}

impl ProcessMetrics {
    /// Registers the metrics.
    pub fn new(registry: &Registry) -> ProcessMetrics {
        let gauges = GAUGES.into_iter().flat_map(|(names, help)| {
            let register = move |name: &&str| (names[0], registry.float_gauge(name, help));
            names.iter().map(register)
        });
        ProcessMetrics {
            #[cfg(target_os = "linux")]
            collector: Some(Box::new(
                prometheus::process_collector::ProcessCollector::for_self(),
            )),
            #[cfg(not(target_os = "linux"))]
            collector: None,
            gauges: gauges.collect(),
            cpu_seconds: registry.float_counter(
                "process_cpu_seconds_total",
                "User and system CPU time of the process in seconds.",
            ),
        }
    }

    /// Reads the current values. Without `/proc`, the gauges are `NaN`.
    pub fn sample(&mut self) {
        let families = self.collector.as_deref().map(Collector::collect);
        for (name, gauge) in &self.gauges {
            let family = families.iter().flatten().find(|one| one.name() == *name);
            let series = family.and_then(|family| family.get_metric().first());
            gauge.set(series.map_or(f64::NAN, |series| series.get_gauge().get_value()));
        }
        let total = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        let increase = total.as_secs_f64() - self.cpu_seconds.get();
        self.cpu_seconds.inc_by(increase.max(0.0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::unix_seconds;
    use std::time::SystemTime;

    #[test]
    fn the_metrics_of_this_process_have_plausible_values() {
        let registry = Registry::default();
        let mut metrics = ProcessMetrics::new(&registry);
        metrics.sample();
        let value = |name| registry.gauge_values([name])[0][0];
        assert!((1e5..=value(VIRTUAL)).contains(&value(RESIDENT)));
        assert!((3.0..=value(MAX_FDS)).contains(&value(OPEN_FDS)));
        assert_eq!(value("os_fd_used"), value(OPEN_FDS));
        assert_eq!(Some(value("os_fd_limit") as u64), fd_limit());
        // The test binary started within the last hours, and the boot time is coarse.
        let age = unix_seconds(SystemTime::now()) - value(START_TIME);
        assert!((-2.0..6.0 * 3600.0).contains(&age), "{age}");
        assert!(metrics.cpu_seconds.get().fract() > 0.0);
    }
}
