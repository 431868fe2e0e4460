//! Prints the responses of all commands in each output format.

mod access;
mod audit;
pub(crate) mod certificates;
pub(crate) mod encryption;
mod escape;
mod fields;
mod go_json;
mod json;
mod migration;
mod rows;
mod simple;
pub(crate) mod status;
mod table;
mod tenant;
pub(crate) mod top;
pub(crate) mod upgrade;
mod utc;

use std::io::{self, IsTerminal, Write};

pub use holdfast_backup::file::SnapshotSummary;
use holdfast_proto::{
    admin::{Limit, ListTokenKeysResponse, RotateTokenKeyResponse, Tenant},
    etcdserverpb::{
        AlarmResponse, AlarmType, AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse,
        AuthUserGetResponse, AuthUserListResponse, DeleteRangeResponse, HashKvResponse,
        LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse,
        LeaseTimeToLiveResponse, Member, MemberListResponse, PutResponse, RangeResponse,
        ResponseHeader, StatusResponse, TxnResponse, WatchResponse,
    },
};

pub(crate) use self::tenant::move_text;
pub use audit::Verified;
pub(crate) use escape::printable;
pub(crate) use migration::MigrationStatus;
pub(crate) use utc::text as utc_text;

use crate::{Exit, Failure};

/// The result of a command, which [`render`] formats.
#[derive(Debug, Clone, Copy)]
pub enum CommandOutput<'a> {
    /// `get`
    Get(&'a RangeResponse),
    /// `put`
    Put(&'a PutResponse),
    /// `del`
    Delete(&'a DeleteRangeResponse),
    /// `txn`
    Txn(&'a TxnResponse),
    /// One message of `watch`.
    Watch(&'a WatchResponse),
    /// `lease grant`
    Grant(&'a LeaseGrantResponse),
    /// `lease revoke`, with the id of the lease.
    Revoke(i64, &'a LeaseRevokeResponse),
    /// One message of `lease keep-alive`.
    KeepAlive(&'a LeaseKeepAliveResponse),
    /// `lease timetolive`
    TimeToLive {
        /// The response.
        response: &'a LeaseTimeToLiveResponse,
        /// Whether the keys were requested.
        keys: bool,
    },
    /// `lease list`
    Leases(&'a LeaseLeasesResponse),
    /// `member list`
    Members(&'a MemberListResponse),
    /// `member add`, `remove`, `update` and `promote`
    MemberChange(MemberChange<'a>),
    /// `alarm list` and `alarm disarm`
    Alarms(&'a AlarmResponse),
    /// `endpoint health`
    Health(&'a [EndpointHealth]),
    /// `endpoint status`
    Status(&'a [EndpointResponse<StatusResponse>]),
    /// `endpoint hashkv`
    HashKv(&'a [EndpointResponse<HashKvResponse>]),
    /// Changes of users and roles, whose responses contain only a header.
    Changed {
        /// The response header.
        header: Option<&'a ResponseHeader>,
        /// The output of the format `simple`. Bytes, because it may contain keys.
        message: &'a [u8],
    },
    /// `auth status`
    AuthStatus(&'a AuthStatusResponse),
    /// `user get`
    User {
        /// The requested user.
        name: &'a str,
        /// The response.
        response: &'a AuthUserGetResponse,
    },
    /// `user list`
    Users(&'a AuthUserListResponse),
    /// `role get`
    Role {
        /// The requested role.
        name: &'a str,
        /// The response.
        response: &'a AuthRoleGetResponse,
    },
    /// `role list`
    Roles(&'a AuthRoleListResponse),
    /// `user limit` and `role limit`
    Limits(&'a [Limit]),
    /// `token-key list`
    TokenKeys(&'a ListTokenKeysResponse),
    /// `token-key rotate`
    TokenKeyRotated(&'a EndpointResponse<RotateTokenKeyResponse>),
    /// `audit verify`
    Verified(&'a [Verified]),
    /// `snapshot status`
    Backup(&'a SnapshotSummary),
    /// `tenant get`, and all changes of a tenant.
    Tenant {
        /// The tenant.
        tenant: &'a Tenant,
        /// The output of the format `simple` after a change. Without it, the tenant is printed.
        message: Option<&'a str>,
    },
    /// `tenant list`
    Tenants(&'a [Tenant]),
    /// `tenant usage`
    TenantUsage(&'a [Tenant]),
    /// `cert create-client`
    ClientCertificate(&'a ClientCertificate),
    /// `discovery create`
    Discovery {
        /// The new token.
        token: &'a str,
        /// The flags for each member: names without dashes, and values.
        flags: &'a [(&'static str, String)],
    },
}

/// The response to a change of the members.
#[derive(Debug, Clone, Copy)]
pub struct MemberChange<'a> {
    /// The response header.
    pub header: Option<&'a ResponseHeader>,
    /// The new member of `member add`.
    pub added: Option<&'a Member>,
    /// All members after the change.
    pub members: &'a [Member],
    /// The output of the format `simple`.
    pub message: &'a str,
}

/// A new client certificate.
#[derive(Debug, Clone)]
pub struct ClientCertificate {
    /// The user that it identifies; empty for none.
    pub user: String,
    /// Its file.
    pub cert_file: String,
    /// The file of its private key.
    pub key_file: String,
    /// The serial number in hexadecimal, for revocation.
    pub serial: String,
    /// The end of its validity, in Unix seconds.
    pub expires_at_unix: u64,
}

/// The health of one endpoint.
#[derive(Debug, Clone)]
pub struct EndpointHealth {
    /// The endpoint as written by the user.
    pub endpoint: String,
    /// Duration of the check in Go's format; empty if the connection failed.
    pub took: String,
    /// The error; `None` if the endpoint is healthy.
    pub error: Option<String>,
}

/// The response of one endpoint.
#[derive(Debug, Clone)]
pub struct EndpointResponse<T> {
    /// The endpoint as written by the user.
    pub endpoint: String,
    /// The response.
    pub response: T,
}

/// The output formats of `--write-out`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Text for people and shell scripts.
    Simple,
    /// One JSON document per line.
    Json,
    /// `"Name" : value` lines.
    Fields,
    /// An ASCII table, only for lists such as those of endpoints, members and tenants.
    Table,
}

impl Format {
    /// Parses the name of a format.
    ///
    /// # Errors
    ///
    /// An unknown name, or `protobuf`, which is not supported: its output does not tell the message
    /// type.
    pub fn parse(name: &str) -> Result<Format, Failure> {
        match name {
            "simple" => Ok(Format::Simple),
            "json" => Ok(Format::Json),
            "fields" => Ok(Format::Fields),
            "table" => Ok(Format::Table),
            _ => Err(Failure::new(Exit::BadFeature, "unsupported output format")),
        }
    }
}

/// How to print responses.
#[derive(Debug, Clone, Copy)]
pub struct Style {
    /// The format.
    pub format: Format,
    /// Print keys, values and ids in hexadecimal, where the format supports it.
    pub hex: bool,
    /// Print only values; for the format `simple`.
    pub value_only: bool,
    /// The columns that a table may use.
    pub width: usize,
}

/// Output for stdout and stderr.
#[derive(Debug, Default)]
pub struct Printed {
    /// Written to standard output.
    pub out: Vec<u8>,
    /// Written to standard error.
    pub err: Vec<u8>,
}

/// Formats a response.
///
/// # Errors
///
/// The format does not support this response (exit code 4).
pub fn render(style: Style, command_output: CommandOutput<'_>) -> Result<Printed, Failure> {
    let mut printed = Printed::default();
    match style.format {
        Format::Simple => simple::print(style, command_output, &mut printed)?,
        Format::Json => {
            json::print(style.hex, command_output, &mut printed.out);
            printed.out.push(b'\n');
        }
        Format::Fields => {
            if matches!(
                command_output,
                CommandOutput::AuthStatus(_)
                    | CommandOutput::User { .. }
                    | CommandOutput::Users(_)
                    | CommandOutput::MemberChange(_)
                    | CommandOutput::Verified(_)
            ) {
                return Err(unsupported(style.format));
            }
            fields::print(style.hex, command_output, &mut printed.out)?;
        }
        Format::Table => {
            let Some((header, rows)) = rows::of(command_output) else {
                return Err(unsupported(style.format));
            };
            table::print_within(header, &rows, style.width, &mut printed.out)?;
        }
    }
    Ok(printed)
}

/// The error for a format that the command does not support.
pub(crate) fn unsupported(format: Format) -> Failure {
    let name = match format {
        Format::Simple => "simple",
        Format::Json => "json",
        Format::Fields => "fields",
        Format::Table => "table",
    };
    Failure::new(
        Exit::BadFeature,
        format!("{name} not supported as output format"),
    )
}

/// Formats a response and writes it to stdout and stderr.
pub(crate) fn show(style: Style, command_output: CommandOutput<'_>) -> Result<(), Failure> {
    let printed = render(style, command_output)?;
    write_stderr(&printed.err);
    write_stdout(&printed.out)
}

/// The columns available on standard output.
pub(crate) fn width() -> usize {
    holdfast_runtime::terminal::width_of(io::stdout())
}

/// Writes to standard output and flushes it, so that each event of a watch appears at once.
pub(crate) fn write_stdout(bytes: &[u8]) -> Result<(), Failure> {
    Ok(write(io::stdout().lock(), bytes)?)
}

/// Writes to standard error. Errors are ignored, because there is nowhere to report them.
pub(crate) fn write_stderr(bytes: &[u8]) {
    let _ = write(io::stderr().lock(), bytes);
}

/// All output passes here, so that no key, value or name can control a terminal. Pipes and files get
/// the same bytes as from etcdctl.
fn write(mut out: impl Write + IsTerminal, bytes: &[u8]) -> io::Result<()> {
    match !bytes.is_empty() && out.is_terminal() {
        true => out.write_all(holdfast_runtime::terminal::escape_controls(bytes).as_bytes())?,
        false => out.write_all(bytes)?,
    }
    out.flush()
}

/// Writes a control sequence without escaping it. An error shows at the next write of text.
pub(crate) fn write_control(mut terminal: impl Write, sequence: &'static [u8]) {
    let _ = terminal.write_all(sequence);
}

/// etcd's name of an alarm, or the number of an unknown alarm.
pub(crate) fn alarm_name(alarm: i32) -> String {
    match AlarmType::try_from(alarm) {
        Ok(known) => known.as_str_name().to_owned(),
        Err(_) => alarm.to_string(),
    }
}

/// The name of an event type.
fn event_name(event: i32) -> String {
    match holdfast_proto::mvccpb::event::EventType::try_from(event) {
        Ok(known) => known.as_str_name().to_owned(),
        Err(_) => event.to_string(),
    }
}
