//! Fills a new tenant with the keys of an etcd or of a snapshot, with their revisions: the commands
//! `migrate` and `snapshot restore --to-tenant` (`docs/operations/migrate-from-etcd.md`).
//!
//! The target knows how far it is, and skips what it has. So every step can be repeated after an
//! interruption, and several processes can feed the same import.

mod compare;
mod copy;
mod fence;
mod finish;
mod follow;
mod keys;
mod leases;
mod migrate;
mod preflight;
mod restore;
mod rollback;
mod rows;
mod side;
mod state;
mod status;
mod users;

pub(crate) use fence::unfence;
pub(crate) use finish::finish;
pub(crate) use migrate::start;
pub(crate) use restore::restore;
pub(crate) use rollback::rollback;
pub(crate) use status::status;

use crate::{Exit, Failure, output};

/// Prints a line of progress.
fn say(line: impl AsRef<str>) -> Result<(), Failure> {
    output::write_stdout(format!("{}\n", line.as_ref()).as_bytes())
}

fn failed(text: impl Into<String>) -> Failure {
    Failure::new(Exit::Error, text)
}

/// The error for an import that can never be completed.
fn must_begin_again(reason: &str) -> Failure {
    failed(format!(
        "{reason}. The source has all its keys. Delete the target tenant, or the data of a new cluster, and begin again"
    ))
}
