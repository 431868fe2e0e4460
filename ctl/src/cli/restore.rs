//! The three restores, and the flags that name a backup.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde::Serialize;

#[derive(Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has one command")]
pub(crate) enum RestoreCommand {
    /// Replace the keys of your own tenant by those of a backup, while the cluster runs.
    ///
    /// It needs the credentials of the tenant's root. The tenant may be a new one. The revision
    /// rises, all leases end, and watchers must list again. An interruption leaves the old or the
    /// new keys.
    Tenant(RestoreTenantArgs),
    /// Create the data directory of one member of a restored cluster.
    ///
    /// Run this once for each member, with the same backup and --restore-time. It reads the member's
    /// settings, and the member must then start with the same ones. A failure leaves nothing.
    /// After an interruption, no member starts on the directory: repeat the command.
    Cluster(RestoreClusterArgs),
    /// Bring the tenants of a lost cluster into another one that runs.
    ///
    /// Make sure first that the lost cluster cannot return. --endpoints are the fleet URLs of the
    /// running cluster, --cacert is the fleet CA, and --cert and --key are any certificate of it.
    ///
    /// The newest state of an archive serves at once. Tenants of any other state arrive suspended.
    /// The command can be repeated: a tenant that the target has stays unchanged.
    Site(RestoreSiteArgs),
}

/// A snapshot file or an archive, with an optional time.
#[derive(Args, Clone)]
pub(crate) struct SourceArgs {
    /// A snapshot of Holdfast or of etcd 3.4 and later, or the data directory of an etcd that has
    /// shut down; default: the archive at --backup-url.
    #[arg(conflicts_with_all = ["backup_url", "at"])]
    pub(crate) file: Option<PathBuf>,
    /// The archive's state at this second, such as 2026-01-31T23:59:59Z, or at this revision of a
    /// single tenant; default: the newest.
    #[arg(long, value_name = "TIME")]
    pub(crate) at: Option<String>,
    /// Accept a file without the right SHA-256 at its end.
    #[arg(long)]
    pub(crate) skip_hash_check: bool,
    #[command(flatten)]
    pub(crate) archive: ArchiveArgs,
}

#[derive(Args, Clone)]
pub(crate) struct ArchiveArgs {
    /// The members' --backup-url: file:///path, or s3://, az:// or gs:// with bucket/prefix.
    #[arg(long, value_name = "URL")]
    pub(crate) backup_url: Option<String>,
    /// The id of a timeline from `backup list`; default: that of the running cluster, or else the
    /// newest, if it continues all others.
    #[arg(long, value_name = "ID")]
    pub(crate) timeline: Option<String>,
    /// The members' --backup-key-file.
    #[arg(long, value_name = "FILE")]
    pub(crate) backup_key_file: Option<String>,
    /// The members' --backup-key, or recovery:FILE.
    #[arg(long, value_name = "SOURCE")]
    pub(crate) backup_key: Option<String>,
    #[command(flatten)]
    pub(crate) settings: SettingsFiles,
}

#[derive(Args, Clone, Serialize)]
pub(crate) struct SettingsFiles {
    /// A member's variables, which flags override; default: /etc/default/holdfast, unless flags
    /// describe another member or backup.
    #[arg(long, value_name = "FILE")]
    env_file: Option<String>,
    /// A member's YAML file of settings, which flags override.
    #[arg(long, value_name = "FILE")]
    config_file: Option<String>,
}

/// A backup, and some or all of its tenants.
#[derive(Args, Clone)]
pub(crate) struct SelectionArgs {
    #[command(flatten)]
    pub(crate) source: SourceArgs,
    /// Only these tenants, by name or UID; default: all.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(crate) tenant: Vec<String>,
    /// Leave out these tenants.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(crate) exclude: Vec<String>,
}

#[derive(Args, Clone)]
pub(crate) struct DryRun {
    /// Read and describe the backup, and change nothing.
    #[arg(long = "dry-run")]
    pub(crate) is_set: bool,
}

