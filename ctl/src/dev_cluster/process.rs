//! The server processes of the members. They never outlive this process: each one asks the kernel
//! to kill it when its parent exits. Only the process itself can request that, so this program is
//! started first and then becomes the server.

use std::{
    ffi::{OsStr, OsString},
    fs::{File, OpenOptions},
    io::{self, IsTerminal, Read as _, Seek, SeekFrom},
    os::unix::{
        ffi::{OsStrExt, OsStringExt},
        fs::OpenOptionsExt,
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
};

use futures::future::select_all;
use holdfast_runtime::terminal::{hanging, width_of};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use crate::{Exit, Failure};

/// Internal argument that makes this program become a member, or the command of `lock`. It is
/// followed by the parent's process id, the program and its arguments.
pub(crate) const BECOME_MEMBER: &[u8] = b"__become-dev-member";

/// How much of the log is shown when a member has failed.
const TAIL_BYTES: u64 = 4096;
const TAIL_LINES: usize = 12;

/// A running or exited member.
pub(super) struct Process {
    pub(super) name: String,
    pub(super) log: PathBuf,
    child: Child,
    /// The exit status, once the process has exited.
    exit_status: Option<ExitStatus>,
}

impl Process {
    /// Starts `program` with `flags` and appends its output to the file `log`.
    pub(super) fn start(
        name: &str,
        program: &Path,
        flags: &[OsString],
        log: PathBuf,
    ) -> Result<Process, Failure> {
        let failed = |error: &dyn std::fmt::Display| {
            Failure::new(Exit::Error, format!("cannot start member {name}: {error}"))
        };
        let output = OpenOptions::new()
            .append(true)
            .create(true)
            // Readable only by the owner, like the data: a log names users and keys.
            .mode(0o600)
            .open(&log)
            .map_err(|error| failed(&format!("{}: {error}", log.display())))?;
        let errors = output.try_clone().map_err(|error| failed(&error))?;
        let own = std::env::current_exe().map_err(|error| failed(&error))?;
        let child = Command::new(own)
            .arg(OsStr::from_bytes(BECOME_MEMBER))
            .arg(std::process::id().to_string())
            .arg(program)
            .args(flags)
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(errors)
            // In its own process group, so that Ctrl-C reaches only this process, which then stops
            // the members.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| failed(&error))?;
        Ok(Process {
            name: name.to_owned(),
            log,
            child,
            exit_status: None,
        })
    }

    /// The process id; `None` once the process has exited.
    pub(super) fn pid(&self) -> Option<u32> {
        self.child.id()
    }

    pub(super) fn exit_status(&self) -> Option<ExitStatus> {
        self.exit_status
    }

    pub(super) fn signal(&self, signal: Signal) {
        let pid = self.pid().and_then(|pid| i32::try_from(pid).ok());
        if let Some(pid) = pid.and_then(Pid::from_raw) {
            // The process id cannot be reused before the child is waited for. An error only means
            // that it has just exited.
            let _ = kill_process(pid, signal);
        }
    }

    /// The last lines of the log. A terminal gets only the problems among them, without JSON.
    pub(super) fn log_tail(&self) -> String {
        let tail = tail(&self.log).unwrap_or_default();
        if io::stderr().is_terminal() {
            return tail.lines().map(readable_problem).collect();
        }
        tail
    }
}

/// Waits until another process exits and returns its index; `None` if none is left.
/// Cancellation-safe.
pub(super) async fn wait_for_next_exit(processes: &mut [Process]) -> Option<usize> {
    let waits: Vec<_> = processes
        .iter_mut()
        .enumerate()
        .filter(|(_, process)| process.exit_status.is_none())
        .map(|(index, process)| {
            Box::pin(async move {
                // Waiting for a child cannot fail while this process is its parent. Treat an error
                // as an exit.
                let status = process.child.wait().await;
                process.exit_status = Some(status.unwrap_or_default());
                index
            })
        })
        .collect();
    if waits.is_empty() {
        return None;
    }
    Some(select_all(waits).await.0)
}

/// Replaces this process with the program given after [`BECOME_MEMBER`]. Returns only on failure.
pub(crate) fn become_member(arguments: &[Vec<u8>]) -> Failure {
    let [parent, program, flags @ ..] = arguments else {
        return Failure::new(
            Exit::BadArguments,
            "this command is only for dev-cluster itself",
        );
    };
    if let Err(failure) = exit_with_parent(parent) {
        return failure;
    }
    let text = |bytes: &Vec<u8>| OsString::from_vec(bytes.clone());
    let program = text(program);
    let error = std::process::Command::new(&program)
        .args(flags.iter().map(text))
        .exec();
    Failure::new(
        Exit::Error,
        format!("cannot run {}: {error}", program.display()),
    )
}

#[cfg(any(target_os = "linux", target_os = "android"))]
fn exit_with_parent(parent: &[u8]) -> Result<(), Failure> {
    use rustix::process::{getppid, set_parent_process_death_signal};
    let parent = std::str::from_utf8(parent).ok();
    let parent = parent.and_then(|parent| parent.parse::<i32>().ok());
    let is_child = || parent.is_some() && getppid().map(|own| own.as_raw_nonzero().get()) == parent;
    let parent_exited = || Failure::new(Exit::Error, "the parent process has ended");
    if !is_child() {
        return Err(parent_exited());
    }
    // SIGKILL, because a hanging member would ignore SIGTERM, and a member must survive being
    // killed anyway.
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(|error| {
        Failure::new(
            Exit::Error,
            format!("cannot set the signal for the end of the parent process: {error}"),
        )
    })?;
    // The parent may have exited before the request.
    if is_child() {
        Ok(())
    } else {
        Err(parent_exited())
    }
}

/// Other systems have no such request. If the parent is killed there, its members keep running.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
fn exit_with_parent(_parent: &[u8]) -> Result<(), Failure> {
    Ok(())
}

/// A line of the log for a person; empty unless it reports a problem.
fn readable_problem(line: &str) -> String {
    let event: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
    let parts = ["level", "msg", "error"].map(|name| event[name].as_str());
    match parts[0] {
        // Invalid settings and panics are reported as plain text.
        None => format!("{line}\n"),
        Some("debug" | "info") => String::new(),
        Some(_) => {
            let text = Vec::from_iter(parts.into_iter().flatten()).join(": ");
            hanging("  ", &text, 4, width_of(io::stderr()))
        }
    }
}

fn tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<_> = text.lines().collect();
    let from = lines.len().saturating_sub(TAIL_LINES);
    Ok(lines[from..]
        .iter()
        .map(|line| format!("  {line}\n"))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_of_a_log_are_shown() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        assert!(tail(&path).is_err());
        let long: String = (0..1000).map(|n| format!("line {n}\n")).collect();
        std::fs::write(&path, long).unwrap();
        let shown = tail(&path).unwrap();
        assert_eq!(shown.lines().count(), TAIL_LINES);
        assert!(shown.ends_with("  line 999\n"));
        std::fs::write(&path, b"\xff\n").unwrap();
        assert_eq!(tail(&path).unwrap(), "  \u{fffd}\n");
    }

    #[test]
    fn become_member_fails_if_the_parent_id_is_wrong() {
        let arguments = |parent: &str| [parent, "/bin/true"].map(|a| a.as_bytes().to_vec());
        // None of these is the parent of the test process.
        let own = std::process::id().to_string();
        for parent in [own.as_str(), "", "x", "0", "-1"] {
            assert_eq!(become_member(&arguments(parent)).exit(), Exit::Error);
        }
        assert_eq!(become_member(&[]).exit(), Exit::BadArguments);
    }
}
