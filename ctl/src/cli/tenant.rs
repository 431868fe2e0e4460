//! Commands for tenants and their client CAs.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};

use super::audit::TenantAuditArgs;
use crate::go_syntax::{parse_duration, parse_duration_nanos};

#[derive(Subcommand)]
pub(crate) enum TenantCommand {
    /// Print the audit records of your own tenant from all members, merged by time.
    ///
    /// Each line is a JSON document, whose field `node` names the member. If members do not answer,
    /// prints the records of the others, names the missing members, and fails.
    ///
    /// Standard error gets the period that is covered, and each gap in which records may be missing.
    /// With --since or --until, a gap is an error.
    ///
    /// Only the tenant's administrators can do this.
    Audit(TenantAuditArgs),
    /// Show what the owner of a CA consents to if the CAs in the file are registered.
    ///
    /// This needs no server. `tenant get` shows the challenge. The proof of consent is a client
    /// certificate of the CA with the shown common name.
    ///
    /// With --ca-key, the output is that certificate, for --proof, and the text goes to standard
    /// error.
    Consent {
        challenge: String,
        pem_file: String,
        #[command(flatten)]
        consent: ConsentArgs,
        /// UID of your tenant, from your own records. Required for a tenant that is in use.
        #[arg(long)]
        uid: Option<String>,
    },
    /// Create a tenant.
    ///
    /// Authentication is enabled in it. Its first user is `root`, who has no password.
    ///
    /// With --out, also creates a client CA for the tenant and a client certificate of its `root`,
    /// and writes to the directory:
    ///
    /// client-ca.crt, client-ca.key: the CA. The server gets only its certificate. `cert
    /// create-client` signs with its key.
    ///
    /// client.crt, client.key: the client certificate of `root`.
    ///
    /// server-ca.crt: the CAs of --cacert.
    ///
    /// etcdctl.env: variables for etcdctl and holdfastctl, to be read by a shell.
    ///
    /// kube-apiserver.flags, client-kube-apiserver.crt and .key: for a Kubernetes API server. Their
    /// user `kube-apiserver` is created, too. It uses all keys and compacts, but cannot change
    /// access.
    ///
    /// With --client-ca but no --ca-key, the tenant accepts no client until `tenant
    /// register-client-ca`.
    ///
    /// Without --out and --client-ca, the tenant accepts certificates of the platform's CA that
    /// have its UID in their URI.
    Create(TenantCreateArgs),
    /// Delete a tenant.
    ///
    /// Until its grace period ends, `tenant undelete` restores it.
    Delete(TenantDeleteArgs),
    /// Show a tenant, by default your own: its UID, state, limits, CAs and usage.
    ///
    /// -w json has the CAs in PEM. The traffic is that of one member: see `tenant usage`.
    Get {
        #[arg(value_parser = tenant_name)]
        name: Option<String>,
    },
    /// List all tenants, ordered by name.
    ///
    /// The state is active, read-only, frozen, deleted, or the phase of a move. -w table shows
    /// more; scripts use -w json.
    List,
    /// Move a tenant to another cluster while it serves.
    ///
    /// Run this on the source. It prints the phases to standard error, and fails unless the
    /// requested result is reached. The move continues if the command ends; repeat the command to
    /// wait again.
    Move(TenantMoveArgs),
    /// Register the first client CAs of a new tenant, or renew CAs that have all expired.
    ///
    /// This is for administrators of the platform. Each CA needs --ca-key or --proof. A renewed CA
    /// must keep its key and subject.
    RegisterClientCa {
        name: String,
        #[command(flatten)]
        cas: ClientCaArgs,
    },
    /// Rename a tenant.
    ///
    /// Its keys, users and CAs stay.
    Rename { name: String, new_name: String },
    /// Discard the data and users of a tenant that is damaged on all members.
    ///
    /// This cannot be undone, so verify the backup first. It is refused while a member may have a
    /// good copy. Name, UID, CAs, limits and revocations stay. The tenant serves nothing until its
    /// root runs `restore tenant --with-users`.
    Reset {
        #[arg(value_parser = tenant_name)]
        name: String,
        /// The revision of its newest backup, if the member knows none.
        #[arg(long, value_name = "REVISION")]
        last_revision: Option<u64>,
        /// Reset it even without a continuous backup, or if --quarantine-tenants holds an intact
        /// copy.
        #[arg(long)]
        force: bool,
    },
    /// Serve all requests of a suspended tenant again.
    Resume {
        #[arg(value_parser = tenant_name)]
        name: String,
    },
    /// Refuse requests of a tenant until `tenant resume`.
    Suspend {
        #[arg(value_parser = tenant_name)]
        name: String,
        /// The mode frozen refuses all requests, read-only those that change something.
        #[arg(long, default_value = "frozen")]
        mode: String,
    },
    /// Say whether clients of your own tenant need a certificate.
    ///
    /// With `optional`, they can connect to the tenant's host name without one, and log in with a
    /// password or a token. The platform must agree, with `tenant update --certificates optional`.
    /// `required` closes such connections.
    SetCertificates { certificates: Certificates },
    /// Replace the client CAs of your own tenant.
    ///
    /// Only its administrators can do this, not those of the platform: whoever chooses the CA can
    /// act as any user. To change a CA without a pause, first give both in one file. Each CA with a
    /// new key or subject needs --ca-key or --proof.
    SetClientCa {
        #[command(flatten)]
        cas: ClientCaArgs,
        /// Also lock out your own certificate. The connection may then close before the response.
        #[arg(long)]
        force: bool,
    },
    /// Restore a deleted tenant within its grace period.
    Undelete {
        #[arg(value_parser = tenant_name)]
        name: String,
    },
    /// Change the limits, the address or the need for certificates of a tenant.
    ///
    /// The name default-limits stands for all tenants that have no limits of their own.
    Update(TenantUpdateArgs),
    /// Show what one tenant or all tenants use, on all members.
    ///
    /// Rates are those of the last second. The quota is the one in effect, and the last backup is
    /// that of --backup-url. A dash is a value that no member reports. -w table shows more, and
    /// -w json adds the totals since the members' starts. Within a tenant, give no name.
    ///
    /// If a member does not respond, or none has a sound copy of a tenant, it prints the rest and
    /// fails.
    Usage { name: Option<String> },
}

