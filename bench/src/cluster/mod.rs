//! Compares clusters of three members of Holdfast and etcd: throughput, write downtime after the
//! loss of the leader, and the cost of a member that catches up after a million writes.

mod catchup;
mod certificates;
mod failover;
mod flags;
pub(crate) mod members;
mod probe;
pub(crate) mod table;
mod throughput;
pub(crate) mod verdict;
mod windows;
mod writers;

use crate::{
    compare::{Mode, on_tmpfs},
    load::LoadError,
    progress::Progress,
    server_process::{self, Kind, ServerError, failed},
    tls::ConnectError,
};
use certificates::Certificates;
pub(crate) use flags::{run_catchup, run_cluster, run_failover};
use holdfast_certs::IssueError;
use members::{Cluster, MEMBERS, Plan};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
};
use tempfile::TempDir;

/// The reason why a measurement failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterError {
    #[error(transparent)]
    Server(#[from] ServerError),
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error("cannot make certificates: {0}")]
    Certificates(#[from] IssueError),
    #[error("cannot connect to a member: {0}")]
    Dialer(#[from] ConnectError),
    #[error("{name}: {what}")]
    Unhealthy { name: &'static str, what: String },
    #[error("cannot write JSON: {0}")]
    Json(#[from] serde_json::Error),
}

/// The settings shared by the three measurements.
pub(crate) struct Arena {
    pub(crate) etcd: Option<PathBuf>,
    pub(crate) holdfast: PathBuf,
    pub(crate) modes: Vec<Mode>,
    /// Parent of the temporary data directories.
    pub(crate) directory: PathBuf,
    /// File for all results as JSON.
    pub(crate) output: Option<PathBuf>,
    pub(crate) progress: Progress,
}

/// A directory for data and certificates, deleted on drop.
pub(crate) struct Scratch {
    pub(crate) directory: TempDir,
    pub(crate) certificates: Certificates,
}

impl Scratch {
    /// Creates the directory and prints the versions of the servers. The directory is also deleted
    /// when a signal ends the program.
    pub(crate) fn open(parent: &Path, servers: &[(Kind, PathBuf)]) -> Result<Self, ClusterError> {
        fs::create_dir_all(parent).map_err(failed(format!("create {}", parent.display())))?;
        let directory = tempfile::Builder::new()
            .prefix("cluster-")
            .tempdir_in(parent)
            .map_err(failed("create a temporary directory"))?;
        server_process::end_servers_on_signals(directory.path())?;
        let certificates = Certificates::make(&directory.path().join("certs"))?;
        for (kind, binary) in servers {
            let version = server_process::version(*kind, binary)?;
            println!("{:<10} {version}", kind.name());
        }
        let processors = std::thread::available_parallelism().map_or(0, usize::from);
        println!("{processors} processors shared by client and members, all on loopback");
        if on_tmpfs(directory.path()) {
            println!(
                "{} is in memory, where a sync costs nothing: figures mean little",
                parent.display()
            );
        }
        Ok(Self {
            directory,
            certificates,
        })
    }
}

impl Arena {
    fn open(&self) -> Result<Scratch, ClusterError> {
        Scratch::open(&self.directory, &self.kinds())
    }

    /// The servers to compare: etcd first, if it is used.
    fn kinds(&self) -> Vec<(Kind, PathBuf)> {
        let etcd = self.etcd.iter().map(|binary| (Kind::Etcd, binary.clone()));
        etcd.chain([(Kind::Holdfast, self.holdfast.clone())])
            .collect()
    }

    /// Starts a cluster of each server with empty data directories.
    fn clusters(&self, scratch: &Scratch, mode: Mode) -> Result<Vec<Cluster>, ClusterError> {
        let kinds = self.kinds().into_iter();
        kinds
            .map(|(kind, binary)| Cluster::start(plan(scratch, mode, kind, binary)))
            .collect()
    }

    fn write(&self, document: &Value) -> Result<(), ClusterError> {
        write_document(self.output.as_deref(), document)
    }
}

/// Writes all results to a file, if there is one.
pub(crate) fn write_document(output: Option<&Path>, document: &Value) -> Result<(), ClusterError> {
    if let Some(path) = output {
        let file = fs::File::create(path).map_err(failed(format!("create {}", path.display())))?;
        serde_json::to_writer_pretty(file, document)?;
        println!("\nEvery figure: {}", path.display());
    }
    Ok(())
}

fn plan(scratch: &Scratch, mode: Mode, kind: Kind, binary: PathBuf) -> Plan {
    let directory = scratch.directory.path();
    Plan {
        kind,
        binary,
        members: MEMBERS,
        flags: Vec::new(),
        directory: directory.join(format!("{}-{}", kind.name(), mode.name())),
        certificates: (mode == Mode::Mtls).then(|| scratch.certificates.clone()),
    }
}

/// Converts bytes to MiB.
pub(crate) fn mebibytes(bytes: u64) -> f64 {
    crate::load::to_float(bytes) / f64::from(1 << 20)
}
