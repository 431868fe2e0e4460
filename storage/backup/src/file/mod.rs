//! Backups. Their format is etcd's database file, so that etcd's tools open those of Holdfast, and
//! Holdfast opens those of etcd (`docs/internals/formats.md`, "Backups").
//!
//! [`write_image`] makes the file of a tenant's image. [`SnapshotFile`] verifies a file, and yields
//! its images. This module must not know about clients, members or raft.
//!
//! A backup is foreign input. It is never mapped into memory, no page is read twice in one pass,
//! and an error names its page.

pub mod bolt;
mod buckets;
mod closed_file;
mod elements;
pub mod encryption;
mod error;
mod etcd_directory;
mod fields;
mod in_order;
mod key_service;
mod metadata;
mod open;
mod platform;
mod progress;
mod rows;
mod spare_file;
mod summary;
mod temporary_file;
mod users;
pub mod wal;
mod write;

pub use bolt::ReadAt;
pub(crate) use closed_file::ClosedFile;
pub use error::BackupError;
pub use in_order::Layout;
pub use open::{Format, HashCheck, SnapshotFile, append_hash};
pub use platform::{Platform, PlatformError};
pub use progress::{Progress, ProgressBar, with_progress};
pub use spare_file::{SpareFile, check_room};
pub use summary::SnapshotSummary;
pub use temporary_file::TemporaryFile;
pub use write::{ExportError, write, write_image};
