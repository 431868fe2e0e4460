//! The resources and the children of processes, from `/proc` (proc(5)).

use anyhow::{Context, Result};
use rustix::process::{
    Pid, Resource, Rlimit, Signal, WaitOptions, getrlimit, kill_process, setrlimit, waitpid,
};
use std::{fs, time::Duration};

/// The sum of what some processes use.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    /// User and system time.
    pub(crate) cpu: Duration,
    /// The proportional set size, which counts shared pages once. It includes mapped files.
    pub(crate) memory_bytes: u64,
}

impl Usage {
    /// Only the CPU time, which is much cheaper to read.
    pub(crate) fn cpu_of(pids: &[u32]) -> Duration {
        pids.iter().copied().map(holdfast_harness::cpu_time).sum()
    }

    pub(crate) fn of(pids: &[u32]) -> Result<Self> {
        let mut sum = Self::default();
        for pid in pids {
            let kibibytes = field(*pid, "smaps_rollup", "Pss:")
                .with_context(|| format!("process {pid} has exited, or belongs to another user"))?;
            sum.memory_bytes += kibibytes << 10;
            sum.cpu += holdfast_harness::cpu_time(*pid);
        }
        Ok(sum)
    }
}

/// The bytes that a process has read from devices, and not from the page cache.
pub(crate) fn read_bytes(pid: u32) -> Option<u64> {
    field(pid, "io", "read_bytes:")
}

/// The number in a line such as `Pss:  12 kB`.
fn field(pid: u32, file: &str, name: &str) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Kills the processes that this one has started, and waits until they have exited.
pub(crate) fn kill_children() {
    let own = u64::from(std::process::id());
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let children = entries
        .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok())
        .filter(|pid| field(*pid, "status", "PPid:") == Some(own))
        .filter_map(|pid| Pid::from_raw(pid.cast_signed()));
    for child in children {
        // Errors only mean that the process has already exited.
        let _ = kill_process(child, Signal::KILL);
        let _ = waitpid(Some(child), WaitOptions::empty());
    }
}

/// Some loads open thousands of connections, and many systems allow only 1,024 files at first.
pub(crate) fn raise_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let limit = Rlimit {
        current: maximum,
        maximum,
    };
    // With fewer connections than the limit, this is not needed.
    let _ = setrlimit(Resource::Nofile, limit);
}
