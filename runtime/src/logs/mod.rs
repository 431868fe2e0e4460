//! The server log: lines in etcd's format (docs/internals/etcd-behaviour.md §6), one JSON object
//! each, written to the outputs of `--log-outputs`.
//!
//! An event is one line: unprintable characters are escaped and long values are truncated. Only the
//! format for terminals wraps it.
//! There are no colours. If an output cannot be written (a closed stderr, a full disk), its lines
//! are lost and the server continues.

mod config;
mod line;
mod output;

pub use config::{LogConfig, LogFormat, LogLevel, LogOutput, LogRotation};

use line::Line;
use output::Output;
use std::io;
use std::sync::OnceLock;
use std::time::SystemTime;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::{Context, SubscriberExt};

/// The result of [`init`].
#[derive(Debug)]
pub struct Logging {
    /// Settings that have no effect; the caller logs them.
    pub warnings: Vec<String>,
}

/// Sets up the log of this process. Call it once, before any thread starts.
///
/// # Errors
///
/// An output cannot be opened, or the log is already set up.
pub fn init(config: &LogConfig) -> Result<Logging, io::Error> {
    let mut warnings = Vec::new();
    let outputs = config
        .outputs
        .iter()
        .map(|output| Output::open(output, config.rotation.as_ref(), &mut warnings))
        .collect::<io::Result<_>>()?;
    let lines = LogLayer {
        format: config.format,
        level: config.level,
        outputs,
    };
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(lines))
        .map_err(io::Error::other)?;
    Ok(Logging { warnings })
}

static PERMISSION_HINT: OnceLock<&str> = OnceLock::new();

/// Adds `hint` to all further lines with the system's "Permission denied". The first call wins.
pub fn explain_permission_errors(hint: &'static str) {
    let _ = PERMISSION_HINT.set(hint);
}

/// A `tracing` layer that writes events as lines.
struct LogLayer {
    format: LogFormat,
    level: LogLevel,
    outputs: Vec<Output>,
}

/// Target of the Raft library's messages, which the consensus crate forwards.
const RAFT_TARGET: &str = "raft";
/// Prefix of the targets of Holdfast's own crates.
const OWN_TARGET_PREFIX: &str = "holdfast";

impl LogLayer {
    /// The lowest level that is logged for a target. Libraries log only errors and warnings: lower
    /// levels are about their internals, and the HTTP/2 library would log client headers, including
    /// tokens. Raft's debug messages appear with `--log-level=debug`.
    fn level_of(&self, target: &str) -> LevelFilter {
        let configured = match self.level {
            LogLevel::Off => LevelFilter::OFF,
            LogLevel::Error => LevelFilter::ERROR,
            LogLevel::Warn => LevelFilter::WARN,
            LogLevel::Info => LevelFilter::INFO,
            LogLevel::Debug => LevelFilter::DEBUG,
        };
        let may_be_verbose = target.starts_with(OWN_TARGET_PREFIX)
            || (self.level == LogLevel::Debug && target.starts_with(RAFT_TARGET));
        if may_be_verbose {
            configured
        } else {
            configured.min(LevelFilter::WARN)
        }
    }

    fn is_logged(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= self.level_of(metadata.target())
    }
}

impl<S: Subscriber> Layer<S> for LogLayer {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.is_logged(metadata) {
            Interest::always()
        } else {
            Interest::never()
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        self.is_logged(metadata)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.level_of(OWN_TARGET_PREFIX))
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        let level = Severity::of(metadata.level());
        let mut line = Line::begin(self.format, level, SystemTime::now(), metadata);
        event.record(&mut line);
        if let Some(hint) = PERMISSION_HINT.get() {
            line.explain_permission_error(hint);
        }
        let line = line.end();
        for output in &self.outputs {
            output.write(level, &line);
        }
    }
}

/// etcd's log levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Severity {
    Debug,
    Info,
    Warn,
    Error,
}

impl Severity {
    fn of(level: &Level) -> Severity {
        match *level {
            Level::ERROR => Self::Error,
            Level::WARN => Self::Warn,
            Level::INFO => Self::Info,
            Level::DEBUG | Level::TRACE => Self::Debug,
        }
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
        }
    }

    /// The syslog(3) priority, which the systemd journal expects.
    fn priority(self) -> u8 {
        match self {
            Self::Debug => 7,
            Self::Info => 6,
            Self::Warn => 4,
            Self::Error => 3,
        }
    }
}

#[cfg(test)]
mod tests;
