//! The throw-away machines on which the commands of one page run.
//! `tests/blackbox/handbook/scripts/site` makes them.

use super::{
    output::is_as_shown,
    page::{Page, Step},
    root,
};
use holdfast_harness::{security::holdfastctl, server_binary};
use std::{
    env, fs,
    io::{BufRead, BufReader, Read, Seek},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/blackbox/handbook/scripts");
/// The argument of `timeout` for one step.
const STEP_TIMEOUT: &str = "300s";
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Whether this process may create the namespaces and mounts of a site.
pub(crate) fn is_possible() -> bool {
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "--net", "--pid", "--fork", "true"]);
    unshare.output().is_ok_and(|ended| ended.status.success())
}

/// Runs the steps of a page on new machines.
pub(crate) fn run(page: &Page) -> Result<(), String> {
    Site::new().run_page(page)
}

/// The machines of one page. All their processes end when the standard input of `unshare` is
/// closed, which also happens if the test is killed.
pub(crate) struct Site {
    unshare: Child,
}

impl Site {
    pub(crate) fn new() -> Site {
        let mut unshare = Command::new("unshare")
            .args(["--mount", "--net", "--pid", "--fork", "--mount-proc"])
            .arg(format!("{SCRIPTS}/site"))
            .arg(root())
            .args([server_binary(), holdfastctl()].map(|path| fs::canonicalize(path).unwrap()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut printed = String::new();
        let mut output = BufReader::new(unshare.stdout.take().unwrap());
        output.read_line(&mut printed).unwrap();
        let site = Site { unshare };
        assert_eq!(printed, "ready\n", "the machines cannot be made");
        site
    }

    /// Runs a program in the site, and returns whether it succeeded, and all that it printed.
    pub(crate) fn enter(&self, arguments: &[&str]) -> (bool, String) {
        let namespaces = format!("/proc/{}/ns", self.unshare.id());
        // Not a pipe, which processes in the background would keep open.
        let mut output = tempfile::tempfile().unwrap();
        let status = Command::new("timeout")
            .args(["--verbose", "--foreground", STEP_TIMEOUT, "nsenter"])
            .arg(format!("--mount={namespaces}/mnt"))
            .arg(format!("--pid={namespaces}/pid_for_children"))
            .args(arguments)
            .env_clear()
            .env("PATH", env::var_os("PATH").unwrap())
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(output.try_clone().unwrap())
            .status()
            .unwrap();
        let mut printed = Vec::new();
        output.rewind().unwrap();
        output.read_to_end(&mut printed).unwrap();
        (status.success(), String::from_utf8_lossy(&printed).into())
    }

    /// Runs the steps of a page, up to the first that fails.
    pub(crate) fn run_page(&self, page: &Page) -> Result<(), String> {
        for step in &page.steps {
            self.run(step).map_err(|error| {
                let (name, line, commands) = (&page.name, step.line, &step.commands);
                format!("{name}:{line}:\n{commands}\n--- {error}\n{}", self.logs())
            })?;
        }
        Ok(())
    }

    /// Runs a step on all its machines at the same time.
    pub(crate) fn run(&self, step: &Step) -> Result<(), String> {
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for machine in &step.machines {
                threads.push(scope.spawn(|| self.run_on(machine, step)));
            }
            let mut ended = threads.into_iter().map(|thread| thread.join().unwrap());
            ended.try_for_each(|result| result)
        })
    }

    fn run_on(&self, machine: &str, step: &Step) -> Result<(), String> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let Err(first) = self.type_in(machine, step) else {
            return Ok(());
        };
        let mut last = None;
        while step.is_retried && Instant::now() < deadline {
            thread::sleep(RETRY_DELAY);
            match self.type_in(machine, step) {
                Ok(()) => return Ok(()),
                Err(error) => last = Some(error),
            }
        }
        // A later attempt may fail only because of what the first one has left behind.
        Err(match last.filter(|last| *last != first) {
            Some(last) => format!("{first}\n--- the last attempt {last}"),
            None => first,
        })
    }

    /// Runs a step once, and compares its output with the page. The step must fail exactly if the
    /// page shows a line that begins with "Error".
    fn type_in(&self, machine: &str, step: &Step) -> Result<(), String> {
        let mut arguments = vec!["/run/handbook/on", machine, "/run/handbook/shell"];
        arguments.push(&step.commands);
        arguments.extend(step.background_until.as_deref());
        let (succeeded, printed) = self.enter(&arguments);
        let mut shown = step.shown.clone();
        let must_fail = shown.iter().any(|line| line.starts_with("Error"));
        if succeeded == must_fail {
            let outcome = if succeeded { "succeeded" } else { "failed" };
            return Err(format!("{outcome} on {machine}, and printed:\n{printed}"));
        }
        if shown.is_empty() || step.background_until.is_some() {
            shown.push("…".to_owned());
        }
        match is_as_shown(&shown, &printed) {
            true => Ok(()),
            false => Err(format!(
                "the page shows:\n{}\n--- but {machine} printed:\n{printed}",
                shown.join("\n")
            )),
        }
    }

    /// The ends of the output of services and other processes in the background.
    pub(crate) fn logs(&self) -> String {
        let tail = "tail -v -n 8 /run/handbook/logs/* 2>/dev/null | cut -c 1-300";
        self.enter(&["sh", "-c", tail]).1
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        // `wait` closes the standard input first.
        let _ = self.unshare.wait();
    }
}