#[derive(Args, Clone)]
pub(crate) struct RestoreTenantArgs {
    /// The tenant whose keys are replaced.
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) source: SourceArgs,
    /// The tenant in the backup, by name or UID; default: the same one. A new tenant takes the only
    /// one of a file.
    #[arg(long, value_name = "NAME")]
    pub(crate) tenant: Option<String>,
    /// In the same atomic step, replace all issuers, and all users and roles but root.
    #[arg(long)]
    pub(crate) with_users: bool,
    /// Do not add the revocations of the backup to those of the tenant.
    #[arg(long)]
    pub(crate) without_revocations: bool,
    #[command(flatten)]
    pub(crate) dry_run: DryRun,
}

#[derive(Args, Clone)]
pub(crate) struct RestoreClusterArgs {
    #[command(flatten)]
    pub(crate) selection: SelectionArgs,
    /// The present time, as from `date -u +%FT%TZ`, and the same for all members. Cluster id and
    /// revisions follow from it. Several members with profile strict need it.
    #[arg(long, value_name = "TIME")]
    pub(crate) restore_time: Option<String>,
    /// Restore a snapshot file without the later revocations from the archive in the settings.
    #[arg(long, requires = "file")]
    pub(crate) without_revocations: bool,
    #[command(flatten)]
    pub(crate) dry_run: DryRun,
    #[command(flatten)]
    pub(crate) member: NewMember,
    /// Raise the revision beyond what clients have seen, by this much. Profile strict does that by
    /// itself.
    #[arg(long, default_value_t)]
    pub(crate) bump_revision: i64,
    /// Compact at the raised revision; --bump-revision needs it.
    #[arg(long)]
    pub(crate) mark_compacted: bool,
}

#[derive(Args, Clone, Serialize)]
pub(crate) struct NewMember {
    /// Data directory to create; default: `<name>.etcd`, or /var/lib/holdfast with --env-file.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<String>,
    /// Directory of the Raft log; default: in the data directory.
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<String>,
    /// Name of this member; default: default.
    #[arg(long)]
    name: Option<String>,
    /// All members, as name=url,...; default: only this member.
    #[arg(long)]
    initial_cluster: Option<String>,
    /// Token that distinguishes clusters with the same members; default: etcd-cluster.
    #[arg(long, value_name = "TOKEN")]
    initial_cluster_token: Option<String>,
    /// This member's URLs for other members; default: `http://localhost:2380`.
    #[arg(long, value_name = "URLS")]
    initial_advertise_peer_urls: Option<String>,
    /// Profile of the new cluster: strict or etcd; default: strict.
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
    /// The member's --encryption-key; default: the data directory is not encrypted.
    #[arg(long, value_name = "SOURCES")]
    encryption_key: Option<String>,
    /// The member's --encryption-recovery-key-file.
    #[arg(long, value_name = "FILE")]
    encryption_recovery_key_file: Option<String>,
}

#[derive(Args, Clone)]
pub(crate) struct RestoreSiteArgs {
    #[command(flatten)]
    pub(crate) selection: SelectionArgs,
    /// The lost cluster's --trusted-ca-file, for tenants that accept the platform's CA.
    #[arg(long, value_name = "FILE")]
    pub(crate) source_ca_file: Option<String>,
    /// Accept these risks, as for `tenant move`.
    #[arg(long, value_name = "RISKS", value_delimiter = ',')]
    pub(crate) accept: Vec<String>,
    /// The name of a single --tenant on the target.
    #[arg(long, value_name = "NAME", requires = "tenant")]
    pub(crate) new_name: Option<String>,
    /// Restore a snapshot file without the later revocations from the archive in the settings.
    #[arg(long, requires = "file")]
    pub(crate) without_revocations: bool,
    #[command(flatten)]
    pub(crate) dry_run: DryRun,
}

/// The given flags of [`SettingsFiles`] or [`NewMember`] as `--name=value`, which the server's table
/// of settings reads.
pub(crate) fn as_settings(flags: &impl Serialize) -> Vec<String> {
    let fields = serde_json::to_value(flags).unwrap_or_default();
    let fields = fields.as_object().into_iter().flatten();
    fields
        .filter_map(|(name, value)| {
            Some(format!("--{}={}", name.replace('_', "-"), value.as_str()?))
        })
        .collect()
}
