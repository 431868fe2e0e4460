//! Starts and stops server processes. They are also killed when a signal ends this program.

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{Arc, LazyLock},
    thread,
    time::{Duration, Instant},
};

/// The log line that etcd, Holdfast and the do-nothing server write when they are ready
/// (docs/etcd-behaviour.md §6: supervisors wait for it).
const READY: &str = "ready to serve client requests";

/// Startup timeout. etcd needs some seconds for a restart with a million keys.
const READY_WITHIN: Duration = Duration::from_secs(180);

/// Timeout for a clean shutdown after SIGTERM.
const STOP_WITHIN: Duration = Duration::from_secs(30);

/// Polling interval, and thus the resolution of the measured startup time.
const POLL: Duration = Duration::from_millis(2);

/// How many bytes of the log an error shows.
const LOG_TAIL: usize = 2_000;

/// The running processes, for the signal handler.
static RUNNING: LazyLock<Mutex<Vec<u32>>> = LazyLock::new(Mutex::default);

/// The reason why a server failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServerError {
    #[error("cannot {context}: {source}")]
    Io { context: String, source: io::Error },
    #[error("{name} exited before it was ready; its log ends with:\n{log}")]
    Ended { name: &'static str, log: String },
    #[error("{name} was not ready in time; its log ends with:\n{log}")]
    Deadline { name: &'static str, log: String },
}

/// Adds a description of the failed operation to an I/O error.
pub(crate) fn failed(context: impl Into<String>) -> impl FnOnce(io::Error) -> ServerError {
    let context = context.into();
    move |source| ServerError::Io { context, source }
}

/// The supported servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Etcd,
    Holdfast,
    /// Another build of Holdfast, from before a change.
    Before,
    Noop,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Holdfast => "holdfast",
            Self::Before => "before",
            Self::Noop => "noop",
        }
    }

    /// Whether the server stores data.
    pub(crate) fn stores(self) -> bool {
        self != Self::Noop
    }
}

/// A server process that can be started repeatedly. It is stopped on drop.
pub(crate) struct ServerProcess {
    kind: Kind,
    child: Option<Child>,
    /// The log file of the current process.
    log: PathBuf,
}

impl ServerProcess {
    pub(crate) fn new(kind: Kind, log: PathBuf) -> Self {
        Self {
            kind,
            child: None,
            log,
        }
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Starts the process with an empty log and returns the start time.
    pub(crate) fn launch(&mut self, mut command: Command) -> Result<Instant, ServerError> {
        let log =
            File::create(&self.log).map_err(failed(format!("create {}", self.log.display())))?;
        let errors = log.try_clone().map_err(failed("share the log"))?;
        let binary = PathBuf::from(command.get_program());
        let begin = Instant::now();
        // Hold the lock until the process is registered, so that the signal handler cannot miss it.
        let mut running = RUNNING.lock();
        let child = command
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors)
            .spawn()
            .map_err(failed(format!("run {}", binary.display())))?;
        running.push(child.id());
        drop(running);
        self.child = Some(child);
        Ok(begin)
    }

    /// Waits until the log contains [`READY`]. Returns the time since `begin`.
    pub(crate) fn await_readiness(&mut self, begin: Instant) -> Result<Duration, ServerError> {
        let name = self.kind.name();
        loop {
            let log = fs::read(&self.log).unwrap_or_default();
            if contains(&log, READY.as_bytes()) {
                return Ok(begin.elapsed());
            }
            let ended = self
                .child
                .as_mut()
                .is_none_or(|child| !matches!(child.try_wait(), Ok(None)));
            let log = || {
                let tail = log.get(log.len().saturating_sub(LOG_TAIL)..);
                String::from_utf8_lossy(tail.unwrap_or_default()).into_owned()
            };
            if ended {
                return Err(ServerError::Ended { name, log: log() });
            }
            if begin.elapsed() > READY_WITHIN {
                return Err(ServerError::Deadline { name, log: log() });
            }
            thread::sleep(POLL);
        }
    }

    /// Kills the process.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
            RUNNING.lock().retain(|pid| *pid != child.id());
        }
    }

    /// Sends SIGTERM without waiting.
    pub(crate) fn terminate(&mut self) {
        // After the process has been reaped, another one may have the same id.
        if let Some(child) = &mut self.child
            && matches!(child.try_wait(), Ok(None))
        {
            signal(child.id(), Signal::TERM);
        }
    }

    /// Stops the process cleanly, or kills it after the timeout.
    pub(crate) fn stop(&mut self) {
        self.terminate();
        self.await_end();
    }

    /// Waits until a terminated process has exited, or kills it after the timeout.
    pub(crate) fn await_end(&mut self) {
        let begin = Instant::now();
        while let Some(child) = &mut self.child
            && matches!(child.try_wait(), Ok(None))
            && begin.elapsed() <= STOP_WITHIN
        {
            thread::sleep(POLL);
        }
        // This also reaps a process that has exited.
        self.kill();
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        self.stop();
    }
}

/// On SIGINT, SIGTERM or SIGHUP: kills all servers, deletes `directory` and exits.
pub(crate) fn end_servers_on_signals(directory: &Path) -> Result<(), ServerError> {
    let directory: Arc<Path> = directory.into();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(failed("start a runtime"))?;
    thread::Builder::new()
        .name("signals".to_owned())
        .spawn(move || {
            let received = runtime.block_on(async {
                use tokio::signal::unix::{SignalKind, signal};
                let mut hangup = signal(SignalKind::hangup())?;
                let mut terminate = signal(SignalKind::terminate())?;
                let mut interrupt = signal(SignalKind::interrupt())?;
                tokio::select! {
                    _ = hangup.recv() => {}
                    _ = terminate.recv() => {}
                    _ = interrupt.recv() => {}
                }
                io::Result::Ok(())
            });
            if received.is_ok() {
                // Keep the lock, so that no process is started or reaped any more. No clean
                // shutdown is needed, because the data is deleted.
                let running = RUNNING.lock();
                for pid in &*running {
                    signal(*pid, Signal::KILL);
                }
                let _ = fs::remove_dir_all(&directory);
                std::process::exit(130);
            }
        })
        .map_err(failed("start a thread"))?;
    Ok(())
}

fn signal(pid: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        // The process may already have exited; other errors cannot be handled here.
        let _ = kill_process(pid, signal);
    }
}

fn contains(text: &[u8], wanted: &[u8]) -> bool {
    text.windows(wanted.len()).any(|window| window == wanted)
}
