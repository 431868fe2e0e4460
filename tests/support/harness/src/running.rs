//! Runs programs other than the server, such as `holdfastctl`, and captures their output.

use crate::Log;
use std::{
    env,
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::Duration,
};

/// How long [`Running::wait_for_line`] waits.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(300);

/// A child process with its output. It is killed on drop.
pub struct Running {
    /// The process, with a pipe as its input.
    pub process: Child,
    /// Its standard output.
    pub output: Log,
    /// Its standard error.
    pub errors: Log,
}

impl Running {
    /// Starts the command.
    pub fn start(command: &mut Command) -> Self {
        let mut process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let (output, errors) = (Log::default(), Log::default());
        output.follow(process.stdout.take().expect("piped"));
        errors.follow(process.stderr.take().expect("piped"));
        Self {
            process,
            output,
            errors,
        }
    }

    /// Waits for a line of its standard output.
    #[track_caller]
    pub fn wait_for_line(&self, text: &str) {
        let line = self.output.wait_after(0, text, OUTPUT_TIMEOUT);
        assert!(line.is_some(), "{text}: not said\n{}", self.errors.tail(5));
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Errors only mean that the process has already exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            eprintln!("--- end of a log ---\n{}", self.errors.tail(20));
        }
    }
}

/// Runs a command to its end. Returns its output, or its errors if it fails.
pub fn outcome(command: &mut Command) -> Result<String, String> {
    let ended = command.output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match ended.status.success() {
        true => Ok(text(&ended.stdout)),
        false => Err(text(&ended.stderr)),
    }
}

/// The path of a program on `PATH`.
pub fn on_path(program: &str) -> Option<PathBuf> {
    let folders = env::var_os("PATH")?;
    env::split_paths(&folders)
        .map(|folder| folder.join(program))
        .find(|path| path.is_file())
}

/// The path of a program on `PATH`. Fails the calling test if there is none.
pub fn require_program(program: &str) -> PathBuf {
    on_path(program)
        .unwrap_or_else(|| panic!("this test needs `{program}` on PATH: see CONTRIBUTING.md"))
}
