//! Backups: etcd's snapshot [`file`](mod@file), and [`continuous`] uploads of such files to a
//! bucket or a directory.
//!
//! This crate must not know about clients, members or raft.

pub mod continuous;
pub mod file;
