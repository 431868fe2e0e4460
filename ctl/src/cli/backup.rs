//! Commands for snapshots, continuous backups and recovery.
//!
//! The flags that the server binary also takes are defined in `holdfast_config::offline`.

use std::ffi::OsString;

use clap::{Args, Subcommand};
pub(crate) use holdfast_config::offline::BackupCommand;
use holdfast_config::offline::{ArchiveArgs, RestoreArgs, SnapshotArgs};

use super::migrate::RetryArgs;

#[derive(Args)]
pub(crate) struct ServerProgram {
    /// Path of the server binary; default: holdfast in the directory of this program.
    #[arg(long, value_name = "FILE", global = true, default_value_t)]
    pub(crate) holdfast: String,
}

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
    },
    /// Verify a snapshot file and show its contents.
    ///
    /// With -w simple: hash, revision, total keys, total size, version. Other tenants are only
    /// listed, on standard error or in the JSON. `snapshot verify` checks them.
    Status {
        file: OsString,
        /// Ignored: this command needs no server binary.
        #[arg(long, value_name = "FILE")]
        holdfast: Option<String>,
    },
    /// Check that a snapshot file can be restored, and describe it.
    ///
    /// The data directory of an etcd that has shut down can be named instead.
    Verify {
        #[command(flatten)]
        snapshot: SnapshotArgs,
        #[command(flatten)]
        server: ServerProgram,
    },
    /// Create a member's data directory from a snapshot file: keys, leases, users and roles.
    ///
    /// The restored members form a new cluster. Run this once for each member, with the same file.
    /// It reads the member's settings, and the member must then start with the same ones. A
    /// damaged file leaves nothing. It can be of Holdfast or of etcd 3.4 and later, or be the data
    /// directory of an etcd that has shut down.
    ///
    /// With --to-tenant, it fills a new tenant of a running cluster instead.
    Restore(SnapshotRestoreArgs),
}

#[derive(Args)]
pub(crate) struct SnapshotRestoreArgs {
    #[command(flatten)]
    pub(crate) restore: RestoreArgs,
    /// Restore into this new tenant of the running cluster, with its root's credentials.
    #[arg(long, conflicts_with_all = ["restore_time", "ignore_other_restores"])]
    pub(crate) to_tenant: Option<String>,
    /// Do not add the revocations of the backup to those of the tenant.
    #[arg(long, requires = "to_tenant")]
    pub(crate) without_revocations: bool,
    #[command(flatten)]
    pub(crate) retry: RetryArgs,
    #[command(flatten)]
    pub(crate) server: ServerProgram,
}

#[derive(Args)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    pub(crate) archive: ArchiveArgs,
    #[command(flatten)]
    pub(crate) server: ServerProgram,
    #[command(subcommand)]
    pub(crate) command: BackupCommand,
}

#[derive(Args)]
pub(crate) struct RollbackArgs {
    pub(crate) name: String,
    /// A snapshot of the tenant, or of the platform.
    #[arg(long, value_name = "FILE")]
    pub(crate) snapshot: Option<String>,
    /// The server's --backup-url; needs --at or --revision, except after `tenant reset`.
    #[arg(long)]
    pub(crate) backup_url: Option<String>,
    /// The server's --backup-key-file.
    #[arg(long, value_name = "FILE")]
    pub(crate) backup_key_file: Option<String>,
    /// The server's --backup-key, or recovery:FILE.
    #[arg(long, value_name = "SOURCE")]
    pub(crate) backup_key: Option<String>,
    /// The state at this second, such as 2026-01-31T23:59:59Z.
    #[arg(long)]
    pub(crate) at: Option<String>,
    /// The state at this revision.
    #[arg(long)]
    pub(crate) revision: Option<i64>,
    /// The id of a timeline from `backup list`, unless the newest one continues all others.
    #[arg(long)]
    pub(crate) timeline: Option<String>,
    /// In the same atomic step, replace all issuers, and all users and roles but root.
    #[arg(long)]
    pub(crate) with_users: bool,
    /// Do not add the revocations of the backup to those of the tenant.
    #[arg(long)]
    pub(crate) without_revocations: bool,
    #[command(flatten)]
    pub(crate) retry: RetryArgs,
    #[command(flatten)]
    pub(crate) server: ServerProgram,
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
        #[command(flatten)]
        server: ServerProgram,
    },
}
