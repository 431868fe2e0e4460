//! The flags. The comments of the fields are their help.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};

#[derive(Args, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnapshotArgs {
    pub file: PathBuf,
    /// The members' --backup-key-file, for the tenants other than default.
    #[arg(long, value_name = "FILE")]
    pub backup_key_file: Option<String>,
    /// The server's --backup-key, or recovery:FILE.
    #[arg(long, value_name = "SOURCE")]
    pub backup_key: Option<String>,
    /// Leave out all tenants but default and this one.
    #[arg(long)]
    pub tenant: Option<String>,
    /// Leave out these tenants.
    #[arg(long, value_delimiter = ',')]
    pub exclude: Vec<String>,
    /// Accept a file without the right SHA-256 at its end.
    #[arg(long)]
    pub skip_hash_check: bool,
}

#[derive(Args, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreArgs {
    #[command(flatten)]
    pub snapshot: SnapshotArgs,
    /// Only write the plain snapshot of --tenant to this new file.
    #[arg(long, value_name = "FILE")]
    pub output: Option<String>,
    #[command(flatten)]
    pub settings: SettingsFiles,
    #[command(flatten)]
    pub member: NewMember,
    #[command(flatten)]
    pub bump: RevisionBump,
    /// The present time, such as 2026-01-31T23:59:59Z, and the same for all members. Cluster id
    /// and revisions follow from it. Several members with profile strict need it.
    #[arg(long, value_name = "TIME")]
    pub restore_time: Option<String>,
    /// Keep the revisions and the history, as in profile etcd; cluster id and revisions may repeat.
    #[arg(long, conflicts_with = "restore_time")]
    pub ignore_other_restores: bool,
}

#[derive(Args, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SettingsFiles {
    /// The member's variables, which flags override; default: /etc/default/holdfast, unless flags
    /// describe another member or archive.
    #[arg(long, value_name = "FILE", global = true)]
    pub env_file: Option<String>,
    /// The member's YAML file of settings, which flags override.
    #[arg(long, value_name = "FILE", global = true)]
    pub config_file: Option<String>,
}

#[derive(Args, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewMember {
    /// Data directory to create; default: `<name>.etcd`.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Directory of the Raft log; default: in the data directory.
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<String>,
    /// Name of this member; default: default.
    #[arg(long)]
    pub name: Option<String>,
    /// All members, as name=url,...; default: only this member.
    #[arg(long)]
    pub initial_cluster: Option<String>,
    /// Token that distinguishes clusters with the same members; default: etcd-cluster.
    #[arg(long, value_name = "TOKEN")]
    pub initial_cluster_token: Option<String>,
    /// This member's URLs for other members; default: `http://localhost:2380`.
    #[arg(long, value_name = "URLS")]
    pub initial_advertise_peer_urls: Option<String>,
    /// Profile of the new cluster: strict or etcd; default: strict.
    #[arg(long, value_name = "NAME")]
    pub profile: Option<String>,
    /// The member's --encryption-key; default: the data directory is not encrypted.
    #[arg(long, value_name = "SOURCES")]
    pub encryption_key: Option<String>,
    /// The member's --encryption-recovery-key-file.
    #[arg(long, value_name = "FILE")]
    pub encryption_recovery_key_file: Option<String>,
}

#[derive(Args, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RevisionBump {
    /// Raise the revision by this much, beyond what clients have seen.
    #[arg(long, default_value_t)]
    pub bump_revision: i64,
    /// Compact at the raised revision; --bump-revision needs it.
    #[arg(long)]
    pub mark_compacted: bool,
}

#[derive(Args, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ArchiveArgs {
    /// The server's --backup-url: file:///path, or s3://, az:// or gs:// with bucket/prefix.
    #[arg(long, global = true)]
    pub backup_url: Option<String>,
    /// The server's --backup-key-file.
    #[arg(long, value_name = "FILE", global = true)]
    pub backup_key_file: Option<String>,
    /// The server's --backup-key, or recovery:FILE.
    #[arg(long, value_name = "SOURCE", global = true)]
    pub backup_key: Option<String>,
    /// The id of a timeline from `backup list`, unless the newest one continues all others.
    #[arg(long, global = true)]
    pub timeline: Option<String>,
    /// Only this tenant, by name or UID; default: all.
    #[arg(long, global = true)]
    pub tenant: Option<String>,
    #[command(flatten)]
    pub settings: SettingsFiles,
}

