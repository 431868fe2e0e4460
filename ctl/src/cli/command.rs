//! The top-level commands. Names, types and defaults match etcdctl where it has them.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use clap_complete::Shell;

use super::{
    access, audit, backup, cert, cluster, global_args::GlobalArgs, keys, migrate,
    pflag::ignored_arguments, restore, tenant,
};

const ENVIRONMENT: &str = "\
Each global flag has a variable, such as ETCDCTL_ENDPOINTS or ETCDCTL_WRITE_OUT.
A flag takes precedence over its variable.
Durations are written as 300ms, 5s or 1m30s.";

/// The command line client of Holdfast. It accepts etcdctl's commands.
#[derive(Parser)]
#[command(name = "holdfastctl", version, after_help = ENVIRONMENT, disable_help_flag = true)]
pub(super) struct Cli {
    #[command(subcommand)]
    pub(super) command: TopLevel,
    #[command(
        flatten,
        next_help_heading = "Global options",
        next_display_order = 100
    )]
    pub(super) globals: GlobalArgs,
}

#[derive(Subcommand)]
pub(super) enum TopLevel {
    #[command(flatten)]
    Run(Command),
    #[command(flatten)]
    About(AboutCommand),
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Read a key or a range of keys.
    Get(keys::GetArgs),
    /// Write a key.
    ///
    /// Reads the value from standard input if it is not an argument. Write -- before a value that
    /// starts with a dash.
    Put(keys::PutArgs),
    /// Delete a key or a range of keys.
    Del(keys::DelArgs),
    /// Run a transaction read from standard input.
    ///
    /// It has compares, an empty line, requests if all hold, an empty line, requests otherwise, an
    /// empty line. A compare is `target("key") op "value"` with a target of version, create, mod,
    /// value or lease and an op of =, !=, < or >; a request is a get, put or del command line.
    Txn {
        /// Prompt for each section.
        #[arg(short, long)]
        interactive: bool,
    },
    /// Print each change of a key or a range, or run a command for it.
    ///
    /// The command gets ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and
    /// ETCD_WATCH_VALUE in its environment.
    ///
    /// Without a key, ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END are used.
    Watch(keys::WatchArgs),
    /// Manage leases.
    #[command(subcommand)]
    Lease(keys::LeaseCommand),
    /// Hold a lock until interrupted, or while a command runs.
    ///
    /// The command gets the variables ETCD_LOCK_KEY and ETCD_LOCK_REV, and its exit code is
    /// returned. If the lock is lost, the command gets SIGTERM, and SIGKILL after a tenth of --ttl.
    Lock(keys::LockArgs),
    /// Take part in an election, or observe it.
    ///
    /// A candidate prints its key and proposal when it is elected, and leads until interrupted.
    Elect(keys::ElectArgs),
    /// Compact the key history before a revision.
    Compaction {
        revision: String,
        /// Wait until the compacted revisions are removed from the store.
        #[arg(long)]
        physical: bool,
    },
    /// Show whether all members and tenants are healthy.
    ///
    /// Administrators of the platform see all tenants, disks and backups; other users see their own
    /// tenant. The exit code is 0 if healthy, 8 with warnings, 1 with a critical problem, and 2
    /// without a connection.
    Status,
    /// Show the cluster in a web browser.
    ///
    /// It serves the pages on this machine until interrupted, and prints a link that works once.
    /// The pages act with your certificate or login.
    Console {
        /// Open the link in the default browser.
        #[arg(long)]
        open: bool,
    },
    /// Check the endpoints of a cluster.
    Endpoint {
        /// Use the endpoints of all members instead of --endpoints.
        #[arg(long, global = true)]
        cluster: bool,
        #[command(subcommand)]
        command: cluster::EndpointCommand,
    },
    /// Show and change the members of the cluster.
    #[command(subcommand)]
    Member(cluster::MemberCommand),
    /// Make another member the leader.
    ///
    /// If no endpoint is the leader, it is reached at its client URL in the member list.
    MoveLeader {
        /// The member's ID or name.
        member: String,
    },
    /// Manage alarms.
    #[command(subcommand)]
    Alarm(cluster::AlarmCommand),
    /// Return each endpoint's free space to the file system.
    #[command(arg = ignored_arguments())]
    Defrag {
        /// Use the endpoints of all members instead of --endpoints.
        #[arg(long)]
        cluster: bool,
    },
    /// Show the busiest tenants and users of one member.
    ///
    /// It runs until interrupted. Administrators of the platform see all tenants, those of a tenant
    /// their own. -w table adds weights, streams and request units, which measure the work of
    /// requests for the limit units-per-second.
    Top(tenant::TopArgs),
    /// Check the performance of the cluster.
    #[command(subcommand)]
    Check(cluster::CheckCommand),
    /// Run a cluster on this machine, for development and tests.
    ///
    /// The directory --dir holds the CAs and certificates, and a data directory and a log for each
    /// member. All ports require TLS 1.3 and client certificates. Authentication is enabled, with
    /// profile strict. Member i (from 0) listens on 127.0.0.1, on port `base+10*i` for clients and
    /// `base+10*i+1` for peers. Once the cluster is ready, prints the variables for etcdctl and
    /// holdfastctl. They are also in root.env. The scripts start-m1, start-m2 and so on run one
    /// member, such as one that you have killed, and take further flags. A restore needs that
    /// member's m1.env as --env-file. Members inherit variables such as HOLDFAST_BACKUP_URL.
    ///
    /// Ctrl-C (SIGINT), SIGTERM or SIGHUP stops all members; a second signal kills them. Run the
    /// command with the same directory to start the same cluster again. Fails if a member exits
    /// before the cluster is ready. Later, runs until the last member exits.
    DevCluster(cluster::DevClusterArgs),
    /// Use this cluster as the discovery service for new clusters.
    #[command(subcommand)]
    Discovery(cluster::DiscoveryCommand),
    /// Manage users.
    #[command(subcommand)]
    User(access::UserCommand),
    /// Manage roles, which are named sets of permissions on keys.
    #[command(subcommand)]
    Role(access::RoleCommand),
    /// Manage all roles, users and token issuers as a YAML file.
    #[command(subcommand)]
    Access(access::AccessCommand),
    /// Show your tenant, user and roles.
    Whoami,
    /// Show whether you may read or write a key or range, and why.
    ///
    /// The exit code is 0 for yes, and 10 for no.
    CanI(access::CanIArgs),
    /// List who may read or write a key, or any key of a range.
    ///
    /// The role holdfast:backup counts as reading all keys, because a snapshot contains them.
    WhoCan(access::PermissionArgs),
    /// Manage authentication.
    ///
    /// While it is disabled, every client has full access.
    #[command(subcommand)]
    Auth(access::AuthCommand),
    /// Create and show certificates.
    #[command(subcommand)]
    Cert(cert::CertCommand),
    /// Manage tenants, each with its own keys, users and limits.
    #[command(subcommand)]
    Tenant(tenant::TenantCommand),
    /// Verify audit log files, without a server.
    ///
    /// A directory selects all audit logs in it. A log includes its rotated files and its
    /// retained logs.
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Manage the keys that sign tokens.
    #[command(subcommand)]
    TokenKey(access::TokenKeyCommand),
    /// Manage the encryption at rest.
    #[command(subcommand)]
    Encryption(access::EncryptionCommand),
    /// Show and finalize an upgrade to a new release.
    #[command(subcommand)]
    Upgrade(cluster::UpgradeCommand),
    /// Manage the security profile of a cluster.
    #[command(subcommand)]
    Profile(access::ProfileCommand),
    /// Save, check and restore snapshots of Holdfast and etcd.
    #[command(subcommand)]
    Snapshot(backup::SnapshotCommand),
    /// List, check and export the continuous backups at --backup-url.
    ///
    /// No server needs to run. Credentials come from the variables AWS_*, AZURE_* or GOOGLE_*.
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Restore one tenant, a whole cluster, or a lost site.
    ///
    /// Each reads a snapshot file or the archive at --backup-url, and describes it before it changes
    /// anything.
    #[command(subcommand)]
    Restore(restore::RestoreCommand),
    /// Move a running etcd, or a tenant, into a new tenant or cluster.
    ///
    /// The revisions stay the same. The global flags name the target, with the credentials of its
    /// root. The source needs root, too.
    Migrate(migrate::MigrateArgs),
    /// Copy keys and their changes to another cluster.
    ///
    /// It runs until interrupted, and prints the number of copied changes every 30 seconds. Leases,
    /// revisions and users are not copied: `migrate` does that.
    MakeMirror(migrate::MirrorArgs),
    /// Recover access or a member after a failure.
    #[command(subcommand)]
    Recover(backup::RecoverCommand),
}

/// The commands that describe this program. They ignore the global flags.
#[derive(Subcommand)]
pub(crate) enum AboutCommand {
    /// Print a script that completes commands and flags in a shell.
    ///
    /// bash: `source <(holdfastctl completion bash)`
    ///
    /// zsh: `source <(holdfastctl completion zsh)`, after compinit
    ///
    /// fish: `holdfastctl completion fish | source`
    Completion { shell: Shell },
    /// Write the manual pages into an existing directory.
    #[command(hide = true)]
    Man { directory: PathBuf },
    /// Print the version of this program.
    #[command(arg = ignored_arguments())]
    Version,
    /// List the global flags.
    #[command(arg = ignored_arguments())]
    Options,
}
