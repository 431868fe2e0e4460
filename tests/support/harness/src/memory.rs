//! The memory of another process, from `/proc`.

use std::fs;

/// Bytes in a mebibyte.
pub const MIB: u64 = 1 << 20;

/// Current resident memory of process `pid`; 0 if it has exited.
pub fn rss_bytes(pid: u32) -> u64 {
    status_bytes(pid, "VmRSS:")
}

/// Like [`rss_bytes`], without the program's code, which the kernel loads and evicts at any time.
pub fn anonymous_rss_bytes(pid: u32) -> u64 {
    status_bytes(pid, "RssAnon:")
}

/// Peak resident memory of process `pid`; 0 if it has exited.
pub fn peak_rss_bytes(pid: u32) -> u64 {
    status_bytes(pid, "VmHWM:")
}

/// Prints the peak resident memory of process `pid`, and asserts that it is below `limit_bytes`.
#[track_caller]
pub fn assert_peak_rss_below(pid: u32, limit_bytes: u64) {
    let peak = peak_rss_bytes(pid);
    assert!(peak > 0, "the process has exited");
    eprintln!("peak RSS {} MiB of {} MiB", peak / MIB, limit_bytes / MIB);
    assert!(peak < limit_bytes, "too much memory");
}

fn status_bytes(pid: u32, field: &str) -> u64 {
    let Ok(status) = fs::read_to_string(format!("/proc/{pid}/status")) else {
        return 0;
    };
    status
        .lines()
        .find_map(|line| line.strip_prefix(field))
        .and_then(|rest| rest.split_whitespace().next())
        .and_then(|kib| kib.parse::<u64>().ok())
        .map_or(0, |kib| kib * 1024)
}