#[derive(Subcommand, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum BackupCommand {
    /// List the timelines, with the revisions and times of their tenants.
    List,
    /// Download and check all that a restore with the same flags would need.
    Verify(RestorePoint),
    /// Create a member's data directory with all tenants, or with --tenant as the tenant default.
    ///
    /// Run this once for each member of the new cluster, as for `snapshot restore`.
    ///
    /// With --output, write one tenant as a snapshot file instead.
    Restore(ArchiveRestoreArgs),
    /// Restore the tenants of a lost cluster into another one that runs.
    ///
    /// They keep their UIDs, CAs, users and revocations. Their revisions rise, so watchers list
    /// again. --tenant takes several, separated by commas, in the order of their restore.
    ///
    /// It only reads the archive, and needs a certificate of the fleet CA. It can be repeated: a
    /// tenant that the target has stays unchanged.
    RestoreInto(RestoreIntoArgs),
}

#[derive(Args, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ArchiveRestoreArgs {
    #[command(flatten)]
    pub point: RestorePoint,
    /// Snapshot file to create; needs --tenant if there are several.
    #[arg(long, value_name = "FILE")]
    pub output: Option<String>,
    #[command(flatten)]
    pub member: NewMember,
    #[command(flatten)]
    pub bump: RevisionBump,
    /// Only read this timeline; cluster id and revisions may repeat.
    #[arg(long)]
    pub ignore_other_restores: bool,
}

#[derive(Args, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreIntoArgs {
    /// The fleet URLs of all members of the target, separated by commas.
    pub urls: String,
    /// State that the source neither runs nor can return; required.
    #[arg(long)]
    pub source_is_gone: bool,
    /// A certificate of the fleet CA, such as the --fleet-cert-file of either cluster.
    #[arg(long, value_name = "FILE")]
    pub fleet_cert_file: Option<String>,
    /// Its private key.
    #[arg(long, value_name = "FILE")]
    pub fleet_key_file: Option<String>,
    /// The fleet CA.
    #[arg(long, value_name = "FILE")]
    pub fleet_trusted_ca_file: Option<String>,
    /// The source's --trusted-ca-file, for tenants that accept the platform's CA.
    #[arg(long, value_name = "FILE")]
    pub source_ca_file: Option<String>,
    /// Accept these risks, as for `tenant move`.
    #[arg(long, value_name = "RISKS", value_delimiter = ',')]
    pub accept: Vec<String>,
    /// The name of --tenant on the target.
    #[arg(long, value_name = "NAME")]
    pub new_name: Option<String>,
    /// Restore --tenant although another cluster may serve it, or it may accept revoked credentials.
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub point: RestorePoint,
}

#[derive(Args, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestorePoint {
    /// This revision of --tenant; default: the newest.
    #[arg(long)]
    pub revision: Option<i64>,
    /// The state at this second, such as 2026-01-31T23:59:59Z.
    #[arg(long)]
    pub at: Option<String>,
    /// Leave out these tenants.
    #[arg(long, value_delimiter = ',')]
    pub exclude: Vec<String>,
    /// If the list of tenants is damaged, take their CAs and limits from its last readable state.
    #[arg(long)]
    pub rebuild_tenant_list: bool,
}

impl SettingsFiles {
    /// The given files as `--name=value`, which the server's table of settings reads.
    pub fn settings(&self) -> Vec<String> {
        as_settings(self)
    }
}

impl NewMember {
    /// The given values and `files` as `--name=value`, which the server's table of settings reads.
    pub fn settings(&self, files: &SettingsFiles) -> Vec<String> {
        [as_settings(self), files.settings()].concat()
    }
}

/// Each field of `flags` must be an optional text with the name of a setting.
fn as_settings(flags: &impl Serialize) -> Vec<String> {
    let fields = serde_json::to_value(flags).unwrap_or_default();
    let fields = fields.as_object().into_iter().flatten();
    fields
        .filter_map(|(name, value)| {
            Some(format!("--{}={}", name.replace('_', "-"), value.as_str()?))
        })
        .collect()
}
