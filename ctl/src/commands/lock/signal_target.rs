//! Sends signals to the process or the process group of the command of `lock`.

use std::fs;

use rustix::{
    io::Errno,
    process::{Pid, Signal, kill_process, kill_process_group, test_kill_process_group},
};

/// The processes that get the signals for the command.
#[derive(Clone, Copy)]
pub(super) struct SignalTarget {
    pub(super) pid: Pid,
    pub(super) is_group: bool,
}

impl SignalTarget {
    /// As for kill(2), a negative number is a group.
    pub(super) fn number(self) -> i32 {
        let pid = self.pid.as_raw_nonzero().get();
        if self.is_group { -pid } else { pid }
    }

    pub(super) fn from_number(number: i32) -> Option<SignalTarget> {
        // For kill(2), -1 means all processes.
        let pid = Pid::from_raw(number.checked_abs().filter(|pid| *pid > 1)?)?;
        Some(SignalTarget {
            pid,
            is_group: number < 0,
        })
    }

    pub(super) fn send(self, signal: Signal) {
        // An error means that the processes have ended.
        let _ = match self.is_group {
            true => kill_process_group(self.pid, signal),
            false => kill_process(self.pid, signal),
        };
    }

    pub(super) fn has_running_group(self) -> bool {
        self.is_group
            && test_kill_process_group(self.pid) != Err(Errno::SRCH)
            && !has_only_zombies(self.pid)
    }
}

/// Whether all processes of a group have ended, but were not reaped. In a container, there may be
/// no process that collects orphans that have ended.
fn has_only_zombies(group: Pid) -> bool {
    let group = group.as_raw_nonzero().to_string();
    let is_zombie = |entry: fs::DirEntry| {
        let stat = fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // The state, the parent and the group follow the name.
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        let state = fields.next()?;
        (fields.nth(1)? == group).then_some(state == "Z")
    };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut members = entries.filter_map(is_zombie).peekable();
    members.peek().is_some() && members.all(|is_zombie| is_zombie)
}
