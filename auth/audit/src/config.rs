//! Configuration and notices of the audit log.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{NodeKey, Rules};

/// Configuration of an audit log, for [`crate::Auditor::start`].
#[derive(Clone, Debug)]
pub struct AuditorConfig {
    /// Name of this node; part of every record.
    pub node: String,
    /// Name or ID of the cluster; part of every file header.
    pub cluster: String,
    /// Version of the server; part of every file header.
    pub version: String,
    /// Key that signs checkpoints.
    pub key: NodeKey,
    /// Whether the node starts with existing data. If the audit log is new nevertheless, searches
    /// report the time before the start as a gap.
    pub has_data: bool,
    /// Which requests are recorded, and in which detail.
    pub rules: Rules,
    /// Destinations of records. Without any, nothing is recorded.
    pub sinks: Vec<SinkConfig>,
    /// Time within which a sink must write a block.
    pub deadline: Duration,
    /// Maximum bytes buffered in one writer.
    pub writer_limit_bytes: usize,
    /// Maximum bytes queued for one sink.
    pub sink_limit_bytes: usize,
    /// How long repetitions of a record are counted before one line is written for all of them.
    /// `None` gives each repetition its own line.
    pub fold_interval: Option<Duration>,
    /// The period in which the retained log, which keeps copies of the records of administration,
    /// may grow by one file (`docs/operations/audit.md`, "Floods"). `None` disables that log.
    pub retention_period: Option<Duration>,
    /// Interval between signed checkpoints while a file grows.
    pub checkpoint_every: Duration,
    /// Back-off of a sink after an error.
    pub retry_after: Duration,
    /// Whether the disk of a file has room for more records. The argument is `true` for strict
    /// records, which may use a larger part of the disk: without a record their requests are
    /// refused. The limit keeps a client from filling the disk with records.
    pub has_room: fn(&Path, bool) -> bool,
}

impl AuditorConfig {
    /// Default settings: the built-in rules, no sinks, and the default limits.
    pub fn new(node: &str, cluster: &str, version: &str, key: NodeKey) -> Self {
        Self {
            node: node.to_owned(),
            cluster: cluster.to_owned(),
            version: version.to_owned(),
            key,
            has_data: false,
            rules: Rules::default(),
            sinks: Vec::new(),
            deadline: Duration::from_secs(2),
            writer_limit_bytes: 8 << 20,
            sink_limit_bytes: 16 << 20,
            fold_interval: None,
            retention_period: None,
            checkpoint_every: Duration::from_secs(10),
            retry_after: Duration::from_secs(1),
            has_room: |_, _| true,
        }
    }
}

/// A destination of records. `Display` gives its name in metrics and messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SinkConfig {
    /// A file with a hash chain.
    File(FileConfig),
    /// Standard output, one line for each record.
    Stdout,
    /// A syslog daemon, one message for each record.
    Syslog(SyslogTarget),
}

impl SinkConfig {
    /// Whether both write to the same destination, even if other settings differ.
    pub(crate) fn has_same_destination(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::File(one), Self::File(two)) => one.path == two.path,
            _ => self == other,
        }
    }
}

impl fmt::Display for SinkConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(file) => write!(f, "file:{}", file.path.display()),
            Self::Stdout => f.write_str("stdout"),
            Self::Syslog(SyslogTarget::Socket(path)) => write!(f, "syslog:{}", path.display()),
            Self::Syslog(SyslogTarget::Udp { host, port }) if host.contains(':') => {
                write!(f, "syslog:[{host}]:{port}")
            }
            Self::Syslog(SyslogTarget::Udp { host, port }) => write!(f, "syslog:{host}:{port}"),
        }
    }
}

/// A file with a hash chain, and its rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileConfig {
    /// Path of the current file. A missing directory is created with access for this user only.
    pub path: PathBuf,
    /// Size in bytes at which the file is rotated.
    pub max_bytes: u64,
    /// Number of rotated files to keep.
    pub keep: usize,
    /// When the file is synced.
    pub sync: SyncPolicy,
}

impl FileConfig {
    /// Defaults: 100 MiB per file, ten rotated files, sync at checkpoints.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            max_bytes: 100 << 20,
            keep: 10,
            sync: SyncPolicy::Checkpoint,
        }
    }
}

/// When an audit file is synced to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncPolicy {
    /// Never: left to the operating system.
    None,
    /// After each checkpoint, and after the begin record of a change of access.
    Checkpoint,
    /// After each block. A strict record is then on disk before its request is carried out.
    Block,
}

/// Address of a syslog daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyslogTarget {
    /// A unix datagram socket, usually `/dev/log`.
    Socket(PathBuf),
    /// A UDP port. Messages are sent unencrypted and unauthenticated.
    Udp {
        /// IP address or host name.
        host: String,
        /// Port.
        port: u16,
    },
}

/// A notice for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The previous process did not shut down cleanly.
    Resumed {
        /// The file.
        path: PathBuf,
        /// Lines that had no seal. They are sealed now.
        unsealed_lines: u64,
        /// Bytes of an incomplete last line.
        torn_bytes: u64,
    },
    /// A file could not be continued and was renamed.
    SetAside {
        /// The file.
        path: PathBuf,
        /// Its new name.
        to: PathBuf,
        /// The reason.
        why: String,
    },
    /// A file was accessible to other users. Its permissions were corrected.
    PermissionsRepaired {
        /// The file.
        path: PathBuf,
        /// The previous permission bits.
        found: u32,
    },
    /// A sink started to fail. It is retried; further failures are not reported until it recovers.
    Failed {
        /// The sink's name.
        sink: String,
        /// What failed.
        error: String,
    },
    /// A sink that failed works again.
    Recovered {
        /// The sink's name.
        sink: String,
    },
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Resumed {
                path,
                unsealed_lines,
                torn_bytes,
            } => write!(
                f,
                "audit file {} was not closed cleanly: {unsealed_lines} lines had no seal, and {torn_bytes} bytes belong to an incomplete line",
                path.display()
            ),
            Self::SetAside { path, to, why } => write!(
                f,
                "audit file {} cannot be continued and was renamed to {}: {why}",
                path.display(),
                to.display()
            ),
            Self::PermissionsRepaired { path, found } => write!(
                f,
                "audit file {} had mode {found:03o}; it is 600 now",
                path.display()
            ),
            Self::Failed { sink, error } => write!(f, "audit sink {sink} fails: {error}"),
            Self::Recovered { sink } => write!(f, "audit sink {sink} works again"),
        }
    }
}

/// Why auditing cannot start or be reloaded.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A sink cannot be opened.
    #[error("audit sink {sink}: {source}")]
    Sink {
        /// The sink's name.
        sink: String,
        /// What failed.
        source: io::Error,
    },
    /// A strict rule without a sink would refuse every matching request.
    #[error("the audit rules have a rule with delivery strict, but there is no audit sink")]
    StrictWithoutSink,
    /// Two sinks write to the same destination.
    #[error("audit sink {0} is given twice")]
    DuplicateSink(String),
    /// A thread cannot be started.
    #[error("cannot start the audit thread: {0}")]
    Thread(#[source] io::Error),
    /// The auditor has stopped.
    #[error("auditing is off")]
    Off,
}
