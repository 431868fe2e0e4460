//! One member of a cluster: its process, ports and files.

use super::Certificates;
use crate::{
    Exit, Log, ServerOptions, free_port,
    options::Setup,
    process::{Process, Started},
    server_binary,
};
use std::{
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
};

/// The state of a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The process was started. It may have exited by itself.
    Running,
    /// The process is suspended with SIGSTOP.
    Paused,
    /// There is no process.
    Down,
    /// The member was removed from the cluster.
    Removed,
}

/// One member.
pub struct Member {
    pub(super) process: Process,
    pub(super) state: State,
    pub(super) name: String,
    pub(super) client_port: u16,
    /// The port on which the member listens for peers.
    pub(super) peer_port: u16,
    /// The port that it advertises to peers.
    pub(super) advertised_port: u16,
    pub(super) data: PathBuf,
    scheme: &'static str,
}

/// The cluster settings for the first start of a member.
#[derive(Clone)]
pub(super) struct Bootstrap {
    pub(super) cluster: String,
    pub(super) state: &'static str,
}

impl Member {
    pub(super) fn new(name: String, data: PathBuf, tls: bool) -> Self {
        let peer_port = free_port();
        Self {
            process: Process::default(),
            state: State::Down,
            name,
            client_port: free_port(),
            peer_port,
            advertised_port: peer_port,
            data,
            scheme: if tls { "https" } else { "http" },
        }
    }

    /// The client URL.
    pub fn endpoint(&self) -> String {
        format!("{}://127.0.0.1:{}", self.scheme, self.client_port)
    }

    /// The advertised peer URL.
    pub fn peer_url(&self) -> String {
        format!("{}://127.0.0.1:{}", self.scheme, self.advertised_port)
    }

    /// The port on which it listens for peers, without a proxy.
    pub fn peer_port(&self) -> u16 {
        self.peer_port
    }

    /// The port on which it listens for clients.
    pub fn port(&self) -> u16 {
        self.client_port
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data
    }

    /// The state of its process.
    pub fn state(&self) -> State {
        self.state
    }

    /// Its log since the first start.
    pub fn log(&self) -> &Log {
        self.process.log()
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    pub(super) fn spawn(
        &mut self,
        folder: &Path,
        setup: Setup,
        options: &ServerOptions,
        certificates: Option<&Certificates>,
        bootstrap: &Bootstrap,
    ) -> Started {
        let client = self.endpoint();
        let listen = format!("{}://127.0.0.1:{}", self.scheme, self.peer_port);
        let binary = options.binary.clone().unwrap_or_else(server_binary);
        let mut command = Command::new(binary);
        if setup == Setup::Etcd {
            // The name selects the profile.
            command.arg0("etcd");
        } else {
            command.args(options.backup_key(folder));
        }
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .envs(options.environment.iter().cloned())
            .current_dir(folder)
            .arg(format!("--name={}", self.name))
            .arg(format!("--data-dir={}", self.data.display()))
            .arg(format!("--listen-client-urls={client}"))
            .arg(format!("--advertise-client-urls={client}"))
            .arg(format!("--listen-peer-urls={listen}"))
            .arg(format!("--initial-advertise-peer-urls={}", self.peer_url()))
            .arg(format!("--initial-cluster={}", bootstrap.cluster))
            .arg(format!("--initial-cluster-state={}", bootstrap.state))
            .arg("--initial-cluster-token=tests")
            .args(
                certificates
                    .map(|found| found.flags(&self.name))
                    .unwrap_or_default(),
            )
            .args(options.encryption_key_for(&self.data, folder))
            .args(&options.arguments);
        self.state = State::Running;
        self.process.spawn(command)
    }

    /// Describes a failed start, with the end of the log.
    pub(super) fn explain(&self, exit: &Exit) -> String {
        format!(
            "{}: status {:?} after {:?}\n{}",
            self.name,
            exit.status,
            exit.took,
            self.log().tail(20)
        )
    }
}
