//! Commands for snapshots, continuous backups and recovery.
//!
//! Most of their flags are passed on to the server binary, which has the defaults.

use std::ffi::OsString;

use clap::{Args, Subcommand};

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
        #[command(flatten)]
        server: ServerProgram,
    },
    /// Check that a snapshot file can be restored, and describe it.
    ///
    /// The data directory of an etcd that has shut down can be named instead.
    Verify(SnapshotArgs),
    /// Create a member's data directory from a snapshot file: keys with their history, leases,
    /// users and roles.
    ///
    /// The restored members form a new cluster. Run this once for each member, with the same file,
    /// --initial-cluster and --initial-cluster-token. Then start each member with the same flags. A
    /// damaged file leaves nothing. It can be of Holdfast or of etcd 3.4 and later, or be the data
    /// directory of an etcd that has shut down.
    ///
    /// With --to-tenant, it fills a new tenant of a running cluster instead.
    Restore(SnapshotRestoreArgs),
}

#[derive(Args)]
pub(crate) struct SnapshotArgs {
    pub(crate) file: OsString,
    /// The members' --backup-key-file, for the tenants other than default.
    #[arg(long, value_name = "FILE")]
    pub(crate) backup_key_file: Option<String>,
    /// The server's --backup-key, or recovery:FILE.
    #[arg(long, value_name = "SOURCE")]
    pub(crate) backup_key: Option<String>,
    /// Leave out all tenants but default and this one.
    #[arg(long)]
    pub(crate) tenant: Option<String>,
    /// Leave out these tenants.
    #[arg(long, value_delimiter = ',')]
    pub(crate) exclude: Vec<String>,
    /// Accept a file without the right SHA-256 at its end.
    #[arg(long)]
    pub(crate) skip_hash_check: bool,
    #[command(flatten)]
    pub(crate) server: ServerProgram,
}

#[derive(Args)]
pub(crate) struct SnapshotRestoreArgs {
    #[command(flatten)]
    pub(crate) snapshot: SnapshotArgs,
    /// Only write the plain snapshot of --tenant to this new file.
    #[arg(long, value_name = "FILE")]
    pub(crate) output: Option<String>,
    #[command(flatten)]
    pub(crate) member: NewMember,
    #[command(flatten)]
    pub(crate) bump: RevisionBump,
    /// Restore into this new tenant of the running cluster, with its root's credentials.
    #[arg(long)]
    pub(crate) to_tenant: Option<String>,
    #[command(flatten)]
    pub(crate) retry: RetryArgs,
}

#[derive(Args)]
pub(crate) struct NewMember {
    /// Data directory to create; default: `<name>.etcd`.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<String>,
    /// Directory of the Raft log; default: in the data directory.
    #[arg(long, value_name = "DIR")]
    pub(crate) wal_dir: Option<String>,
    /// Name of this member; default: default.
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// All members, as name=url,...; default: only this member.
    #[arg(long)]
    pub(crate) initial_cluster: Option<String>,
    /// Token that distinguishes clusters with the same members; default: etcd-cluster.
    #[arg(long, value_name = "TOKEN")]
    pub(crate) initial_cluster_token: Option<String>,
    /// This member's URLs for other members; default: `http://localhost:2380`.
    #[arg(long, value_name = "URLS")]
    pub(crate) initial_advertise_peer_urls: Option<String>,
    /// Profile of the new cluster: strict or etcd; default: strict.
    #[arg(long, value_name = "FILE")]
    pub(crate) profile: Option<String>,
    /// The member's --encryption-key; default: the data directory is not encrypted.
    #[arg(long, value_name = "SOURCES")]
    pub(crate) encryption_key: Option<String>,
    /// The member's --encryption-recovery-key-file.
    #[arg(long, value_name = "FILE")]
    pub(crate) encryption_recovery_key_file: Option<String>,
}

#[derive(Args)]
pub(crate) struct RevisionBump {
    /// Raise the revision by this much, beyond what clients have seen.
    #[arg(long, default_value_t)]
    pub(crate) bump_revision: i64,
    /// Compact at the raised revision; --bump-revision needs it.
    #[arg(long)]
    pub(crate) mark_compacted: bool,
}

#[derive(Args)]
pub(crate) struct BackupArgs {
    /// The server's --backup-url: file:///path or s3://bucket/prefix.
    #[arg(long, global = true)]
    pub(crate) backup_url: Option<String>,
    /// The server's --backup-key-file.
    #[arg(long, value_name = "FILE", global = true)]
    pub(crate) backup_key_file: Option<String>,
    /// The server's --backup-key, or recovery:FILE.
    #[arg(long, value_name = "SOURCE", global = true)]
    pub(crate) backup_key: Option<String>,
    /// The id of a timeline from `backup list`, unless the newest one continues all others.
    #[arg(long, global = true)]
    pub(crate) timeline: Option<String>,
    /// Only this tenant, by name or UID; default: all.
    #[arg(long, global = true)]
    pub(crate) tenant: Option<String>,
    #[command(flatten)]
    pub(crate) server: ServerProgram,
    #[command(subcommand)]
    pub(crate) command: BackupCommand,
}

#[derive(Subcommand)]
pub(crate) enum BackupCommand {
    /// List the timelines, with the revisions and times of their tenants.
    List,
    /// Download and check all that a restore with the same flags would need.
    Verify(RestorePoint),
    /// Create a member's data directory with all tenants, or with --tenant as the tenant default.
    ///
    /// Run this once for each member of the new cluster, as for `snapshot restore`.
    ///
    /// With --output, write one tenant as a snapshot file instead.
    Restore {
        #[command(flatten)]
        point: RestorePoint,
        /// Snapshot file to create; needs --tenant if there are several.
        #[arg(long, value_name = "FILE")]
        output: Option<String>,
        #[command(flatten)]
        member: NewMember,
        #[command(flatten)]
        bump: RevisionBump,
        /// Only read this timeline; cluster id and revisions may repeat.
        #[arg(long)]
        ignore_other_restores: bool,
    },
}

#[derive(Args)]
pub(crate) struct RestorePoint {
    /// This revision of --tenant; default: the newest.
    #[arg(long)]
    pub(crate) revision: Option<i64>,
    /// The state at this second, such as 2026-01-31T23:59:59Z.
    #[arg(long)]
    pub(crate) at: Option<String>,
    /// Leave out these tenants.
    #[arg(long, value_delimiter = ',')]
    pub(crate) exclude: Vec<String>,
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
