//! Where the log is written, and in which format.

use serde::Deserialize;
use std::path::PathBuf;

/// The server log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogConfig {
    /// Destinations of log lines; never empty.
    pub outputs: Vec<LogOutput>,
    /// Minimum level of logged lines.
    pub level: LogLevel,
    /// Format of log lines.
    pub format: LogFormat,
    /// Rotation of the log file in `outputs`.
    pub rotation: Option<LogRotation>,
}

/// A destination of log lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error, called `default` in etcd.
    Stderr,
    /// Standard output.
    Stdout,
    /// The systemd journal.
    Journal,
    /// A file, opened for appending.
    File(PathBuf),
}

/// etcd's log levels, lowest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// `debug`.
    Debug,
    /// `info`.
    Info,
    /// `warn`.
    Warn,
    /// `error`.
    Error,
    /// `dpanic`, `panic` and `fatal`: logs nothing, since Holdfast has no level above `error`.
    Off,
}

/// Format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object per line.
    Json,
    /// Human-readable text.
    Console,
    /// Short text for a person who watches a terminal.
    Terminal {
        /// Longer lines are wrapped.
        columns: usize,
    },
}

/// Rotation of a log file. Zero means no limit, except for `max_size_megabytes`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogRotation {
    /// Size at which the file is rotated; never zero.
    #[serde(rename = "maxsize")]
    pub max_size_megabytes: u32,
    /// Age at which rotated files are deleted.
    #[serde(rename = "maxage")]
    pub max_age_days: u32,
    /// Maximum rotated files.
    #[serde(rename = "maxbackups")]
    pub max_backups: u32,
    /// Whether the names of rotated files have local time instead of UTC.
    #[serde(rename = "localtime")]
    pub local_time: bool,
    /// Whether to compress rotated files.
    #[serde(rename = "compress")]
    pub compress: bool,
}

impl Default for LogRotation {
    fn default() -> Self {
        Self {
            max_size_megabytes: 100,
            max_age_days: 0,
            max_backups: 0,
            local_time: false,
            compress: false,
        }
    }
}
