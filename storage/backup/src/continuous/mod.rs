//! The archive: continuous backups of all tenants in a directory or a bucket
//! (`docs/operations/backup.md`; `docs/internals/formats.md`, "The archive").
//!
//! [`Uploader`] runs in a server and writes them. [`Recovery`] turns them into images of any
//! revision or second, without a server. This module must not know about clients, members or raft.
//!
//! # Terms
//!
//! * A *timeline* is one unbroken history of a cluster. A restored cluster begins a new one.
//!
//! * A *chain* is a full backup of one tenant with the increments that follow it. Each of these is
//!   a *part*. To *renew* a chain is to begin a new one with a full backup.
//!
//! * The *stream* has the increments of all tenants. In each *round*, the leader adds one object to
//!   it, with a *section* for each tenant that has changed.
//!
//! * The *manifest* says where each chain begins and ends. The stream has it, too: now and then
//!   whole, as a *checkpoint*, and otherwise its changes.
//!
//! * A *mark* records which revision and state records a tenant had at a time, so that any second
//!   can be restored.
//!
//! An increment lacks no row: compactions and erasures report rows to the uploader before the store
//! drops them. If the rows cannot be saved then, a new chain begins.

mod attachments;
mod bucket;
mod choice;
mod clock;
mod directory;
mod error;
mod fetch;
mod file;
mod key_share;
mod later_access;
mod lineage;
mod manifest;
mod merge;
pub mod metrics;
mod old_formats;
mod plan;
mod recovery;
mod renewal;
mod retention;
mod store;
mod store_failure;
mod stream;
#[cfg(test)]
mod tests;
mod timeline_end;
mod timelines;
mod uploader;

pub use choice::Wanted;
pub use clock::{time_text, unix_ms};
pub use error::ArchiveError;
pub use manifest::{Chain, History, Manifest, Part};
pub use old_formats::timeline_id;
pub use recovery::{Downloaded, Recovery, Target};
pub use retention::Retention;
pub use store::Archive;
pub use timeline_end::LastReadable;
pub use uploader::{BackupHealth, Member, Uploader, UploaderOptions};
