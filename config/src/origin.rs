//! Where the value of a setting comes from.

use std::fmt;
use std::path::PathBuf;

/// Source of a value. [`fmt::Display`] gives the text in `--print-config`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The default in the table of settings.
    Default,
    /// A default of the quick start.
    QuickStart,
    /// A default of profile `strict`.
    ProfileStrict,
    /// A default because the program was started under the name `etcd`.
    NameEtcd,
    /// A default of the container image, for a program started under the name `etcd`.
    Image,
    /// A default that fits the memory limit.
    MemoryLimit,
    /// The configuration file.
    File {
        /// The file.
        path: PathBuf,
        /// The key, including its section.
        key: &'static str,
    },
    /// An environment variable.
    Environment(String),
    /// A flag, with the name that was used.
    Flag(&'static str),
}

impl Origin {
    /// Precedence of the source. Higher values win.
    pub(crate) fn precedence(&self) -> u8 {
        match self {
            Self::Default
            | Self::QuickStart
            | Self::ProfileStrict
            | Self::NameEtcd
            | Self::Image
            | Self::MemoryLimit => 0,
            Self::File { .. } => 1,
            Self::Environment(_) => 2,
            Self::Flag(_) => 3,
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::QuickStart => f.write_str("quick start"),
            Self::ProfileStrict => f.write_str("default of profile strict"),
            Self::NameEtcd => f.write_str("started as etcd"),
            Self::Image => f.write_str("default of the image"),
            Self::MemoryLimit => f.write_str("default for the memory limit"),
            Self::File { path, key } => write!(f, "file {}, {key}", path.display()),
            Self::Environment(variable) => write!(f, "environment {variable}"),
            Self::Flag(flag) => write!(f, "flag --{flag}"),
        }
    }
}
