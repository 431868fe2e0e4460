//! Backups. Their format is etcd's database file, so that etcd's tools open those of Holdfast, and
//! Holdfast opens those of etcd (`docs/internals/formats.md`, "Backups").
//!
//! [`write`] makes the file of one tenant. [`Backup`] verifies a file, and turns it into the rows
//! and state records of a store. This module must not know about clients, members or raft.
//!
//! A backup is foreign input. It is never mapped into memory, no page is read twice in one pass,
//! and an error names its page.

pub mod bolt;
mod buckets;
mod closed_file;
mod contents;
mod elements;
pub mod encryption;
mod error;
mod etcd_directory;
mod fields;
mod for_import;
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
pub use contents::{BumpError, Contents, Format, REVISION_MAX};
pub use error::BackupError;
pub use for_import::{LOST_REVOCATIONS_WARNING, LeaseTimes, Role, User, Users, revocation_to_wire};
pub use holdfast_state::{HELD_BYTES_MAX, ROW_OVERHEAD_BYTES};
pub use in_order::Layout;
pub use open::{Backup, HashCheck, append_hash};
pub use platform::{OtherTenant, Platform, PlatformError};
pub use progress::{Progress, ProgressBar, with_progress};
pub use spare_file::{SpareFile, check_room};
pub use summary::SnapshotSummary;
pub use temporary_file::TemporaryFile;
pub use write::{ExportError, Origin, TenantLabel, write, write_labelled_rows, write_rows};
