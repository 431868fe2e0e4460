//! Tables of all commands and flags. Names, types and defaults match etcdctl where it has them.

mod access;
mod audit;
mod backup;
mod cert;
mod check;
mod console;
mod dev_cluster;
mod globals;
mod keys;
mod lock;
mod member;
mod migrate;
mod mirror;
mod recover;
mod snapshot;
mod support_bundle;
mod tenant;

use keys::{COMPACTION, DELETE, GET, PUT, TXN, WATCH_COMMAND};

pub(crate) use cert::CertAction;
pub(crate) use globals::GLOBAL_FLAGS;
pub(crate) use keys::{TXN_REQUESTS, WATCH};
pub(crate) use member::MemberAction;

/// The type of a flag's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Bool,
    Int,
    Text,
    /// Text that is never printed.
    Secret,
    /// Comma-separated; repeating the flag appends to the list.
    List,
    Duration,
}

#[derive(Debug)]
pub(crate) struct Flag {
    pub(crate) name: &'static str,
    pub(crate) short: Option<char>,
    pub(crate) kind: Kind,
    pub(crate) default: &'static str,
    pub(crate) about: &'static str,
}

#[derive(Debug)]
pub(crate) struct Command {
    pub(crate) name: &'static str,
    /// The arguments, as shown in the usage line.
    pub(crate) usage: &'static str,
    pub(crate) about: &'static str,
    pub(crate) flags: &'static [Flag],
    pub(crate) children: &'static [Command],
    /// None for a command that only has subcommands.
    pub(crate) action: Option<Action>,
}

/// What a command does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Get,
    Put,
    Delete,
    Txn,
    Compaction,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseTimeToLive,
    LeaseList,
    LeaseKeepAlive,
    EndpointHealth,
    EndpointStatus,
    EndpointHashKv,
    AlarmList,
    AlarmDisarm,
    Defrag,
    SnapshotSave,
    SnapshotStatus,
    SnapshotVerify,
    SnapshotRestore,
    /// With the name of the subcommand, which is also the server binary's.
    Backup(&'static str),
    Migrate(MigrateStep),
    TenantRollback,
    MemberList,
    Member(MemberAction),
    Lock,
    Elect,
    MakeMirror,
    CheckPerf,
    SupportBundle,
    DiscoveryCreate,
    AuthEnable,
    AuthDisable,
    AuthStatus,
    UserAdd,
    UserDelete,
    UserGet,
    UserLimit,
    UserList,
    UserPasswd,
    UserGrantRole,
    UserRevokeRole,
    RoleAdd,
    RoleDelete,
    RoleGet,
    RoleLimit,
    RoleList,
    RoleGrantPermission,
    RoleRevokePermission,
    TokenKeyRotate,
    TokenKeyList,
    ProfileUpgrade,
    Tenant(TenantAction),
    Top,
    Console,
    Status,
    Cert(CertAction),
    AuditVerify,
    AuditTail,
    AuditGrep,
    DevCluster,
    RecoverRoot,
    RecoverStatus,
    Completion,
    Version,
    Options,
    Help,
}

/// The subcommands of `migrate`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MigrateStep {
    Start,
    Status,
    Finish,
    Unfence,
}

/// What a command does with tenants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TenantAction {
    Audit,
    Create,
    List,
    Get,
    Usage,
    Update,
    Rename,
    Suspend,
    Resume,
    Delete,
    Consent,
    RegisterClientCa,
    SetClientCa,
    Undelete,
}

