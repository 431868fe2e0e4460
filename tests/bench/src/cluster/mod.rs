//! Compares clusters of three members of Holdfast and etcd: throughput, write downtime after the
//! loss of the leader, and the cost of a member that catches up after a million writes.

mod catchup;
mod failover;
mod flags;
pub(crate) mod table;
mod throughput;
pub(crate) mod verdict;
mod windows;
mod writers;

use crate::{
    deployment::{Deployment, MEMBERS, Scratch},
    error::Result,
    progress::Progress,
    server_process::{Kind, failed},
};
pub(crate) use flags::{run_catchup, run_cluster, run_failover};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The settings shared by the three measurements.
pub(crate) struct Arena {
    pub(crate) etcd: Option<PathBuf>,
    pub(crate) holdfast: PathBuf,
    /// Parent of the temporary data directories.
    pub(crate) directory: PathBuf,
    /// File for all results as JSON.
    pub(crate) output: Option<PathBuf>,
    pub(crate) progress: Progress,
}

impl Arena {
    fn open(&self) -> Result<Scratch> {
        Scratch::open(&self.directory, &self.kinds())
    }

    /// The servers to compare: etcd first, if it is used.
    fn kinds(&self) -> Vec<(Kind, PathBuf)> {
        let etcd = self.etcd.iter().map(|binary| (Kind::Etcd, binary.clone()));
        etcd.chain([(Kind::Holdfast, self.holdfast.clone())])
            .collect()
    }

    fn write(&self, document: &Value) -> Result {
        write_document(self.output.as_deref(), document)
    }
}

/// Writes all results to a file, if there is one.
pub(crate) fn write_document(output: Option<&Path>, document: &Value) -> Result {
    if let Some(path) = output {
        let file = fs::File::create(path).map_err(failed(format!("create {}", path.display())))?;
        serde_json::to_writer_pretty(file, document)?;
        println!("\nEvery figure: {}", path.display());
    }
    Ok(())
}

/// Starts a cluster of each server with empty data directories.
fn start_clusters(scratch: &Scratch) -> Result<Vec<Deployment>> {
    let start = |program| Deployment::start_with_user(scratch, program, MEMBERS);
    scratch.programs.iter().map(start).collect()
}

/// Converts bytes to MiB.
pub(crate) fn mebibytes(bytes: u64) -> f64 {
    crate::load::to_float(bytes) / f64::from(1 << 20)
}
