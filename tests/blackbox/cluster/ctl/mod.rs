//! The commands of `holdfastctl` for operators, on Holdfast and on a real etcd, beside etcdctl.

mod cert;
mod check_perf;
mod locks;
mod members;
mod mirror;

use holdfast_harness::{
    PATIENCE, Running, Server, ServerOptions, eventually, outcome, reference_etcd, require_program,
    server_binary,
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
    fn run_ok(&self, line: &str) -> String {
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

/// The servers and clients that a test uses.
#[derive(Clone, Copy)]
enum Programs {
    /// The server under test, and `holdfastctl`.
    Ours,
    /// Also a real etcd, and etcdctl.
    WithEtcd,
}

impl Programs {
    fn binaries(self) -> Vec<PathBuf> {
        match self {
            Self::Ours => vec![server_binary()],
            Self::WithEtcd => vec![server_binary(), reference_etcd()],
        }
    }

    fn servers(self) -> impl Iterator<Item = Server> {
        let start = |program| Server::start_with(ServerOptions::etcd().binary(program));
        self.binaries().into_iter().map(start)
    }

    /// The client that runs beside `holdfastctl`.
    fn second_client(self, endpoints: &str) -> Ctl {
        let mut ctl = Ctl::ours(endpoints);
        if let Self::WithEtcd = self {
            ctl.program = require_program("etcdctl");
        }
        ctl
    }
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
