//! Commands that copy keys from one running cluster to another.

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::go_syntax::parse_duration;

#[derive(Args)]
pub(crate) struct RetryArgs {
    /// Give up when a cluster has not answered for this long.
    #[arg(long = "retry-timeout", global = true)]
    #[arg(value_parser = parse_duration, default_value = "5m")]
    pub(crate) timeout: Duration,
}

#[derive(Args)]
pub(crate) struct MigrateArgs {
    /// Endpoints of the source.
    #[arg(long, value_delimiter = ',', global = true)]
    pub(crate) from: Vec<String>,
    /// PEM file of the CAs that sign the source's server certificates.
    #[arg(long, value_name = "FILE", global = true)]
    pub(crate) from_cacert: Option<String>,
    /// PEM file of the client certificate for the source.
    #[arg(long, value_name = "FILE", global = true)]
    pub(crate) from_cert: Option<String>,
    /// PEM file of that certificate's key.
    #[arg(long, value_name = "FILE", global = true)]
    pub(crate) from_key: Option<String>,
    /// Authenticate to the source as `name[:password]`; the password is not remembered.
    #[arg(long, global = true)]
    pub(crate) from_user: Option<String>,
    /// Refuse credentials that belong to another tenant.
    #[arg(long, global = true, default_value_t)]
    pub(crate) to_tenant: String,
    /// Move only the keys with this prefix, and remove it.
    #[arg(long, global = true)]
    pub(crate) strip_prefix: Option<String>,
    /// Put this before each key in the target.
    #[arg(long, global = true)]
    pub(crate) dest_prefix: Option<String>,
    /// Directory for the snapshot and the flags of start; default: `holdfast-migrate-<tenant>`.
    #[arg(long, value_name = "DIR", global = true, default_value_t)]
    pub(crate) state_dir: String,
    #[command(flatten)]
    pub(crate) retry: RetryArgs,
    #[command(subcommand)]
    pub(crate) command: MigrateCommand,
}

#[derive(Subcommand)]
pub(crate) enum MigrateCommand {
    /// Copy the source, and then follow it until the migration is finished.
    ///
    /// It first checks for what would fail or stay behind. Run it again after an interruption.
    Start(StartArgs),
    /// Show the revisions of both sides, the delay, the rate and an estimate.
    Status,
    /// Compare both sides key by key, fence the source, take the last changes, and open the target
    /// for writes.
    ///
    /// Before the fence, it looks for renewed leases, and for clients that the target would refuse.
    /// An etcd is fenced with the alarm CORRUPT, and must be stopped afterwards.
    Finish(FinishArgs),
    /// Let a fenced source accept writes again.
    ///
    /// Here, the global flags name the source.
    Unfence {
        /// Confirm that no client will use the target.
        #[arg(long)]
        target_is_abandoned: bool,
    },
}

#[derive(Args)]
pub(crate) struct StartArgs {
    /// Begin although the source's clients bring no users to the target.
    #[arg(long)]
    pub(crate) accept_missing_users: bool,
    /// Begin although keys of etcd's v2 store may stay behind.
    #[arg(long)]
    pub(crate) leave_v2_keys: bool,
}

#[derive(Args)]
pub(crate) struct FinishArgs {
    /// Fence the source although the target refuses --from-cert, or clients with only a password.
    #[arg(long)]
    pub(crate) accept_refused_clients: bool,
    /// Time to look for renewals of long leases at an etcd or an unfenced source before the target
    /// opens, and for any late use afterwards; 0s opens it without looking for any renewal.
    #[arg(long, value_parser = parse_duration, default_value = "10s")]
    pub(crate) observe: Duration,
    /// Leave the source writable, and accept that its later writes are lost.
    #[arg(long)]
    pub(crate) no_fence: bool,
    /// With --no-fence: time without a change of the source, after which the target is opened.
    #[arg(long, value_parser = parse_duration, default_value = "1s")]
    pub(crate) quiet_period: Duration,
    /// With --no-fence: give up if the source is still written after this time.
    #[arg(long, value_parser = parse_duration, default_value = "30s")]
    pub(crate) wait: Duration,
}

#[derive(Args)]
pub(crate) struct MirrorArgs {
    pub(crate) destination: String,
    /// Start although both sides have the same cluster ID and revision.
    #[arg(long)]
    pub(crate) allow_same_cluster: bool,
    /// CA file that verifies the destination.
    #[arg(long, value_name = "FILE", default_value_t)]
    pub(crate) dest_cacert: String,
    /// Client certificate for the destination.
    #[arg(long, value_name = "FILE", default_value_t)]
    pub(crate) dest_cert: String,
    /// Use no TLS for a destination without a scheme and without certificate flags; default: true.
    #[arg(long, default_value_t = true)]
    pub(crate) dest_insecure_transport: bool,
    /// Key of --dest-cert.
    #[arg(long, value_name = "FILE", default_value_t)]
    pub(crate) dest_key: String,
    /// Password of --dest-user.
    #[arg(long, value_name = "PASSWORD", default_value_t)]
    pub(crate) dest_password: String,
    /// Replace --prefix with this in each key.
    #[arg(long, default_value_t)]
    pub(crate) dest_prefix: String,
    /// The `name[:password]` at the destination; asks for a missing password.
    #[arg(long, default_value_t)]
    pub(crate) dest_user: String,
    /// Maximum changes in one transaction at the destination.
    #[arg(long, default_value_t = 128)]
    pub(crate) max_txn_ops: i64,
    /// Remove --prefix from each key.
    #[arg(long)]
    pub(crate) no_dest_prefix: bool,
    /// Copy only the keys with this prefix.
    #[arg(long, default_value_t)]
    pub(crate) prefix: String,
    /// Copy only the changes from this revision on.
    #[arg(long, default_value_t)]
    pub(crate) rev: i64,
}
