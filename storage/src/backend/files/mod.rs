//! The store's files. Each tenant's rows are appended to its own *segments*, in revision order.
//! The *catalog*, an LSM tree in fjall, has the state records, the list of segments and the applied
//! position.
//!
//! There is no journal, because the raft log is one. A checkpoint syncs the segments and then
//! flushes the catalog, which is atomic. A start discards what was written after that.
//!
//! A dropped row is only marked. Its space returns when the other rows of its segment are dropped
//! too, or copied to a new segment. See `docs/internals/storage.md`.

mod append;
mod ballast;
mod block;
mod catalog;
mod checkpoint;
mod contents;
mod damage;
mod damaged_files;
mod database;
mod directory;
mod manifests;
mod open;
mod pieces;
mod read;
mod reclaim;
mod removed_commands;
mod sealed_record;
mod segment;
mod spare_inodes;
mod tenant_keys;
mod writer;

pub(super) use catalog::KEY_BYTES_MAX;
pub use contents::StoreSpace;
pub(super) use contents::{Contents, FileEngine};
pub(crate) use database::{CatalogDatabase, FJALL_DIR, io_error};
pub(crate) use directory::segment_owner;
pub(crate) use manifests::check_manifest;
pub(super) use open::{create, open};
pub(super) use read::SegmentScan;
pub use reclaim::{Defragmentation, Reclaimed};
pub(super) use writer::FileWriter;
