//! Settings of the audit log: sinks, rules and sizes. The audit crate writes the log.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::error::ConfigError;
use crate::settings::Settings;
use crate::table::Key;
use crate::url::{Host, UrlEndpoint, parse_tcp};

/// Maximum sinks. A strict request may wait for all of them, so more are probably a mistake.
const MAX_SINKS: usize = 8;

/// Placeholder for the value of `--data-dir` at the start of a path.
const DATA_DIR: &str = "${data-dir}";

/// Settings that apply to all sinks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditConfig {
    /// File with the rules that select requests; absent for the built-in rules.
    pub rules_file: Option<PathBuf>,
    /// Size in bytes at which an audit file is rotated.
    pub file_max_bytes: u64,
    /// Number of rotated files to keep; never zero.
    pub file_max_count: usize,
    /// When a file is synced.
    pub sync: AuditSync,
    /// Maximum time for a sink to write a record.
    pub deadline: Duration,
}

/// When an audit file is synced to disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuditSync {
    /// Never: left to the operating system.
    None,
    /// Periodically, with each checkpoint, and before each change of access.
    Checkpoint,
    /// After each block. A strict record is then on disk before its request is carried out.
    Block,
}

/// A destination of audit records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuditSink {
    /// A file, which is rotated when it is full.
    File(PathBuf),
    /// Standard output.
    Stdout,
    /// A syslog daemon on a unix socket.
    SyslogSocket(PathBuf),
    /// A syslog daemon at a UDP address.
    SyslogAddress {
        /// Address of the daemon.
        host: Host,
        /// Port of the daemon; never zero.
        port: u16,
    },
}

impl AuditSink {
    /// Whether records leave this machine. Syslog over UDP is not encrypted.
    pub(crate) fn is_remote(&self) -> bool {
        match self {
            Self::SyslogAddress { host, .. } => !match host {
                Host::Ip(ip) => ip.to_canonical().is_loopback(),
                Host::Name(name) => name.eq_ignore_ascii_case("localhost"),
            },
            Self::File(_) | Self::Stdout | Self::SyslogSocket(_) => false,
        }
    }
}

pub(crate) fn build(settings: &Settings) -> Result<AuditConfig, ConfigError> {
    Ok(AuditConfig {
        rules_file: settings.path(Key::AuditRulesFile),
        file_max_bytes: settings.number(Key::AuditFileMaxBytes)?,
        file_max_count: settings.number(Key::AuditFileMaxCount)?,
        sync: match settings.text(Key::AuditSync) {
            "none" => AuditSync::None,
            "block" => AuditSync::Block,
            _ => AuditSync::Checkpoint,
        },
        deadline: settings.time(Key::AuditDeadline)?,
    })
}

/// Parses the sinks of `--audit-log`.
pub(crate) fn sinks(settings: &Settings) -> Result<Vec<AuditSink>, ConfigError> {
    let invalid = |reason| settings.invalid(Key::AuditLog, reason);
    let data_dir = settings.path(Key::DataDir).unwrap_or_default();
    let items = settings.list(Key::AuditLog);
    if items == ["none"] {
        return Ok(Vec::new());
    }
    let mut sinks = Vec::new();
    for item in &items {
        let sink =
            sink(item, &data_dir).map_err(|reason| invalid(format!("{item:?}: {reason}")))?;
        if !sinks.contains(&sink) {
            sinks.push(sink);
        }
    }
    if sinks.len() > MAX_SINKS {
        return Err(invalid(format!("more than {MAX_SINKS} sinks")));
    }
    Ok(sinks)
}

fn sink(text: &str, data_dir: &Path) -> Result<AuditSink, String> {
    if text == "stdout" {
        return Ok(AuditSink::Stdout);
    }
    if text == "none" {
        return Err("none cannot be combined with other sinks".to_owned());
    }
    if let Some(path) = text.strip_prefix("file:") {
        return path_of(path, data_dir).map(AuditSink::File);
    }
    match text.strip_prefix("syslog:") {
        Some(path) if path.starts_with('/') || path.starts_with(DATA_DIR) => {
            path_of(path, data_dir).map(AuditSink::SyslogSocket)
        }
        Some(address) => match parse_tcp(address)? {
            UrlEndpoint::Tcp { port: 0, .. } => Err("the port cannot be 0".to_owned()),
            UrlEndpoint::Tcp { host, port } => Ok(AuditSink::SyslogAddress { host, port }),
            UrlEndpoint::Socket { path } => Ok(AuditSink::SyslogSocket(path)),
        },
        None => Err(
            "expected file:<path>, stdout, syslog:<path of a socket>, syslog:<host>:<port> or none"
                .to_owned(),
        ),
    }
}

/// Parses a path that may begin with `${data-dir}`.
fn path_of(text: &str, data_dir: &Path) -> Result<PathBuf, String> {
    let path = match text.strip_prefix(DATA_DIR) {
        Some(below) if below.len() > 1 && below.starts_with('/') => {
            data_dir.join(below.trim_start_matches('/'))
        }
        Some(_) => return Err(format!("expected a path below {DATA_DIR}")),
        None => PathBuf::from(text),
    };
    if text.is_empty() || text.ends_with('/') {
        return Err("the name of a file is missing".to_owned());
    }
    if text.chars().any(char::is_control) {
        return Err("the path must not contain control characters".to_owned());
    }
    Ok(path)
}