const fn flag(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Flag {
    Flag {
        name,
        short: None,
        kind,
        default,
        about,
    }
}

const SERVER_PROGRAM: Flag = flag(
    "holdfast",
    Kind::Text,
    "",
    "path of the server binary; default: holdfast in the directory of this program",
);

const fn switch(name: &'static str, about: &'static str) -> Flag {
    flag(name, Kind::Bool, "false", about)
}

const fn number(name: &'static str, about: &'static str) -> Flag {
    flag(name, Kind::Int, "0", about)
}

const fn short(letter: char, flag: Flag) -> Flag {
    Flag {
        short: Some(letter),
        ..flag
    }
}

const fn leaf(
    name: &'static str,
    usage: &'static str,
    action: Action,
    about: &'static str,
    flags: &'static [Flag],
) -> Command {
    Command {
        name,
        usage,
        about,
        flags,
        children: &[],
        action: Some(action),
    }
}

const fn group(name: &'static str, about: &'static str, children: &'static [Command]) -> Command {
    Command {
        name,
        usage: "",
        about,
        flags: &[],
        children,
        action: None,
    }
}

const CLUSTER: Flag = switch(
    "cluster",
    "use the endpoints of all members instead of --endpoints",
);
const STATUS_ABOUT: &str = "Show the status of each endpoint.\n\
     With -w simple: endpoint, ID, version, storage version, db size, in use, percentage not in use, quota, is leader, is learner,\n\
     raft term, raft index, raft applied index, errors, downgrade target version, downgrade enabled.";

pub(crate) static ROOT: Command = group(
    "holdfastctl",
    "The command line client of Holdfast. It uses the etcd v3 API and accepts etcdctl's commands.",
    &[
        GET,
        PUT,
        DELETE,
        TXN,
        COMPACTION,
        WATCH_COMMAND,
        group(
            "lease",
            "Manage leases.",
            &[
                leaf(
                    "grant",
                    "<ttl>",
                    Action::LeaseGrant,
                    "Grant a lease with this TTL in seconds.",
                    &[],
                ),
                leaf(
                    "revoke",
                    "<leaseID>",
                    Action::LeaseRevoke,
                    "Revoke a lease and delete its keys.",
                    &[],
                ),
                leaf(
                    "timetolive",
                    "<leaseID>",
                    Action::LeaseTimeToLive,
                    "Show the remaining TTL of a lease.",
                    &[switch("keys", "also list the keys attached to the lease")],
                ),
                leaf("list", "", Action::LeaseList, "List all leases.", &[]),
                leaf(
                    "keep-alive",
                    "<leaseID>",
                    Action::LeaseKeepAlive,
                    "Renew a lease until it is revoked or expires.",
                    &[switch("once", "renew the lease once and exit")],
                ),
            ],
        ),
        Command {
            flags: &[CLUSTER],
            ..group(
                "endpoint",
                "Check the endpoints of a cluster.",
                &[
                    leaf(
                        "health",
                        "",
                        Action::EndpointHealth,
                        "Check that each endpoint is reachable and has a quorum.",
                        &[],
                    ),
                    leaf("status", "", Action::EndpointStatus, STATUS_ABOUT, &[]),
                    leaf(
                        "hashkv",
                        "",
                        Action::EndpointHashKv,
                        "Show the hash of the key-value history of each endpoint.",
                        &[number("rev", "hash up to this revision; 0 for the latest")],
                    ),
                ],
            )
        },
        console::STATUS,
        group(
            "alarm",
            "Manage alarms.",
            &[
                leaf("disarm", "", Action::AlarmDisarm, "Disarm all alarms.", &[]),
                leaf(
                    "list",
                    "",
                    Action::AlarmList,
                    "List the alarms of your tenant.",
                    &[],
                ),
            ],
        ),
        leaf(
            "defrag",
            "",
            Action::Defrag,
            "Defragment the store of each endpoint, to return free space to the file system.",
            &[CLUSTER],
        ),
        snapshot::SNAPSHOT,
        backup::BACKUP,
        migrate::MIGRATE,
        member::MEMBER,
        member::MOVE_LEADER,
        lock::LOCK,
        lock::ELECT,
        mirror::MAKE_MIRROR,
        check::CHECK,
        support_bundle::SUPPORT_BUNDLE,
        group(
            "discovery",
            "Use this cluster as the discovery service for new clusters (Holdfast only).",
            &[leaf(
                "create",
                "",
                Action::DiscoveryCreate,
                "Create a token for a new cluster, and print the flags for its members. The service may also be an etcd.\n\
                 If it needs a login, add --discovery-user, or --discovery-cert and --discovery-key, to these flags.",
                &[number("size", "the number of members of the new cluster")],
            )],
        ),
        access::AUTH,
        access::USER,
        access::ROLE,
        access::TOKEN_KEY,
        access::PROFILE,
        tenant::TENANT,
        cert::CERT,
        tenant::TOP,
        console::CONSOLE,
        audit::AUDIT,
        dev_cluster::DEV_CLUSTER,
        recover::RECOVER,
        leaf(
            "completion",
            "bash|zsh|fish",
            Action::Completion,
            "Print a script that completes commands and flags in a shell.\n\n\
             bash: source <(holdfastctl completion bash)\n\
             zsh:  source <(holdfastctl completion zsh), after compinit\n\
             fish: holdfastctl completion fish | source",
            &[],
        ),
        leaf(
            "version",
            "",
            Action::Version,
            "Print the version of this program.",
            &[],
        ),
        leaf(
            "options",
            "",
            Action::Options,
            "List the global flags.",
            &[],
        ),
        leaf(
            "help",
            "[command]",
            Action::Help,
            "Show help for a command.",
            &[],
        ),
    ],
);
