//! Commands that create, show and revoke certificates.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};

use crate::go_syntax::parse_duration;

#[derive(Subcommand)]
pub(crate) enum CertCommand {
    /// Create the CAs of a cluster, its backup and encryption keys, and root's certificate.
    ///
    /// There is one CA for the client listeners, one for clients and one for members. Existing
    /// files are never replaced. No `create` command needs a server.
    ///
    /// With --tenant, create another client CA for that tenant instead, and a certificate of its
    /// root. `tenant set-client-ca` then replaces the old CA.
    CreateCa(CreateCaArgs),
    /// Create the certificates that members show to clients.
    ///
    /// Each member gets a folder with its name. The hosts are the names and IP addresses that
    /// clients use; *.example is a wildcard, and localhost is always included. With --renew, a name
    /// without hosts keeps those that it has.
    CreateServer(MemberCertArgs),
    /// Create the certificates that members show to each other.
    ///
    /// Each member gets a folder with its name, and its settings in holdfast.env. Name all members
    /// of a new cluster in one command. The first host of each is the one in its URL. With --renew,
    /// a name without hosts keeps those that it has.
    CreatePeer {
        #[command(flatten)]
        args: MemberCertArgs,
        /// Where a member's files will be on its machine, for holdfast.env.
        #[arg(long, value_name = "DIR", default_value = "/etc/holdfast")]
        install_dir: String,
    },
    /// Create the certificates with which clusters move tenants to each other.
    ///
    /// Each name is a cluster, and gets a folder for all its members. The hosts are those in the
    /// URLs of `tenant move --to`. Without --ca-dir and --renew, the fleet CA is created if it does
    /// not exist. All clusters need the same one.
    CreateFleet(MemberCertArgs),
    /// Create certificates for users.
    ///
    /// The files are `client-<user>.crt` and `client-<user>.key`. With --tenant and --out, it signs
    /// with the CA that `tenant create --out` has written. If your own certificate (--cert) is of
    /// such a CA, the defaults are its tenant and its directory. There, `--renew root` replaces
    /// client.crt and client.key.
    ///
    /// If there is no client-ca.crt, it signs with the ca.crt of the quick start or of
    /// `dev-cluster`. Without --ca-dir, it also looks for that beside your own certificate, in
    /// holdfast-keys, and in holdfast-dev/certs.
    CreateClient(CreateClientArgs),
    /// List the client certificates that your tenant uses, on all members.
    ///
    /// It shows those with an open connection, and the latest others since each member's start.
    /// It needs the role root or holdfast:monitoring. If a member does not answer, it prints the
    /// rest and fails.
    List {
        /// Only the certificates of this user.
        #[arg(value_name = "USER", value_parser = NonEmptyStringValueParser::new())]
        name: Option<String>,
    },
    /// Refuse certificates, or a subject of an issuer, in your tenant.
    ///
    /// All members then refuse their requests, and end their streams. Passwords stay valid. The
    /// list belongs to the tenant, and is part of its backups and moves.
    Revoke(RevokeArgs),
    /// Take a revocation back, or remove those of expired certificates from a full list.
    Unrevoke(UnrevokeArgs),
    /// List the revocations of your tenant.
    ListRevoked,
    /// Show whom certificates identify, and when they end.
    ///
    /// It reads the files, and does not verify who has signed them.
    Show {
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
}

#[derive(Args)]
pub(crate) struct RevokeArgs {
    #[command(flatten)]
    pub(crate) target: RevocationArgs,
    /// With --all-of: only those issued before this time, such as 2027-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME", conflicts_with_all = ["file", "serial", "crl", "subject"])]
    pub(crate) issued_before: Option<String>,
    /// Also if it revokes the certificate of this command.
    #[arg(long)]
    pub(crate) force: bool,
    /// Also if the tenant does not know the CA or the user, as for an intermediate CA, or if
    /// --serial seems to be decimal.
    #[arg(long)]
    pub(crate) allow_unknown: bool,
    /// With --crl: the certificate of the CA that has signed a list, if the tenant does not know
    /// it, as for an intermediate CA without recent clients.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["file", "serial", "all_of", "subject"])]
    pub(crate) issuer: Vec<PathBuf>,
}

#[derive(Args)]
pub(crate) struct UnrevokeArgs {
    #[command(flatten)]
    pub(crate) target: RevocationArgs,
    /// With --crl: the certificate of the CA that has signed a list, if the tenant does not know
    /// it, as for an intermediate CA without recent clients.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["file", "serial", "all_of", "subject"])]
    pub(crate) issuer: Vec<PathBuf>,
}

#[derive(Args)]
#[group(required = true, multiple = false)]
pub(crate) struct RevocationArgs {
    /// The clients' certificates in this file, or an intermediate CA if the file has nothing else.
    pub(crate) file: Option<PathBuf>,
    /// The client certificate with this serial number in hexadecimal, of any CA.
    #[arg(long, value_name = "HEX")]
    pub(crate) serial: Option<String>,
    /// All certificates that were issued to this user so far.
    #[arg(long, value_name = "USER")]
    pub(crate) all_of: Option<String>,
    /// The entries of the revocation lists in this file, in PEM or DER.
    #[arg(long, value_name = "FILE")]
    pub(crate) crl: Option<PathBuf>,
    /// All tokens for this subject of an issuer.
    #[arg(long, value_name = "ISSUER:SUBJECT")]
    pub(crate) subject: Option<String>,
}

#[derive(Args)]
pub(crate) struct CreateCaArgs {
    /// Directory for the files; default: certs.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<String>,
    /// How long root's certificate is valid.
    #[arg(long, value_parser = parse_duration, default_value = "8760h")]
    pub(crate) root_validity: Duration,
    /// Name of the tenant; needs --out.
    #[arg(long)]
    pub(crate) tenant: Option<String>,
    /// How long the CAs of a cluster are valid. That of a tenant is valid for ten years.
    #[arg(long, value_parser = parse_duration, conflicts_with = "tenant", default_value = "87600h")]
    pub(crate) validity: Duration,
}

#[derive(Args)]
pub(crate) struct IssueArgs {
    /// Directory of the CAs and their keys; default: that of --out.
    #[arg(long, value_name = "DIR", default_value_t)]
    pub(crate) ca_dir: String,
    /// Directory for the files; default: certs.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<String>,
    /// Replace certificates and keys that exist.
    #[arg(long)]
    pub(crate) renew: bool,
    /// How long a certificate is valid, at most as long as its CA.
    #[arg(long, value_parser = parse_duration, default_value = "8760h")]
    pub(crate) validity: Duration,
}

#[derive(Args)]
pub(crate) struct MemberCertArgs {
    #[arg(required = true, value_name = "NAME=HOST,...")]
    pub(crate) members: Vec<String>,
    #[command(flatten)]
    pub(crate) issue: IssueArgs,
}

#[derive(Args)]
pub(crate) struct CreateClientArgs {
    pub(crate) users: Vec<String>,
    /// Create client-anyone.crt, for clients that log in with a password or a token.
    #[arg(long)]
    pub(crate) no_user: bool,
    /// Name of the tenant, which must be that in the CA's subject.
    #[arg(long)]
    pub(crate) tenant: Option<String>,
    /// Name of the user.
    #[arg(long)]
    pub(crate) user: Option<String>,
    #[command(flatten)]
    pub(crate) issue: IssueArgs,
}
