//! Commands that verify and search the audit log.

use std::path::PathBuf;

use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};

#[derive(Subcommand)]
pub(crate) enum AuditCommand {
    /// Check that no record was changed, added or removed.
    ///
    /// Exits with 0 only if every line is in the hash chain and covered by a checkpoint signed with
    /// a key of --public-key. In a log that is still being written, the lines after the last
    /// checkpoint are not signed yet.
    Verify(AuditVerifyArgs),
}

#[derive(Args)]
pub(crate) struct TenantAuditArgs {
    /// Only requests with this outcome: ok, denied, failed or the name of a gRPC status code.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) outcome: Option<String>,
    /// Only requests made by this user; an empty name matches unauthenticated requests.
    #[arg(long)]
    pub(crate) principal: Option<String>,
    /// Only calls of this RPC, such as KV/Put or Auth/*.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) rpc: Option<String>,
    /// Only records at or after this time: 2026-01-31T12:30:00Z (UTC), or a prefix such as
    /// 2026-01-31.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) since: Option<String>,
    /// Only records up to this time; 2026-01 means the end of that month.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) until: Option<String>,
    /// Only requests that may concern this key, also as part of a range.
    #[arg(long, value_name = "KEY", conflicts_with = "key_prefix")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) key_name: Option<String>,
    /// Only requests that may concern keys with this prefix.
    #[arg(long, value_name = "PREFIX", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) key_prefix: Option<String>,
    /// Only requests with the client certificate that has this serial number, in hexadecimal.
    #[arg(long, value_name = "SERIAL", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) certificate: Option<String>,
    /// Only requests that may have changed something; with --outcome denied, attempts to do so.
    #[arg(long)]
    pub(crate) changes: bool,
    /// Only warn about gaps, and about members that do not answer.
    #[arg(long)]
    pub(crate) allow_partial: bool,
}

#[derive(Args)]
pub(crate) struct AuditVerifyArgs {
    /// Files or directories.
    #[arg(required = true)]
    pub(crate) paths: Vec<PathBuf>,
    /// Require that the log was closed by a clean shutdown.
    #[arg(long)]
    pub(crate) closed: bool,
    /// Require that the log contains this checkpoint, as printed by an earlier verify.
    #[arg(long)]
    pub(crate) expect: Option<String>,
    /// File with the public keys of the nodes whose signatures are trusted, one per line.
    #[arg(long, value_name = "FILE", value_delimiter = ',')]
    pub(crate) public_key: Vec<String>,
}
