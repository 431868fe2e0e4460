//! Runs a process under test and captures its log.

use crate::Log;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

/// The log line that reports readiness to supervisors, as in etcd.
const READY: &str = "ready to serve client requests";

/// Runs one process at a time, which is killed on drop. The log covers all starts.
#[derive(Default)]
pub(crate) struct Process {
    child: Option<Child>,
    log: Log,
}

/// How a server process exited, after a failed start or a requested stop.
#[derive(Debug)]
pub struct Exit {
    /// The exit status; `None` if it was killed after the timeout.
    pub status: Option<ExitStatus>,
    /// Time until it exited.
    pub took: Duration,
    /// The complete log.
    pub log: Vec<String>,
}

impl Exit {
    /// Whether it exited by itself with a non-zero status.
    pub fn failed(&self) -> bool {
        self.status
            .is_some_and(|status| status.code().is_some_and(|code| code != 0))
    }

    /// The exit code, if it exited by itself.
    pub fn code(&self) -> Option<i32> {
        self.status?.code()
    }

    /// Whether some line of the log contains `text`.
    pub fn logged(&self, text: &str) -> bool {
        self.log.iter().any(|line| line.contains(text))
    }

    /// Whether it exited because one of its ports was in use.
    pub(crate) fn port_was_in_use(&self) -> bool {
        self.logged("ddress already in use")
    }
}

/// A started process, with the position in the log at which its output starts.
pub(crate) struct Started {
    mark: usize,
    at: Instant,
}

impl Process {
    /// Starts `command` and captures its output as the log.
    pub(crate) fn spawn(&mut self, mut command: Command) -> Started {
        assert!(self.child.is_none(), "still running");
        let started = Started {
            mark: self.log.len(),
            at: Instant::now(),
        };
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().expect("the server binary runs");
        self.log.follow(child.stderr.take().expect("piped"));
        self.log.follow(child.stdout.take().expect("piped"));
        self.child = Some(child);
        started
    }

    /// Waits until the server is ready or has exited.
    pub(crate) fn wait_ready(&mut self, started: &Started, limit: Duration) -> Result<(), Exit> {
        if self.log.wait_after(started.mark, READY, limit).is_some() {
            return Ok(());
        }
        let status = self.wait_exit(Duration::from_secs(1));
        self.kill();
        Err(Exit {
            status,
            took: started.at.elapsed(),
            log: self.log.lines(),
        })
    }

    /// Whether a process was started and has not been seen to exit.
    pub(crate) fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// The log of all starts.
    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    /// The process id.
    pub(crate) fn pid(&self) -> u32 {
        self.child.as_ref().expect("the server runs").id()
    }

    /// Kills the process with SIGKILL, even if it is suspended.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Errors only mean that the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
            self.log.wait_closed(Duration::from_secs(5));
        }
    }

    /// Sends a signal.
    pub(crate) fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.pid()).ok().and_then(Pid::from_raw);
        kill_process(pid.expect("a process id"), signal).expect("the server can be signalled");
    }

    /// Suspends the process with SIGSTOP and waits until all its threads have stopped, which can
    /// take a while on a busy machine.
    pub(crate) fn pause(&self) {
        self.signal(Signal::STOP);
        let deadline = Instant::now() + Duration::from_secs(10);
        while !self.is_paused() {
            assert!(Instant::now() < deadline, "the server runs on");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn is_paused(&self) -> bool {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid()));
        threads.expect("its threads").all(|thread| {
            let stat = thread.map(|thread| std::fs::read_to_string(thread.path().join("stat")));
            // The entry of a thread that has exited cannot be read.
            stat.is_ok_and(|stat| stat.is_ok_and(|stat| stat.contains(") T ")))
        })
    }

    /// Stops the process with SIGTERM and waits until it has exited.
    pub(crate) fn terminate(&mut self, limit: Duration) -> Exit {
        let started = Instant::now();
        self.signal(Signal::TERM);
        let status = self.wait_exit(limit);
        let took = started.elapsed();
        self.kill();
        Exit {
            status,
            took,
            log: self.log.lines(),
        }
    }

    /// Waits until the process exits by itself. `None` after `limit`.
    pub(crate) fn wait_exit(&mut self, limit: Duration) -> Option<ExitStatus> {
        let deadline = Instant::now() + limit;
        let child = self.child.as_mut()?;
        loop {
            if let Ok(Some(status)) = child.try_wait() {
                self.child = None;
                self.log.wait_closed(Duration::from_secs(5));
                return Some(status);
            }
            if Instant::now() >= deadline {
                return None;
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
