//! The programs of both releases, and calls of `holdfastctl`.

use crate::journal::Journal;
use anyhow::{Context, Result, ensure};
use std::{
    env,
    path::{self, PathBuf},
    process::Stdio,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::process::Command;

/// Longer than any command takes that does not wait for a cluster.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
/// The journal has this many characters of a command's output, and of its errors.
const RECORDED_CHARACTERS_MAX: usize = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    Previous,
    New,
}

impl Release {
    /// The path of its server.
    pub(crate) fn server(self) -> Result<PathBuf> {
        let path = match (self, env::var_os("HOLDFAST_BIN")) {
            (Self::New, Some(path)) => path,
            (Self::New, None) => env::current_exe()?.with_file_name("holdfast").into(),
            (Self::Previous, _) => env::var_os("HOLDFAST_PREVIOUS_BIN")
                .context("set HOLDFAST_PREVIOUS_BIN, or give --no-upgrade")?,
        };
        Ok(path::absolute(path)?)
    }
}

/// The settings with which `holdfastctl` runs.
#[derive(Clone)]
pub(crate) struct Ctl {
    journal: Arc<Journal>,
    directory: PathBuf,
    variables: Vec<(&'static str, String)>,
    timeout: Duration,
}

/// The result of a command that has exited.
pub(crate) struct Output {
    pub(crate) succeeded: bool,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Ctl {
    /// The program of the new release, also for members of the previous one. `directory` is its
    /// working directory.
    pub(super) fn new(journal: Arc<Journal>, directory: PathBuf) -> Self {
        Self {
            journal,
            directory,
            variables: Vec::new(),
            timeout: COMMAND_TIMEOUT,
        }
    }

    /// Sets or replaces a variable, such as `ETCDCTL_CERT`.
    pub(crate) fn env(mut self, name: &'static str, value: impl ToString) -> Self {
        self.variables.push((name, value.to_string()));
        self
    }

    pub(crate) fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Runs it with `arguments`, which are separated by spaces. It is killed after the timeout.
    pub(crate) async fn output(&self, arguments: &str) -> Result<Output> {
        let started_at = Instant::now();
        let mut command = Command::new(Release::New.server()?.with_file_name("holdfastctl"));
        command
            .env_clear()
            .envs(self.variables.iter().cloned())
            .current_dir(&self.directory)
            .args(arguments.split_whitespace())
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let ended = tokio::time::timeout(self.timeout, command.output()).await;
        let ended = ended.with_context(|| format!("holdfastctl {arguments}"))??;
        let [stdout, stderr] =
            [&ended.stdout, &ended.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        let record = format!(
            "$ holdfastctl {arguments} ({}, {:.1?})\n\
             {stdout:.RECORDED_CHARACTERS_MAX$}{stderr:.RECORDED_CHARACTERS_MAX$}",
            ended.status,
            started_at.elapsed()
        );
        self.journal
            .detail(record.trim_end().replace('\n', "\n    "));
        Ok(Output {
            succeeded: ended.status.success(),
            stdout,
            stderr,
        })
    }

    /// Like [`Self::output`], but a failure is an error. Returns the standard output.
    pub(crate) async fn run(&self, arguments: &str) -> Result<String> {
        let output = self.output(arguments).await?;
        ensure!(
            output.succeeded,
            "holdfastctl {arguments}: {}",
            output.stderr.trim()
        );
        Ok(output.stdout)
    }

    /// Like [`Self::run`], with `-w json`.
    pub(crate) async fn json(&self, arguments: &str) -> Result<serde_json::Value> {
        let output = self.run(&format!("{arguments} -w json")).await?;
        Ok(serde_json::from_str(&output)?)
    }
}