/// Whether the clients of a tenant need a certificate.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Certificates {
    Required,
    Optional,
}

#[derive(Args)]
pub(crate) struct TenantCreateArgs {
    #[arg(value_parser = tenant_name)]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) consent: ConsentArgs,
    /// With `optional`, clients can connect to the tenant's host name without a certificate, and log
    /// in with a password or a token.
    #[arg(long, default_value = "required")]
    pub(crate) certificates: Certificates,
    /// PEM file of existing CAs whose client certificates belong to the tenant.
    #[arg(long, value_name = "FILE")]
    pub(crate) client_ca: Option<String>,
    #[command(flatten)]
    pub(crate) limits: TenantLimits,
    /// Directory for a new client CA and the files above, which must not exist yet.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<String>,
}

#[derive(Args)]
pub(crate) struct TenantUpdateArgs {
    #[arg(value_parser = tenant_name)]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) limits: TenantLimits,
    /// Name of a limit to reset to its default. Can be repeated.
    #[arg(long, value_delimiter = ',')]
    pub(crate) reset_limit: Vec<String>,
    /// The tenant's own address, which its clients get in the member list. Empty removes it.
    #[arg(long, value_name = "URL")]
    pub(crate) client_url: Option<String>,
    /// With `optional`, the tenant's root can let clients connect without a certificate: see `tenant
    /// set-certificates`. `required` closes such connections.
    #[arg(long)]
    pub(crate) certificates: Option<Certificates>,
}

