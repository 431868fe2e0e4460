//! Merges defaults, configuration file, environment and flags into one validated [`Config`].
//!
//! The syntax is etcd's: flags in Go's format, `ETCD_*` variables, and a YAML or JSON file. A unit
//! file written for etcd therefore also starts Holdfast. The precedence is defaults < file <
//! environment < flags.
//!
//! **Must not know:** sockets, TLS, runtimes, the clock, the process. This crate prints and logs
//! nothing and never exits. Arguments, environment and file contents are parameters, and warnings
//! for the operator are in [`Config::notices`].
//!
//! Code map: `table` is the only list of settings. Flag parsing, variable names, file keys,
//! `--help` and `--print-config` are derived from it. `command_line`, `environment` and `file` pass
//! raw values to `settings`, which keeps the effective value and its origin. `build` creates the
//! typed [`Config`] with `bootstrap`, `discovery_service`, `security`, `issuer`, `audit`, `log` and
//! `profile`. `validate` checks combinations of settings. [`Config::check_founding`] and
//! [`Config::check_bootstrap`] check what applies only to a new data directory. `image` has the
//! defaults of the container image. `memory` divides the memory limit, which `cgroup` may find.

mod allowed;
mod audit;
mod backup;
mod bootstrap;
mod build;
mod cgroup;
mod cluster_checks;
mod command_line;
mod config;
mod discovery_service;
mod encryption;
mod env_file;
mod environment;
mod error;
mod feature;
mod file;
mod fleet;
mod help;
mod image;
mod issuer;
mod key_source;
mod log;
mod memory;
mod origin;
mod print;
mod profile;
mod profile_settings;
mod sandbox;
mod security;
mod settings;
mod shared;
mod table;
mod tracing;
mod url;
mod validate;
mod value;

pub use allowed::Allowed;
pub use audit::{AuditConfig, AuditSink, AuditSync};
pub use backup::BackupConfig;
pub use bootstrap::{DiscoverySrv, InitialMember, MAX_MEMBERS};
pub use config::{AutoCompaction, ClusterState, Config, GrpcKeepalive, MetricsDetail};
pub use discovery_service::DiscoveryService;
pub use encryption::EncryptionConfig;
pub use env_file::{UNIT_DATA_DIR, UNIT_ENV_FILE, unit_has_settings};
pub use error::ConfigError;
pub use feature::{Feature, FeatureGates, Stage};
pub use fleet::FleetConfig;
pub use help::{Help, SettingReference, settings_reference};
pub use holdfast_runtime::logs::{LogConfig, LogFormat, LogLevel, LogOutput, LogRotation};
pub use issuer::OidcConfig;
pub use key_source::{KeySource, KeySourceError, TransitKey};
pub use memory::MemoryLimit;
pub use origin::Origin;
pub use profile::Profile;
pub use profile_settings::ProfileSettings;
pub use sandbox::SandboxConfig;
pub use security::{CertificateFiles, TlsVersion, TransportSecurity};
pub use settings::Secret;
pub use tracing::TracingConfig;
pub use url::{Host, ListenUrl, Scheme, UrlEndpoint};
pub use value::parse_duration;

use std::ffi::OsString;
use std::io;
use std::path::Path;

use command_line::CommandLine;
use image::ImageConventions;
use settings::Settings;
use table::Key;

/// The action that the command line requests.
#[derive(Debug)]
pub enum Outcome {
    /// Run the server with this configuration.
    Serve(Box<Config>),
    /// `--help` or `--help-all`: print [`Help::text`] and exit with status 0.
    Help(Help),
    /// `--version`: print the version and exit with status 0.
    Version,
    /// `--print-config`: print this text, which has every value with its origin, and exit with
    /// status 0. Only for a valid configuration.
    PrintConfig(String),
}

/// Merges and validates the configuration.
///
/// * `program` — the program's name, argv\[0\]. Under the name `etcd`, it uses etcd's defaults.
/// * `arguments` — the remaining arguments.
/// * `environment` — all variables (`std::env::vars_os()`). Only `ETCD_*` and `HOLDFAST_*` are
///   read, and in the container image `ALLOW_NONE_AUTHENTICATION`.
/// * `read_file` — reads the files given by `--config-file` and `--env-file`, those of the
///   container image, and those with the memory of the machine and the process's cgroup.
///
/// # Errors
///
/// The first setting that is unknown, malformed, out of range or contradicts another one. The
/// message has its name and origin.
pub fn load(
    program: &Path,
    arguments: Vec<String>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    read_file: impl Fn(&Path) -> io::Result<Vec<u8>>,
) -> Result<Outcome, ConfigError> {
    let flags = match CommandLine::parse(arguments)? {
        CommandLine::Help(help) => return Ok(Outcome::Help(help)),
        CommandLine::Flags(flags) => flags,
    };
    if command_line::switch(&flags, Key::Version)? {
        return Ok(Outcome::Version);
    }
    let is_etcd = program.file_name().is_some_and(|name| name == "etcd");
    let mut settings = Settings::default();
    let of_file = match flags.iter().rfind(|flag| flag.key == Key::EnvFile) {
        Some(flag) if !flag.value.is_empty() => {
            env_file::read(Path::new(&flag.value), &read_file, &mut settings)?
        }
        _ => Vec::new(),
    };
    // The process's own variables come last, so they override those of `--env-file`.
    let mut environment = of_file.into_iter().chain(environment).collect();
    let image = ImageConventions::detect(is_etcd, &mut environment)?;
    let variables = environment::read(environment)?;

    if is_etcd {
        settings.note_started_as_etcd();
    }
    let mounted = image
        .as_ref()
        .and_then(|_| ImageConventions::config_file(&read_file));
    let path = config_file(&flags, &variables).or(mounted);
    let is_bare = path.is_none()
        && flags
            .iter()
            .all(|flag| matches!(flag.key, Key::PrintConfig | Key::EnvFile));
    // Apply the sources in the order of their precedence: file, environment, flags.
    if let Some(path) = path {
        let path = Path::new(path);
        let bytes = read_file(path).map_err(|source| ConfigError::ReadFile {
            path: path.to_owned(),
            source,
        })?;
        settings.note_file();
        file::apply(path, &bytes, &mut settings)?;
    }
    let with_wrong_prefix = variables.with_wrong_prefix();
    environment::apply(variables, &mut settings)?;
    command_line::apply(&flags, &mut settings)?;
    if let Some(image) = image {
        image.apply(&mut settings, is_bare, &read_file)?;
    }
    environment::refuse_wrong_prefix(&with_wrong_prefix, &settings)?;
    memory::lower_defaults(&mut settings, &read_file)?;

    let print = command_line::switch(&flags, Key::PrintConfig)?;
    let config = build::config(settings)?;
    Ok(if print {
        Outcome::PrintConfig(config.print())
    } else {
        Outcome::Serve(Box::new(config))
    })
}

fn config_file<'a>(
    flags: &'a [command_line::Flag],
    variables: &'a environment::Variables,
) -> Option<&'a str> {
    let flag = flags
        .iter()
        .rev()
        .find(|flag| flag.key == Key::ConfigFile)
        .map(|flag| flag.value.as_str());
    flag.or_else(|| variables.value(Key::ConfigFile))
        .filter(|path| !path.is_empty())
}
