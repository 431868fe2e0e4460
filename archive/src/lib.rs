//! The archive: continuous backups of all tenants in a directory or an S3 bucket
//! (`docs/backup.md`; `docs/formats.md`, "The archive").
//!
//! [`Uploader`] runs in a server and writes them. [`Recovery`] turns them into snapshots of any
//! revision or second, without a server. This crate must not know about clients, members or raft.

mod catalog;
mod error;
mod names;
mod recovery;
mod retention;
mod store;
mod uploader;

pub use catalog::Chain;
pub use error::ArchiveError;
pub use names::Part;
pub use recovery::{Recovered, Recovery, Target};
pub use retention::Retention;
pub use store::Archive;
pub use uploader::{Member, Uploader, UploaderOptions};
