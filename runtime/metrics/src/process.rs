//! CPU, memory and file descriptors of this process, from `/proc`.

use crate::registry::Registry;
use prometheus::{Counter, Gauge};
use std::fs;

/// Unit of the times in `/proc/*/stat`: `USER_HZ`, which Linux fixes at 100 for user space.
const TICKS_PER_SECOND: f64 = 100.0;

/// Values from `/proc`. A value that cannot be read is `None`, and exported as `NaN`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Process {
    resident_bytes: Option<u64>,
    virtual_bytes: Option<u64>,
    cpu_seconds: Option<f64>,
    open_fds: Option<u64>,
    max_fds: Option<u64>,
    /// Seconds since 1970.
    start_time_seconds: Option<f64>,
}

impl Process {
    /// Reads the current values.
    fn read() -> Process {
        let read = |path: &str| fs::read_to_string(path).ok();
        let status = read("/proc/self/status");
        let memory = |field: &str| kilobytes(status.as_deref()?, field);
        let stat = read("/proc/self/stat");
        let times = stat.as_deref().and_then(times);
        Process {
            resident_bytes: memory("VmRSS:"),
            virtual_bytes: memory("VmSize:"),
            cpu_seconds: times.map(|(cpu, _)| cpu),
            open_fds: open_fds(),
            max_fds: read("/proc/self/limits").as_deref().and_then(max_fds),
            start_time_seconds: times
                .and_then(|(_, since_boot)| Some(boot_time(&read("/proc/stat")?)? + since_boot)),
        }
    }
}

/// Number of open file descriptors.
fn open_fds() -> Option<u64> {
    // One descriptor belongs to the directory being read.
    let entries = fs::read_dir("/proc/self/fd").ok()?.count() as u64;
    Some(entries.saturating_sub(1))
}

/// The soft limit on open file descriptors.
pub fn fd_limit() -> Option<u64> {
    max_fds(&fs::read_to_string("/proc/self/limits").ok()?)
}

fn kilobytes(status: &str, field: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    let number: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    number.checked_mul(1024)
}

/// CPU time, and start time since boot, in seconds.
fn times(stat: &str) -> Option<(f64, f64)> {
    // The second field is the program's name in parentheses and may itself contain spaces and
    // parentheses.
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace();
    // proc(5) counts fields from 1; the first one after the name is field 3.
    let user: u64 = fields.nth(14 - 3)?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    let start: u64 = fields.nth(22 - 16)?.parse().ok()?;
    Some((
        (user + system) as f64 / TICKS_PER_SECOND,
        start as f64 / TICKS_PER_SECOND,
    ))
}

fn boot_time(stat: &str) -> Option<f64> {
    let line = stat.lines().find_map(|line| line.strip_prefix("btime "))?;
    line.trim().parse().ok()
}

fn max_fds(limits: &str) -> Option<u64> {
    let line = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"))?;
    match line.split_ascii_whitespace().next()? {
        "unlimited" => Some(u64::MAX),
        number => number.parse().ok(),
    }
}

/// CPU time, memory and file descriptors of this process.
pub struct ProcessMetrics {
    resident_bytes: Gauge,
    virtual_bytes: Gauge,
    cpu_seconds: Counter,
    open_fds: Gauge,
    max_fds: Gauge,
    start_time: Gauge,
    os_fd_used: Gauge,
    os_fd_limit: Gauge,
}

impl ProcessMetrics {
    /// Registers the metrics.
    pub fn new(r: &Registry) -> ProcessMetrics {
        ProcessMetrics {
            resident_bytes: r.float_gauge(
                "process_resident_memory_bytes",
                "Resident memory of the process in bytes.",
            ),
            virtual_bytes: r.float_gauge(
                "process_virtual_memory_bytes",
                "Virtual memory of the process in bytes.",
            ),
            cpu_seconds: r.float_counter(
                "process_cpu_seconds_total",
                "User and system CPU time of the process in seconds.",
            ),
            open_fds: r.float_gauge("process_open_fds", "Number of open file descriptors."),
            max_fds: r.float_gauge(
                "process_max_fds",
                "Maximum number of open file descriptors.",
            ),
            start_time: r.float_gauge(
                "process_start_time_seconds",
                "Start time of the process, in seconds since 1970.",
            ),
            os_fd_used: r.float_gauge("os_fd_used", "Number of open file descriptors."),
            os_fd_limit: r.float_gauge("os_fd_limit", "Maximum number of open file descriptors."),
        }
    }

    /// Reads the current values.
    pub fn sample(&mut self) {
        let process = Process::read();
        let set = |gauge: &Gauge, value: Option<f64>| gauge.set(value.unwrap_or(f64::NAN));
        set(
            &self.resident_bytes,
            process.resident_bytes.map(|n| n as f64),
        );
        set(&self.virtual_bytes, process.virtual_bytes.map(|n| n as f64));
        set(&self.start_time, process.start_time_seconds);
        for gauge in [&self.open_fds, &self.os_fd_used] {
            set(gauge, process.open_fds.map(|n| n as f64));
        }
        for gauge in [&self.max_fds, &self.os_fd_limit] {
            set(gauge, process.max_fds.map(|n| n as f64));
        }
        if let Some(seconds) = process.cpu_seconds {
            let more = seconds - self.cpu_seconds.get();
            self.cpu_seconds.inc_by(more.max(0.0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unix_seconds;
    use std::time::SystemTime;

    #[test]
    fn this_process_is_plausible() {
        let registry = Registry::default();
        ProcessMetrics::new(&registry).sample();
        let [exported] = registry.gauge_values(["process_resident_memory_bytes"]);
        assert!(exported[0] > 0.0);
        let process = Process::read();
        let resident = process.resident_bytes.expect("VmRSS");
        assert!(resident > 1 << 20 && resident < 1 << 40, "{resident}");
        assert!(process.virtual_bytes >= process.resident_bytes);
        let (open, max) = (
            process.open_fds.expect("fds"),
            process.max_fds.expect("limit"),
        );
        assert!(open >= 3 && open <= max, "{open} of {max}");
        let now = unix_seconds(SystemTime::now());
        let start = process.start_time_seconds.expect("start");
        // The test binary started within the last hours, and the boot time is coarse.
        assert!(
            start > now - 6.0 * 3600.0 && start < now + 2.0,
            "{start} {now}"
        );
        assert!(process.cpu_seconds.expect("cpu") < 6.0 * 3600.0);
    }

    #[test]
    fn odd_process_names_do_not_shift_the_fields() {
        let stat = "7 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 250 50 13 14 15 16 17 18 1000 20";
        assert_eq!(times(stat), Some((3.0, 10.0)));
        assert_eq!(times(""), None);
        assert_eq!(max_fds("Max open files   1024   4096  files\n"), Some(1024));
        assert_eq!(kilobytes("VmRSS:\t  12 kB\n", "VmRSS:"), Some(12288));
        assert_eq!(
            kilobytes("VmRSS:\t 18446744073709551615 kB\n", "VmRSS:"),
            None
        );
    }
}