#[derive(Args)]
#[command(group(ArgGroup::new("action").required(true).args(["to", "finish", "abort"])))]
pub(crate) struct TenantMoveArgs {
    #[arg(value_parser = tenant_name)]
    pub(crate) name: String,
    /// Start a move to these URLs, which lead to --listen-fleet-url of all target members.
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    pub(crate) to: Vec<String>,
    /// With --to: copy and follow, but keep serving on the source until --finish.
    #[arg(long, conflicts_with_all = ["finish", "abort"])]
    pub(crate) hold: bool,
    /// With --to: change nothing, and list what would stop working or be less protected.
    #[arg(long, conflicts_with_all = ["finish", "abort"])]
    pub(crate) dry_run: bool,
    /// Move despite these risks, which --dry-run names. With source-backup, do not wait until the
    /// source's continuous backup has the move.
    #[arg(
        long,
        value_name = "RISK",
        value_delimiter = ',',
        conflicts_with = "abort"
    )]
    pub(crate) accept: Vec<String>,
    /// Complete a move that was started with --hold.
    #[arg(long)]
    pub(crate) finish: bool,
    /// Keep the tenant on the source, unless the target serves it already.
    #[arg(long)]
    pub(crate) abort: bool,
    /// With --abort: open the source although the target is lost, also after the move has ended.
    /// The target's writes are lost. If it returns, both accept writes.
    #[arg(long, conflicts_with_all = ["to", "finish"])]
    pub(crate) force: bool,
}

#[derive(Args)]
pub(crate) struct TenantLimits {
    /// Limit as name=value: bytes (of all data), keys, key-bytes, deleted-keys,
    /// total-key-bytes, value-bytes, request-bytes,
    /// txn-operations, leases, watches, streams, connections, users, roles, requests-per-second,
    /// units-per-second, weight, user-quota-bytes, auto-compaction-seconds (history to keep; 0
    /// disables automatic compaction). Bytes take units, such as 500M or 2Gi. Can be repeated.
    #[arg(long, value_delimiter = ',')]
    pub(crate) limit: Vec<String>,
}

#[derive(Args)]
pub(crate) struct TenantDeleteArgs {
    #[arg(value_parser = tenant_name)]
    pub(crate) name: String,
    /// Also delete a tenant that has keys.
    #[arg(long)]
    pub(crate) force: bool,
    /// How long the tenant can be restored; with 0s, its data is lost at once; default: 24h.
    #[arg(long, value_name = "DURATION", value_parser = signed_duration)]
    pub(crate) grace: Option<time::Duration>,
}

#[derive(Args)]
pub(crate) struct ConsentArgs {
    /// Let the server's --trusted-ca-file name users of the tenant, too.
    #[arg(long)]
    pub(crate) accept_platform_ca: bool,
    /// Key file of a CA, to issue its proof here. The key is not sent. Can be repeated.
    #[arg(long, value_name = "FILE", value_delimiter = ',')]
    pub(crate) ca_key: Vec<String>,
}

#[derive(Args)]
pub(crate) struct ClientCaArgs {
    pub(crate) pem_file: String,
    #[command(flatten)]
    pub(crate) consent: ConsentArgs,
    /// PEM file with the proof of a CA: see `tenant consent`. Can be repeated.
    #[arg(long, value_name = "FILE", value_delimiter = ',')]
    pub(crate) proof: Vec<String>,
}

#[derive(Args)]
pub(crate) struct TopArgs {
    /// Time between two updates.
    #[arg(long, value_parser = parse_duration, default_value = "2s")]
    pub(crate) interval: Duration,
    /// Print once and exit.
    #[arg(long)]
    pub(crate) once: bool,
    /// Maximum rows in each table.
    #[arg(long, default_value_t = 15)]
    pub(crate) rows: i64,
    /// One of units (the work of requests), requests, memory, watches or leases.
    #[arg(long, default_value = "units")]
    pub(crate) sort: String,
}

fn tenant_name(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Err("expected the name of a tenant"),
        name => Ok(name.to_owned()),
    }
}

fn signed_duration(text: &str) -> Result<time::Duration, &'static str> {
    parse_duration_nanos(text)
        .map(time::Duration::nanoseconds)
        .map_err(|_| "expected a duration such as 24h")
}
