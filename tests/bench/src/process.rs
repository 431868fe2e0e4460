//! CPU time and memory of a process, from `/proc` (proc_pid_stat(5), proc_pid_status(5)).

use std::{fs, io, time::Duration};

/// Linux reports CPU times in ticks of 1/100 s to user space on every architecture (`USER_HZ`).
const TICK: Duration = Duration::from_millis(10);

/// A measured process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Process {
    pid: u32,
}

/// Memory usage of a process in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Memory {
    /// `VmRSS`.
    pub(crate) resident: u64,
    /// `VmHWM`.
    pub(crate) peak: u64,
}

/// Memory of a process in bytes. The sum over several processes counts each shared page once.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProportionalMemory {
    /// `Pss`, with the pages of mapped files.
    pub(crate) all: u64,
    /// `Pss_Anon`, without them.
    pub(crate) anonymous: u64,
}

impl std::ops::Add for Memory {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            resident: self.resident + other.resident,
            peak: self.peak + other.peak,
        }
    }
}

impl Process {
    pub(crate) fn of(pid: u32) -> Self {
        Self { pid }
    }

    pub(crate) fn own() -> Self {
        Self::of(std::process::id())
    }

    /// User and system CPU time of all threads so far.
    pub(crate) fn cpu(self) -> io::Result<Duration> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.pid))?;
        parse_cpu(&stat).ok_or_else(|| io::Error::other("cannot parse /proc/<pid>/stat"))
    }

    /// Resets the peak to the current resident memory (proc_pid_clear_refs(5)).
    pub(crate) fn reset_peak(self) -> io::Result<()> {
        fs::write(format!("/proc/{}/clear_refs", self.pid), "5")
    }

    /// Memory with a share of the pages that are also used by other processes, such as those of the
    /// same program.
    pub(crate) fn proportional_memory(self) -> io::Result<ProportionalMemory> {
        let rollup = fs::read_to_string(format!("/proc/{}/smaps_rollup", self.pid))?;
        let bytes = |name| kibibytes(&rollup, name);
        bytes("Pss:")
            .zip(bytes("Pss_Anon:"))
            .map(|(all, anonymous)| ProportionalMemory { all, anonymous })
            .ok_or_else(|| io::Error::other("cannot parse /proc/<pid>/smaps_rollup"))
    }

    /// Resident and peak memory.
    pub(crate) fn memory(self) -> io::Result<Memory> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid))?;
        parse_memory(&status).ok_or_else(|| io::Error::other("cannot parse /proc/<pid>/status"))
    }
}

fn parse_cpu(stat: &str) -> Option<Duration> {
    // The second field is the program name in parentheses, which can contain spaces and
    // parentheses.
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_whitespace().skip(11);
    let user: u32 = fields.next()?.parse().ok()?;
    let system: u32 = fields.next()?.parse().ok()?;
    Some(TICK * user.checked_add(system)?)
}

fn parse_memory(status: &str) -> Option<Memory> {
    Some(Memory {
        resident: kibibytes(status, "VmRSS:")?,
        peak: kibibytes(status, "VmHWM:")?,
    })
}

/// The bytes in a line such as `VmRSS:  12 kB`.
fn kibibytes(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kibibytes.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_stat_with_a_hostile_name() {
        let stat = "7 (a) b) (c) S 1 7 7 0 -1 4194560 1 2 3 4 250 50 9 9 20 0 3 0 1 2 3";
        assert_eq!(parse_cpu(stat), Some(Duration::from_secs(3)));
        assert_eq!(parse_cpu("7 (x) S 1"), None);
    }

    #[test]
    fn reads_status() {
        let memory = parse_memory("Name:\tx\nVmHWM:\t    2048 kB\nVmRSS:\t 1024 kB\n");
        assert_eq!(
            memory.map(|memory| (memory.resident, memory.peak)),
            Some((1 << 20, 2 << 20))
        );
        assert!(parse_memory("VmRSS: x kB").is_none());
    }

    #[test]
    fn reads_itself() -> io::Result<()> {
        let own = Process::own();
        assert!(own.memory()?.resident > 0);
        let memory = own.proportional_memory()?;
        assert!(memory.all > memory.anonymous && memory.anonymous > 0);
        Process::own().cpu().map(drop)
    }
}
