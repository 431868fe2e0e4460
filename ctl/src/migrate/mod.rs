//! `migrate`: fills a new tenant with the keys of a running etcd, with their revisions
//! (`docs/operations/migrate-from-etcd.md`). `restore tenant` shares its client and its checks.
//!
//! A migration copies the history from a snapshot (`copy`), and then follows the source's changes
//! with a watch (`follow`). To finish, it compares both sides (`compare`), stops the source's
//! writes (`fence`), copies the leases, and opens the target for writes (`finish`).
//!
//! The target records its last imported revision, and skips the rows that it already has. So every
//! step can be repeated after an interruption, and several processes can feed the same import.

mod clients;
mod compare;
pub(crate) mod copy;
mod fence;
mod finish;
mod follow;
mod keys;
pub(crate) mod leases;
pub(crate) mod preflight;
pub(crate) mod rows;
pub(crate) mod side;
mod start;
mod state;
mod status;
pub(crate) mod users;

pub(crate) use fence::unfence;
pub(crate) use finish::finish;
pub(crate) use start::start;
pub(crate) use status::status;

use crate::{Exit, Failure, output};

/// Prints a line of progress.
fn print_line(line: impl AsRef<str>) -> Result<(), Failure> {
    output::write_stdout(format!("{}\n", line.as_ref()).as_bytes())
}

fn failed(text: impl Into<String>) -> Failure {
    Failure::new(Exit::Error, text)
}

/// The error for an import that can never be completed.
fn unrecoverable_error(reason: &str) -> Failure {
    failed(format!(
        "{reason}. The source has all its keys. Delete the target tenant, or the data of a new cluster, and begin again"
    ))
}
