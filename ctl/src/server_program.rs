//! Finds and runs the server binary, which some commands need.

use std::{
    env,
    ffi::OsString,
    fmt::Display,
    fs,
    io::{self, IsTerminal, Write},
    path::PathBuf,
    process::Stdio,
    time::Duration,
};

use holdfast_backup_file::TemporaryFile;
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    process::{ChildStdout, Command},
};

use crate::{Exit, Failure, signals::until_interrupted};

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

/// The argument `--name=value` for the server binary, if there is a value.
pub(crate) fn flag(name: &str, value: &Option<impl Display>) -> Option<String> {
    value.as_ref().map(|value| format!("--{name}={value}"))
}

/// Runs the server binary and returns its output. At a terminal, it shows its progress and its
/// errors itself.
pub(crate) async fn run(
    named: &str,
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<String, Failure> {
    run_with_data(named, arguments, None).await
}

/// Returns the text of an output. With `data`, a zero byte ends the text, and the rest goes there.
async fn read_output(
    output: Option<ChildStdout>,
    data: Option<&mut TemporaryFile>,
) -> io::Result<Vec<u8>> {
    let output = output.ok_or(io::ErrorKind::BrokenPipe)?;
    let (mut output, mut text) = (BufReader::new(output), Vec::new());
    let Some(data) = data else {
        output.read_to_end(&mut text).await?;
        return Ok(text);
    };
    output.read_until(0, &mut text).await?;
    text.pop();
    while !output.fill_buf().await?.is_empty() {
        let written = data.write(output.buffer())?;
        output.consume(written);
    }
    Ok(text)
}

/// Like [`run`], for a command whose text is followed by a zero byte and data.
pub(crate) async fn run_with_data(
    named: &str,
    arguments: impl IntoIterator<Item = OsString>,
    data: Option<&mut TemporaryFile>,
) -> Result<String, Failure> {
    let program = find(named)?;
    let is_terminal = io::stderr().is_terminal();
    let mut command = Command::new(&program);
    command.args(arguments).kill_on_drop(true);
    // Its output is a pipe, so it cannot measure the terminal.
    command.env("COLUMNS", crate::output::width().to_string());
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    if !is_terminal {
        command.stderr(Stdio::piped());
    }
    let failed = |error| {
        let program = program.display();
        Failure::new(Exit::Error, format!("cannot start {program}: {error}"))
    };
    let mut child = command.spawn().map_err(failed)?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    let output = read_output(child.stdout.take(), data);
    let mut ended = Box::pin(async move { tokio::join!(child.wait_with_output(), output) });
    let (ended, output) = match until_interrupted(async { Ok((&mut ended).await) }).await {
        Ok((ended, output)) => (ended.map_err(failed)?, output),
        Err(failure) => {
            // Unlike SIGKILL, this lets it remove its temporary files.
            if pid.is_some_and(|pid| kill_process(pid, Signal::TERM).is_ok()) {
                let _ = tokio::time::timeout(CLEANUP_TIMEOUT, ended).await;
            }
            return Err(failure);
        }
    };
    let output = output.map_err(|error| {
        let text = format!("cannot keep the output of {}: {error}", program.display());
        Failure::new(Exit::Error, text)
    })?;
    if is_terminal && ended.status.code() == Some(1) {
        return Err(Failure::reported(Exit::Error));
    }
    if !ended.status.success() {
        let said = String::from_utf8_lossy(&ended.stderr);
        let said = said.trim_end();
        let text = match said.strip_prefix("holdfast: ").unwrap_or(said) {
            "" => format!("{}: {}", program.display(), ended.status),
            said => said.to_owned(),
        };
        return Err(Failure::new(Exit::Error, text));
    }
    Ok(String::from_utf8_lossy(&output).into_owned())
}
