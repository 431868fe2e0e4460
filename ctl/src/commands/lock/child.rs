//! Runs the command of `lock`, and ends it when the lock is lost.
//!
//! A command that outlived its lock would run at the same time as the next holder. So the command
//! starts only after the watchdog (`watchdog.rs`) is *armed*, which means that the watchdog has the
//! command's process id and the expiry of the lease.

use std::{
    ffi::{OsStr, OsString},
    io::{self, IsTerminal, Read},
    os::unix::{
        ffi::OsStrExt,
        process::{CommandExt, ExitStatusExt},
    },
    pin::pin,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use futures::FutureExt;
use rustix::process::{Pid, Signal};
use tokio::{
    io::AsyncWriteExt,
    process::{Child, Command},
    time::{Instant, sleep, timeout},
};

use super::{session::Session, signal_target::SignalTarget, watchdog::Watchdog};
use crate::{Exit, Failure, dev_cluster::BECOME_MEMBER, signals::Signals};

/// The first argument that makes this program call [`start_when_armed`].
pub(crate) const START_WHEN_ARMED: &[u8] = b"__start-when-armed";
const GROUP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs `command` to its end, and passes signals on to it. The lock is held until then.
pub(super) async fn run(
    command: &[OsString],
    session: &Session<'_>,
    revision: i64,
    lost: impl Future<Output = Failure>,
    signals: &mut Signals,
) -> Result<(), Failure> {
    let failed = |error| Failure::new(Exit::Error, format!("cannot run the command: {error}"));
    let mut watchdog = Watchdog::start().map_err(failed)?;
    let (mut child, target) = spawn(command, session, revision).map_err(failed)?;
    let expiry = session.expiry();
    let first = *expiry.borrow();
    watchdog.arm(target, first).await.map_err(failed)?;
    // The watchdog is armed, so this byte lets the command start.
    if let Some(mut pipe) = child.stdin.take() {
        pipe.write_all(b"\n").await.map_err(failed)?;
    }
    let ended = {
        let mut lost = pin!(lost);
        let mut reports = pin!(watchdog.report(target, expiry).fuse());
        let mut is_signaled = false;
        loop {
            tokio::select! {
                status = wait(&mut child, target, is_signaled) => break Ok(status.map_err(failed)?),
                signal = signals.next() => {
                    target.send(signal);
                    is_signaled = true;
                }
                failure = &mut lost => break Err(failure),
                () = &mut reports => {}
            }
        }
    };
    let failure = match ended {
        // This process was stopped, and the watchdog has killed the command.
        Ok(status) if status.signal().is_some() && *session.expiry().borrow() <= Instant::now() => {
            session.expired()
        }
        Ok(status) => {
            watchdog.stop().await;
            return outcome(status);
        }
        Err(failure) => {
            terminate(&mut child, target, session.grace())
                .await
                .map_err(failed)?;
            failure
        }
    };
    watchdog.stop().await;
    Err(failure.map_text(|text| format!("{text}: the lock is lost, so the command was ended")))
}

/// Starts the process of the command, which waits in [`start_when_armed`].
fn spawn(
    command: &[OsString],
    session: &Session<'_>,
    revision: i64,
) -> io::Result<(Child, SignalTarget)> {
    // In a process group of its own, signals also reach the command's children. But it could then
    // not ask for a password at the terminal.
    let is_group = !io::stdin().is_terminal();
    let mut starter = Command::new(std::env::current_exe()?);
    starter
        .arg(OsStr::from_bytes(START_WHEN_ARMED))
        .arg(std::process::id().to_string())
        .args(command)
        .env("ETCD_LOCK_KEY", OsStr::from_bytes(session.key()))
        .env("ETCD_LOCK_REV", revision.to_string())
        .stdin(Stdio::piped());
    if is_group {
        starter.process_group(0);
    }
    let child = starter.spawn()?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    let pid = pid.ok_or_else(|| io::Error::other("it has no process id"))?;
    Ok((child, SignalTarget { pid, is_group }))
}

/// Waits for the byte that says that the watchdog is armed, and then replaces this process with the
/// command. Returns only on failure.
pub(crate) fn start_when_armed(arguments: &[Vec<u8>]) -> Failure {
    let error = match io::stdin()
        .read_exact(&mut [0])
        .and_then(|()| std::env::current_exe())
    {
        Err(error) => error,
        // This detour makes the kernel kill the command if its parent is killed.
        Ok(program) => std::process::Command::new(program)
            .arg(OsStr::from_bytes(BECOME_MEMBER))
            .args(arguments.iter().map(|word| OsStr::from_bytes(word)))
            .stdin(Stdio::null())
            .exec(),
    };
    Failure::new(Exit::Error, format!("cannot run the command: {error}"))
}

/// Waits for the command. After a signal, this also waits for its group, because a shell ends at
/// once while its children still work.
async fn wait(
    child: &mut Child,
    target: SignalTarget,
    is_signaled: bool,
) -> io::Result<ExitStatus> {
    let status = child.wait().await?;
    while (is_signaled || status.signal().is_some()) && target.has_running_group() {
        sleep(GROUP_POLL_INTERVAL).await;
    }
    Ok(status)
}

async fn terminate(
    child: &mut Child,
    target: SignalTarget,
    grace: Duration,
) -> io::Result<ExitStatus> {
    target.send(Signal::TERM);
    if timeout(grace, wait(child, target, true)).await.is_err() {
        target.send(Signal::KILL);
    }
    child.wait().await
}

/// The command's exit code becomes that of this program. As in etcdctl, a signal gives 255.
fn outcome(status: ExitStatus) -> Result<(), Failure> {
    let (code, text) = match (status.code(), status.signal()) {
        (Some(0), _) => return Ok(()),
        (Some(code), _) => (code, format!("exit status {code}")),
        (None, signal) => (255, format!("signal: {}", signal.unwrap_or_default())),
    };
    Err(Failure::from_child(
        code.try_into().unwrap_or(u8::MAX),
        text,
    ))
}
