//! A process that kills the command of `lock` when `holdfastctl` cannot, because it is stopped or
//! killed. It reads lines `<target> <deadline>` from a pipe, and kills the target at the last
//! deadline or at the end of the pipe. Deadlines are milliseconds of the monotonic clock.

use std::{
    ffi::OsStr,
    io,
    os::{fd::AsFd, unix::ffi::OsStrExt},
    process::Stdio,
    time::Duration,
};

use rustix::{
    process::Signal,
    time::{ClockId, clock_gettime},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::unix::pipe,
    process::{Child, Command},
    sync::watch,
    time::{Instant, timeout},
};

use super::signal_target::SignalTarget;
use crate::{Exit, Failure, signals::Signals};

/// The first argument that makes this program call [`run`].
pub(crate) const WATCH_LOCK: &[u8] = b"__watch-lock";

/// The running watchdog. If this is dropped, the command is killed.
pub(super) struct Watchdog(Child);

impl Watchdog {
    pub(super) fn start() -> io::Result<Watchdog> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(OsStr::from_bytes(WATCH_LOCK));
        command.stdin(Stdio::piped()).stdout(Stdio::null());
        // In a group of its own, it does not get the signals for the job.
        command.process_group(0).spawn().map(Watchdog)
    }

    /// Tells the watchdog when to kill the target.
    pub(super) async fn arm(&mut self, target: SignalTarget, expiry: Instant) -> io::Result<()> {
        // In this order, a pause between the two clocks makes the deadline earlier, not later.
        let deadline = monotonic_time() + expiry.duration_since(Instant::now());
        let line = format!("{} {}\n", target.number(), deadline.as_millis());
        let pipe = self.0.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        pipe.write_all(line.as_bytes()).await
    }

    /// Reports each new expiry. Returns only if the watchdog has ended.
    pub(super) async fn report(
        &mut self,
        target: SignalTarget,
        mut expiry: watch::Receiver<Instant>,
    ) {
        while expiry.changed().await.is_ok() {
            let latest = *expiry.borrow_and_update();
            if self.arm(target, latest).await.is_err() {
                return;
            }
        }
    }

    /// Stops the watchdog without killing the processes that the command has left running.
    pub(super) async fn stop(mut self) {
        // An error means that it has ended. The pipe is closed only after the signal.
        let _ = self.0.kill().await;
    }
}

/// Unlike an `Instant`, this can be sent to another process.
fn monotonic_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}

/// The watchdog's process.
pub(crate) fn run() -> Result<(), Failure> {
    let failed = |error| Failure::new(Exit::Error, format!("cannot watch the command: {error}"));
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime
        .enable_all()
        .build()
        .map_err(failed)?
        .block_on(async {
            // A service manager sends SIGTERM to all processes, and the command may go on after it.
            let _ignored = Signals::new()?;
            let input = io::stdin().as_fd().try_clone_to_owned();
            let input = input
                .and_then(pipe::Receiver::from_owned_fd)
                .map_err(failed)?;
            let mut lines = BufReader::new(input).lines();
            let (mut target, mut left) = (None, Duration::MAX);
            while let Ok(Ok(Some(line))) = timeout(left, lines.next_line()).await
                && let Some((named, deadline)) = parse(&line)
            {
                target = Some(named);
                left = deadline.saturating_sub(monotonic_time());
            }
            if let Some(target) = target {
                target.send(Signal::KILL);
            }
            Ok(())
        })
}

fn parse(line: &str) -> Option<(SignalTarget, Duration)> {
    let (target, deadline) = line.split_once(' ')?;
    let deadline = Duration::from_millis(deadline.parse().ok()?);
    Some((SignalTarget::from_number(target.parse().ok()?)?, deadline))
}
