//! The memory of another process, from `/proc`.

use std::fs;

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
