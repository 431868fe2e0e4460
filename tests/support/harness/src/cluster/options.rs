//! Options of a test cluster.

use crate::{FakeClock, ServerOptions, fault_disk::FaultDisk, is_reference, options::Setup};
use std::path::PathBuf;

/// Settings for the start of a cluster.
#[derive(Clone)]
pub struct ClusterOptions {
    pub(super) server: ServerOptions,
    pub(super) setup: Setup,
    pub(super) tls: bool,
    pub(super) links: bool,
    /// Number of initial members that are not started.
    pub(super) missing: usize,
    pub(super) data: Vec<Option<PathBuf>>,
    /// Environment variables of single members.
    pub(super) environments: Vec<(usize, &'static str, String)>,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self::new()
    }
}

impl ClusterOptions {
    /// Profile `strict` with mTLS for clients and peers. Clients are `root` of the tenant `inside`,
    /// beside a neighbour. A real etcd gets only the TLS settings.
    pub fn new() -> Self {
        Self::with(Setup::Tenant).tls()
    }

    /// Like [`Self::new`], but clients are `root` of the tenant `default`, which runs the platform.
    pub fn platform() -> Self {
        Self::with(Setup::Platform).tls()
    }

    /// Started under the name `etcd`: that profile, plaintext, and neither users nor tenants.
    pub fn etcd() -> Self {
        Self::with(Setup::Etcd)
    }

    fn with(setup: Setup) -> Self {
        Self {
            server: ServerOptions::default(),
            setup: if is_reference() { Setup::Etcd } else { setup },
            tls: false,
            links: false,
            missing: 0,
            data: Vec::new(),
            environments: Vec::new(),
        }
    }

    /// The harness sends no background requests to the tenant `neighbour`. For tests that count
    /// writes or log entries.
    pub fn idle_neighbour(mut self) -> Self {
        self.server = self.server.idle_neighbour();
        self
    }

    /// See [`ServerOptions::unencrypted`].
    pub fn unencrypted(mut self) -> Self {
        self.server = self.server.unencrypted();
        self
    }

    /// Adds mutual TLS for clients and peers to [`Self::etcd`], with separate CAs.
    pub fn tls(mut self) -> Self {
        self.tls = true;
        self
    }

    /// Does not start the last initial members. `restart` starts them later. Clients reach the
    /// tenant `default` until [`super::Cluster::create_tenants`].
    pub fn missing(mut self, members: usize) -> Self {
        self.missing = members;
        self
    }

    /// Routes all peer connections through a [`super::Network`], which can inject faults.
    pub fn links(mut self) -> Self {
        self.links = true;
        self
    }

    /// Raises the election timeout, so that a leader that hangs for some seconds on a busy machine
    /// keeps its role. For tests that need a certain leader or compare terms. Leaders that exit or
    /// transfer leadership are still replaced at once.
    pub fn steady(self) -> Self {
        self.flag("--election-timeout=10000")
    }

    /// Keeps only this many log entries. A member that has missed more receives a snapshot.
    pub fn short_log(self, entries: usize) -> Self {
        let options = self.flag(format!("--snapshot-catchup-entries={entries}"));
        if is_reference() {
            options
        } else {
            options.flag("--snapshot-catchup-bytes=0")
        }
    }

    /// Adds an argument for every member.
    pub fn flag(mut self, argument: impl Into<String>) -> Self {
        self.server = self.server.flag(argument);
        self
    }

    /// Adds an environment variable for every member.
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.server = self.server.env(name, value);
        self
    }

    /// Adds an environment variable for one member.
    pub fn member_env(mut self, member: usize, name: &'static str, value: &str) -> Self {
        self.environments.push((member, name, value.to_owned()));
        self
    }

    /// Uses another binary than the one under test. With [`Self::etcd`], this also turns encryption
    /// at rest off.
    pub fn binary(mut self, path: PathBuf) -> Self {
        self.server = match self.setup {
            Setup::Etcd => self.server.binary(path),
            Setup::Tenant | Setup::Platform => self.server.holdfast_binary(path),
        };
        self
    }

    /// Uses an existing data directory for a member.
    pub fn data(mut self, member: usize, path: PathBuf) -> Self {
        if self.data.len() <= member {
            self.data.resize(member + 1, None);
        }
        self.data[member] = Some(path);
        self
    }

    /// Uses this clock for a member.
    pub fn clock(mut self, member: usize, clock: &FakeClock) -> Self {
        let environment = clock.environment().into_iter();
        self.environments
            .extend(environment.map(|(name, value)| (member, name, value)));
        self
    }

    /// Puts the data directory of a member on this disk.
    pub fn disk(mut self, member: usize, disk: &FaultDisk) -> Self {
        let environment = disk.environment().into_iter();
        self.environments
            .extend(environment.map(|(name, value)| (member, name, value)));
        self.data(member, disk.data())
    }
}
