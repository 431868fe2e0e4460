//! Commands that inspect and change a cluster.

use std::time::Duration;

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::pflag::ignored_arguments;
use crate::go_syntax::parse_duration;

#[derive(Subcommand)]
pub(crate) enum EndpointCommand {
    /// Check that each endpoint is reachable and has a quorum.
    #[command(arg = ignored_arguments())]
    Health,
    /// Show the status of each endpoint.
    ///
    /// With -w simple: endpoint, ID, version, storage version, db size, in use, percentage not in
    /// use, quota, is leader, is learner, raft term, raft index, raft applied index, errors,
    /// downgrade target version, downgrade enabled.
    #[command(arg = ignored_arguments())]
    Status,
    /// Show the hash of the key-value history of each endpoint.
    #[command(arg = ignored_arguments())]
    Hashkv {
        /// Hash up to this revision; 0 for the latest.
        #[arg(long, default_value_t)]
        rev: i64,
    },
}

#[derive(Subcommand)]
pub(crate) enum MemberCommand {
    /// Add a member, and print the settings to start it with.
    Add(MemberAddArgs),
    /// List the members.
    ///
    /// With -w simple: ID, status, name, peer addresses, client addresses, is learner.
    #[command(arg = ignored_arguments())]
    List {
        /// Either l for linearizable, s for serializable.
        #[arg(long, default_value = "l")]
        consistency: String,
    },
    /// Give a learner that has caught up a vote.
    Promote {
        /// The member's ID or name.
        member: String,
    },
    /// Remove a member.
    ///
    /// If only one member remains, the two first compare their data. For gigabytes of data, raise
    /// --command-timeout.
    Remove {
        /// The member's ID or name.
        member: String,
        /// Also if it may have the only good copy of a tenant.
        #[arg(long)]
        force: bool,
    },
    /// Change the peer URLs of a member.
    Update {
        /// The member's ID or name.
        member: String,
        /// Comma-separated URLs at which the other members reach it.
        #[arg(long, value_name = "URLS", default_value_t)]
        peer_urls: String,
    },
}

#[derive(Args)]
pub(crate) struct MemberAddArgs {
    pub(crate) name: String,
    /// Refused with advice: etcd 2 took the peer URL here.
    #[arg(hide = true)]
    pub(crate) surplus: Vec<String>,
    /// Add it without a vote, until `member promote`.
    #[arg(long)]
    pub(crate) learner: bool,
    /// Comma-separated URLs at which the other members reach it.
    #[arg(long, value_name = "URLS", default_value_t)]
    pub(crate) peer_urls: String,
}

#[derive(Subcommand)]
pub(crate) enum AlarmCommand {
    /// Disarm all alarms.
    Disarm,
    /// List the alarms of your tenant.
    List,
}

#[derive(Subcommand)]
pub(crate) enum CheckCommand {
    /// Check that the cluster sustains a rate of writes.
    ///
    /// It writes values of 1 KiB and deletes them afterwards. It passes with 90 % of the rate, no
    /// error, no request above 0.5 s, and a standard deviation of at most 0.1 s.
    Perf(CheckPerfArgs),
}

#[derive(Args)]
pub(crate) struct CheckPerfArgs {
    /// Afterwards, compact the history of all keys.
    #[arg(long)]
    pub(crate) auto_compact: bool,
    /// Afterwards, defragment each endpoint.
    #[arg(long)]
    pub(crate) auto_defrag: bool,
    /// How long to write.
    #[arg(long, value_parser = parse_duration, default_value = "60s")]
    pub(crate) duration: Duration,
    /// One of s, m, l or xl: 150, 1,000, 8,000 or 15,000 writes a second.
    #[arg(long, default_value = "s")]
    pub(crate) load: String,
    /// Prefix of the written keys; it must have none.
    #[arg(long, default_value = "/etcdctl-check-perf/")]
    pub(crate) prefix: String,
}

#[derive(Args)]
pub(crate) struct DevClusterArgs {
    /// The number of members, from 1 to 7; default: 3.
    pub(crate) members: Option<String>,
    /// First port; an existing cluster keeps its recorded port; default: 2379.
    #[arg(long)]
    pub(crate) base_port: Option<i64>,
    /// Directory of the cluster, created if it does not exist.
    #[arg(long, default_value = "./holdfast-dev")]
    pub(crate) dir: String,
    /// Add the tenants shop and blog, with a directory each, and clients that keep using them.
    #[arg(long)]
    pub(crate) samples: bool,
    /// Only write the directory, for scripts that start and stop the members themselves.
    #[arg(long, conflicts_with = "samples")]
    pub(crate) no_start: bool,
    /// Path of the server binary; default: holdfast in the directory of this program.
    #[arg(long, value_name = "FILE", default_value_t)]
    pub(crate) holdfast: String,
}

#[derive(Subcommand)]
pub(crate) enum DiscoveryCommand {
    /// Create a token for a new cluster, and print the flags for its members.
    ///
    /// The service may also be an etcd. If it needs a login, add --discovery-user, or
    /// --discovery-cert and --discovery-key, to these flags.
    Create {
        /// The number of members of the new cluster.
        #[arg(long, default_value_t)]
        size: i64,
    },
}

#[derive(Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show each member's release, and whether the cluster can still go back.
    ///
    /// Fails if a member does not answer. It needs no quorum.
    Status,
    /// Enable the features of the new release. This cannot be undone.
    ///
    /// Raises the cluster's format level, so that the previous release can no longer run in it, or
    /// read its later backups. All members must answer, and run the new release.
    Finalize,
    /// Convert the data directory of a release that the server no longer opens.
    ///
    /// Stop all members first, and convert the directory of each. The old directory is only read.
    /// The new one has the same member with its keys, log and audit log, and needs as much space.
    Convert {
        /// The data directory of the stopped member.
        old_dir: PathBuf,
        /// An empty or missing directory, for the member's --data-dir.
        new_dir: PathBuf,
        /// If the member has a --wal-dir: an empty or missing directory for its copy.
        #[arg(long, value_name = "DIR")]
        wal_dir: Option<PathBuf>,
    },
}
