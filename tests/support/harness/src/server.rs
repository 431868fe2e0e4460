//! Runs a single server process.

use crate::{
    Exit, Log, PATIENCE, Raw, ServerOptions, free_port, process::Process, server_binary,
    tenancy::Tenancy,
};
use rustix::process::Signal;
use std::{
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    time::Duration,
};
use tempfile::TempDir;

/// A server on the loopback interface with a temporary data directory. Stopped and deleted on drop.
/// If the test fails, the end of its log is printed.
pub struct Server {
    options: ServerOptions,
    // Declared before the folder, so that the process stops before its files are deleted.
    process: Process,
    folder: TempDir,
    client_port: u16,
    peer_port: u16,
    /// `None` with profile `etcd`.
    pub(crate) tenancy: Option<Tenancy>,
}

impl Server {
    /// Starts a server with default options and waits until it is ready.
    pub fn start() -> Self {
        Self::start_with(ServerOptions::new())
    }

    /// Starts a server with [`ServerOptions::etcd`].
    pub fn etcd() -> Self {
        Self::start_with(ServerOptions::etcd())
    }

    /// Starts a server with [`ServerOptions::platform`].
    pub fn platform() -> Self {
        Self::start_with(ServerOptions::platform())
    }

    /// Starts a server and waits until it is ready.
    pub fn start_with(options: ServerOptions) -> Self {
        match Self::try_start(options) {
            Ok(server) => server,
            Err(exit) => panic!("the server did not start: {exit:#?}"),
        }
    }

    /// Starts a server and waits until it is ready or has exited.
    pub fn try_start(options: ServerOptions) -> Result<Self, Exit> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let mut server = Self {
                options: options.clone(),
                process: Process::default(),
                folder: tempfile::tempdir().expect("a temporary directory"),
                client_port: free_port(),
                peer_port: free_port(),
                tenancy: Tenancy::new(&options),
            };
            match server.launch() {
                Ok(()) => return Ok(server),
                Err(exit) if attempts < 5 && exit.port_was_in_use() => {}
                Err(exit) => return Err(exit),
            }
        }
    }

    /// Starts a server that must fail to start, and waits until it exits. Fails the test if the
    /// server becomes ready.
    pub fn refusal(options: ServerOptions) -> Exit {
        match Self::try_start(options) {
            Ok(server) => panic!(
                "the server serves, but had to refuse:\n{}",
                server.log().tail(30)
            ),
            Err(exit) => exit,
        }
    }

    fn launch(&mut self) -> Result<(), Exit> {
        let started = self.process.spawn(self.command());
        self.process.wait_ready(&started, Duration::from_secs(60))?;
        if let Some(tenancy) = &mut self.tenancy {
            tenancy.open(self.client_port);
        }
        Ok(())
    }

    /// The command line. The environment is replaced, as wrappers do
    /// (docs/internals/etcd-behaviour.md §6.1).
    fn command(&self) -> Command {
        let client = self.endpoint();
        let peer = format!("http://127.0.0.1:{}", self.peer_port);
        let binary = self.options.binary.clone().unwrap_or_else(server_binary);
        let mut command = Command::new(binary);
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .envs(self.options.environment.iter().cloned())
            .current_dir(self.folder.path())
            .arg("--name=default")
            .arg(format!("--data-dir={}", self.data_dir().display()))
            .arg(format!("--advertise-client-urls={client}"));
        match &self.tenancy {
            Some(tenancy) => command
                .args(tenancy.flags())
                .args(self.options.backup_key(self.folder.path())),
            None => command
                .arg0("etcd")
                .arg(format!("--listen-client-urls={client}"))
                .arg(format!("--listen-peer-urls={peer}"))
                .arg(format!("--initial-advertise-peer-urls={peer}"))
                .arg(format!("--initial-cluster=default={peer}")),
        };
        command.args(
            self.options
                .encryption_key_for(&self.data_dir(), self.folder.path()),
        );
        command.args(&self.options.arguments);
        command
    }

    /// The client URL.
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.client_port)
    }

    /// The port for gRPC and HTTP clients.
    pub fn port(&self) -> u16 {
        self.client_port
    }

    /// Its data directory.
    pub fn data_dir(&self) -> PathBuf {
        match &self.options.data {
            Some(path) => path.clone(),
            None => self.folder.path().join("data"),
        }
    }

    /// The temporary directory, which is deleted together with the server.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The log of all starts.
    pub fn log(&self) -> &Log {
        self.process.log()
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// A client of the `etcd-client` crate with a new connection.
    #[cfg(feature = "all")]
    pub async fn client(&self) -> etcd_client::Client {
        etcd_client::Client::connect([self.endpoint()], None)
            .await
            .expect("a client connects")
    }

    /// gRPC clients with a new connection, for requests that `etcd-client` does not support.
    pub async fn raw(&self) -> Raw {
        Raw::connect(&self.endpoint()).await
    }

    /// gRPC clients of the platform's administrator, with a new connection.
    pub async fn admin(&self) -> Raw {
        match &self.tenancy {
            Some(tenancy) => tenancy.admin().await,
            None => self.raw().await,
        }
    }

    /// Like [`Self::admin`], but the clients outlast a restart, as those of [`Self::raw`] do.
    /// `None` if the server has no tenants.
    pub fn reconnecting_admin(&self) -> Option<Raw> {
        self.tenancy.as_ref().map(Tenancy::reconnecting_admin)
    }

    /// gRPC clients of `root` in the tenants `default`, `inside` and `neighbour`.
    pub async fn roots(&self) -> [Raw; 3] {
        let tenancy = self.tenancy.as_ref().expect("a server with tenants");
        [
            tenancy.admin().await,
            self.raw().await,
            tenancy.neighbour().await,
        ]
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Stops the server with SIGTERM and waits until it has exited.
    pub fn terminate(&mut self) -> Exit {
        self.process.terminate(PATIENCE)
    }

    /// Waits until the server exits by itself. `None` after `limit`.
    pub fn wait_exit(&mut self, limit: Duration) -> Option<ExitStatus> {
        self.process.wait_exit(limit)
    }

    /// Restarts the server with the same directory and ports, after [`Server::kill`] or
    /// [`Server::terminate`].
    pub fn restart(&mut self) {
        if let Err(exit) = self.try_restart() {
            panic!("the server did not start again: {exit:#?}");
        }
    }

    /// Restarts the server with other flags, and the same set-up and ports. It keeps its directory
    /// unless the options name another one.
    pub fn restart_with(&mut self, options: ServerOptions) {
        let data = self.options.data.clone();
        self.options = options;
        if self.options.data.is_none() {
            self.options.data = data;
        }
        self.restart();
    }

    /// Restarts the server, or returns how it exited.
    pub fn try_restart(&mut self) -> Result<(), Exit> {
        self.launch()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("--- end of the server's log ---\n{}", self.log().tail(30));
        }
    }
}
