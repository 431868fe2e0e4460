//! Suspends the apply of long commands, so that tests can observe a tenant with a backlog.
//!
//! The server queues a long command in its tenant's backlog, which separate threads apply. The
//! barrier stops these threads from outside the process, so the server needs no hook for tests.

use crate::{PATIENCE, eventually};
use nix::{
    sys::{
        ptrace,
        signal::{Signal, kill},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::Pid,
};
use std::{fs, sync::mpsc, thread};
use tokio::sync::oneshot;

/// The number of a server's threads that apply backlogs.
const APPLY_THREADS: usize = 4;

/// Stops the threads `hf-apply-<n>` of a server with ptrace, until it is dropped.
///
/// Drop it before its server: a killed process cannot be awaited while it has traced threads.
pub struct ApplyBarrier {
    server: Pid,
    /// Ends the tracing thread when it is dropped.
    _release: mpsc::Sender<()>,
}

impl ApplyBarrier {
    /// Stops the threads. The server must have no backlog, because a busy thread may hold a lock.
    pub async fn hold(pid: u32) -> Self {
        let idle = async || sleeping_threads(pid);
        let threads = eventually(PATIENCE, "all apply threads are idle", idle).await;
        let (release, released) = mpsc::channel::<()>();
        let (stopped, are_stopped) = oneshot::channel();
        // A tracer is a thread, and its exit resumes its tracees (`ptrace(2)`).
        thread::spawn(move || {
            threads.into_iter().for_each(stop);
            let _ = stopped.send(());
            let _ = released.recv();
        });
        are_stopped.await.expect("the threads are stopped");
        Self {
            server: Pid::from_raw(pid.cast_signed()),
            _release: release,
        }
    }

    /// Sends SIGKILL to the server, so that the threads never run again.
    pub fn kill_server(self) {
        kill(self.server, Signal::SIGKILL).expect("the server can be signalled");
    }
}

fn stop(thread: Pid) {
    ptrace::seize(thread, ptrace::Options::empty()).expect("this test needs ptrace");
    ptrace::interrupt(thread).unwrap();
    let status = waitpid(thread, Some(WaitPidFlag::__WALL)).unwrap();
    assert!(matches!(status, WaitStatus::PtraceEvent(..)), "{status:?}");
}

/// The apply threads, if all of them sleep.
fn sleeping_threads(pid: u32) -> Option<Vec<Pid>> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the process runs");
    let sleeping = threads.flatten().filter_map(|thread| {
        // The thread may have exited.
        let stat = fs::read_to_string(thread.path().join("stat")).ok()?;
        let (id, rest) = stat.split_once(" (hf-apply-")?;
        rest.contains(") S ")
            .then(|| Pid::from_raw(id.parse().unwrap()))
    });
    let sleeping: Vec<_> = sleeping.collect();
    (sleeping.len() == APPLY_THREADS).then_some(sleeping)
}
