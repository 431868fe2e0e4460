//! `holdfast recover status DIRECTORY`: prints the member of a data directory and the end of its
//! raft log. With it, operators compare the remaining members when none of them can run.
//! `holdfastctl recover` starts this program for the same command.

use holdfast_storage::LogPosition;
use holdfast_storage::datadir::{DataDir, InspectError};
use holdfast_storage::disk::RealDisk;
use holdfast_storage::log::{LogError, RaftLog};
use std::io;
use std::path::{Path, PathBuf};

/// Why `holdfast recover` failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoverError {
    #[error(transparent)]
    Inspect(#[from] InspectError),
    #[error("{}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Runs `holdfast recover …` and returns its output.
pub(crate) fn status(data_dir: &Path) -> Result<String, RecoverError> {
    let (identity, path) = DataDir::inspect(data_dir)?;
    let disk = RealDisk::open(&path).map_err(|source| RecoverError::Read { path, source })?;
    let LogPosition { term, index } = RaftLog::end_of(&disk)?;
    // The same field names as in the server's log.
    Ok(format!(
        "name: {}\nmember: {:x}\ncluster: {:x}\nlast_term: {term}\nlast_index: {index}\n",
        identity.name, identity.member_id, identity.cluster_id
    ))
}
