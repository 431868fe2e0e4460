//! The commands of `holdfastctl` for operators, on Holdfast and on a real etcd, beside etcdctl.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

mod cert;
mod check_perf;
mod locks;
mod members;
mod mirror;
mod support_bundle;

use holdfast_tests::{
    PATIENCE, Running, Server, ServerOptions, eventually, on_path, outcome, reference_etcd,
    server_binary, skip_without,
};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// A client program with its endpoints.
#[derive(Clone)]
struct Ctl {
    program: PathBuf,
    endpoints: String,
    /// `name:password`, or empty.
    login: String,
}

impl Ctl {
    fn ours(endpoints: &str) -> Ctl {
        Ctl {
            program: server_binary().with_file_name("holdfastctl"),
            endpoints: endpoints.to_owned(),
            login: String::new(),
        }
    }

    fn logged_in(self, user: &str, password: &str) -> Ctl {
        let login = format!("{user}:{password}");
        Ctl { login, ..self }
    }

    /// The real etcdctl, or else `holdfastctl`, so that the rest of the test still runs.
    fn theirs(endpoints: &str) -> Ctl {
        let mut ctl = Ctl::ours(endpoints);
        match on_path("etcdctl") {
            Some(program) => ctl.program = program,
            None => skip_without("etcdctl"),
        }
        ctl
    }

    /// A command whose arguments are separated by spaces.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command
            .env_clear()
            .env("PATH", env::var_os("PATH").unwrap_or_default())
            .env("ETCDCTL_ENDPOINTS", &self.endpoints)
            .env("ETCDCTL_USER", &self.login)
            .env("ETCDCTL_DIAL_TIMEOUT", "20s")
            .env("ETCDCTL_COMMAND_TIMEOUT", "20s")
            .args(line.split_whitespace())
            .stdin(Stdio::null());
        command
    }

    #[track_caller]
    fn says(&self, line: &str) -> String {
        outcome(&mut self.command(line)).unwrap()
    }

    fn start(&self, line: &str) -> Running {
        Running::start(&mut self.command(line))
    }

    /// Repeats a command until it succeeds with an output that `is_good` accepts.
    async fn until(&self, line: &str, is_good: impl Fn(&str) -> bool) -> String {
        let probe = || async { outcome(&mut self.command(line)).ok().filter(|s| is_good(s)) };
        eventually(PATIENCE, line, probe).await
    }
}

/// The exit code and the errors of a command that fails.
#[track_caller]
fn failure(command: &mut Command) -> (i32, String) {
    let ended = command.output().unwrap();
    assert!(!ended.status.success(), "{command:?} has succeeded");
    let errors = String::from_utf8_lossy(&ended.stderr).into_owned();
    (ended.status.code().unwrap(), errors)
}

/// The server under test, and a real etcd.
fn programs() -> Vec<PathBuf> {
    let etcd = reference_etcd();
    if etcd.is_none() {
        skip_without("etcd");
    }
    [server_binary()].into_iter().chain(etcd).collect()
}

fn servers() -> impl Iterator<Item = Server> {
    let start = |program| Server::start_with(ServerOptions::etcd().binary(program));
    programs().into_iter().map(start)
}

fn signal(running: &Running, signal: Signal) {
    kill_process(Pid::from_child(&running.process), signal).unwrap();
}

async fn exit_code(running: &mut Running) -> Option<i32> {
    let probe = || std::future::ready(running.process.try_wait().unwrap());
    eventually(PATIENCE, "the program ends", probe).await.code()
}

#[track_caller]
fn wait_for(running: &Running, text: &str) -> String {
    running.output.wait_after(0, text, PATIENCE).unwrap()
}

fn mode(path: &Path) -> u32 {
    std::os::unix::fs::MetadataExt::mode(&path.metadata().unwrap()) & 0o777
}
