//! Finds and runs the server binary, which some commands need.

use std::{
    env,
    fmt::Display,
    fs,
    io::{self, Write},
    path::PathBuf,
    process::Stdio,
    time::Duration,
};

use holdfast_backup::file::TemporaryFile;
use holdfast_config::offline::{JSON_ARGUMENT, OfflineCommand};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{ChildStdout, Command},
};

use crate::{Exit, Failure, cli::ServerProgram, signals::until_interrupted};

/// After a signal, the server binary is killed if it has not ended within this time.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The path of the server binary: `named`, or `holdfast` in the directory of this program.
pub(crate) fn find(named: &str) -> Result<PathBuf, Failure> {
    let path = match named {
        "" => env::current_exe()
            .map_err(|error| {
                Failure::new(Exit::Error, format!("cannot find this program: {error}"))
            })?
            .with_file_name("holdfast"),
        path => PathBuf::from(path),
    };
    // Make the path absolute: a relative one might be searched in PATH or from another directory.
    fs::canonicalize(&path).map_err(|error| {
        let path = path.display();
        let text = format!("{path}: {error}; name the server's program with --holdfast");
        Failure::new(Exit::BadArguments, text)
    })
}

/// Runs a command in the server binary, which prints its output and its errors itself. `snapshot`
/// receives the data of [`OfflineCommand::StreamTenant`].
pub(crate) async fn run(
    server: &ServerProgram,
    command: &OfflineCommand,
    snapshot: Option<&mut TemporaryFile>,
) -> Result<(), Failure> {
    let program = find(&server.holdfast)?;
    let failed = |action: &str, error: &dyn Display| {
        Failure::new(
            Exit::Error,
            format!("cannot {action} {}: {error}", program.display()),
        )
    };
    let json = serde_json::to_string(command).map_err(|error| failed("start", &error))?;
    let mut process = Command::new(&program);
    process
        .args([JSON_ARGUMENT, &json])
        .stdin(Stdio::null())
        .kill_on_drop(true);
    if snapshot.is_some() {
        process.stdout(Stdio::piped());
    }
    let mut child = process.spawn().map_err(|error| failed("start", &error))?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    let received = receive_snapshot(child.stdout.take().zip(snapshot));
    let mut exited = Box::pin(async move { tokio::join!(child.wait(), received) });
    let (status, received) = match until_interrupted(async { Ok((&mut exited).await) }).await {
        Ok(results) => results,
        Err(failure) => {
            // Unlike SIGKILL, this lets the server binary remove its temporary files.
            if pid.is_some_and(|pid| kill_process(pid, Signal::TERM).is_ok()) {
                let _ = tokio::time::timeout(CLEANUP_TIMEOUT, exited).await;
            }
            return Err(failure);
        }
    };
    received.map_err(|error| failed("keep the output of", &error))?;
    let status = status.map_err(|error| failed("wait for", &error))?;
    match status.code() {
        Some(0) => Ok(()),
        Some(1) => Err(Failure::reported(Exit::Error)),
        _ => Err(failed("run", &status)),
    }
}

/// Prints the report before the first zero byte of the pipe, and copies the rest to the file.
async fn receive_snapshot(ends: Option<(ChildStdout, &mut TemporaryFile)>) -> io::Result<()> {
    let Some((pipe, file)) = ends else {
        return Ok(());
    };
    let (mut pipe, mut report) = (BufReader::new(pipe), Vec::new());
    pipe.read_until(0, &mut report).await?;
    report.pop();
    crate::output::write_stdout(&report).map_err(io::Error::other)?;
    while !pipe.fill_buf().await?.is_empty() {
        let written = file.write(pipe.buffer())?;
        pipe.consume(written);
    }
    Ok(())
}
