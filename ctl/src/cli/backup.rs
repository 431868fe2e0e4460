//! Commands for snapshots, continuous backups and recovery.

use std::{ffi::OsString, path::PathBuf};

use clap::{Args, Subcommand};

use super::restore::{ArchiveArgs, RestoreClusterArgs, SelectionArgs, SourceArgs};

#[derive(Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Save a snapshot of one endpoint to a file.
    ///
    /// That of the tenant default also has all other tenants, encrypted with the members' backup
    /// key.
    Save {
        file: OsString,
        /// Leave out the data of these tenants, separated by commas, if they are in quarantine.
        #[arg(long, value_name = "NAMES")]
        exclude_damaged: Option<String>,
        /// Save the member's own state even if it cannot reach a majority. The file may then lack
        /// acknowledged writes.
        #[arg(long)]
        allow_stale: bool,
    },
    /// Verify a snapshot file and show its contents.
    ///
    /// With -w simple: hash, revision, total keys, total size, version. Other tenants are only
    /// listed, on standard error or in the JSON. `snapshot verify` checks them.
    Status { file: OsString },
    /// Check that a snapshot file can be restored, and describe it.
    #[command(mut_arg("file", |file| file.required(true)))]
    Verify(SelectionArgs),
    /// The same as `restore cluster` with a file, for scripts that were written for etcd.
    #[command(mut_arg("file", |file| file.required(true)))]
    Restore(Box<RestoreClusterArgs>),
}

#[derive(Subcommand)]
pub(crate) enum BackupCommand {
    /// List the timelines, with the revisions and times of their tenants.
    List {
        #[command(flatten)]
        archive: ArchiveArgs,
        /// Only this tenant, by name or UID; default: all.
        #[arg(long, value_name = "NAME")]
        tenant: Option<String>,
    },
    /// Download and check all that a restore with the same flags would need.
    Verify(SelectionArgs),
    /// Write one tenant of a backup as a plain snapshot, which etcd reads, too.
    ///
    /// Give that file to the tenant's owner, instead of the backup key.
    Export(ExportArgs),
}

#[derive(Args, Clone)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    pub(crate) source: SourceArgs,
    /// The tenant, by name or UID; default: the only one.
    #[arg(long, value_name = "NAME")]
    pub(crate) tenant: Option<String>,
    /// The file to create.
    #[arg(long, value_name = "FILE")]
    pub(crate) output: PathBuf,
}

#[derive(Subcommand)]
pub(crate) enum RecoverCommand {
    /// Get root access without a certificate or password, through a unix socket in the data
    /// directory of a member running on this machine.
    ///
    /// For 10 minutes, every process that can open the socket is root. Run this as the server's
    /// user or as the system's root.
    Root {
        /// The member's data directory.
        #[arg(long, value_name = "DIR", default_value_t)]
        data_dir: String,
    },
    /// Show the identity of a stopped member and the end of its Raft log; changes nothing.
    ///
    /// After the loss of a majority, recover from the member with the highest last_term. If several
    /// have it, take the one with the highest last_index.
    Status {
        /// The member's data directory.
        #[arg(long, value_name = "DIR", default_value_t)]
        data_dir: String,
    },
}
