//! Errors of the configuration.

use crate::origin::Origin;
use std::io;
use std::path::PathBuf;

/// Why a configuration is invalid. The message says what to change.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// An unknown flag.
    #[error("flag provided but not defined: --{given}; the nearest known one is --{nearest}")]
    UnknownFlag {
        /// The name as given, without dashes.
        given: String,
        /// The known flag with the smallest edit distance.
        nearest: &'static str,
    },
    /// The last flag on the command line lacks its value.
    #[error("flag needs an argument: --{flag}")]
    MissingArgument {
        /// The flag's name.
        flag: String,
    },
    /// Three dashes, a dash without a name, or `--=x`.
    #[error("bad flag syntax: {argument}")]
    BadFlagSyntax {
        /// The argument as given.
        argument: String,
    },
    /// A positional argument.
    #[error("'{argument}' is not a valid flag")]
    NotAFlag {
        /// The argument as given.
        argument: String,
    },
    /// An invalid value.
    #[error("invalid value {value:?} for --{name} ({origin}): {reason}")]
    InvalidValue {
        /// The setting.
        name: &'static str,
        /// The value as given.
        value: String,
        /// Source of the value.
        origin: Origin,
        /// The reason.
        reason: String,
    },
    /// A relevant variable is not valid UTF-8.
    #[error("the environment variable {name} is not valid UTF-8")]
    NotUtf8 {
        /// The variable.
        name: String,
    },
    /// The configuration file could not be read.
    #[error("cannot read the configuration file {}: {source}", path.display())]
    ReadFile {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file of `--env-file` could not be read.
    #[error("cannot read the settings in {}: {source}; name another file with --env-file=FILE, or none with --env-file=", path.display())]
    ReadEnvFile {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The configuration file is malformed.
    #[error("configuration file {}: {reason}", path.display())]
    MalformedFile {
        /// The file.
        path: PathBuf,
        /// The reason, with the line number if known.
        reason: String,
    },
    /// The configuration file has an unknown key.
    #[error("configuration file {}: unknown key {key:?}; the nearest known one is {nearest:?}", path.display())]
    UnknownKey {
        /// The file.
        path: PathBuf,
        /// The key as given, including its section.
        key: String,
        /// The known key with the smallest edit distance, including its section.
        nearest: String,
    },
    /// A setting of etcd that is not supported and cannot be ignored safely.
    #[error("--{name} ({origin}) is not supported: {reason}")]
    Unsupported {
        /// The setting.
        name: &'static str,
        /// Source of the value.
        origin: Origin,
        /// The reason, and the alternative.
        reason: &'static str,
    },
    /// Settings that contradict each other.
    #[error("{0}")]
    Conflict(String),
}
