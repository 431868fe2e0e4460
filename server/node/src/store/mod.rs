//! This member's store: free disk space, rows that wait for the disk, and compaction.

pub mod compaction;
pub mod condition;
pub mod disk_space;
