//! The archive: continuous backups of all tenants in a directory or an S3 bucket
//! (`docs/operations/backup.md`; `docs/internals/formats.md`, "The archive").
//!
//! [`Uploader`] runs in a server and writes them. [`Recovery`] turns them into snapshots of any
//! revision or second, without a server. This crate must not know about clients, members or raft.
//!
//! An increment lacks no row: compactions report rows to the uploader before the store drops them.
//! If they cannot be saved then, a new chain begins.

mod clock;
mod directory;
mod error;
mod file;
mod manifest;
mod merge;
pub mod metrics;
mod recovery;
mod restores;
mod retention;
mod store;
#[cfg(test)]
mod tests;
mod uploader;

pub use clock::{time_text, unix_ms};
pub use error::ArchiveError;
pub use manifest::{Chain, History, Manifest, Part};
pub use recovery::{Recovered, Recovery, Target};
pub use restores::Restore;
pub use retention::Retention;
pub use store::Archive;
pub use uploader::{BackupHealth, Member, Uploader, UploaderOptions};
