//! Linux's scheduling classes of threads: see sched(7). Other systems have none.

use std::{fs, io};

/// The kernel's number of a thread.
pub(crate) type ThreadId = i32;

/// New threads and processes inherit it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// `SCHED_OTHER`.
    Normal,
    /// `SCHED_IDLE`. To leave it, a process needs `CAP_SYS_NICE`, or an `RLIMIT_NICE` that permits the
    /// thread's niceness.
    Idle,
}

#[cfg(target_os = "linux")]
pub(crate) fn current_thread() -> ThreadId {
    rustix::thread::gettid().as_raw_pid()
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn current_thread() -> ThreadId {
    0
}

impl Class {
    /// That of this thread, unless it has another: field 41 of proc_pid_stat(5).
    // Not `scheduler::get_policy`, which panics for classes that it does not know.
    pub(crate) fn current() -> Option<Class> {
        let stat = fs::read_to_string("/proc/thread-self/stat").ok()?;
        match stat.rsplit_once(") ")?.1.split(' ').nth(38)? {
            "0" => Some(Class::Normal),
            "5" => Some(Class::Idle),
            _ => None,
        }
    }

    /// The thread keeps its niceness.
    #[cfg(target_os = "linux")]
    pub(crate) fn assign(self, thread: ThreadId) -> io::Result<()> {
        let policy = match self {
            Class::Normal => scheduler::Policy::Other,
            Class::Idle => scheduler::Policy::Idle,
        };
        scheduler::set_policy(thread, policy, 0).map_err(|()| io::Error::last_os_error())
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) fn assign(self, _: ThreadId) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
